//! What follows once the first host has its file: the start, and the way to the other hosts.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::Path;

use vipd_formats::config::edit::Edit;
use vipd_formats::config::{Config, On};
use vipd_linux::system::image;

use crate::api::client::Client;
use crate::cli::{CONFIG_FILE, Common};
use crate::ctl::decisions::operator;
use crate::ctl::doctor::nonlocal_bind::Setting;
use crate::ctl::failure::Failure;
use crate::ctl::mail;
use crate::ctl::node::start_daemon;

use super::Hosts;

fn others<'a>(hosts: &'a Hosts<'_>) -> Vec<&'a (String, IpAddr)> {
    hosts.nodes.iter().chain(&hosts.witness).filter(|(name, _)| *name != hosts.me).collect()
}

/// Lets `unit` bind `address` on this host, unless `file` is not the one that its vipd reads. Returns a
/// text that says so, and what the other hosts need.
pub(super) fn allow_bind(file: &Path, unit: &str, address: IpAddr) -> String {
    let setting = Setting::of(address);
    let command = setting.command();
    if file != Path::new(CONFIG_FILE) {
        return format!(
            "{unit} binds the floating address, which a backup does not have. To allow that, run this on \
             every host before vipd starts:\n  {command}\n"
        );
    }

    let here = setting.turn_on(unit);
    format!(
        "{here}`vipctl join` does the same. On a host that gets a copy of the file instead, run:\n  {command}\n"
    )
}

/// Starts vipd, and returns a text with a token for each other host.
pub(super) async fn start(
    common: &Common,
    config: &Config,
    hosts: &Hosts<'_>,
) -> Result<String, Failure> {
    if !start_daemon(common, "vipd").await {
        return Err(Failure::Other(format!(
            "vipd does not start: see {}. The file stays. Once vipd runs, `vipctl node add NAME ADDRESS` \
             prints the token for each other host",
            image::service_state()
        )));
    }

    let mut out = "vipd runs on this host.\n".to_owned();
    let others = others(hosts);
    for (name, address) in &others {
        let edit = Edit::Add { name: name.clone(), address: *address, keys: String::new() };
        let token = Client::new(common.socket()).invite(&edit, operator().as_deref()).await?.token;
        let _ =
            writeln!(out, "\nOn {name}, run `sudo vipctl join`, and enter this token:\n  {token}");
    }
    if let Some((name, address)) = others.first() {
        let _ = writeln!(
            out,
            "\nA token works once, and for 10 minutes. `vipctl node add {name} {address}` prints a new one."
        );
    }
    if config.needs_lease() {
        out += "The address comes up when all hosts have joined.\n";
    }
    Ok(out + limit(others.len()))
}

/// The steps for a user who starts vipd later.
pub(super) fn by_hand(dir: &Path, config: &Config, hosts: &Hosts<'_>) -> String {
    let others = others(hosts);
    let mut out = image::choose(
        "Start vipd on this host:\n  systemctl enable --now vipd\n",
        "A running container now starts vipd.\n",
    )
    .to_owned();

    if !others.is_empty() {
        out += "\nThen make a token for each other host, and run `vipctl join` there:\n";
        out.extend(others.iter().map(|(name, ip)| format!("  vipctl node add {name} {ip}\n")));
        let _ = writeln!(
            out,
            "\nOr copy secret (mode 600) and vipd.toml (mode 640) to {} on those hosts, and start vipd there.",
            dir.display()
        );
        if hosts.witness.is_some() {
            out += "On the witness, the service is called vipd-witness.\n";
        }
        for line in mail::lines(config) {
            let _ = writeln!(
                out,
                "After a copy, allow the mail there with:\n  {}",
                mail::command(&line)
            );
        }
    }
    out + limit(others.len())
}

/// What a cluster with so many other hosts cannot do.
fn limit(others: usize) -> &'static str {
    match others {
        0 => {
            "\nThere is no other host yet: if this one fails, no other takes over. Add one with `vipctl node add`.\n"
        }
        1 => {
            "\nIf the two hosts cannot talk to each other at all, both serve. A third host that only \
             votes prevents that: see \"Add a witness\" in hosts.md.\n"
        }
        _ => "",
    }
}

/// How to test a host that is set up.
pub(in crate::ctl) fn last_steps(config: &Config, me: &str) -> String {
    let mut out = "\nWhen vipd runs on all hosts, `vipctl doctor` tests each of them.\n".to_owned();
    let hooks = config.hooks.iter().filter(|hook| hook.on.contains(&On::Alert));
    for hook in hooks.filter(|_| config.find_node(me).is_some()) {
        let _ = writeln!(out, "To send a test alert, run:\n  sudo vipctl hook {}", hook.name);
    }
    out
}
