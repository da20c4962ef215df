//! Hosts of different releases: three hosts are upgraded from the package of the last release to
//! this one and rolled back, one by one, while a client watches.
//!
//! Needs root, `debootstrap`, `systemd-nspawn`, and the git history for `scripts/old-package.sh`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use netns_tests::config::{Config, Group};
use netns_tests::nspawn::Host as Machine;
use netns_tests::three_nodes::{ECHO, KEY, PATIENT_LEASE, VIP};
use netns_tests::{
    Host, HttpProbe, Lab, Probe, Result, ServiceMonitor, Stamp, Timeline, Watch, guide, wait_until,
};
use serde_json::Value;

const PORT: u16 = 5000;
const EVERY: Duration = Duration::from_millis(10);
/// Long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
const FILE: &str = "/etc/vipd/vipd.toml";

/// No client asks for the second group.
fn config() -> String {
    let proxy = "proxy = { unit = \"haproxy.service\" }";
    Config::with_nodes(3)
        .secret("/etc/vipd/secret")
        .lease(PATIENT_LEASE)
        .group(Group::new("web", 85).address(format!("{VIP}/24")).keys(proxy))
        .group(Group::numbered("spare", 86))
        .text()
}

/// A package, and what the status says about a host that runs it.
struct Release {
    name: &'static str,
    package: PathBuf,
    version: &'static str,
    commit: &'static str,
}

impl Release {
    fn current(lab: &Lab) -> Self {
        let (version, commit) = (vipd::cli::VERSION, vipd::cli::COMMIT);
        Self { name: "current", package: guide::package(lab.dir()), version, commit }
    }

    fn last() -> Self {
        let commit = guide::LAST_RELEASE;
        Self {
            name: "last",
            package: guide::old_package(commit),
            version: guide::LAST_VERSION,
            commit,
        }
    }
}

/// Three hosts with systemd and HAProxy, and what an operator has told them so far.
struct Site<'a> {
    machines: Vec<Machine>,
    /// What each host runs.
    releases: [&'a Release; 3],
    /// The applied file.
    file: String,
    /// The reasons of the decisions in force.
    reasons: Vec<String>,
    hosts: Vec<Host>,
    watch: Watch,
}

impl<'a> Site<'a> {
    fn start(lab: &Lab, release: &'a Release, file: String) -> Result<Self> {
        let (watch, mut hosts, mut machines) = (Watch::new(), Vec::new(), Vec::new());
        for n in 1..=3 {
            let host = lab.host(&format!("hap{n}"), &[&format!("192.168.34.{}/24", 131 + n)])?;
            host.echo(ECHO)?;
            watch.follow(&host)?;
            machines.push(boot(&host, release, &file));
            hosts.push(host);
        }
        for machine in &machines {
            machine.sh("systemctl enable --now vipd");
        }
        let (releases, reasons) = ([release; 3], Vec::new());
        let site = Self { machines, releases, file, reasons, hosts, watch };
        site.wait_until_well()?;
        Ok(site)
    }

    /// Upgrades or rolls back host number `n`, and waits as an operator would before the next one.
    fn install(&mut self, n: usize, release: &'a Release) -> Result {
        let machine = &self.machines[n];
        let before = machine.sh("systemctl show -P MainPID vipd");
        install(machine, release);
        assert_ne!(machine.sh("systemctl show -P MainPID vipd"), before, "vipd was restarted");
        self.releases[n] = release;
        self.wait_until_well()
    }

    /// On host number `n`, applies a changed file, and bans the host from the second group.
    fn operate(&mut self, n: usize) -> Result {
        let (machine, count) = (&self.machines[n], self.reasons.len());
        let unchanged = self.file.split("restore-limit").next().unwrap();
        self.file = format!("{unchanged}restore-limit = {}\n", 200 + count);
        machine.write("/root/new.toml", self.file.as_bytes(), 0o644).unwrap();
        machine.sh("vipctl apply --yes /root/new.toml");
        let reason = format!("decided with {}", self.releases[n].name);
        machine.sh(&format!("vipctl ban spare {} --for 2h --reason '{reason}'", machine.name()));
        self.reasons.push(reason);
        self.wait_until_well()
    }

    /// Waits until every host sees that all can serve, and has the file and the decisions.
    fn wait_until_well(&self) -> Result {
        for machine in &self.machines {
            let mut status = Value::Null;
            let well = wait_until(&format!("a good status on {}", machine.name()), TIMEOUT, || {
                status = machine.status();
                Ok(self.is_well(&status))
            });
            let log = "vipctl status --all || true; journalctl -u 'vipd*' --no-pager | tail -40";
            well.inspect_err(|_| println!("{}\n{}", status["hosts"], machine.sh(log)))?;
            assert_eq!(machine.sh(&format!("cat {FILE}")), self.file.trim_end());
        }
        Ok(())
    }

    fn is_well(&self, status: &Value) -> bool {
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let is_well = |(n, release): (usize, &&Release)| {
            let host = &status["hosts"][n];
            let is_named = host["version"] == release.version
                && host["commit"].as_str().is_some_and(|named| release.commit.starts_with(named));
            let can_serve = host["state"] == "serves" || host["state"] == "ready";
            is_named && can_serve && host["same-file"] == true && host["proxy"] == "running"
        };
        let decisions = list(&status["detail"]["decisions"]);
        let is_minor =
            |problem: &Value| problem["severity"] == "info" || problem["severity"] == "debug";
        self.releases.iter().enumerate().all(is_well)
            && self.reasons.iter().all(|why| decisions.iter().any(|d| d["why"] == why.as_str()))
            && list(&status["problems"]).iter().all(is_minor)
            && status["groups"][0]["may-fail"] == 1
    }

    fn holder(&self) -> usize {
        let holders = self.watch.holders_now(IpAddr::V4(VIP));
        assert_eq!(holders.len(), 1, "{holders:?}");
        self.hosts.iter().position(|host| holders.contains(host.name())).unwrap()
    }

    /// Cuts the holder off from the other hosts, but not from the client, until another one serves.
    fn fail_over(&self, client: &HttpProbe) -> Result {
        let (old, since) = (self.holder(), Stamp::now());
        let holder = &self.hosts[old];
        for other in self.hosts.iter().filter(|host| host.name() != holder.name()) {
            holder.cut_between(other)?;
        }
        wait_until("an answer of another host", TIMEOUT, || {
            Ok(client.wait_answer(Stamp::now(), TIMEOUT)?.host != holder.name())
        })?;
        self.hosts.iter().try_for_each(|host| host.heal().map(drop))?;
        self.wait_until_well()?;
        let [from, to] = [old, self.holder()].map(|n| self.releases[n].name);
        let gap = client.timeline().outage_after(since).length();
        println!("a failover from {from} to {to}: no answer for {gap:?}");
        assert_ne!(from, to);
        Ok(())
    }
}

/// Boots a host with HAProxy, and installs and configures vipd there.
fn boot(host: &Host, release: &Release, file: &str) -> Machine {
    let netns = format!("/run/netns/{}", host.namespace());
    let machine = Machine::boot(host.name(), Some(&netns)).unwrap_or_else(|e| panic!("{e}"));
    let haproxy = format!(
        "defaults\n    mode http\n    timeout client 30s\n    timeout server 30s\n    \
         timeout connect 1s\nfrontend front\n    bind :{PORT}\n    \
         http-request return status 200 hdr x-proxy {}\n",
        host.name()
    );
    machine.write("/etc/haproxy/haproxy.cfg", haproxy.as_bytes(), 0o644).unwrap();
    install(&machine, release);
    machine.write(FILE, file.as_bytes(), 0o644).unwrap();
    machine.write("/etc/vipd/secret", KEY.as_bytes(), 0o600).unwrap();
    machine.sh("chown vipd /etc/vipd/secret; systemctl restart haproxy");
    machine
}

fn install(machine: &Machine, release: &Release) {
    machine.copy_in(&release.package, "/root/vipd.deb", 0o644).unwrap();
    machine.sh("dpkg -i /root/vipd.deb");
    let version = machine.sh("dpkg-query --show --showformat '${Version}' vipd");
    assert_eq!(version, release.version);
    let orphans =
        "systemctl list-units --no-legend --state=active 'vipd*' | grep not-found || true";
    assert_eq!(machine.sh(orphans), "", "units that run without their files");
}

/// Fails unless every request so far gets its answer.
fn assert_nothing_lost(what: &str, timeline: impl Fn() -> Timeline) {
    let mut seen = timeline();
    // At most moments no request is under way.
    let answered = wait_until("the last answers", TIMEOUT, || {
        seen = timeline();
        Ok(seen.lost() == 0)
    });
    println!("{what}: {} of {} requests lost", seen.lost(), seen.asked);
    assert!(answered.is_ok() && seen.asked > 0, "{what}: longest gap {:?}", seen.longest_gap());
}

#[test]
fn three_hosts_go_from_the_last_release_to_this_build_and_back_and_lose_no_request() -> Result {
    let earlier = &Release::last();
    let lab = Lab::new("upgrade")?;
    let current = Release::current(&lab);
    let mut site = Site::start(&lab, earlier, config())?;
    let holder = site.holder();
    let (second, third) = ((holder + 1) % 3, (holder + 2) % 3);
    site.operate(second)?;

    let client = lab.host("client", &["192.168.34.10/24"])?;
    let monitor = ServiceMonitor::start(&client, &site.hosts, (VIP, ECHO), EVERY)?;
    // TCP would hide a lost packet, and UDP a proxy that is down.
    let udp = Probe::start(&client, (VIP, ECHO).into(), EVERY)?;
    let http = HttpProbe::start(&client, (VIP, PORT).into(), 5 * EVERY, TIMEOUT)?;
    let changes = site.watch.holders(IpAddr::V4(VIP)).len();
    let assert_undisturbed = |site: &Site<'_>, what: &str| {
        assert_nothing_lost(&format!("{what}, UDP"), || udp.timeline());
        assert_nothing_lost(&format!("{what}, HTTP"), || http.timeline());
        assert_eq!(site.watch.holders(IpAddr::V4(VIP)).len(), changes, "the address stayed");
    };
    // The holder is the first to be upgraded and the first to be rolled back, so each release
    // serves with the votes of the other.
    for n in [holder, second, third] {
        site.install(n, &current)?;
    }
    assert_undisturbed(&site, "after the upgrade");
    site.install(holder, earlier)?;
    site.operate(third)?;
    for n in [second, third] {
        site.install(n, earlier)?;
    }
    assert_undisturbed(&site, "after the upgrade and the roll-back");

    site.install(holder, &current)?;
    site.fail_over(&http)?;
    let other = if site.holder() == second { third } else { second };
    site.install(other, &current)?;
    site.fail_over(&http)?;
    assert_eq!(monitor.report(Stamp::default()).overlaps(), []);
    Ok(())
}
