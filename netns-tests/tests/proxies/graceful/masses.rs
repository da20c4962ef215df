//! Drains with many groups, and with many clients.

use netns_tests::cluster::wait_event;
use netns_tests::{Host, Result, wait_until};

use super::{Connection, DATABASE, GROUP, LONG, Layout, SECOND, Site, TIMEOUT, VIP, assert_work};

#[test]
fn a_standby_with_250_groups_keeps_its_leases_and_its_clients() -> Result {
    let others = (1..=250).filter(|vrid| *vrid != 85).map(|vrid| {
        format!(
            "[[group]]\nname = 'g{vrid}'\nvrid = {vrid}\ninterface = 'eth0'\ninterval = '1s'\n\
             addresses = ['10.34.0.{vrid}/32']\ngraceful = '30s'\npreempt = true\n"
        )
    });
    let keys = format!("preempt = true\ngraceful = '30s'\n{}", others.collect::<Vec<_>>().concat());
    let mut site = Site::start("groups", Layout::Lease, &keys)?;
    let old = site.old;
    wait_until("all groups on one host", 6 * TIMEOUT, || {
        let status = site.nodes.vipd(old).status()?;
        let mut groups = status["groups"].as_array().into_iter().flatten();
        Ok(groups.all(|group| group["role"] == "active"))
    })?;
    site.nodes.ctl(old, &["wait"])?;
    // Otherwise it may get some groups, and they would drain a second time because of `preempt`.
    site.nodes.ctl(2, &["standby"])?;
    let connections = site.connect()?;
    let earlier = site.nodes.vipd(old).process.log().len();

    let command = site.begin(old, &["standby", "--graceful", LONG])?;
    site.wait_served_by(site.new)?;
    site.wait_left(connections.len())?;
    assert_work(&connections);

    drop(connections);
    site.assert_finishes(command)?;
    let log = site.nodes.vipd(old).process.log();
    for line in log[earlier..].lines() {
        let harms = ["drain-skipped", "drain-broken", "stalled", "lease"];
        assert!(!harms.iter().any(|harm| line.contains(&format!("kind={harm}"))), "{line}");
    }
    Ok(())
}

/// One end of 15,000 idle connections. A process may not have many more files.
const CROWD: &str = r#"
import resource, socket, sys, time
resource.setrlimit(resource.RLIMIT_NOFILE, (16000, 16000))
role, address = sys.argv[1], (sys.argv[2], int(sys.argv[3]))
if role == "server":
    listener = socket.create_server(address, backlog=4096)
    print("ready", flush=True)
    held = [listener.accept() for _ in range(15000)]
else:
    held = [socket.create_connection(address) for _ in range(15000)]
    print("ready", flush=True)
time.sleep(600)
"#;

fn sockets_on(host: &Host, port: u16) -> Result<usize> {
    let port = format!(":{port}");
    let listed = host.run(&["ss", "-Htn", "state", "established", "sport", "=", &port])?;
    Ok(String::from_utf8_lossy(&listed.stdout).lines().count())
}

#[test]
fn none_of_45_000_idle_clients_is_left_when_the_time_is_up() -> Result {
    const PORTS: [u16; 3] = [6001, 6002, 6003];
    let mut site = Site::start("crowd", Layout::Lease, "")?;
    let old = site.nodes.hosts[site.old].clone();

    let mut programs = Vec::new();
    for port in PORTS {
        for (host, role) in [(&old, "server"), (&site.nodes.client, "clients")] {
            let argv = ["python3", "-c", CROWD, role, &VIP.to_string(), &port.to_string()];
            let program = host.spawn(&format!("{role}-{port}"), &argv)?;
            wait_until(role, 6 * TIMEOUT, || Ok(program.log().contains("ready")))?;
            programs.push(program);
        }
    }

    site.nodes.ctl(site.old, &["move", GROUP, &site.name(site.new), "--graceful", "2s"])?;
    wait_until("no connection on the old host", 20 * SECOND, || {
        Ok(PORTS.iter().all(|port| sockets_on(&old, *port).is_ok_and(|left| left == 0)))
    })?;
    wait_event(site.nodes.vipd(site.old), "connections-ended", "45000 connection(s)", TIMEOUT)?;
    Connection::open(&site.nodes.client, VIP.into(), DATABASE).map(drop)
}
