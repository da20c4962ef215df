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
    /// Clients use a second port: 80 beside 443, or that of the replicas.
    TwoPorts,
    StatisticsPort,
    /// A further backend without `check`, as for certbot.
    UncheckedServer,
    /// A further backend that is checked, and up.
    SecondBackend,
    /// The application's server has no `check`. A staging server has one.
    StagingServer,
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
    /// A check of something that clients do not need.
    SideCheck,
    /// The application runs on each host.
    LocalApplication,
    /// Some clients have idle streams, and no request is slow.
    IdleStreams,
    /// The same, and others have endless ones.
    Streams,
    /// No new client comes, and the first port has only idle streams.
    Quiet,
    /// The resolver waits longer than the `http` check does. No seed draws this.
    PatientResolver,
    /// Each failure is repaired only after the next one.
    LateRepairs,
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
    /// The file names a port that is in use. HAProxy closes all its ports for 2 s.
    FailedReload,
    /// A reload closes the first port, and another one opens it a second later.
    HastyReload,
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
    LoseStaging,
    /// The application is restarted, on one host after the other.
    Deploy,
    /// The subject of the side check fails, for good.
    FailCheck,
    /// Other programs keep all sessions of HAProxy's admin socket.
    FillAdminSocket,
    AddPort,
    /// nginx gets a site, or HAProxy a backend, on a port that all hosts have. No seed draws this.
    AddSite,
    /// The firewall drops the first port for the other hosts only.
    BanHosts,
    /// The firewall drops the first port.
    ClosePort,
    /// The first port leaves the proxy's file.
    GiveUpPort,
    /// It returns.
    RestorePort,
    /// The proxy no longer listens on IPv6.
    GiveUpFamily,
    /// `vipctl move` to a backup.
    Move,
    /// The manual's recipe for a preferred host, for a backup.
    Prefer,
}

impl Disturbance {
    /// The stories of the seeds depend on this order.
    pub(super) const ALL: [Self; 26] = [
        Self::Load,
        Self::Fill,
        Self::Reload,
        Self::SlowReload,
        Self::Restart,
        Self::OwnReload,
        Self::StallLog,
        Self::Crash,
        Self::CrashWithBrokenFile,
        Self::Hang,
        Self::HangWorkers,
        Self::LoseApplication,
        Self::AddPort,
        Self::ClosePort,
        Self::GiveUpPort,
        Self::GiveUpFamily,
        Self::Move,
        Self::Prefer,
        Self::FailedReload,
        Self::HastyReload,
        Self::Deploy,
        Self::LoseStaging,
        Self::FailCheck,
        Self::FillAdminSocket,
        Self::BanHosts,
        Self::RestorePort,
    ];

    /// Whether a backup alone can have this, and might serve worse for it. A load follows the address.
    pub(super) fn is_fault_of_one_host(self) -> bool {
        let is_load = matches!(self, Self::Load | Self::Fill);
        let is_gain = matches!(self, Self::AddPort | Self::AddSite | Self::RestorePort);
        !is_load && !is_gain && !self.is_order()
    }

    /// Whether it is a decision of the administrator, which does nothing to a host.
    pub(super) fn is_order(self) -> bool {
        matches!(self, Self::Move | Self::Prefer)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Holder,
    Backup,
    /// A backup. Before the repair, the operator makes a planned move if vipd calls that safe.
    Successor,
    /// The holder, followed by the same move.
    Predecessor,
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
            (F::SecondBackend, 4),
            (F::StagingServer, 5),
            (F::SideCheck, 4),
            (F::LocalApplication, 2),
            (F::Streams, 3),
            (F::IdleStreams, 3),
            (F::Quiet, 8),
            (F::LateRepairs, 3),
        ];
        for (feature, one_in) in features {
            if random.below(one_in) == 0 && story.may_have(feature) {
                story.features.push(feature);
            }
        }

        let targets = [Target::Holder, Target::Holder, Target::Backup, Target::All];
        let length = pick(&mut random, &[2, 3]);
        while story.steps.len() < length {
            let step = (pick(&mut random, &Disturbance::ALL), pick(&mut random, &targets));
            if story.may_go_on_with(step.0) {
                story.steps.push(step);
            }
        }

        story.plan_moves(&mut random);
        story
    }

    /// Lets a planned move follow most faults of a backup.
    fn plan_moves(&mut self, random: &mut Random) {
        // Only new clients can judge the move, and a preferred host would undo it.
        if self.has(Feature::Quiet) || self.has_step(Disturbance::Prefer) {
            return;
        }

        for (disturbance, target) in &mut self.steps {
            let is_fault_of_backup =
                *target == Target::Backup && disturbance.is_fault_of_one_host();
            if is_fault_of_backup && random.below(4) > 0 {
                *target = Target::Successor;
            } else if (*disturbance, *target) == (Disturbance::AddPort, Target::Holder) {
                *target = Target::Predecessor;
            }
        }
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
            Feature::TwoFamilies | Feature::RateLimit => self.is_web(),
            Feature::NamedAddresses => self.is_web() && !self.has(Feature::TwoFamilies),
            Feature::StatisticsPort | Feature::UncheckedServer | Feature::AdminSocket => {
                self.is_haproxy()
            }
            Feature::SecondBackend | Feature::StagingServer => self.proxy == Proxy::Haproxy,
            Feature::TwoPorts
            | Feature::LowLimit
            | Feature::ApplicationCheck
            | Feature::IdleStreams
            | Feature::Streams
            | Feature::Quiet => self.is_web() || self.is_haproxy(),
            Feature::LocalApplication => self.is_web() && self.has(Feature::ApplicationCheck),
            Feature::SideCheck | Feature::PatientResolver | Feature::LateRepairs => true,
        }
    }

    /// Whether the clients could judge a disturbance, and it could be told from the earlier ones.
    fn may_go_on_with(&self, disturbance: Disturbance) -> bool {
        use Disturbance as D;

        let needs_no_new_client = matches!(
            disturbance,
            D::Reload
                | D::SlowReload
                | D::FailedReload
                | D::HastyReload
                | D::FillAdminSocket
                | D::Hang
        ) || (disturbance == D::Fill && self.proxy == Proxy::Pool);
        let may_overlap = !self.has_step(disturbance) && !matches!(disturbance, D::Load | D::Fill);

        (needs_no_new_client || !self.has(Feature::Quiet))
            && (may_overlap || !self.has(Feature::LateRepairs))
            && self.is_possible(disturbance)
    }

    pub(super) fn is_possible(&self, disturbance: Disturbance) -> bool {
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
            Disturbance::AddSite => matches!(self.proxy, Proxy::Nginx | Proxy::Haproxy),
            Disturbance::RestorePort => self.has_step(Disturbance::GiveUpPort),
            Disturbance::HastyReload => self.has(Feature::TwoPorts) && !changes_ports,
            // Apache would end.
            Disturbance::FailedReload => self.proxy == Proxy::Nginx || self.is_haproxy(),
            Disturbance::LoseStaging => self.has(Feature::StagingServer),
            Disturbance::Deploy => self.has(Feature::LocalApplication),
            Disturbance::FailCheck => self.has(Feature::SideCheck) && !self.has_step(disturbance),
            Disturbance::FillAdminSocket => self.has(Feature::AdminSocket),
            Disturbance::ClosePort | Disturbance::BanHosts => self.proxy != Proxy::Dnsmasq,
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
