//! The packaged service with a lease, on real systemds: a restart, a stop, a crash.
//!
//! Needs root, `debootstrap` and `systemd-nspawn`, and `vipd` built in the profile of the test.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use netns_tests::config::{Config, Group};
use netns_tests::nspawn;
use netns_tests::session::{Activity, Database, Session};
use netns_tests::three_nodes::PATIENT_LEASE;
use netns_tests::{Host, Lab, Probe, Result, ServiceMonitor, Stamp, Watch, assert_fast, pause};

const VIP: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 85);
const PORT: u16 = 7;
const DATABASE: u16 = 5432;
const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
const SECOND: Duration = Duration::from_secs(1);
/// Interval of the requests.
const EVERY: Duration = Duration::from_millis(5);

const FILES: [&str; 5] =
    ["vipd.service", "vipd-gate.service", "vipd-cleanup.service", "vipd.sysusers", "50-vipd.rules"];

fn vip() -> IpAddr {
    VIP.into()
}

fn config(lease: Option<Duration>) -> String {
    Config::with_nodes(3)
        .secret("/etc/vipd/secret")
        .lease(lease)
        .group(Group::new("postgres", 85).address(format!("{VIP}/24")))
        .text()
}

/// Three machines with the packaged service, and a client that asks all the time.
struct ServiceCluster {
    probe: Probe,
    monitor: ServiceMonitor,
    machines: Vec<nspawn::Host>,
    watch: Watch,
    hosts: Vec<Host>,
    _lab: Lab,
}

impl ServiceCluster {
    /// Without `lease`, they have the default.
    fn start(label: &str, lease: Option<Duration>) -> Result<Self> {
        Self::with_file(label, &config(lease))
    }

    fn with_file(label: &str, file: &str) -> Result<Self> {
        let lab = Lab::new(label)?;
        let watch = Watch::new();
        let (mut hosts, mut machines) = (Vec::new(), Vec::new());
        for n in 1..=3 {
            let name = format!("hap{n}");
            let host = lab.host(&name, &[&format!("192.168.34.{}/24", 131 + n)])?;
            host.echo(PORT)?;
            watch.follow(&host)?;
            machines.push(machine(&name, host.namespace(), file));
            hosts.push(host);
        }
        let client = lab.host("client", &["192.168.34.10/24"])?;
        for machine in &machines {
            machine.sh("systemctl enable --now vipd.service || { journalctl -u vipd; exit 1; }");
        }
        let held = watch.wait_event(vip(), true, Stamp::default(), 10 * SECOND);
        held.inspect_err(|_| print_logs(&machines))?;
        // Until every voter was seen with this configuration.
        pause(3 * SECOND);
        let probe = Probe::start(&client, (vip(), PORT).into(), EVERY)?;
        let monitor = ServiceMonitor::start(&client, &hosts, (VIP, PORT), EVERY)?;
        hosts.push(client);
        probe.wait_answer(Stamp::now(), SECOND)?;
        Ok(Self { probe, monitor, machines, watch, hosts, _lab: lab })
    }

    fn holder(&self) -> &nspawn::Host {
        let now = self.watch.holders_now(vip());
        let mut all = self.machines.iter();
        all.find(|m| now.contains(m.name())).unwrap_or_else(|| panic!("held by {now:?}"))
    }

    /// How many probes were lost since then, and the longest time without an answer. A probe that
    /// has no answer yet counts as lost.
    fn loss(&self, what: &str, (since, before): (Stamp, usize)) -> (usize, Duration) {
        let all = self.probe.timeline();
        let gap = all.outage_after(since).length();
        let lost = all.lost().saturating_sub(before);
        let (answers, took) =
            (all.answers.iter().filter(|a| a.sent >= since).count(), all.to.since(since));
        println!("{what}: {lost} lost, {answers} answered in {took:?}, longest gap {gap:?}");
        (lost, gap)
    }

    /// Now, and how many were lost before.
    fn mark(&self) -> (Stamp, usize) {
        (Stamp::now(), self.probe.timeline().lost())
    }

    /// Two hosts may have the address for a moment, but never answer for it at once.
    fn assert_never_two(&self) {
        assert_eq!(self.monitor.report(Stamp::default()).overlaps(), []);
    }
}

/// How long a restart took, as systemd saw it: until the old process was gone, until the new one
/// was forked, until it was ready.
fn phases(machine: &nspawn::Host) -> String {
    let at = |property: &str| -> u64 {
        let text = machine.sh(&format!("systemctl show -P {property}TimestampMonotonic vipd"));
        text.parse().unwrap_or_default()
    };
    let names = ["InactiveEnter", "ExecMainStart", "ActiveEnter"];
    let [gone, forked, ready] = names.map(|name| Duration::from_micros(at(name)));
    let began = Duration::from_micros(at("ActiveExit"));
    format!(
        "gone after {:?}, forked {:?} later, ready {:?} later",
        gone.saturating_sub(began),
        forked.saturating_sub(gone),
        ready.saturating_sub(forked)
    )
}

/// Prints the logs of the daemons.
fn print_logs(machines: &[nspawn::Host]) {
    for machine in machines {
        let printed = machine.sh("journalctl -u vipd -o short-monotonic --no-pager | tail -60");
        println!("--- {}\n{printed}", machine.name());
    }
}

fn machine(name: &str, namespace: &str, config: &str) -> nspawn::Host {
    let netns = format!("/run/netns/{namespace}");
    let host = nspawn::Host::boot(name, Some(&netns)).unwrap_or_else(|e| panic!("{e}"));
    host.install(&FILES).unwrap_or_else(|e| panic!("{e}"));
    host.install_programs().unwrap_or_else(|e| panic!("{e}"));
    host.write("/etc/vipd/vipd.toml", config.as_bytes(), 0o644)
        .and_then(|()| host.write("/etc/vipd/secret", KEY.as_bytes(), 0o640))
        .unwrap_or_else(|e| panic!("{e}"));
    host.sh("systemctl disable --now haproxy.service; systemd-sysusers; systemctl daemon-reload");
    host.sh("chown root:vipd /etc/vipd/secret");
    host
}

#[test]
fn clients_do_not_notice_a_restart() -> Result {
    let cluster = ServiceCluster::start("restart", None)?;
    let holder = cluster.holder();
    // Each restart takes at least as long as on a busy host. Only the lease of two seconds outlasts that.
    let slow = b"[Service]\nExecStartPre=+/usr/bin/flock /run/busy true\n";
    holder.write("/etc/systemd/system/vipd.service.d/slow.conf", slow, 0o644).expect("a file");
    holder.sh("systemctl daemon-reload");
    let from = Stamp::now();
    for _ in 0..3 {
        holder.sh("flock /run/busy sleep 0.9 & systemctl restart vipd.service");
        pause(PATIENT_LEASE);
        println!("{}: {}", holder.name(), phases(holder));
    }
    print_logs(&cluster.machines);
    cluster.monitor.assert_undisturbed("three restarts", holder.name(), from);
    cluster.assert_never_two();
    assert_eq!(cluster.watch.holders_now(vip()).len(), 1);
    Ok(())
}

#[test]
fn a_restart_needs_no_d_bus() -> Result {
    let proxy = "proxy = { unit = 'haproxy.service' }\n[[check]]\nunit = 'haproxy.service'\n";
    let cluster = ServiceCluster::with_file("dbus", &(config(Some(PATIENT_LEASE)) + proxy))?;
    let holder = cluster.holder();
    holder.wait_until("vipctl status | grep -q 'Safe if 1'");
    let serve = |host: &Host| Database::start(host, DATABASE);
    let _databases: Vec<_> = cluster.hosts.iter().map(serve).collect::<Result<_>>()?;
    let client = cluster.hosts.last().expect("the client");
    let session = Session::open(client, (vip(), DATABASE).into(), Activity::Idle)?;
    let proxy_pid = holder.sh("systemctl show -P MainPID haproxy");
    let from = Stamp::now();

    holder.sh("systemctl kill -s STOP dbus.service; systemctl restart vipd");
    holder.wait_until("vipctl status --all | grep -q proxy-unknown");
    holder.sh("systemctl kill -s CONT dbus.service");
    holder.wait_until("vipctl status");
    cluster.monitor.assert_undisturbed("a restart without D-Bus", holder.name(), from);
    assert!(session.end().is_none());
    assert_eq!(holder.sh("systemctl show -P MainPID haproxy"), proxy_pid);
    Ok(())
}

#[test]
fn a_stop_moves_the_address_and_resets_open_connections() -> Result {
    let cluster = ServiceCluster::start("stop", None)?;
    let before = cluster.holder().name().to_owned();
    let serve = |host: &Host| Database::start(host, DATABASE);
    let _databases: Vec<_> = cluster.hosts.iter().map(serve).collect::<Result<_>>()?;
    let client = cluster.hosts.last().expect("the client");
    let session = Session::open(client, (vip(), DATABASE).into(), Activity::Idle)?;
    pause(SECOND);
    let from = cluster.mark();
    cluster.holder().sh("systemctl stop vipd.service");
    pause(2 * SECOND);
    cluster.probe.wait_answer(Stamp::now(), 5 * SECOND)?;
    let (_, gap) = cluster.loss("stop", from);
    cluster.assert_never_two();
    assert_ne!(cluster.holder().name(), before);
    assert_fast!(gap < SECOND, "{gap:?}");
    // The service can do this without being root.
    let end = session.end();
    println!("an idle client knew after {:?}", end.as_ref().map(|end| end.at.since(from.0)));
    assert!(end.is_some_and(|end| end.reset), "{}", cluster.holder().sh("journalctl -u vipd"));
    Ok(())
}

#[test]
fn after_a_crash_the_address_is_served_again() -> Result {
    let cluster = ServiceCluster::start("crash", None)?;
    let before = cluster.holder().name().to_owned();
    let from = cluster.mark();
    cluster.holder().sh("systemctl kill -s KILL vipd.service");
    pause(2 * SECOND);
    cluster.probe.wait_answer(Stamp::now(), 5 * SECOND)?;
    let (_, gap) = cluster.loss("kill", from);
    println!("held by {before}, then by {}", cluster.holder().name());
    print_logs(&cluster.machines);
    cluster.assert_never_two();
    assert_fast!(gap < SECOND, "{gap:?}");
    Ok(())
}
