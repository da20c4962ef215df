//! Reads a `vrrp_instance`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::notes::Place;
use crate::plan::Table;
use crate::text;

use super::addresses::Address;
use super::host::{self, Context};
use super::syntax::{Statement, host_address, milliseconds, number};
use super::tracking::Watched;
use super::{keywords, routing};

/// The longest password of VRRP version 2, in bytes.
const PASSWORD: usize = 8;

/// A `vrrp_instance`. A number is 0 until it is known.
#[derive(Clone, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "each is a setting of its own")]
pub(super) struct Instance {
    pub(super) name: String,
    pub(super) at: Place,
    /// The place of each keyword.
    places: BTreeMap<String, Place>,
    pub(super) vrid: u8,
    /// Whether it is a router of IPv4. Its first address of any kind decides.
    pub(super) is_v4: Option<bool>,
    pub(super) interface: Option<String>,
    pub(super) priority: u8,
    /// Whether it has `state MASTER`.
    pub(super) master: Option<bool>,
    /// `advert_int` in milliseconds.
    pub(super) interval: u64,
    pub(super) version: u8,
    pub(super) nopreempt: bool,
    /// In milliseconds.
    pub(super) preempt_delay: u64,
    pub(super) is_strict: Option<bool>,
    pub(super) auth_type: String,
    pub(super) password: Option<Vec<u8>>,
    pub(super) source: Option<IpAddr>,
    pub(super) peers: Vec<IpAddr>,
    /// `unicast_ttl`, and the lowest `min_ttl` of a peer.
    pub(super) ttl: Option<u8>,
    pub(super) min_ttl: Option<u8>,
    /// With `use_vmac`: the name of the interface that keepalived makes.
    pub(super) vmac: Option<String>,
    pub(super) addresses: Vec<Address>,
    pub(super) routes: Vec<Table>,
    pub(super) rules: Vec<Table>,
    /// `garp_master_refresh` in seconds.
    pub(super) refresh: u32,
    pub(super) watched: Watched,
    /// The name of its sync group.
    pub(super) sync: Option<String>,
    /// Whether it is the first member of that, and so reports the states of the sync group.
    pub(super) leads_sync: bool,
}

pub(super) fn read(block: &Statement, context: &mut Context<'_>) -> Option<Instance> {
    let (name, at, refresh) = (block.word(1).to_owned(), block.at.clone(), context.globals.refresh);
    let mut new = Instance { name, at, refresh, ..Instance::default() };
    for setting in &block.block {
        new.places.insert(setting.key().to_owned(), setting.at.clone());
        new.read_setting(setting, context);
    }
    let lack = if new.vrid == 0 {
        "there is no virtual_router_id from 1 to 255. Add one, and import again"
    } else if new.addresses.is_empty() {
        "there is no address, so vipd has nothing to hold, and no group was written"
    } else {
        return Some(new);
    };
    context.notes.block_left_out(&new.at, format!("{}: {lack}", new.name));
    None
}

impl Instance {
    /// The place of a keyword, or that of the instance if it has none.
    pub(super) fn place(&self, key: &str) -> &Place {
        self.places.get(key).unwrap_or(&self.at)
    }

    pub(super) fn is_unicast(&self) -> bool {
        !self.peers.is_empty()
    }

    fn read_setting(&mut self, setting: &Statement, context: &mut Context<'_>) {
        let value = setting.word(1);
        let byte = value.parse().ok().filter(|number: &u8| *number > 0);
        match setting.key() {
            "virtual_router_id" => self.vrid = context.valid(setting, byte).unwrap_or(self.vrid),
            "priority" => self.priority = context.valid(setting, byte).unwrap_or(100),
            "state" => {
                self.master = Some(value == "MASTER" || self.master == Some(true));
                context.notes.not_needed(&setting.at, "state");
                if !["MASTER", "BACKUP"].contains(&value) {
                    let text =
                        format!("state {value} means BACKUP to keepalived. vipd needs no state");
                    context.notes.mistake(&setting.at, text);
                }
            }
            "advert_int" => {
                let time = milliseconds(value).filter(|ms| (10..=255_000).contains(ms));
                self.interval = context.valid(setting, time).unwrap_or(self.interval);
            }
            "version" => {
                let version = number(value).and_then(|n| u8::try_from(n).ok());
                let is_free = |n: &u8| self.version == 0 && (*n == 3 || self.is_v4 != Some(false));
                let version = version.filter(|n| [2, 3].contains(n) && is_free(n));
                self.version = context.valid(setting, version).unwrap_or(self.version);
            }
            "preempt_delay" => {
                let time = milliseconds(value).filter(|ms| *ms <= 1_000_000);
                self.preempt_delay = context.valid(setting, time).unwrap_or(0);
            }
            "garp_master_refresh" => {
                self.refresh = context.valid(setting, value.parse().ok()).unwrap_or(0);
            }
            "preempt" | "nopreempt" => {
                context.converted(setting);
                self.nopreempt = setting.key() == "nopreempt";
            }
            "strict_mode" => {
                context.converted(setting);
                self.is_strict = Some(setting.is_on());
            }
            "authentication" => self.read_authentication(setting, context),
            _ if self.watched.read(setting, context) => {}
            _ => self.read_network_setting(setting, context),
        }
    }

    fn read_network_setting(&mut self, setting: &Statement, context: &mut Context<'_>) {
        let (value, lines) = (setting.word(1), setting.block.iter());
        match setting.key() {
            "interface" => self.interface = Some(value.to_owned()),
            "unicast_src_ip" | "mcast_src_ip" => {
                let source = host_address(value).filter(|ip| self.takes(*ip));
                self.source = context.valid(setting, source);
            }
            "unicast_ttl" => self.ttl = context.valid(setting, value.parse().ok()),
            "unicast_peer" => lines.for_each(|line| self.read_peer(line, context)),
            "virtual_ipaddress" | "virtual_ipaddress_excluded" => {
                let advertised = setting.key() == "virtual_ipaddress";
                lines.for_each(|line| self.read_address(line, advertised, context));
            }
            "virtual_routes" => {
                self.routes.extend(lines.filter_map(|l| routing::route(l, context)));
            }
            "virtual_rules" => self.rules.extend(lines.filter_map(|l| routing::rule(l, context))),
            "use_vmac" => {
                let (macs, names): (Vec<_>, Vec<_>) =
                    setting.words[1..].iter().partition(|word| word.contains(':'));
                self.vmac = Some(vmac_name(&names).to_owned());
                if let Some(mac) = macs.first() {
                    let text = "vipd uses the MAC address of RFC 9568 instead, and announces it";
                    context.notes.changed(&setting.at, format!("use_vmac {mac}: {text}"));
                }
            }
            "mcast_dst_ip" => return host::multicast_group(setting, context.notes),
            _ => return keywords::report(setting, context.notes),
        }
        context.converted(setting);
    }

    /// Whether an address has the family of the instance. The first one decides.
    fn takes(&mut self, ip: IpAddr) -> bool {
        *self.is_v4.get_or_insert(ip.is_ipv4()) == ip.is_ipv4()
    }

    fn read_peer(&mut self, line: &Statement, context: &mut Context<'_>) {
        let Some(peer) = host_address(line.key()).filter(|ip| self.takes(*ip)) else {
            let text = "keepalived ignores this peer, which is no address of the instance's family";
            return context
                .notes
                .mistake(&line.at, format!("{}: {text}. So does vipd", line.key()));
        };
        self.peers.push(peer);
        let ttl = |key| line.word_after(key).and_then(|ttl| ttl.parse::<u8>().ok());
        self.min_ttl = self.min_ttl.into_iter().chain(ttl("min_ttl")).min();
        if ttl("max_ttl").is_some_and(|ttl| ttl < 255) {
            let what = "max_ttl: vipd sends its adverts with a TTL of 255";
            context.notes.incompatible(&line.at, what, "remove max_ttl");
        } else if line.words.len() > 1 && !line.word(1).ends_with("_ttl") {
            let text = "keepalived reads only one peer in a line. So does vipd";
            context.notes.mistake(&line.at, format!("{}: {text}", line.text));
        }
    }

    fn read_address(&mut self, line: &Statement, advertised: bool, context: &mut Context<'_>) {
        let Some(address) = Address::read(line, advertised, context.notes) else { return };
        if advertised && !self.takes(address.ip) {
            let text = "keepalived ignores this address, because the instance has the other family. \
                        So does vipd";
            return context.notes.mistake(&line.at, format!("{}: {text}", line.key()));
        }
        self.addresses.push(address);
    }

    fn read_authentication(&mut self, block: &Statement, context: &mut Context<'_>) {
        for setting in &block.block {
            match (setting.key(), setting.word(1)) {
                ("auth_type", kind) => {
                    let kind = Some(kind).filter(|kind| ["PASS", "AH"].contains(kind));
                    self.auth_type = context.valid(setting, kind).unwrap_or(&self.auth_type).into();
                }
                ("auth_pass", password) => {
                    let mut password = text::encode(password);
                    password.truncate(PASSWORD);
                    self.password =
                        context.valid(setting, Some(password).filter(|p| !p.is_empty()));
                }
                _ => {
                    let text = "keepalived ignores this line of `authentication`. So does vipd";
                    context.notes.mistake(&setting.at, text);
                    continue;
                }
            }
            self.places.insert(setting.key().to_owned(), setting.at.clone());
        }
    }
}

/// The name of the interface among the words of `use_vmac`, which is empty if it has none.
fn vmac_name<'a>(words: &[&'a String]) -> &'a str {
    match words {
        [first, name, ..] if *first == "name" => name,
        [first, _, rest @ ..] if *first == "group" => vmac_name(rest),
        [first, rest @ ..] if *first == "netlink_notify_msg" => vmac_name(rest),
        [name, ..] => name,
        [] => "",
    }
}
