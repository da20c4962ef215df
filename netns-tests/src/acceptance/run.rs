//! The course of the run.

use std::collections::BTreeSet;
use std::time::Duration;

use super::clients::{Clients, Kind, TABLE};
use super::report::{Measured, Report, Row, Span};
use super::step::{BALANCERS, Step, primary};
use crate::stack::{Fault, Stack};
use crate::three_nodes::{ECHO, VIP};
use crate::{Error, Host, Result, ServiceMonitor, Stamp, pause, wait_until};

/// How long clients are watched after each event, at least.
const WATCHED: Duration = Duration::from_secs(3);
/// The time between two requests to each load balancer, which show who answers.
const MONITOR: Duration = Duration::from_millis(5);
/// How long a host may take to be ready again.
const READY: Duration = Duration::from_mins(1);

/// keepalived as its users set it up: one script that looks for the process of the proxy.
const KEEPALIVED: &str = "\
global_defs {\n    enable_script_security\n    script_user root\n}\n\
vrrp_script haproxy {\n    script \"/usr/bin/pkill -0 -x haproxy\"\n    interval 2\n    weight 20\n}\n\
vrrp_instance postgres {\n    interface eth0\n    virtual_router_id 85\n    priority PRIORITY\n    \
advert_int INTERVAL\n    virtual_ipaddress {\n        192.168.34.85/24\n    }\n    \
track_script {\n        haproxy\n    }\n}\n";

/// The program that moves the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manager {
    /// vipd, with the lease of 3 s that `vipctl init` writes.
    Vipd,
    /// vipd, with a lease of 220 ms.
    FastVipd,
    /// keepalived, with its default interval of one second.
    Keepalived,
    /// keepalived, with an interval of 100 ms.
    FastKeepalived,
}

/// What to run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Also run keepalived.
    pub keepalived: bool,
    /// Cut the power of the primary, and repeat all events while it is off.
    pub database_off: bool,
}

impl Manager {
    /// Its name in the report.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Vipd => "vipd",
            Self::FastVipd => "vipd, 220 ms",
            Self::Keepalived => "keepalived",
            Self::FastKeepalived => "keepalived, 100 ms",
        }
    }

    pub(super) const fn is_vipd(self) -> bool {
        matches!(self, Self::Vipd | Self::FastVipd)
    }

    pub(super) const fn unit(self) -> &'static str {
        if self.is_vipd() { "vipd" } else { "keepalived" }
    }

    /// Starts it on all load balancers, in place of the other one.
    fn start(self, stack: &Stack) -> Result {
        if self == Self::FastVipd {
            let fast = "sed '/^cluster/s/3s/220ms/' /etc/vipd/vipd.toml >new.toml";
            stack.run(BALANCERS[0].0, &format!("{fast} && vipctl apply --yes new.toml"))?;
            // Until the votes for the lease of 3 s have ended, a failover would wait for them.
            pause(Duration::from_secs(8));
        }
        if !self.is_vipd() {
            for ((name, _), priority) in BALANCERS.iter().zip([120, 110, 100]) {
                // The default version 2 has only whole seconds.
                let interval = if self == Self::Keepalived { "1" } else { "0.1\n    version 3" };
                let text = KEEPALIVED
                    .replace("PRIORITY", &priority.to_string())
                    .replace("INTERVAL", interval);
                std::fs::write(stack.file(name, "/etc/keepalived/keepalived.conf")?, text)
                    .map_err(Error::io("write keepalived's file"))?;
                stack.run(name, "systemctl disable --now vipd")?;
                stack.run(name, "systemctl enable --now haproxy keepalived")?;
                stack.run(name, "systemctl restart keepalived")?;
            }
        }
        self.wait_well(stack, BALANCERS[0].0)
    }

    /// Does what a new version of the package does.
    pub(super) fn upgrade(self, stack: &Stack, name: &str) -> Result {
        let is_vipd = self.is_vipd();
        stack.run(name, if is_vipd { "dpkg -i vipd_*.deb" } else { "systemctl restart keepalived" })
    }

    /// Changes the file with a script for `sed`, and lets all hosts load it.
    pub(super) fn change_addresses(
        self,
        stack: &Stack,
        holder: &str,
        vipd: &str,
        keepalived: &str,
    ) -> Result {
        if self.is_vipd() {
            let changed = format!("sed \"{vipd}\" /etc/vipd/vipd.toml >new.toml");
            return stack.run(holder, &format!("{changed} && vipctl apply --yes new.toml"));
        }
        let changed = format!("sed -i '{keepalived}' /etc/keepalived/keepalived.conf");
        BALANCERS.iter().try_for_each(|(name, _)| {
            stack.run(name, &format!("{changed} && systemctl reload keepalived"))
        })
    }

    /// Waits until every host is ready to serve.
    pub(super) fn wait_well(self, stack: &Stack, name: &str) -> Result {
        if self.is_vipd() {
            // Each event begins without the proxy failures of the earlier ones. The status alone
            // is OK before a host that has just booted may vote.
            let command = "vipctl cleanup; vipctl status && vipctl wait --timeout 5";
            let is_well = || {
                pause(Duration::from_millis(250));
                stack.run(name, command).map(|()| true)
            };
            return wait_until("a healthy cluster", READY, is_well).map(drop);
        }
        wait_until("one holder", READY, || Ok(holders(stack)?.len() == 1))?;
        // Two runs of the script, and a takeover by the preferred host.
        pause(Duration::from_secs(6));
        Ok(())
    }
}

/// The load balancers that have the address.
fn holders(stack: &Stack) -> Result<Vec<&'static str>> {
    let mut holders = Vec::new();
    for (name, _) in BALANCERS {
        if stack.network(name)?.has(VIP.into())? {
            holders.push(name);
        }
    }
    Ok(holders)
}

/// All parts of the run.
pub(super) struct Run<'a> {
    pub(super) stack: &'a mut Stack,
    monitor: ServiceMonitor,
    pub(super) client: Host,
    pub(super) password: String,
    /// The confirmed writes.
    pub(super) written: BTreeSet<u64>,
    say: &'a dyn Fn(&str),
}

/// Builds the cluster, and lets everything happen to it. Calls `say` before each event.
///
/// # Errors
/// If the cluster cannot be built, or does not recover.
pub fn run(options: Options, say: &dyn Fn(&str)) -> Result<Report> {
    let mut stack = Stack::boot()?;
    stack.follow_page(say)?;
    Manager::Vipd.start(&stack)?;
    let mut run = Run::start(&mut stack, say)?;

    let mut rows = run.all_series(Manager::Vipd, options)?;
    Manager::FastVipd.start(run.stack)?;
    rows.extend(run.all_series(Manager::FastVipd, options)?);

    if options.keepalived {
        for manager in [Manager::Keepalived, Manager::FastKeepalived] {
            manager.start(run.stack)?;
            rows.extend(run.series(manager, &Step::FAULTS, false)?);
            if manager == Manager::Keepalived {
                rows.extend(run.series(manager, &Step::WORK, false)?);
            }
        }
    }
    let (written, lost) = (run.written.len(), run.lost_writes()?);
    Ok(Report { rows, written, lost })
}

impl<'a> Run<'a> {
    pub(super) fn start(stack: &'a mut Stack, say: &'a dyn Fn(&str)) -> Result<Self> {
        let client = stack.network("mon1")?.clone();
        let balancers: Vec<Host> =
            BALANCERS.iter().filter_map(|(name, _)| stack.network(name).ok().cloned()).collect();
        balancers.iter().try_for_each(|host| host.echo(ECHO))?;
        let monitor = ServiceMonitor::start(&client, &balancers, (VIP, ECHO), MONITOR)?;
        let password = std::fs::read_to_string(stack.file("mon1", "/root/app")?)
            .map_err(Error::io("read the password"))?;
        let password = password.trim().to_owned();
        let run = Self { stack, monitor, client, password, written: BTreeSet::new(), say };
        run.query(TABLE)?;
        Ok(run)
    }

    /// All faults and all work, and the same again while a database host is off.
    fn all_series(&mut self, manager: Manager, options: Options) -> Result<Vec<Row>> {
        let mut rows = self.series(manager, &Step::FAULTS, false)?;
        rows.extend(self.series(manager, &Step::WORK, false)?);
        if !options.database_off {
            return Ok(rows);
        }

        let off = primary(self.stack)?;
        rows.push(self.measure(manager, Step::PrimaryLoss, true)?);
        rows.extend(self.series(manager, &Step::FAULTS, true)?);
        rows.extend(self.series(manager, &Step::WORK, true)?);
        self.stack.fault(off, Fault::Heal)?;
        Ok(rows)
    }

    fn series(&mut self, manager: Manager, steps: &[Step], database_off: bool) -> Result<Vec<Row>> {
        let possible = steps.iter().filter(|step| step.is_possible(manager));
        possible.map(|step| self.measure(manager, *step, database_off)).collect()
    }

    fn measure(&mut self, manager: Manager, step: Step, database_off: bool) -> Result<Row> {
        let off = if database_off { ", with a database host off" } else { "" };
        (self.say)(&format!("{}: {}{off}", manager.name(), step.name()));
        let clients = Clients::start(&self.client, &self.password)?;
        let holder = *holders(self.stack)?.first().ok_or_else(|| Error::Answer {
            what: "the holder".to_owned(),
            text: "no load balancer has the address".to_owned(),
        })?;
        let from = Stamp::now();
        step.begin(self.stack, manager, holder)?;
        // A graceful move returns only after its drain, which is longer than the patience.
        let begun = Stamp::now();
        let is_served = || [Kind::NewWrite, Kind::Read, Kind::Locked].map(|k| clients.is_served(k));
        while Stamp::now().since(from) < WATCHED
            || (is_served() != [true; 3] && Stamp::now().since(begun) < step.patience())
        {
            pause(Duration::from_millis(100));
        }
        // Measured before the repair, which would end every outage.
        let stuck = clients.stuck(from);
        let [write, read, lock] = [Kind::NewWrite, Kind::Read, Kind::Locked].map(|kind| {
            // The wait for the next answer of a client that is served is no lasting outage.
            let is_served = clients.is_served(kind);
            let gap = clients.gap(kind, from);
            Span { length: gap.length(), is_over: gap.ended() || is_served }
        });
        let repaired = Stamp::now();
        step.end(self.stack, manager, holder)?;
        manager.wait_well(self.stack, holder)?;
        let measured = Measured {
            write,
            read,
            stuck: Span { length: stuck.0, is_over: stuck.1 },
            lock,
            repair: Span { length: clients.later_gap(Kind::NewWrite, repaired), is_over: true },
            cuts: clients.cuts(from),
            two_hosts: self.two_hosts(from),
        };
        self.written.extend(clients.written());
        let row = Row { manager, step, database_off, measured };
        (self.say)(&format!("  {row}"));
        Ok(row)
    }

    pub(super) fn two_hosts(&self, from: Stamp) -> Duration {
        self.monitor.report(from).overlaps().iter().map(|both| both.lasted).sum()
    }

    /// Runs a statement on the client's host, and returns its output.
    fn query(&self, statement: &str) -> Result<String> {
        let command = format!(
            "export PGPASSWORD=\"$(cat app)\"; psql -h {VIP} -p 5000 -U app -d app -XAtqc \
             '{statement}' >answer"
        );
        wait_until("an answer of the database", READY, || {
            self.stack.run("mon1", &command).map(|()| true)
        })?;
        std::fs::read_to_string(self.stack.file("mon1", "/root/answer")?)
            .map_err(Error::io("read the answer"))
    }

    /// How many confirmed writes are not in the database.
    pub(super) fn lost_writes(&self) -> Result<usize> {
        let found = self.query("SELECT n FROM acceptance")?;
        let found: BTreeSet<u64> = found.lines().filter_map(|line| line.parse().ok()).collect();
        Ok(self.written.difference(&found).count())
    }
}
