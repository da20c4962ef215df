//! The address stays where the service works: with the package, the file of `vipctl init`, and
//! clients that keep their connections. `tests/sim/serving` searches for the same faults.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use netns_tests::netns::run_in;
use netns_tests::nspawn::Host as Machine;
use netns_tests::three_nodes::VIP;
use netns_tests::{Error, Host, Lab, Result, Stamp, Watch, guide, pause, wait_until};

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_mins(1);
/// How many clients HAProxy accepts.
const LIMIT: usize = 10;
const STATUS: &str = "vipctl status --all --json";

struct Site {
    machines: Vec<Machine>,
    hosts: Vec<Host>,
    client: Host,
    watch: Watch,
    _lab: Lab,
}

impl Site {
    fn start(label: &str, count: usize) -> Result<Self> {
        let lab = Lab::new(label)?;
        let package = guide::package(lab.dir());
        let haproxy = format!(
            "global\n    maxconn {LIMIT}\ndefaults\n    mode http\n    timeout client 10m\n\
             frontend front\n    bind :80\n    http-request return status 200\n"
        );

        let watch = Watch::new();
        let (mut hosts, mut machines, mut names) = (Vec::new(), Vec::new(), Vec::new());
        for n in 1..=count {
            let address = format!("192.168.34.{}", 131 + n);
            let host = lab.host(&format!("hap{n}"), &[&format!("{address}/24")])?;
            watch.follow(&host)?;

            let netns = format!("/run/netns/{}", host.namespace());
            let machine = Machine::boot(host.name(), Some(&netns)).expect("a host");
            machine.write("/etc/haproxy/haproxy.cfg", haproxy.as_bytes(), 0o644).expect("a file");
            machine.copy_in(&package, "/root/vipd.deb", 0o644).expect("the package");
            machine.sh("dpkg -i /root/vipd.deb; systemctl restart haproxy");

            names.push(format!("hap{n}={address}"));
            machines.push(machine);
            hosts.push(host);
        }

        machines[0].sh(&format!("vipctl init --address {VIP} {}", names[1..].join(" ")));
        for machine in &machines[1..] {
            for (file, mode) in [("/etc/vipd/vipd.toml", 0o644), ("/etc/vipd/secret", 0o600)] {
                machine.copy_in(&machines[0].path(file), file, mode).expect("a copy");
            }
        }
        for command in ["systemctl start vipd", "vipctl wait"] {
            for machine in &machines {
                machine.sh(command);
            }
        }

        let client = lab.host("client", &["192.168.34.10/24"])?;
        Ok(Self { machines, hosts, client, watch, _lab: lab })
    }

    fn holder(&self) -> Option<usize> {
        let holders = self.watch.holders_now(IpAddr::V4(VIP));
        self.hosts.iter().position(|host| holders.contains(host.name()))
    }

    /// How often a host has added or removed the address.
    fn changes(&self) -> usize {
        self.watch.holders(IpAddr::V4(VIP)).len()
    }

    /// A connection that has been served once.
    fn connect(&self) -> Result<TcpStream> {
        let open = || {
            let stream = TcpStream::connect_timeout(&(VIP, 80).into(), SECOND)?;
            request(&stream, SECOND).map(|()| stream)
        };
        run_in(self.client.namespace(), || open().map_err(Error::io("ask the proxy")))
    }

    fn wait_for_connection(&self) -> Result<TcpStream> {
        let mut stream = None;
        wait_until("a proxy that serves", TIMEOUT, || {
            stream = Some(self.connect()?);
            Ok(true)
        })?;
        Ok(stream.expect("a connection"))
    }
}

impl Drop for Site {
    #[allow(clippy::print_stdout, reason = "shows why a test has failed")]
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for machine in &self.machines {
            println!("{}", machine.sh("journalctl -u vipd -n 40 -o short-precise"));
        }
    }
}

fn request(mut stream: &TcpStream, limit: Duration) -> std::io::Result<()> {
    stream.set_read_timeout(Some(limit))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")?;

    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        answer.extend(byte);
    }
    Ok(())
}

fn overload(label: &str, count: usize) -> Result {
    let site = Site::start(label, count)?;
    let mut clients = Vec::new();
    let is_explained =
        |machine: &Machine| machine.sh(&format!("{STATUS} || true")).contains("moves-paused");
    wait_until("a pause of the moves", TIMEOUT, || {
        clients.retain(|stream| request(stream, SECOND).is_ok());
        clients.extend((clients.len()..LIMIT).map_while(|_| site.connect().ok()));
        Ok(site.machines.iter().all(is_explained))
    })?;

    // This outlasts the pause of a holder that serves nobody.
    let changes = site.changes();
    let end = Stamp::now() + 12 * SECOND;
    while Stamp::now() < end {
        assert!(clients.iter().all(|stream| request(stream, TIMEOUT).is_ok()));
        pause(SECOND);
    }
    assert_eq!((clients.len(), site.changes()), (LIMIT, changes));
    assert!(!site.machines[0].sh("vipctl status || true").contains("firewall"));

    let old = site.holder().expect("a holder");
    site.machines[old].sh("systemctl kill -s STOP haproxy");
    assert!(request(&clients[0], SECOND).is_err());
    site.wait_for_connection()?;
    assert_ne!(site.holder(), Some(old));
    Ok(())
}

#[test]
fn a_full_proxy_keeps_the_address_of_a_pair_until_it_serves_nobody() -> Result {
    overload("full2", 2)
}

#[test]
#[ignore = "the simulator and the test of a pair cover it: make test-slow"]
fn a_full_proxy_keeps_a_lease_until_it_serves_nobody() -> Result {
    overload("full3", 3)
}

#[test]
fn a_pair_moves_nothing_for_a_stall_at_a_restart_or_beside_a_standby() -> Result {
    let site = Site::start("stays", 2)?;
    let stream = site.wait_for_connection()?;
    let changes = site.changes();
    let holder = site.holder().expect("a holder");
    let (holder, backup) = (&site.machines[holder], &site.machines[1 - holder]);

    holder.sh("systemctl kill -s STOP haproxy; systemctl restart vipd; sleep 1; systemctl kill -s CONT haproxy");
    holder.sh("vipctl wait");
    assert!(request(&stream, TIMEOUT).is_ok());

    backup.sh(&format!("vipctl standby {}", backup.name()));
    holder.sh("systemctl stop haproxy; systemctl start haproxy");
    site.wait_for_connection()?;
    assert_eq!(site.changes(), changes);
    Ok(())
}

#[test]
#[ignore = "mostly waits, and the simulator covers it: make test-slow"]
fn a_long_outage_of_the_switch_ends_no_connection() -> Result {
    let site = Site::start("outage", 3)?;
    let stream = site.wait_for_connection()?;

    for fault in [Host::cut, Host::carrier_down] {
        site.hosts.iter().try_for_each(|host| fault(host).map(drop))?;
        pause(30 * SECOND);
        site.hosts.iter().try_for_each(|host| host.heal().and(host.carrier_up()).map(drop))?;
        assert!(request(&stream, TIMEOUT).is_ok());
    }
    Ok(())
}
