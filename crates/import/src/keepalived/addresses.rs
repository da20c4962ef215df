//! Reads a line of `virtual_ipaddress`.

use std::net::IpAddr;

use vipd_formats::config::Net;
use vipd_formats::types::{Family, is_link_local};

use crate::notes::{Notes, Place};
use crate::plan::Table;

use super::syntax::{Statement, number};

/// A virtual address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) at: Place,
    pub(super) ip: IpAddr,
    pub(super) prefix: u8,
    pub(super) interface: Option<String>,
    pub(super) label: Option<String>,
    pub(super) advertised: bool,
    /// IPv6: whether the host may use it as a source.
    pub(super) preferred: bool,
}

impl Address {
    pub(super) fn read(line: &Statement, advertised: bool, notes: &mut Notes) -> Option<Self> {
        let (ip, prefix) = line.key().split_once('/').unwrap_or((line.key(), ""));
        let Ok(ip) = ip.parse::<IpAddr>() else {
            let text = "this is no address, and keepalived ignores it, too. Correct or remove it";
            notes.left_out(&line.at, format!("{}: {text}", line.key()));
            return None;
        };
        let bits = Family::of(ip).bits();
        let length = number(prefix).and_then(|n| u8::try_from(n).ok()).filter(|n| *n <= bits);
        if length.is_none() && !prefix.is_empty() {
            let text =
                format!("keepalived does not accept this length and uses /{bits}. So does vipd");
            notes.mistake(&line.at, format!("{}: {text}", line.key()));
        }
        let prefix = length.unwrap_or(bits);
        let preferred = ip.is_ipv6() && prefix < bits;
        let at = line.at.clone();
        let mut new = Self { at, ip, prefix, interface: None, label: None, advertised, preferred };
        let mut words = line.words.iter().skip(1).map(String::as_str);
        while let Some(option) = words.next() {
            new.read_option(option, &mut words, notes);
        }
        Some(new)
    }

    fn read_option<'a>(
        &mut self,
        option: &str,
        words: &mut impl Iterator<Item = &'a str>,
        notes: &mut Notes,
    ) {
        let about = format!("{} {option}", self.ip);
        let instead = match option {
            "dev" => return self.interface = words.next().map(str::to_owned),
            "label" => {
                return self.label = words.next().filter(|_| self.ip.is_ipv4()).map(Into::into);
            }
            "preferred_lft" => {
                return self.preferred = words.next() != Some("0") && self.ip.is_ipv6();
            }
            "scope" => match words.next() {
                Some("global" | "universe" | "0") => return,
                _ if self.ip.is_ipv6() => return,
                _ => "vipd gives every IPv4 address the global scope",
            },
            "brd" | "broadcast" => {
                words.next();
                "vipd sets no broadcast address; the kernel derives it from the prefix"
            }
            "peer" => {
                words.next();
                return notes
                    .left_out(&self.at, format!("{about}: write a route to the peer instead"));
            }
            "no_track" => {
                "vipd always watches the interface of an address. A host on which it has no link \
                 gives up the group"
            }
            "use_vmac" => "with vipd, only addresses on the group's interface have its MAC address",
            "noprefixroute" => "vipd adds a route to the network if the host has none",
            "home" | "-nodad" | "mngtmpaddr" | "autojoin" => "vipd does not set this flag",
            _ => {
                let text = "keepalived does not know this option and ignores it. So does vipd";
                return notes.mistake(&self.at, format!("{about}: {text}"));
            }
        };
        notes.changed(&self.at, format!("{about}: {instead}"));
    }

    /// Whether `ip` seems to be in its network. Files often have no prefix length, so at most the
    /// usual one is assumed.
    pub(super) fn is_near(&self, ip: IpAddr) -> bool {
        let usual = if self.ip.is_ipv4() { 24 } else { 64 };
        Net::of(self.ip, self.prefix.min(usual)).contains(ip)
    }

    pub(super) fn table(&self) -> Table {
        let mut table = Table::new(&self.at, self.ip.to_string());
        table.set("address", format!("{}/{}", self.ip, self.prefix));
        table.set_some("interface", self.interface.as_deref());
        table.set_some("label", self.label.as_deref());
        table.set_some("advertise", (!self.advertised).then_some(false));
        table.set_some("preferred", (self.preferred && !is_link_local(self.ip)).then_some(true));
        table
    }
}
