//! Writes the file with which keepalived goes on balancing load in the kernel, beside vipd.

use std::fmt::Write as _;

use crate::notes::Notes;
use crate::plan::{HostFile, Plan, Purpose, Table, quoted};
use crate::text;

use super::host::Host;
use super::syntax::{Statement, host_address};

/// The blocks that belong to LVS.
pub(super) const BLOCKS: [&str; 3] = ["virtual_server", "virtual_server_group", "SSL"];
const FILE: &str = "/etc/keepalived/keepalived.conf";

pub(super) fn add(plan: &mut Plan, hosts: &[Host], notes: &mut Notes) {
    let mut directors = Vec::new();
    for host in hosts.iter().filter(|host| host.is_node) {
        let servers = || host.for_lvs.iter().filter(|block| block.key() == "virtual_server");
        let Some(first) = servers().next() else {
            let rest = host.for_lvs.iter().filter(|block| block.key() != "global_defs");
            rest.for_each(|block| notes.not_needed(&block.at, block.key()));
            continue;
        };
        servers().for_each(|server| check_real_servers(server, hosts, notes));
        servers().for_each(|server| name_scripts(server, notes));
        directors.push(host);

        let name = &host.name;
        let mut out = format!("# LVS of {name}. vipd holds the addresses.\n");
        for block in &host.for_lvs {
            write(&mut out, block, host, 0);
        }
        let file = HostFile {
            host: name.clone(),
            purpose: Purpose::Lvs,
            original: None,
            text: text::encode(&out),
        };
        let path = plan.add_host_file(&format!("keepalived-lvs.{name}.conf"), file);
        let text = "virtual_server: LVS stays with keepalived, which runs beside vipd without VRRP. If \
                    keepalived.service stops, the address moves to another host";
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
    watch_keepalived(plan, &directors, hosts.iter().filter(|host| host.is_node).count());
}

/// keepalived empties the kernel's table when it stops. It is not made the proxy, because vipd must
/// not start a keepalived that a script has stopped.
fn watch_keepalived(plan: &mut Plan, directors: &[&Host], nodes: usize) {
    let Some(first) = directors.first() else { return };
    let mut check = Table::new(&first.file, "the check of LVS");
    check.set("name", "keepalived-lvs");
    check.set("unit", "keepalived.service");
    // systemd reports a stop at once. These times only leave a busy host room to answer.
    check.set("interval", "3s");
    check.set("timeout", "3s");
    check.limit("nodes", directors.iter().map(|host| host.name.as_str()).collect(), nodes);
    plan.tables.push(("[[check]]", check));
}

/// Names the scripts with which a director may give up the address.
fn name_scripts(block: &Statement, notes: &mut Notes) {
    for setting in &block.block {
        if ["notify_down", "quorum_down"].contains(&setting.key()) {
            // The arguments may contain a password.
            let program = setting.word(1).split_whitespace().next().unwrap_or_default();
            let text = format!(
                "{}: keepalived still runs {program}. If that stops keepalived, the address moves as \
                 before. A change that it makes to keepalived's file has no effect any more",
                setting.key()
            );
            notes.changed(&setting.at, text);
        }
        name_scripts(setting, notes);
    }
}

/// Without an instance to follow, keepalived runs both directions of the daemon. The instance also gave
/// the default of the id.
fn sync_daemon(statement: &Statement, host: &Host) -> String {
    const OPTIONS: [&str; 5] = ["id", "maxlen", "port", "ttl", "group"];
    let words = statement.words.get(2..).unwrap_or_default();
    let first_option = words.iter().position(|word| OPTIONS.contains(&word.as_str()));
    let (old, options) = words.split_at(first_option.unwrap_or(words.len()));

    let mut line = vec![statement.key().to_owned(), statement.word(1).to_owned()];
    if !options.iter().any(|word| word == "id") {
        // An old form has the id as a bare number after the instance.
        let bare = old.get(1).and_then(|word| word.parse::<u8>().ok());
        let instance = host.instances.iter().find(|instance| old.contains(&instance.name));
        line.extend(bare.or(instance.map(|instance| instance.vrid)).map(|id| format!("id {id}")));
    }
    [&line, options].concat().join(" ")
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

fn write(out: &mut String, statement: &Statement, host: &Host, depth: usize) {
    let (key, indent) = (statement.key(), "    ".repeat(depth));
    // vipd feeds the common FIFO and starts its reader.
    if key.starts_with("vrrp_") || key == "notify_fifo_script" {
        return;
    }
    let text = if key == "lvs_sync_daemon" {
        sync_daemon(statement, host)
    } else {
        without_comment_signs(&statement.text)
    };
    let _ = writeln!(out, "{indent}{text}{}", if statement.has_block { " {" } else { "" });
    if statement.has_block {
        statement.block.iter().for_each(|inner| write(out, inner, host, depth + 1));
        let _ = writeln!(out, "{indent}}}");
    }
}

/// Outside of quotes, these signs came from keepalived's variables, and would now begin a comment.
fn without_comment_signs(text: &str) -> String {
    let mut parts: Vec<_> = text.split('"').map(str::to_owned).collect();
    for unquoted in parts.iter_mut().step_by(2) {
        *unquoted = unquoted.replace('#', "${_HASH}").replace('!', "${_BANG}");
    }
    parts.join("\"")
}
