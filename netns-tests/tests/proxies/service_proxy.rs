//! The packaged service supervises the packaged HAProxy, which is a systemd unit and hangs.
//!
//! Needs root, `debootstrap` and `systemd-nspawn`, and `vipd` built in the profile of the test.

use std::net::IpAddr;
use std::time::Duration;

use netns_tests::config::{Config, Group};
use netns_tests::{Host, Lab, Result, Stamp, Watch, http, nspawn, pause, wait_until};

const VIP: &str = "192.168.34.85";
const PORT: u16 = 8080;
const SECOND: Duration = Duration::from_secs(1);

/// With this key, the hosts tell each other the results of their checks.
const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

const CHECK: &str = r#"
[[check]]
name = "front"
http = "http://127.0.0.1:8080/"
interval = "200ms"
timeout = "1s"
restart-proxy = true
"#;

fn config() -> String {
    let proxy = "proxy = { unit = \"haproxy.service\", migration-threshold = 2 }";
    Config::pair(Group::postgres().keys(proxy)).secret("/etc/vipd/secret").tables(CHECK).text()
}

fn machine(name: &str, namespace: &str) -> nspawn::Host {
    let netns = format!("/run/netns/{namespace}");
    let host = nspawn::Host::boot(name, Some(&netns)).unwrap_or_else(|e| panic!("{e}"));
    let haproxy = format!(
        "global\n    user haproxy\n    group haproxy\n\
         defaults\n    mode http\n    timeout client 5s\n    timeout server 5s\n    \
         timeout connect 1s\n\
         frontend front\n    bind :{PORT}\n    \
         http-request return status 200 hdr x-proxy {name}\n"
    );
    host.install(&nspawn::SERVICE)
        .and_then(|()| host.install_programs())
        .and_then(|()| host.write("/etc/haproxy/haproxy.cfg", haproxy.as_bytes(), 0o644))
        .and_then(|()| host.write("/etc/vipd/vipd.toml", config().as_bytes(), 0o644))
        .and_then(|()| host.write("/etc/vipd/secret", KEY.as_bytes(), 0o600))
        .unwrap_or_else(|e| panic!("{e}"));
    host.sh("systemctl disable --now haproxy.service; systemd-sysusers; systemctl daemon-reload");
    host.sh("chown vipd /etc/vipd/secret; systemctl restart polkit.service");
    host.sh("systemctl enable --now vipd.service || { journalctl -u vipd; exit 1; }");
    host
}

/// Prints the logs of the daemons.
fn print_logs(machines: &[nspawn::Host]) {
    for machine in machines {
        let printed = machine.sh("journalctl -u vipd -u haproxy --no-pager | tail -40");
        println!("--- {}\n{printed}", machine.name());
    }
}

fn main_pid(machine: &nspawn::Host) -> String {
    machine.sh("systemctl show -P MainPID haproxy.service")
}

/// The process that vipd takes for the proxy, if one runs.
fn watched_pid(machine: &nspawn::Host) -> Option<String> {
    let pid = machine.status()["detail"]["groups"][0]["proxy"]["pid"].as_u64()?;
    (pid != 0).then(|| pid.to_string())
}

/// Stops every process of the proxy without ending it: the kernel still accepts connections.
fn hang(machine: &nspawn::Host) -> Stamp {
    let at = Stamp::now();
    machine.sh("systemctl kill --signal=STOP haproxy.service");
    at
}

/// What an operator does with the unit is no failure. When it first hangs, it is restarted and the
/// address stays. At the threshold, the address moves.
#[test]
fn a_hung_proxy_unit_is_restarted_before_the_address_moves() -> Result {
    let lab = Lab::new("service-proxy")?;
    let vip: IpAddr = VIP.parse().expect("an address");
    let watch = Watch::new();
    let (mut hosts, mut machines) = (Vec::new(), Vec::new());
    for n in 1..=2 {
        let name = format!("hap{n}");
        let host = lab.host(&name, &[&format!("192.168.34.{}/24", 131 + n)])?;
        watch.follow(&host)?;
        machines.push(machine(&name, host.namespace()));
        hosts.push(host);
    }
    let client = lab.host("client", &["192.168.34.10/24"])?;
    let served = |by: &str, within: Duration, what: &str| {
        let answers = |client: &Host| http::get(client, (vip, PORT).into(), SECOND).ok();
        wait_until(what, within, || Ok(answers(&client).as_deref() == Some(by)))
            .inspect_err(|_| print_logs(&machines))
    };
    served("hap1", 20 * SECOND, "an answer by the first")?;
    for machine in &machines {
        let passes = || Ok(machine.status().to_string().contains("\"verdict\":true"));
        wait_until("a check that passes", 20 * SECOND, passes)
            .inspect_err(|_| print_logs(&machines))?;
    }
    // More restarts than `migration-threshold` move nothing.
    let before = watch.events().len();
    machines[0].sh("for n in 1 2 3; do systemctl restart haproxy; systemctl reload haproxy; done");
    served("hap1", 10 * SECOND, "an answer after the restarts")?;
    assert_eq!(watch.events().len(), before);
    for (machine, other) in machines.iter().zip(["hap2", "hap1"]) {
        machine.sh("systemctl stop haproxy");
        served(other, 10 * SECOND, "an answer by the host that was not stopped")?;
        let printed = machine.sh("vipctl status || true");
        assert!(printed.contains("proxy-left-stopped") && main_pid(machine) == "0", "{printed}");
        machine.sh("systemctl start haproxy; vipctl wait");
    }
    // A proxy that has just started gets more time.
    pause(2 * SECOND);

    // polkit sometimes hangs for 15 s. The root helper does not need it.
    machines[0].sh("systemctl kill --signal=STOP polkit.service");
    let old = main_pid(&machines[0]);
    let at = hang(&machines[0]);
    wait_until("another process", 10 * SECOND, || {
        Ok(!["0", &old].contains(&&*main_pid(&machines[0])))
    })
    .inspect_err(|_| print_logs(&machines))?;
    let again = served("hap1", 10 * SECOND, "an answer by the first again")?;
    println!("a hung unit serves again {:?} after it hung", again.since(at));
    let moved = watch.events().iter().filter(|e| e.ip == vip && e.at > at).count();
    assert_eq!(moved, 0, "the address never left");
    let printed = machines[0].sh("journalctl -u vipd --no-pager");
    assert!(printed.contains("failure 1 of 2"), "{printed}");

    pause(2 * SECOND);
    let at = hang(&machines[0]);
    let there = served("hap2", 10 * SECOND, "an answer by the other")?;
    println!("at the threshold the other serves {:?} after it hung", there.since(at));
    assert!(watch.holders_now(vip).into_iter().eq(["hap2".to_owned()]));
    let printed = machines[1].sh("vipctl explain postgres");
    println!("{printed}");
    Ok(())
}

/// The unit runs again before vipd has seen it down. That is no proxy that cannot be stopped.
#[test]
fn a_hung_proxy_that_an_operator_starts_while_it_is_killed_is_not_stuck() -> Result {
    let lab = Lab::new("service-restarted")?;
    let hap1 = lab.host("hap1", &["192.168.34.132/24"])?;
    let hap2 = lab.host("hap2", &["192.168.34.133/24"])?;
    let machines = [machine("hap1", hap1.namespace()), machine("hap2", hap2.namespace())];
    let machine = &machines[0];
    machine.sh("vipctl wait");

    // In place of the operator, the unit orders its own start as soon as it has been killed.
    machine.sh("mkdir /etc/systemd/system/haproxy.service.d
        printf '[Service]\\nExecStopPost=/bin/sh -c \"systemctl start --no-block haproxy\"\\n' \\
            >/etc/systemd/system/haproxy.service.d/again.conf
        systemctl daemon-reload");
    // A proxy that has just started gets more time.
    pause(2 * SECOND);
    let old = main_pid(machine);
    hang(machine);

    let is_followed = || {
        let pid = main_pid(machine);
        Ok(pid != old && watched_pid(machine) == Some(pid))
    };
    wait_until("vipd to see the new process", 30 * SECOND, is_followed)
        .inspect_err(|_| print_logs(&machines))?;
    let printed = machine.sh("journalctl -u vipd --no-pager");
    assert!(!printed.contains("cannot be stopped"), "{printed}");
    Ok(())
}
