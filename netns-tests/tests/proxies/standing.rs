//! What the package makes of units, ports and sockets that are not what they seem.

use std::net::Ipv4Addr;
use std::time::Duration;

use netns_tests::nspawn::Host as Machine;
use netns_tests::three_nodes::VIP;
use netns_tests::{Result, pause, wait_until};

use super::site::{Site, TIMEOUT};

const SECOND_VIP: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 86);

/// Starts nginx with these `listen` values.
fn nginx(addresses: &[&str]) -> String {
    let listen: Vec<_> = addresses.iter().map(|address| format!("listen {address};")).collect();
    format!(
        "echo 'events {{}} http {{ server {{ {} return 204; }} }}' >/etc/nginx/nginx.conf
         systemctl restart nginx",
        listen.concat()
    )
}

/// What a command prints, with each message on one line.
fn printed(machine: &Machine, command: &str) -> String {
    let text = machine.sh(&format!("({command}) 2>&1 || true"));
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn wait_for_status(machine: &Machine, words: &str) -> Result {
    wait_until(words, TIMEOUT, || Ok(printed(machine, "vipctl status").contains(words))).map(drop)
}

/// Runs `vipctl init` once more, and returns what it prints and writes.
fn init_again(machine: &Machine, options: &str) -> String {
    machine.sh("systemctl stop vipd; rm -f /etc/vipd/vipd.toml");
    let init = format!("vipctl init {options} --address {VIP} hap2=192.168.34.133");
    printed(machine, &format!("{init}; cat /etc/vipd/vipd.toml"))
}

#[test]
fn a_unit_without_a_process_is_named_with_the_one_to_use() -> Result {
    let wrapper = "cd /etc/systemd/system; mkdir nginx.service.d
        printf '[Unit]\\nPartOf=web.service\\n' >nginx.service.d/part.conf
        printf '[Service]\\nType=oneshot\\nRemainAfterExit=yes\\nExecStart=true\\n' >web.service
        echo 'unit web.service' >/etc/vipd/allowed; systemctl daemon-reload; systemctl start web";
    let setup = format!("{wrapper}\n{}", nginx(&["80"]));
    let site = Site::with("no-process", 2, &setup, "/^proxy/s/nginx/web/")?;
    let machine = &site.machines[0];

    wait_for_status(machine, "Name nginx.service in the file instead")?;
    for command in ["vipctl check", "vipctl doctor"] {
        let said = printed(machine, command);
        assert!(said.contains("web.service has no process"), "{said}");
        assert!(said.contains("name nginx.service instead"), "{said}");
    }

    site.machines[1].sh("systemctl stop vipd");
    machine.sh("systemctl stop vipd web");
    let said = init_again(machine, "--proxy web");
    assert!(said.contains("Use `--proxy nginx.service` instead"), "{said}");
    assert!(!machine.path("/etc/vipd/vipd.toml").exists());
    Ok(())
}

#[test]
fn an_address_that_refuses_clients_is_not_ok() -> Result {
    let site = Site::with("refuses", 2, &nginx(&["80"]), "")?;
    let changes = site.changes();
    let holder = site.holder().expect("a holder");
    let (holder, backup) = (&site.machines[holder], &site.machines[1 - holder]);

    backup.sh(&nginx(&["[::]:80"]));
    wait_for_status(backup, "does not listen on port 80 for IPv4")?;
    let own = holder.sh("hostname -I | cut -d' ' -f1");
    holder.sh(&nginx(&[&format!("{own}:80")]));
    wait_for_status(holder, "but not TCP port 80")?;

    assert_eq!(site.changes(), changes);
    assert!(!holder.run(["vipctl", "wait", "--timeout", "2s"]).expect("vipctl").status.success());

    site.machines[1].sh("systemctl stop vipd");
    site.machines[0].sh(&nginx(&["[::]:80"]));
    let said = init_again(&site.machines[0], "");
    assert!(said.contains("It watches port 80."), "{said}");
    assert!(said.contains(&format!("clients cannot reach it at {VIP}")), "{said}");
    Ok(())
}

/// A pair with a second address, whose nginx has this `listen` value.
fn with_two_addresses(label: &str, listen: &str) -> Result<Site> {
    let add_address = format!(r#"/^addresses/s|]|, "{SECOND_VIP}/24"]|"#);
    let site = Site::with(label, 2, &nginx(&["80"]), &add_address)?;

    for (host, machine) in site.hosts.iter().zip(&site.machines) {
        host.sysctl("net/ipv4/ip_nonlocal_bind", "1")?;
        machine.sh(&format!("systemctl stop vipd\n{}", nginx(&[listen])));
    }
    for command in ["systemctl start vipd", "vipctl wait"] {
        for machine in &site.machines {
            machine.sh(command);
        }
    }
    Ok(site)
}

fn wait_for_probe(backup: &Machine) -> Result {
    // In its first rounds, the probe takes a refusal for an answer.
    pause(Duration::from_secs(3));
    let is_answered = || printed(backup, "vipctl status --all").contains("ARP and TCP port 80");
    wait_until("an answer to the client probe", TIMEOUT, || Ok(is_answered())).map(drop)
}

#[test]
fn of_two_addresses_either_may_be_for_another_service() -> Result {
    for address in [VIP, SECOND_VIP] {
        let site = with_two_addresses("either", &format!("{address}:80"))?;
        let backup = &site.machines[1 - site.holder().expect("a holder")];

        wait_for_probe(backup)?;
        backup.sh("vipctl wait");
    }
    Ok(())
}

#[test]
fn of_two_addresses_one_that_refuses_clients_warns_and_only_both_move() -> Result {
    let site = with_two_addresses("first", "80")?;
    let (changes, holder) = (site.changes(), site.holder().expect("a holder"));
    let (holder, backup) = (&site.machines[holder], &site.machines[1 - holder]);
    // The client is the third machine, without which the backup would judge nothing.
    site.wait_for_connection()?;
    wait_for_probe(backup)?;

    // The backup might refuse them, too, and a move would cut the clients of the second address.
    holder.sh(&nginx(&[&format!("{SECOND_VIP}:80")]));
    wait_for_status(backup, "or is still open on another address")?;
    pause(Duration::from_secs(8));
    assert_eq!(site.changes(), changes);

    let own = holder.sh("hostname -I | cut -d' ' -f1");
    holder.sh(&nginx(&[&format!("{own}:80")]));
    site.wait_for_connection().map(drop)
}

#[test]
fn a_port_that_all_hosts_give_up_moves_nothing_until_it_returns_on_a_backup() -> Result {
    let site = Site::with("returns", 2, &nginx(&["80", "81"]), "")?;
    let (changes, holder) = (site.changes(), site.holder().expect("a holder"));
    let (holder, backup) = (&site.machines[holder], &site.machines[1 - holder]);

    let edit = |script| format!("sed -i '{script}' /etc/nginx/nginx.conf; nginx -s reload");
    backup.sh(&edit("s/listen 80;//"));
    holder.sh(&edit("s/listen 80;//"));
    backup.wait_until("journalctl -u vipd | grep -q port-gone");
    let said = printed(backup, "vipctl doctor");
    assert!(
        said.lines().any(|line| line.contains("warning") && line.contains("port 80")),
        "{said}"
    );
    assert!(!said.contains("ERROR"), "{said}");
    holder.sh("vipctl wait");
    wait_for_status(holder, "SOME CLIENTS ARE REFUSED: nginx.service does not listen on port 80")?;
    assert_eq!(site.changes(), changes);

    backup.sh(&edit("s/listen 81;/listen 80; listen 81;/"));
    site.wait_for_connection()?;

    holder.sh("sed 's/^port = 80/port = 81/' /etc/vipd/vipd.toml >new; vipctl apply --yes new");
    assert!(printed(holder, "vipctl doctor").contains("nothing listens on its test-port 80"));
    Ok(())
}

#[test]
fn a_proxy_that_was_restarted_gets_no_time_to_open_its_port() -> Result {
    let setup = format!(
        "{}; systemctl stop nginx
         echo 'test ! -e /slow || sleep 600; exec nginx -g \"daemon off;\"' >/root/start
         printf '[Service]\\nExecStart=sh /root/start\\n' >/etc/systemd/system/envoy.service
         systemctl start envoy; until ss -ltn | grep -q :80; do sleep 0.1; done",
        nginx(&["80"])
    );
    let site = Site::with("slow-start", 2, &setup, "")?;
    let _client = site.wait_for_connection()?;
    let old = site.holder().expect("a holder");

    // With this interval, a reload would get longer than the test waits. The unit is active at once.
    let holder = &site.machines[old];
    holder.sh("sed '/^interval/s/=.*/= \"30s\"/' /etc/vipd/vipd.toml >new; vipctl apply --yes new");
    holder.sh("grep -q 30s /etc/vipd/vipd.toml; touch /slow; systemctl restart envoy");
    site.wait_for_connection()?;
    assert_ne!(site.holder(), Some(old));
    Ok(())
}

#[test]
fn init_watches_https_unless_clients_of_the_address_cannot_reach_it() -> Result {
    let site = Site::with("https", 2, &nginx(&["80", "443"]), "")?;
    let machine = &site.machines[0];
    assert!(machine.sh("cat /etc/vipd/vipd.toml").contains("\nport = 443\n"));

    site.machines[1].sh("systemctl stop vipd");
    machine.sh(&nginx(&["80", "127.0.0.1:443"]));
    let said = init_again(machine, "");
    assert!(said.contains("It watches port 80."), "{said}");
    Ok(())
}

#[test]
fn a_move_to_a_host_with_a_closed_port_names_the_port() -> Result {
    let site = Site::with("flaw", 2, &nginx(&["80", "81", "82"]), "")?;
    let old = site.holder().expect("a holder");
    let (holder, backup) = (&site.machines[old], &site.machines[1 - old]);

    for (host, port) in [(1 - old, 81), (old, 82)] {
        let chain = "chain input { type filter hook input priority 0";
        let rules = format!("table inet closed {{ {chain}; tcp dport {port} drop; }}; }}");
        assert!(site.hosts[host].run(&["nft", &rules])?.status.success());
    }
    wait_for_status(holder, "TCP port 81 can be reached")?;
    wait_for_status(holder, "TCP port 82 can be reached")?;
    wait_until("a known flaw", TIMEOUT, || {
        let status = holder.status();
        Ok(status["detail"]["groups"][0]["candidates"][1 - old]["standing"] == "port-closed")
    })?;

    let said = printed(holder, &format!("vipctl move lb {}", backup.name()));
    assert!(said.contains("warning: TCP port 81") && !said.contains("port 82"), "{said}");
    backup.wait_until("journalctl -u vipd | grep -q 'takes over, although a port'");
    Ok(())
}

#[test]
fn a_proxy_that_waits_for_the_network_in_a_boot_is_no_fault() -> Result {
    let slow =
        "printf '[Unit]\\nBefore=nginx.service\\n[Service]\\nType=oneshot\\nExecStart=sleep 18\\n\
        [Install]\\nWantedBy=multi-user.target\\n' >/etc/systemd/system/slow.service
        systemctl enable slow nginx vipd";
    let further = "$a[[check]]\\nname = \"page\"\\ntcp = \"127.0.0.1:80\"\\neffect = \"warn\"";
    let mut site = Site::with("boot", 2, &format!("{slow}\n{}", nginx(&["80"])), further)?;

    let backup = 1 - site.holder().expect("a holder");
    let backup = &mut site.machines[backup];
    backup.begin_reboot().expect("a shutdown");
    backup.power_on().expect("a boot");
    backup.sh("vipctl wait");

    let journal = backup.sh("journalctl -u vipd _PID=$(systemctl show -P MainPID vipd)");
    for fault in ["unfit", "check-failed", "check-unknown", "proxy-failed"] {
        assert!(journal.contains("proxy-running") && !journal.contains(fault), "{journal}");
    }
    Ok(())
}

#[test]
fn a_leftover_admin_socket_gives_no_result() -> Result {
    let haproxy = "printf 'frontend site\\n bind :80\\n' >>/etc/haproxy/haproxy.cfg; systemctl restart haproxy";
    let site = Site::with("old-socket", 2, haproxy, "")?;
    let (changes, holder) = (site.changes(), &site.machines[site.holder().expect("a holder")]);

    holder.sh("sed -i s/admin.sock/other.sock/ /etc/haproxy/haproxy.cfg; systemctl reload haproxy");
    wait_for_status(holder, "although HAProxy runs")?;
    assert_eq!(site.changes(), changes);
    Ok(())
}
