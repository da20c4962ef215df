//! What a story consists of, and how a seed draws one.

use netns_tests::Random;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proxy {
    Nginx,
    Haproxy,
    /// HAProxy in TCP mode, in front of a database.
    Pool,
    Apache,
    PgBouncer,
    Dnsmasq,
    Postfix,
}

/// Something in the proxy's file, on the hosts, or in vipd's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feature {
    Cache,
    TlsOnly,
    TwoPorts,
    StatisticsPort,
    UncheckedServer,
    AdminSocket,
    TwoFamilies,
    /// The proxy names its addresses, and has no wildcard.
    NamedAddresses,
    /// As `ufw limit` does, the firewall rejects a machine that connects often.
    RateLimit,
    /// The proxy takes few clients.
    LowLimit,
    /// The manual's `http` check, or for a database its `postgresql` check.
    ApplicationCheck,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disturbance {
    /// Many clients keep a proxy busy that has little processor time.
    Load,
    /// More clients come than the proxy takes.
    Fill,
    Reload,
    /// The file names a host, and DNS does not answer.
    SlowReload,
    Restart,
    /// A reload with the proxy's own command, of which systemd knows nothing.
    OwnReload,
    StallLog,
    Crash,
    /// A crash, after which the proxy does not start.
    CrashWithBrokenFile,
    Hang,
    HangWorkers,
    LoseApplication,
    AddPort,
    /// The firewall drops the first port.
    ClosePort,
    /// The first port leaves the proxy's file.
    GiveUpPort,
    /// The proxy no longer listens on IPv6.
    GiveUpFamily,
    /// `vipctl move` to a backup.
    Move,
    /// The manual's recipe for a preferred host, for a backup.
    Prefer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Holder,
    Backup,
    /// The backups first, as the manual advises.
    All,
}

#[derive(Clone, Debug)]
pub(super) struct Story {
    pub(super) proxy: Proxy,
    pub(super) hosts: usize,
    pub(super) features: Vec<Feature>,
    pub(super) steps: Vec<(Disturbance, Target)>,
}

impl Story {
    pub(super) fn draw(seed: u64) -> Self {
        use Disturbance as D;
        use Feature as F;
        use Proxy as P;

        let mut random = Random::new(seed);
        let usual = [P::Nginx, P::Nginx, P::Nginx, P::Haproxy, P::Haproxy, P::Haproxy, P::Apache];
        let rare = [P::Apache, P::Pool, P::Pool, P::PgBouncer, P::Dnsmasq, P::Postfix];
        let is_rare = random.below(3) == 0;
        let proxy = pick(&mut random, if is_rare { &rare } else { &usual });
        let hosts = pick(&mut random, &[2, 2, 3]);
        let mut story = Self { proxy, hosts, features: Vec::new(), steps: Vec::new() };

        let features = [
            (F::Cache, 2),
            (F::TwoPorts, 2),
            (F::TlsOnly, 3),
            (F::StatisticsPort, 3),
            (F::UncheckedServer, 2),
            (F::AdminSocket, 2),
            (F::TwoFamilies, 4),
            (F::NamedAddresses, 6),
            (F::RateLimit, 8),
            (F::LowLimit, 2),
            (F::ApplicationCheck, 3),
        ];
        for (feature, one_in) in features {
            if random.below(one_in) == 0 && story.may_have(feature) {
                story.features.push(feature);
            }
        }

        let disturbances = [
            D::Load,
            D::Fill,
            D::Reload,
            D::SlowReload,
            D::Restart,
            D::OwnReload,
            D::StallLog,
            D::Crash,
            D::CrashWithBrokenFile,
            D::Hang,
            D::HangWorkers,
            D::LoseApplication,
            D::AddPort,
            D::ClosePort,
            D::GiveUpPort,
            D::GiveUpFamily,
            D::Move,
            D::Prefer,
        ];
        let targets = [Target::Holder, Target::Holder, Target::Backup, Target::All];
        let length = pick(&mut random, &[2, 3]);
        while story.steps.len() < length {
            let step = (pick(&mut random, &disturbances), pick(&mut random, &targets));
            if story.may_go_on_with(step.0) {
                story.steps.push(step);
            }
        }
        story
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(super) fn has_step(&self, disturbance: Disturbance) -> bool {
        self.steps.iter().any(|(known, _)| *known == disturbance)
    }

    pub(super) fn is_web(&self) -> bool {
        matches!(self.proxy, Proxy::Nginx | Proxy::Haproxy | Proxy::Apache)
    }

    pub(super) fn is_haproxy(&self) -> bool {
        matches!(self.proxy, Proxy::Haproxy | Proxy::Pool)
    }

    fn may_have(&self, feature: Feature) -> bool {
        match feature {
            Feature::Cache => self.proxy == Proxy::Nginx,
            Feature::TlsOnly => self.is_web() && !self.has(Feature::TwoPorts),
            Feature::TwoPorts | Feature::TwoFamilies | Feature::RateLimit => self.is_web(),
            Feature::NamedAddresses => self.is_web() && !self.has(Feature::TwoFamilies),
            Feature::StatisticsPort | Feature::UncheckedServer | Feature::AdminSocket => {
                self.is_haproxy()
            }
            Feature::LowLimit | Feature::ApplicationCheck => self.is_web() || self.is_haproxy(),
        }
    }

    fn may_go_on_with(&self, disturbance: Disturbance) -> bool {
        let has_workers = matches!(self.proxy, Proxy::Nginx | Proxy::Apache);
        let changes_ports =
            self.has_step(Disturbance::AddPort) || self.has_step(Disturbance::GiveUpPort);

        match disturbance {
            Disturbance::Load => self.is_web() && !self.has(Feature::LowLimit),
            Disturbance::Fill => self.has(Feature::LowLimit),
            Disturbance::SlowReload | Disturbance::OwnReload | Disturbance::StallLog => has_workers,
            Disturbance::HangWorkers => has_workers || self.is_haproxy(),
            Disturbance::CrashWithBrokenFile => self.is_web() || self.is_haproxy(),
            // An error of the application counts only where the file lets vipd see it.
            Disturbance::LoseApplication => {
                self.has(Feature::AdminSocket) || self.has(Feature::ApplicationCheck)
            }
            Disturbance::AddPort => self.is_web() && !self.has(Feature::TwoPorts) && !changes_ports,
            // The `http` check names the first port, and keeps its meaning.
            Disturbance::GiveUpPort => {
                self.has(Feature::TwoPorts)
                    && !self.has(Feature::ApplicationCheck)
                    && !changes_ports
            }
            Disturbance::ClosePort => self.proxy != Proxy::Dnsmasq,
            Disturbance::GiveUpFamily => self.has(Feature::TwoFamilies),
            Disturbance::Prefer | Disturbance::Move => !self.has_step(Disturbance::Prefer),
            Disturbance::Reload | Disturbance::Restart | Disturbance::Crash | Disturbance::Hang => {
                true
            }
        }
    }
}

fn pick<T: Copy>(random: &mut Random, all: &[T]) -> T {
    all[random.below(all.len())]
}
