//! Reads the settings in keepalived's file of one host.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::types::Family;

use super::notes::Notes;
use super::probe::{self, Probe};
use super::syntax::{Place, Statement, command};

/// The settings of one host.
#[derive(Debug, Default)]
pub(super) struct Host {
    pub(super) instances: Vec<Instance>,
    pub(super) syncs: Vec<Sync>,
    /// The blocks `vrrp_script` and `vrrp_track_process`, by name.
    pub(super) trackers: BTreeMap<String, Tracker>,
    /// Scripts that exist, but cannot be converted.
    pub(super) refused_scripts: Vec<String>,
    /// `vrrp_startup_delay` in seconds.
    pub(super) start_delay: u32,
    refresh: Option<u32>,
    version: Option<u8>,
    strict: Option<Place>,
    checks_source: bool,
}

/// A `vrrp_instance`.
#[derive(Clone, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "each is a setting of its own")]
pub(super) struct Instance {
    pub(super) name: String,
    pub(super) at: Place,
    pub(super) vrid: u8,
    pub(super) interface: Option<String>,
    pub(super) priority: u8,
    /// Whether the file contains `state MASTER`.
    pub(super) master: bool,
    /// `advert_int` in hundredths of a second.
    pub(super) interval: u32,
    pub(super) version: u8,
    pub(super) nopreempt: bool,
    pub(super) preempt_delay: u32,
    pub(super) password: Option<String>,
    /// The host's own addresses, from `unicast_src_ip` and `mcast_src_ip`.
    pub(super) sources: Vec<IpAddr>,
    pub(super) hops: Option<u8>,
    pub(super) unicast: bool,
    pub(super) peers: Vec<IpAddr>,
    pub(super) addresses: Vec<Address>,
    pub(super) routes: Vec<BTreeMap<&'static str, String>>,
    pub(super) rules: Vec<BTreeMap<&'static str, String>>,
    pub(super) tracks: Vec<Track>,
    pub(super) scripts: Vec<Script>,
    /// `garp_master_refresh` in seconds.
    pub(super) refresh: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) ip: IpAddr,
    pub(super) prefix: u8,
    pub(super) interface: Option<String>,
    pub(super) label: Option<String>,
    pub(super) advertised: bool,
}

/// A `vrrp_script` or `vrrp_track_process`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tracker {
    pub(super) at: Place,
    pub(super) probe: Probe,
    /// In milliseconds.
    pub(super) interval: u32,
    pub(super) timeout: Option<u32>,
    pub(super) rise: u32,
    pub(super) fall: u32,
    pub(super) weight: i32,
    /// Whether a failure of the script counts as success.
    pub(super) reverse: bool,
}

/// An entry of `track_script`, `track_process` or `track_interface`.
#[derive(Clone, Debug)]
pub(super) struct Track {
    pub(super) at: Place,
    pub(super) name: String,
    pub(super) probe: Option<Probe>,
    pub(super) weight: Option<i32>,
    pub(super) reverse: bool,
}

/// A notify script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Script {
    pub(super) at: Place,
    pub(super) run: Vec<String>,
    /// The state that calls it. `None`: every state, with keepalived's arguments.
    pub(super) on: Option<&'static str>,
    /// For the script of a sync group: the group's first instance. The hook runs only for this one.
    pub(super) of_sync: Option<String>,
}

/// A `vrrp_sync_group`: its instances move together.
#[derive(Clone, Debug, Default)]
pub(super) struct Sync {
    pub(super) name: String,
    pub(super) members: Vec<String>,
    tracks: Vec<Track>,
    scripts: Vec<Script>,
}

/// Settings that vipd does not need.
const UNNEEDED: [&str; 30] = [
    "router_id",
    "lvs_id",
    "enable_script_security",
    "script_user",
    "max_auto_priority",
    "vrrp_skip_check_adv_addr",
    "skip_check_adv_addr",
    "vrrp_garp_master_delay",
    "vrrp_garp_master_repeat",
    "vrrp_garp_interval",
    "vrrp_gna_interval",
    "garp_master_delay",
    "garp_master_repeat",
    "garp_lower_prio_delay",
    "garp_lower_prio_repeat",
    "process_names",
    "dynamic_interfaces",
    "track_src_ip",
    "accept",
    "debug",
    "preempt",
    "promote_secondaries",
    "reload_check_config",
    "umask",
    "native_ipv6",
    "lower_prio_no_advert",
    "vrrp_lower_prio_no_advert",
    "higher_prio_send_advert",
    "vrrp_higher_prio_send_advert",
    "vrrp_iptables",
];
const MAIL: [&str; 7] = [
    "notification_email",
    "notification_email_from",
    "smtp_server",
    "smtp_connect_timeout",
    "smtp_alert",
    "smtp_alert_vrrp",
    "no_email_faults",
];
const BALANCING: [&str; 5] =
    ["virtual_server", "virtual_server_group", "real_server", "lvs_sync_daemon", "lvs_flush"];

pub(super) fn read(statements: &[Statement], notes: &mut Notes) -> Host {
    let mut host = Host::default();
    // `global_defs` also applies to the blocks above it.
    for statement in statements.iter().filter(|s| s.key() == "global_defs") {
        host.read_global(statement, notes);
    }
    for statement in statements {
        match statement.key() {
            "global_defs" => {}
            "vrrp_script" => host.read_script(statement, notes),
            "vrrp_track_process" => host.read_process(statement, notes),
            "vrrp_sync_group" => host.read_sync(statement, notes),
            "vrrp_instance" => host.read_instance(statement, notes),
            key if BALANCING.contains(&key) => notes.not_converted(
                &statement.at,
                format!(
                    "{key} {}: vipd does not balance load in the kernel. Use HAProxy, or keep \
                     keepalived for these blocks only",
                    statement.values()
                ),
            ),
            key => other_setting(statement, key, notes),
        }
    }
    host.apply_syncs(notes);
    host
}

fn other_setting(statement: &Statement, key: &str, notes: &mut Notes) {
    if UNNEEDED.contains(&key) {
        notes.converted(statement);
    } else if MAIL.contains(&key) {
        notes.changed(
            &statement.at,
            format!("{key}: vipd sends no mail. Use a [[hook]] or Prometheus for notifications"),
        );
    } else {
        notes.not_converted(
            &statement.at,
            format!(
                "{key}: vipd does not support this, so it was left out. Check whether you depend \
                 on it"
            ),
        );
    }
}

/// Parses a number in the range that keepalived accepts, and returns hundredths.
fn hundredths(text: &str) -> Option<u32> {
    let number: f64 = text.parse().ok().filter(|n| (0.0..=100_000.0).contains(n))?;
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is in range")]
    Some((number * 100.0).round() as u32)
}

/// Parses the value of a setting, and reports one that is not valid.
fn parse_value<T: std::str::FromStr>(setting: &Statement, notes: &mut Notes) -> Option<T> {
    let value = setting.word(1).parse().ok();
    if value.is_some() {
        notes.converted(setting);
    } else {
        notes.not_converted(
            &setting.at,
            format!(
                "{} {}: this value is not valid, so it was left out. Correct it, and import again",
                setting.key(),
                setting.values()
            ),
        );
    }
    value
}

impl Host {
    fn read_global(&mut self, block: &Statement, notes: &mut Notes) {
        for setting in &block.block {
            match setting.key() {
                "vrrp_version" => self.version = parse_value(setting, notes),
                "vrrp_garp_master_refresh" => {
                    notes.converted(setting);
                    self.refresh = setting.word(1).parse().ok().filter(|seconds| *seconds > 0);
                }
                "vrrp_mcast_group4" | "vrrp_mcast_group6" => notes.not_converted(
                    &setting.at,
                    format!(
                        "{}: vipd uses only the standard group. A keepalived with another group \
                         does not receive its adverts, and both would serve the address. Remove \
                         this setting on all hosts before you convert the first one",
                        setting.words.join(" ")
                    ),
                ),
                "vrrp_strict" => self.strict = Some(setting.at.clone()),
                "vrrp_check_unicast_src" => {
                    self.checks_source = true;
                    notes.converted(setting);
                }
                "vrrp_startup_delay" => {
                    notes.converted(setting);
                    self.start_delay = hundredths(setting.word(1)).unwrap_or_default() / 100;
                }
                key => other_setting(setting, key, notes),
            }
        }
    }

    fn read_script(&mut self, block: &Statement, notes: &mut Notes) {
        let mut tracker = Tracker::new(block.at.clone());
        let mut script = None;
        for setting in &block.block {
            match setting.key() {
                "script" => {
                    notes.converted(setting);
                    script = Some(setting.values());
                }
                "interval" => {
                    let time = hundredths(setting.word(1)).filter(|time| *time > 0);
                    tracker.interval = time.map_or(tracker.interval, |time| time * 10);
                    notes.converted(setting);
                }
                "timeout" => {
                    let time = hundredths(setting.word(1)).filter(|time| *time > 0);
                    tracker.timeout = time.map(|time| time * 10);
                    notes.converted(setting);
                }
                "rise" => tracker.rise = parse_value(setting, notes).unwrap_or(1).max(1),
                "fall" => tracker.fall = parse_value(setting, notes).unwrap_or(1).max(1),
                "weight" => tracker.set_weight(setting, notes),
                "init_fail" => notes.converted(setting),
                "user" => notes.changed(
                    &setting.at,
                    format!("{}: runs as the user vipd-commands", setting.words.join(" ")),
                ),
                key => other_setting(setting, key, notes),
            }
        }
        let Some(script) = script else {
            return notes.not_converted(
                &block.at,
                format!(
                    "{}: there is no `script`, so no check was written. Add a [[check]] if you \
                     need one",
                    block.values()
                ),
            );
        };
        if probe::has_secret(&script) {
            let text = format!(
                "{}: its command contains a password, but everybody can read vipd.toml. Put the \
                 command into a script, and write a [[check]] that runs it",
                block.word(1)
            );
            self.refused_scripts.push(block.word(1).to_owned());
            return notes.not_converted(&block.at, text);
        }
        tracker.probe = Probe::script(&script);
        self.trackers.insert(block.word(1).to_owned(), tracker);
    }

    fn read_process(&mut self, block: &Statement, notes: &mut Notes) {
        let mut tracker = Tracker::new(block.at.clone());
        let mut process = None;
        for setting in &block.block {
            match setting.key() {
                "process" => {
                    notes.converted(setting);
                    process = command(&setting.values()).into_iter().next();
                }
                "weight" => tracker.set_weight(setting, notes),
                "full_command" | "param_match" => notes.converted(setting),
                key => other_setting(setting, key, notes),
            }
        }
        let Some(process) = process else {
            return notes.not_converted(
                &block.at,
                format!(
                    "{}: there is no `process`, so no check was written. Add a [[check]] if you \
                     need one",
                    block.values()
                ),
            );
        };
        tracker.probe = Probe::process(&process);
        self.trackers.insert(block.word(1).to_owned(), tracker);
    }

    fn read_sync(&mut self, block: &Statement, notes: &mut Notes) {
        let mut sync = Sync { name: block.word(1).to_owned(), ..Sync::default() };
        for setting in &block.block {
            match setting.key() {
                "group" => {
                    notes.converted(setting);
                    sync.members =
                        setting.block.iter().flat_map(|member| member.words.clone()).collect();
                }
                "global_tracking" | "sync_group_tracking_weight" => notes.converted(setting),
                _ if read_tracking_or_notify(
                    setting,
                    (&mut sync.tracks, &mut sync.scripts),
                    notes,
                ) => {}
                key => other_setting(setting, key, notes),
            }
        }
        let first = sync.members.first().cloned();
        for script in &mut sync.scripts {
            script.of_sync.clone_from(&first);
        }
        self.syncs.push(sync);
    }

    fn apply_syncs(&mut self, notes: &mut Notes) {
        for sync in &self.syncs {
            for name in &sync.members {
                let Some(member) = self.instances.iter_mut().find(|i| i.name == *name) else {
                    notes.mistake(
                        &Place::default(),
                        format!(
                            "vrrp_sync_group {}: there is no vrrp_instance {name}, so that member \
                             was left out",
                            sync.name
                        ),
                    );
                    continue;
                };
                member.tracks.extend(sync.tracks.iter().cloned());
                member.scripts.extend(sync.scripts.iter().cloned());
            }
        }
    }

    fn read_instance(&mut self, block: &Statement, notes: &mut Notes) {
        let Some(mut new) = Instance::new(block, self.version) else {
            let text = format!(
                "{}: there is no virtual_router_id from 1 to 255. Add one, and import again",
                block.words.join(" ")
            );
            return notes.not_converted(&block.at, text);
        };
        for setting in &block.block {
            new.read_setting(setting, notes);
        }
        if new.addresses.is_empty() {
            let text = format!(
                "{}: there is no address, so vipd has nothing to hold, and no group was written",
                new.name
            );
            return notes.not_converted(&new.at, text);
        }
        new.refresh = new.refresh.or(self.refresh);
        new.correct_for_version(notes);
        new.correct_ignored(notes);
        self.check_access(&new, notes);
        self.instances.push(new);
    }

    /// Reports settings that block the clients, or that let any host take the addresses.
    fn check_access(&self, new: &Instance, notes: &mut Notes) {
        let name = &new.name;
        if let Some(strict) = &self.strict {
            let clash = new.unicast || new.password.is_some();
            let clash = if clash { ", and forbids unicast and passwords" } else { "" };
            notes.mistake(
                strict,
                format!(
                    "{name}: vrrp_strict makes the kernel drop packets from clients to the \
                     address{clash}. vipd serves the clients"
                ),
            );
        }
        if new.unicast && !self.checks_source {
            notes.mistake(
                &new.at,
                format!(
                    "{name}: without vrrp_check_unicast_src, any host can take the addresses with \
                     one packet. vipd accepts only the hosts in its file"
                ),
            );
        }
    }
}

impl Instance {
    /// Corrects settings that the protocol version does not support.
    fn correct_for_version(&mut self, notes: &mut Notes) {
        let (at, name) = (self.at.clone(), self.name.clone());
        let first_family = self.addresses.first().map(|address| Family::of(address.ip));
        if self.addresses.iter().any(|a| a.advertised && Some(Family::of(a.ip)) != first_family) {
            notes.mistake(
                &at,
                format!(
                    "{name}: virtual_ipaddress mixes IPv4 and IPv6, but keepalived accepts only \
                     one family there. Put the others into virtual_ipaddress_excluded"
                ),
            );
        }
        if self.addresses.iter().any(|a| Family::of(a.ip) == Family::V6) && self.version == 2 {
            if first_family == Some(Family::V4) {
                notes.changed(
                    &at,
                    format!(
                        "{name}: uses version 3, because it has IPv6 addresses. Set `vrrp_version \
                         3` on all hosts before you convert the first one"
                    ),
                );
            }
            self.version = 3;
        }
        if self.version == 2 && !self.interval.is_multiple_of(100) {
            let seconds = (self.interval / 100).max(1);
            notes.mistake(
                &at,
                format!(
                    "{name}: version 2 supports only whole seconds, so advert_int is {seconds} s"
                ),
            );
            self.interval = seconds * 100;
        }
    }

    /// Corrects `nopreempt` and `auth_pass` to what keepalived really uses.
    fn correct_ignored(&mut self, notes: &mut Notes) {
        let (at, name) = (self.at.clone(), self.name.clone());
        if self.nopreempt && self.master {
            notes.mistake(
                &at,
                format!(
                    "{name}: keepalived ignores `nopreempt` together with `state MASTER`: this \
                     host takes the addresses back when it returns"
                ),
            );
            self.nopreempt = false;
        }
        if let Some(password) = &mut self.password {
            if self.version == 3 {
                notes.mistake(
                    &at,
                    format!("{name}: version 3 has no password, so auth_pass has no effect"),
                );
                self.password = None;
            } else if password.len() > 8 {
                notes.mistake(
                    &at,
                    format!("{name}: keepalived uses only the first 8 bytes of auth_pass"),
                );
                *password = password.chars().take(8).filter(char::is_ascii).collect();
            }
        }
    }
}

impl Tracker {
    fn set_weight(&mut self, setting: &Statement, notes: &mut Notes) {
        self.weight = parse_value(setting, notes).unwrap_or(0);
        self.reverse = setting.word_after(setting.word(1)) == Some("reverse");
    }

    pub(super) fn new(at: Place) -> Self {
        Self {
            at,
            probe: Probe::Run(Vec::new()),
            interval: 1000,
            timeout: None,
            rise: 1,
            fall: 1,
            weight: 0,
            reverse: false,
        }
    }
}

impl Instance {
    fn new(block: &Statement, version: Option<u8>) -> Option<Self> {
        let vrid = block.block.iter().find(|setting| setting.key() == "virtual_router_id");
        let master = block
            .block
            .iter()
            .any(|setting| setting.key() == "state" && setting.word(1) == "MASTER");
        Some(Self {
            name: block.word(1).to_owned(),
            at: block.at.clone(),
            vrid: vrid?.word(1).parse().ok().filter(|vrid| *vrid > 0)?,
            interface: None,
            priority: if master { 255 } else { 100 },
            master,
            interval: 100,
            version: version.filter(|version| *version == 3).unwrap_or(2),
            nopreempt: false,
            preempt_delay: 0,
            password: None,
            sources: Vec::new(),
            hops: None,
            unicast: false,
            peers: Vec::new(),
            addresses: Vec::new(),
            routes: Vec::new(),
            rules: Vec::new(),
            tracks: Vec::new(),
            scripts: Vec::new(),
            refresh: None,
        })
    }

    fn read_setting(&mut self, setting: &Statement, notes: &mut Notes) {
        match setting.key() {
            "virtual_router_id" => notes.converted(setting),
            "state" => {
                notes.converted(setting);
                if !["MASTER", "BACKUP"].contains(&setting.word(1)) {
                    notes.mistake(
                        &setting.at,
                        format!(
                            "state {} means BACKUP to keepalived. vipd needs no initial state",
                            setting.word(1)
                        ),
                    );
                }
            }
            "interface" => {
                notes.converted(setting);
                self.interface = Some(setting.word(1).to_owned());
            }
            "priority" => {
                let priority = parse_value(setting, notes).filter(|priority| *priority > 0);
                self.priority = priority.unwrap_or(self.priority);
            }
            "advert_int" => {
                let time = hundredths(setting.word(1)).filter(|time| *time > 0);
                self.interval = time.unwrap_or(self.interval).min(4095);
                notes.converted(setting);
            }
            "version" => self.version = if setting.word(1) == "3" { 3 } else { 2 },
            "nopreempt" => {
                notes.converted(setting);
                self.nopreempt = true;
            }
            "preempt_delay" => {
                notes.converted(setting);
                self.preempt_delay = hundredths(setting.word(1)).unwrap_or_default() / 100;
            }
            "garp_master_refresh" => {
                notes.converted(setting);
                self.refresh = setting.word(1).parse().ok().filter(|seconds| *seconds > 0);
            }
            _ if read_tracking_or_notify(setting, (&mut self.tracks, &mut self.scripts), notes) => {
            }
            _ => self.read_network_setting(setting, notes),
        }
    }

    /// Reads the settings of the network: addresses, peers, routes and rules.
    fn read_network_setting(&mut self, setting: &Statement, notes: &mut Notes) {
        match setting.key() {
            "authentication" => self.read_authentication(setting, notes),
            "unicast_src_ip" | "mcast_src_ip" => {
                self.sources.extend(parse_value::<IpAddr>(setting, notes));
            }
            "unicast_ttl" => self.hops = parse_value(setting, notes),
            "unicast_peer" => {
                notes.converted(setting);
                self.unicast = true;
                self.peers.extend(
                    setting.block.iter().filter_map(|peer| peer.key().parse::<IpAddr>().ok()),
                );
            }
            "virtual_ipaddress" | "virtual_ipaddress_excluded" => {
                self.read_addresses(setting, notes);
            }
            "virtual_routes" => {
                notes.converted(setting);
                for line in &setting.block {
                    match route(line) {
                        Some(route) => self.routes.push(route),
                        None => notes.not_converted(
                            &line.at,
                            format!("{}: write it as an entry of `routes`", line.words.join(" ")),
                        ),
                    }
                }
            }
            "virtual_rules" => {
                notes.converted(setting);
                for line in &setting.block {
                    match rule(line) {
                        Some(rule) => self.rules.push(rule),
                        None => notes.not_converted(
                            &line.at,
                            format!(
                                "{}: write it as an entry of `rules`, with a priority and a table",
                                line.words.join(" ")
                            ),
                        ),
                    }
                }
            }
            "use_vmac" | "use_ipvlan" => notes.changed(
                &setting.at,
                format!(
                    "{}: vipd uses the MAC address of the host that serves, and announces every \
                     move to the network",
                    setting.key()
                ),
            ),
            "dont_track_primary" => notes.changed(
                &setting.at,
                "dont_track_primary: vipd always watches the interface. A host whose interface has no \
                 link gives up the addresses, because clients cannot reach them there",
            ),
            key => other_setting(setting, key, notes),
        }
    }

    fn read_addresses(&mut self, setting: &Statement, notes: &mut Notes) {
        notes.converted(setting);
        let advertised = setting.key() == "virtual_ipaddress";
        for line in &setting.block {
            if line.words.iter().any(|word| word == "no_track") {
                let text = format!(
                    "{} no_track: vipd always watches the interface of an address. A host on which \
                     it has no link gives up the group",
                    line.key()
                );
                notes.changed(&line.at, text);
            }
            match Address::new(line, advertised) {
                Some(address) => self.addresses.push(address),
                None => notes.not_converted(
                    &line.at,
                    format!(
                        "{}: this is not a valid address. Correct it, and import again",
                        line.words.join(" ")
                    ),
                ),
            }
        }
    }

    fn read_authentication(&mut self, block: &Statement, notes: &mut Notes) {
        for setting in &block.block {
            match (setting.key(), setting.word(1)) {
                ("auth_type", "AH") => {
                    notes.not_converted(
                        &setting.at,
                        "auth_type AH: vipd supports only PASS. Its own messages between hosts are \
                         authenticated",
                    );
                }
                ("auth_type", _) => notes.converted(setting),
                ("auth_pass", password) => {
                    notes.converted(setting);
                    self.password = Some(password.to_owned());
                }
                (key, _) => other_setting(setting, key, notes),
            }
        }
    }
}

impl Address {
    fn new(line: &Statement, advertised: bool) -> Option<Self> {
        let (ip, prefix) = line.key().split_once('/').unwrap_or((line.key(), ""));
        let ip: IpAddr = ip.parse().ok()?;
        let longest = if ip.is_ipv4() { 32 } else { 128 };
        let prefix = if prefix.is_empty() { longest } else { prefix.parse().ok()? };
        Some(Self {
            ip,
            prefix: Some(prefix).filter(|prefix| *prefix <= longest)?,
            interface: line.word_after("dev").map(str::to_owned),
            label: line.word_after("label").map(str::to_owned),
            advertised,
        })
    }

    /// Whether `ip` is in the subnet of this address.
    pub(super) fn is_in_subnet(&self, ip: IpAddr) -> bool {
        let bits = |ip| match ip {
            IpAddr::V4(ip) => u128::from(u32::from(ip)) << 96,
            IpAddr::V6(ip) => u128::from(ip),
        };
        let same = (bits(self.ip) ^ bits(ip)).leading_zeros();
        ip.is_ipv4() == self.ip.is_ipv4() && same >= u32::from(self.prefix)
    }
}

/// Converts a route. Returns `None` if vipd does not support one of its options.
fn route(line: &Statement) -> Option<BTreeMap<&'static str, String>> {
    let keys = [
        ("via", "via"),
        ("dev", "interface"),
        ("src", "source"),
        ("table", "table"),
        ("metric", "metric"),
    ];
    let kinds = ["blackhole", "unreachable", "prohibit"];
    let mut words = line.words.iter().map(String::as_str).peekable();
    let mut route = BTreeMap::new();
    if let Some(kind) = words.next_if(|word| kinds.contains(word)) {
        route.insert("type", kind.to_owned());
    }
    route.insert("to", words.next()?.to_owned());
    while let Some(word) = words.next() {
        let (_, key) = keys.iter().find(|(name, _)| *name == word)?;
        let value = words.next()?;
        let is_number = ["table", "metric"].contains(key);
        if is_number && value.parse::<u32>().is_err() {
            return None;
        }
        route.insert(key, value.to_owned());
    }
    Some(route)
}

/// Converts a policy rule. Returns `None` if vipd does not support one of its options.
fn rule(line: &Statement) -> Option<BTreeMap<&'static str, String>> {
    let keys = [
        ("from", "from"),
        ("to", "to"),
        ("iif", "interface"),
        ("dev", "interface"),
        ("fwmark", "fwmark"),
        ("priority", "priority"),
        ("preference", "priority"),
        ("pref", "priority"),
        ("table", "table"),
        ("lookup", "table"),
    ];
    let (mut rule, mut words) = (BTreeMap::new(), line.words.iter());
    while let Some(word) = words.next() {
        let (_, key) = keys.iter().find(|(name, _)| *name == word)?;
        let value = words.next()?;
        let is_number = ["priority", "table", "fwmark"].contains(key);
        if is_number && value.parse::<u32>().is_err() {
            return None;
        }
        if value != "all" {
            rule.insert(*key, value.to_owned());
        }
    }
    Some(rule).filter(|rule| rule.contains_key("priority") && rule.contains_key("table"))
}

/// Reads a `track_...` or `notify...` block. Returns false if the setting is another one.
fn read_tracking_or_notify(
    setting: &Statement,
    (tracks, scripts): (&mut Vec<Track>, &mut Vec<Script>),
    notes: &mut Notes,
) -> bool {
    let on = match setting.key() {
        "notify" => None,
        "notify_master" => Some("active"),
        "notify_backup" => Some("backup"),
        "notify_fault" => Some("fault"),
        "notify_stop" => Some("stop"),
        "track_script" | "track_process" | "track_interface" => {
            notes.converted(setting);
            tracks.extend(setting.block.iter().map(|line| {
                Track {
                    at: line.at.clone(),
                    name: line.key().to_owned(),
                    probe: (setting.key() == "track_interface")
                        .then(|| Probe::Interface(line.key().to_owned())),
                    weight: line.word_after("weight").and_then(|weight| weight.parse().ok()),
                    reverse: line.words.iter().any(|word| word == "reverse"),
                }
            }));
            return true;
        }
        "track_file" => {
            notes.not_converted(
                &setting.at,
                "track_file: use `vipctl standby` or `vipctl ban` to keep a host from serving. For \
                 a program, use a [[check]] with `file`",
            );
            return true;
        }
        "track_bfd" => {
            notes.not_converted(
                &setting.at,
                "track_bfd: use a [[check]] with `neighbour` or `ping`",
            );
            return true;
        }
        _ => return false,
    };
    notes.converted(setting);
    // A command in quotes can be followed by a user. Without quotes, all words belong to the
    // command.
    let quoted = setting.word(1).contains(' ');
    let text = if quoted { setting.word(1).to_owned() } else { setting.values() };
    let Probe::Run(run) = Probe::run(command(&text)) else { return true };
    scripts.push(Script { at: setting.at.clone(), run, on, of_sync: None });
    true
}
