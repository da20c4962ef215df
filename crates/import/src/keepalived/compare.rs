//! Names every difference between a group and the instance that a host had.

use std::collections::BTreeSet;

use vipd_formats::types::is_link_local;

use crate::notes::Notes;
use crate::plan::{END_OF_BAN, ban, time};

use super::addresses::Address;
use super::complete::OWNER;
use super::host::Host;
use super::instance::Instance;
use super::interfaces::by_ip;
use super::merge::{Group, healthy_priority, start_delay};

pub(super) fn report(hosts: &[Host], group: &Group<'_>, notes: &mut Notes) {
    let common = &group.common;
    for ((host, member), priority) in hosts.iter().zip(&group.members).zip(&group.priorities) {
        let Some(member) = member else {
            if host.is_node {
                let text = format!(
                    "{}: {} had no such instance, but can now hold it, without its checks and hooks. \
                     To prevent that, run `{}` on {1} as soon as vipd runs there. {END_OF_BAN}",
                    common.name,
                    host.name,
                    ban(&group.name, &host.name)
                );
                notes.changed(&common.at, text);
            }
            continue;
        };
        adverts(host, member, common, notes);
        addresses(host, member, common, notes);
        if host.is_node {
            behaviour((host, member), (group, *priority), start_delay(hosts), notes);
        }
    }
    let first = common.addresses.iter().find(|address| address.advertised && address.ip.is_ipv6());
    if let Some(first) = first.filter(|first| !is_link_local(first.ip)) {
        let what = format!("{}: vipd's adverts begin with a link-local address", common.name);
        let remedy =
            format!("add fe80::200:5eff:fe00:2{:02x}/64 as the first address", common.vrid);
        if !common.addresses.iter().any(|address| is_link_local(address.ip)) {
            notes.incompatible(&first.at, &what, &remedy);
        }
    } else if let Some(six) = common.addresses.iter().find(|a| a.ip.is_ipv6() && first.is_none()) {
        let text =
            "vipd also advertises IPv6 for this group, and adds a link-local address for that";
        notes.changed(&six.at, format!("{}: {text}", common.name));
    }
}

/// The settings without which two routers drop each other's adverts.
fn adverts(host: &Host, member: &Instance, common: &Instance, notes: &mut Notes) {
    let mut differs = |key: &str, what: &str| {
        let what = format!("{}: vipd uses {what}, unlike keepalived on {}", common.name, host.name);
        notes.incompatible(member.place(key), &what, "use that in keepalived");
    };
    if member.version != common.version {
        differs("version", &format!("version {}", common.version));
    } else if member.interval != common.interval && common.version == 2 {
        differs("advert_int", &format!("an advert_int of {}", time(common.interval)));
    }
    if member.password != common.password {
        differs(
            "auth_pass",
            if common.password.is_some() { "the password of another host" } else { "no password" },
        );
    }
    if member.is_unicast() != common.is_unicast() {
        differs("unicast_peer", if common.is_unicast() { "unicast" } else { "multicast" });
    }
    let advertised = |instance: &Instance| {
        instance.addresses.iter().filter(|a| a.advertised).map(|a| a.ip).collect::<BTreeSet<_>>()
    };
    if advertised(member) != advertised(common) {
        differs("virtual_ipaddress", "the addresses of all hosts");
    }
}

fn addresses(host: &Host, member: &Instance, common: &Instance, notes: &mut Notes) {
    let own = by_ip(member);
    for address in common.addresses.iter().filter(|_| host.is_node) {
        let suffix = |a: &Address| {
            a.label.as_ref().map(|l| l.split_once(':').unwrap_or(("", "")).1.to_owned())
        };
        let (at, what) = match own.get(&address.ip) {
            None if address.advertised => continue,
            None => (&address.at, "this address, too".to_owned()),
            Some(own) if own.prefix != address.prefix => {
                (&own.at, format!("it with /{}", address.prefix))
            }
            Some(own) if suffix(own) != suffix(address) || own.preferred != address.preferred => {
                (&own.at, "it with the options that it had on the first host".to_owned())
            }
            Some(_) => continue,
        };
        notes.changed(at, format!("{}: {} now gets {what}", address.ip, host.name));
    }
}

fn behaviour(
    (host, member): (&Host, &Instance),
    (group, priority): (&Group<'_>, u8),
    start_delay: u64,
    notes: &mut Notes,
) {
    let common = &group.common;
    let mut compare = |key: &str, was: String, is: String, why: &str| {
        if was != is {
            let text = format!(
                "{}: on {}, {key} is now {is} instead of {was}{why}",
                common.name, host.name
            );
            notes.changed(member.place(key), text);
        }
    };
    let why = if group.are_all_equal() {
        ". That only decides which host takes a free address. As with keepalived, no host takes it \
         from a healthy one"
    } else {
        ". With vipd, priorities are from 2 to 254, are the same within a sync group, and differ \
         between hosts that do not preempt"
    };
    compare("priority", healthy_priority(member).to_string(), priority.to_string(), why);
    let switch = |is_on: bool| if is_on { "on" } else { "off" }.to_owned();
    let why = ", because all hosts have the same setting";
    if !group.are_all_equal() {
        compare("nopreempt", switch(member.nopreempt), switch(common.nopreempt), why);
        compare("preempt_delay", time(member.preempt_delay), time(common.preempt_delay), why);
    }
    compare("use_vmac", switch(member.vmac.is_some()), switch(common.vmac.is_some()), why);
    compare("vrrp_startup_delay", time(host.globals.start_delay), time(start_delay), why);
    compare("garp_master_refresh", member.refresh.to_string(), common.refresh.to_string(), why);
    if common.version == 3 {
        compare("advert_int", time(member.interval), time(common.interval), why);
    }
    if common.sync.is_some() {
        compare("vrrp_sync_group", switch(member.sync.is_some()), switch(true), why);
    }
    if member.priority == OWNER {
        let text = format!(
            "{}: with priority 255, {} took the address as soon as keepalived started. With vipd it \
             first listens as a backup, and calls the notify scripts for that",
            common.name, host.name
        );
        notes.changed(member.place("priority"), text);
    }
    if group.name != member.name {
        let text = format!("{}: vipd calls this group {}", member.name, group.name);
        notes.changed(&member.at, text);
    }
}
