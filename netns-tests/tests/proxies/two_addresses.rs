//! What happens to one address must not cut the clients of another for nothing.

use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use netns_tests::netns::run_in;
use netns_tests::three_nodes::VIP;
use netns_tests::{Error, Result, pause, wait_until};

use super::chats::NGINX;
use super::site::{SECOND, Site, TIMEOUT, request};
use crate::common::{status_text, wait_status};

const OTHER: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 86);
/// The backups prove a port open within this time, and report its silence.
const PROBE_TIME: Duration = Duration::from_secs(10);

fn connect(site: &Site, address: Ipv4Addr) -> Result<TcpStream> {
    let open = || TcpStream::connect_timeout(&(address, 80).into(), SECOND);
    let stream = run_in(site.client.namespace(), || open().map_err(Error::io("connect")))?;
    request(&stream, SECOND).map_err(Error::io("ask the proxy"))?;
    Ok(stream)
}

/// A pair with both addresses in one group, and a client of the `used` ones.
fn pair(label: &str, used: &[Ipv4Addr]) -> Result<(Site, Vec<TcpStream>)> {
    let site = Site::with(label, 2, NGINX, &format!(r#"/^addresses/s|]|, "{OTHER}/24"]|"#))?;
    site.settle();
    let clients = used.iter().map(|address| connect(&site, *address)).collect::<Result<_>>()?;
    pause(PROBE_TIME);
    Ok((site, clients))
}

fn close_port(site: &Site, host: usize, addresses: &str) -> Result {
    let rules = format!(
        "add table inet wall; add chain inet wall in {{ type filter hook input priority 0; }}; \
         add rule inet wall in ip daddr {{ {addresses} }} tcp dport 80 tcp flags syn drop"
    );
    assert!(site.hosts[host].run(&["nft", &rules])?.status.success());
    Ok(())
}

#[test]
fn a_silent_port_on_an_address_without_clients_only_warns() -> Result {
    let (site, clients) = pair("quiet", &[OTHER])?;
    let ((holder, backup), changes) = (site.settle(), site.changes());

    close_port(&site, holder, &VIP.to_string())?;
    pause(PROBE_TIME);
    assert_eq!(site.changes(), changes);
    request(&clients[0], SECOND).expect("the old connection");

    for machine in &site.machines {
        wait_status(machine, "No client has used that port")?;
        assert!(status_text(machine).starts_with("WARNING"));
    }

    // It does not hide the other address.
    close_port(&site, holder, &OTHER.to_string())?;
    site.wait_holder(backup)
}

#[test]
fn a_silent_port_on_an_address_with_clients_moves_the_group() -> Result {
    let (site, _clients) = pair("busy", &[OTHER])?;
    let (holder, backup) = site.settle();

    close_port(&site, holder, &OTHER.to_string())?;
    site.wait_holder(backup)
}

#[test]
fn short_connections_count_as_clients_beside_a_busy_address() -> Result {
    let (site, _clients) = pair("brief", &[OTHER])?;
    let (holder, backup) = site.settle();
    for _ in 0..6 {
        drop(connect(&site, VIP)?);
        pause(SECOND / 2);
    }

    close_port(&site, holder, &VIP.to_string())?;
    site.wait_holder(backup)
}

#[test]
fn clients_of_another_port_count_too() -> Result {
    let (site, _clients) = pair("other-port", &[OTHER])?;
    let ((holder, backup), changes) = (site.settle(), site.changes());
    site.machines[holder].sh("systemd-run socat tcp-listen:25,fork,reuseaddr /dev/null");
    let keep_connecting = || {
        for _ in 0..2 * PROBE_TIME.as_secs() {
            let connect = || Ok(TcpStream::connect_timeout(&(VIP, 25).into(), SECOND).is_ok());
            run_in(site.client.namespace(), connect).expect("the client");
            pause(SECOND / 2);
        }
    };
    keep_connecting();

    close_port(&site, holder, &VIP.to_string())?;
    keep_connecting();
    assert_eq!(site.changes(), changes, "they still get through");

    // Without a new one, the firewall may have shut them out.
    assert!(site.hosts[holder].run(&["nft", "delete table inet wall"])?.status.success());
    pause(PROBE_TIME / 2);
    close_port(&site, holder, &VIP.to_string())?;
    site.wait_holder(backup)
}

#[test]
fn an_address_that_has_changed_its_group_keeps_its_clients_when_the_old_group_moves() -> Result {
    let (site, _) = pair("regrouped", &[])?;
    site.append("[[group]]\nname = \"other\"\nvrid = 200\naddresses = [\"192.168.34.87/24\"]\n");
    site.settle();
    site.machines[0].sh(&format!(
        r#"sed -e 's|, "{OTHER}/24"||' -e 's|34.87/24"|&, "{OTHER}/24"|' /etc/vipd/vipd.toml >/root/new
           vipctl apply --yes /root/new; vipctl wait; vipctl move lb hap1; vipctl move other hap1"#
    ));
    wait_until("both addresses", TIMEOUT, || connect(&site, OTHER).map(|_| true))?;
    let (staying, _leaving) = (connect(&site, OTHER)?, site.wait_for_connection()?);

    site.machines[0].sh("vipctl move lb hap2 --graceful 0");
    site.machines[0].wait_until(&format!("! ss -Htn state established src {VIP} | grep -q ."));
    request(&staying, SECOND).expect("the connection to the address that stays");
    Ok(())
}
