//! Writes the file with which keepalived goes on balancing load in the kernel, beside vipd.

use std::fmt::Write as _;

use crate::notes::Notes;
use crate::plan::{HostFile, Plan, Purpose, quoted};
use crate::text;

use super::host::Host;
use super::syntax::{Statement, host_address};

/// The blocks that belong to LVS.
pub(super) const BLOCKS: [&str; 3] = ["virtual_server", "virtual_server_group", "SSL"];
const FILE: &str = "/etc/keepalived/keepalived.conf";

pub(super) fn add(plan: &mut Plan, hosts: &[Host], notes: &mut Notes) {
    for host in hosts.iter().filter(|host| host.is_node) {
        let servers = || host.for_lvs.iter().filter(|block| block.key() == "virtual_server");
        let Some(first) = servers().next() else {
            let rest = host.for_lvs.iter().filter(|block| block.key() != "global_defs");
            rest.for_each(|block| notes.not_needed(&block.at, block.key()));
            continue;
        };
        servers().for_each(|server| check_real_servers(server, hosts, notes));
        let name = &host.name;
        let mut out = format!("# LVS of {name}. vipd holds the addresses.\n");
        for block in &host.for_lvs {
            write(&mut out, block, 0);
        }
        let file = HostFile { host: name.clone(), purpose: Purpose::Lvs, text: text::encode(&out) };
        let path = plan.add_host_file(&format!("keepalived-lvs.{name}.conf"), file);
        let text = "virtual_server: LVS stays with keepalived, which runs beside vipd without VRRP";
        notes.changed(&first.at, text);
        plan.add_step(
            format!(
                "On {name}, do not disable keepalived. Instead, let it do only LVS from then on"
            ),
            &[
                &format!("cp -n {FILE} {FILE}.with-vrrp"),
                &format!("install -m 600 {} {FILE}", quoted(&path)),
                "systemctl restart keepalived",
            ],
        );
    }
}

/// With direct routing or a tunnel, a real server must answer for the virtual address. The gate lets
/// only the holder do that.
fn check_real_servers(server: &Statement, hosts: &[Host], notes: &mut Notes) {
    let method = |block: &Statement| {
        let setting = block.block.iter().find(|s| ["lb_kind", "lvs_method"].contains(&s.key()));
        setting.map(|setting| setting.word(1) != "NAT")
    };
    for real in server.block.iter().filter(|setting| setting.key() == "real_server") {
        let is_it =
            |host: &&Host| host_address(real.word(1)).is_some_and(|ip| host.has_address(ip));
        if let (Some(host), Some(true)) =
            (hosts.iter().find(is_it), method(real).or(method(server)))
        {
            let text = format!(
                "real_server {}: with direct routing or a tunnel, {} could answer only while it holds \
                 the address, because vipd's gate drops the packets otherwise. Use other hosts as \
                 real servers, or a proxy",
                real.word(1),
                host.name
            );
            notes.left_out(&real.at, text);
        }
    }
}

fn write(out: &mut String, statement: &Statement, depth: usize) {
    let (key, indent) = (statement.key(), "    ".repeat(depth));
    // vipd feeds the common FIFO and starts its reader.
    if key.starts_with("vrrp_") || key == "notify_fifo_script" {
        return;
    }
    // Without an instance to follow, keepalived runs both directions of the daemon.
    let is_sync_daemon = key == "lvs_sync_daemon";
    let words = statement.words.iter().skip(2).map(String::as_str);
    let options = ["id", "maxlen", "port", "ttl", "group"];
    let text = if is_sync_daemon {
        let rest = words.skip_while(|word| !options.contains(word));
        [key, statement.word(1)].into_iter().chain(rest).collect::<Vec<_>>().join(" ")
    } else {
        statement.text.clone()
    };
    let _ = writeln!(out, "{indent}{text}{}", if statement.has_block { " {" } else { "" });
    if statement.has_block {
        statement.block.iter().for_each(|inner| write(out, inner, depth + 1));
        let _ = writeln!(out, "{indent}}}");
    }
}
