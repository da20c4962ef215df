//! Does to the hosts what a story says, and repairs it.

use std::time::Duration;

use netns_tests::three_nodes::VIP;
use netns_tests::{Host, Result, pause};

use super::files::{
    ADMIN_SOCKET, APPLICATION_PORT, LOG, ProxyFile, SIDE_PORT, STAGING_PORT, TLS_PORT, first_ports,
};
use super::stage::{CLIENT, Stage, add_rule, first_file, nft, own_address};
use super::story::{Disturbance, Feature, Proxy, Story};
use crate::common::status_text;
use crate::proxies::throttle::Throttle;

/// How long the application takes to restart, and how long a deployment then waits.
const DEPLOY_TIME: Duration = Duration::from_secs(6);

pub(super) struct Hands<'a> {
    stage: &'a Stage,
    files: Vec<ProxyFile>,
}

pub(super) fn added_port(story: &Story) -> u16 {
    if story.has(Feature::TlsOnly) { 80 } else { TLS_PORT }
}

impl<'a> Hands<'a> {
    pub(super) fn new(stage: &'a Stage) -> Self {
        Self { stage, files: (0..stage.story.hosts).map(|n| first_file(&stage.story, n)).collect() }
    }

    pub(super) fn disturb(&mut self, disturbance: Disturbance, n: usize) -> Result {
        let Stage { story, machines, hosts, backend, .. } = self.stage;
        let unit = story.proxy.unit();
        let first_port = first_ports(story)[0];
        let is_nginx = story.proxy == Proxy::Nginx;

        // The proxy may still suffer from the step before, so its commands may fail.
        let run = |command: &str| drop(machines[n].sh(&format!("({command}) || true")));
        match disturbance {
            Disturbance::Load => self.throttle(n).begin(),
            Disturbance::Fill => {}
            Disturbance::Reload => self.reload(n),
            Disturbance::SlowReload => {
                add_rule(backend, &format!("dns{n}"), "udp dport 53 drop")?;
                self.files[n].extra = if is_nginx {
                    "upstream other { server other.test; }"
                } else {
                    "<VirtualHost other.test:81>\n</VirtualHost>"
                };
                self.reload(n);
            }
            Disturbance::FailedReload => {
                self.files[n].extra =
                    if is_nginx { "server { listen 8000; }" } else { "listen other\n bind :8000" };
                self.reload(n);
            }
            Disturbance::HastyReload => self.reload_twice(n),
            Disturbance::Restart => run(&format!("systemctl restart --no-block {unit}")),
            Disturbance::OwnReload => {
                run(if is_nginx { "nginx -s reload" } else { "apachectl -k graceful" });
            }
            Disturbance::StallLog => {
                run(&format!("systemctl kill -s STOP log; timeout 0.2 cat /dev/zero >{LOG}"));
            }
            Disturbance::Crash => run(&format!("systemctl kill -s KILL {unit}")),
            Disturbance::CrashWithBrokenFile => {
                self.files[n].extra = "no such directive;";
                self.write_file(n);
                run(&format!("systemctl kill -s KILL {unit}"));
            }
            Disturbance::Hang => run(&format!("systemctl kill -s STOP {unit}")),
            Disturbance::HangWorkers => {
                let workers = if is_nginx { "-f 'worker process'" } else { "" };
                run(&format!("pkill -STOP -P $(systemctl show -P MainPID {unit}) {workers}"));
            }
            Disturbance::LoseApplication => self.block(n, "lost", APPLICATION_PORT)?,
            Disturbance::LoseStaging => self.block(n, "staging", STAGING_PORT)?,
            Disturbance::Deploy => {
                self.block(n, "deploy", APPLICATION_PORT)?;
                pause(DEPLOY_TIME);
                nft(&hosts[n], &format!("delete table inet deploy{n}"))?;
                pause(DEPLOY_TIME);
            }
            Disturbance::FailCheck => self.block(n, "side", SIDE_PORT)?,
            Disturbance::FillAdminSocket => run(&format!(
                "systemd-run --unit sessions perl -MIO::Socket::UNIX -e \
                 '@all = map IO::Socket::UNIX->new(\"{ADMIN_SOCKET}\"), 1..10; sleep'"
            )),
            Disturbance::AddPort => {
                self.files[n].ports.push(added_port(story));
                self.reload(n);
            }
            Disturbance::AddSite => {
                self.files[n].has_site = true;
                self.reload(n);
            }
            Disturbance::BanHosts => {
                let rule = format!("iifname eth0 ip saddr != {CLIENT} tcp dport {first_port} drop");
                add_rule(&hosts[n], "banned", &rule)?;
            }
            Disturbance::ClosePort => {
                let rule = format!("iifname eth0 tcp dport {first_port} ct state new drop");
                add_rule(&hosts[n], "closed", &rule)?;
            }
            Disturbance::GiveUpPort => {
                self.files[n].ports.retain(|port| *port != first_port);
                self.reload(n);
            }
            Disturbance::RestorePort => {
                self.files[n].ports = first_ports(story);
                self.reload(n);
            }
            Disturbance::GiveUpFamily => {
                self.files[n].has_ipv6 = false;
                self.reload(n);
            }
            Disturbance::Move => {
                run(&format!("vipctl move lb {} >/dev/null 2>&1 &", hosts[n].name()));
            }
            Disturbance::Prefer => {
                let keys = format!("priorities = {{ {} = 200 }}\\npreempt = true", hosts[n].name());
                machines[n].sh(&format!(
                    "sed '/^addresses/a{keys}' /etc/vipd/vipd.toml >/root/new.toml
                     vipctl apply --yes /root/new.toml"
                ));
            }
        }
        Ok(())
    }

    /// Ends a disturbance. Those of ports, and the administrator's decisions, last.
    #[allow(clippy::wildcard_enum_match_arm, reason = "the others need no repair")]
    pub(super) fn repair(&mut self, disturbance: Disturbance, n: usize) -> Result {
        let Stage { story, machines, hosts, .. } = self.stage;
        let unit = story.proxy.unit();

        match disturbance {
            Disturbance::Load => self.throttle(n).end(),
            Disturbance::SlowReload
            | Disturbance::FailedReload
            | Disturbance::CrashWithBrokenFile => {
                self.files[n].extra = "";
                self.write_file(n);
            }
            Disturbance::StallLog => drop(machines[n].sh("systemctl kill -s CONT log")),
            Disturbance::Hang | Disturbance::HangWorkers => {
                machines[n].sh(&format!("systemctl kill -s CONT {unit} || true"));
            }
            Disturbance::LoseApplication => {
                nft(self.server(n, APPLICATION_PORT), &format!("delete table inet lost{n}"))?;
            }
            Disturbance::FillAdminSocket => drop(machines[n].sh("systemctl stop sessions")),
            Disturbance::LoseStaging => {
                nft(&self.stage.backend, &format!("delete table inet staging{n}"))?;
            }
            Disturbance::BanHosts => nft(&hosts[n], "delete table inet banned")?,
            Disturbance::ClosePort => nft(&hosts[n], "delete table inet closed")?,
            Disturbance::GiveUpFamily => {
                self.files[n].has_ipv6 = true;
                self.reload(n);
            }
            _ => {}
        }
        Ok(())
    }

    /// What an operator asks on the holder before planned work. Either answer is taken as a promise.
    pub(super) fn is_called_safe(&self, holder: usize) -> bool {
        let machine = &self.stage.machines[holder];
        let wait_passes =
            || machine.run(["vipctl", "wait", "--timeout", "3s"]).expect("vipctl").status.success();
        status_text(machine).contains("Safe if") || wait_passes()
    }

    /// Begins a planned move. Among three hosts vipd chooses, since only one backup need be ready.
    pub(super) fn hand_over(&self, holder: usize) {
        let Stage { story, machines, hosts, .. } = self.stage;
        let order = if story.hosts == 2 {
            format!("move lb {}", hosts[1 - holder].name())
        } else {
            "standby".to_owned()
        };
        machines[holder].sh(&format!("vipctl {order} >/dev/null 2>&1 &"));
    }

    /// Lets a host serve again after [`Self::hand_over`].
    pub(super) fn end_planned_work(&self, n: usize) {
        if self.stage.story.hosts > 2 {
            self.stage.machines[n].sh("vipctl resume");
        }
    }

    /// The machine on which a host finds this port.
    fn server(&self, n: usize, port: u16) -> &Host {
        let is_local = port == APPLICATION_PORT && self.stage.story.has(Feature::LocalApplication);
        if is_local { &self.stage.hosts[n] } else { &self.stage.backend }
    }

    /// A host no longer reaches a port. The application's machine falls silent, and all else refuses.
    fn block(&self, n: usize, table: &str, port: u16) -> Result {
        let server = self.server(n, port);
        let is_silent = port == APPLICATION_PORT && server.name() == self.stage.backend.name();
        let action = if is_silent { "drop" } else { "reject with tcp reset" };

        let sources = format!("{{ 127.0.0.1, {} }}", own_address(n, VIP.into()));
        add_rule(
            server,
            &format!("{table}{n}"),
            &format!("ip saddr {sources} tcp dport {port} {action}"),
        )
    }

    /// One command does it all, so that a busy machine does not keep the port closed for much longer.
    fn reload_twice(&self, n: usize) {
        let Stage { story, machines, .. } = self.stage;
        let mut wrong = self.files[n].clone();
        wrong.ports.retain(|port| *port != first_ports(story)[0]);
        machines[n].write("/root/wrong", wrong.text(story).as_bytes(), 0o644).expect("a file");

        let path = story.proxy.path();
        let reload = format!("systemctl reload --no-block {} || true", story.proxy.unit());
        machines[n].sh(&format!(
            "cp {path} /root/right; cp /root/wrong {path}; {reload}; sleep 1; cp /root/right {path}; {reload}"
        ));
    }

    fn write_file(&self, n: usize) {
        let Stage { story, machines, .. } = self.stage;
        let text = self.files[n].text(story);
        machines[n].write(story.proxy.path(), text.as_bytes(), 0o644).expect("the proxy's file");
    }

    fn reload(&self, n: usize) {
        self.write_file(n);
        let unit = self.stage.story.proxy.unit();
        self.stage.machines[n].sh(&format!("systemctl reload --no-block {unit} || true"));
    }

    fn throttle(&self, n: usize) -> Throttle<'_> {
        let Stage { story, machines, lab, .. } = self.stage;
        Throttle { machine: &machines[n], unit: story.proxy.unit(), lab }
    }
}
