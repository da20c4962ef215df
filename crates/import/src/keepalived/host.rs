//! Reads the settings in keepalived's file of one host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use crate::notes::{Notes, Place};
use crate::{Machine, Source};

use super::command::report_group;
use super::instance::{self, Instance};
use super::syntax::{Statement, milliseconds, number};
use super::tracking::{self, Tracker, Watched};
use super::users::DefaultUser;
use super::{complete, keywords, lvs};

/// A host with its settings.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) name: String,
    pub(super) file: Place,
    /// Whether it gets vipd now. Otherwise it goes on with keepalived.
    pub(super) is_node: bool,
    pub(super) address: IpAddr,
    /// Its IPv6 address, if `address` is an IPv4 address.
    pub(super) address6: Option<IpAddr>,
    pub(super) globals: Globals,
    pub(super) user: DefaultUser,
    pub(super) instances: Vec<Instance>,
    /// The blocks `global_defs`, and those of LVS.
    pub(super) for_lvs: Vec<Statement>,
}

/// `global_defs`.
#[derive(Debug, Default)]
pub(super) struct Globals {
    pub(super) version: Option<u8>,
    pub(super) strict: Option<Place>,
    /// `vrrp_garp_master_refresh` in seconds.
    pub(super) refresh: u32,
    /// `vrrp_startup_delay` in milliseconds.
    pub(super) start_delay: u64,
    pub(super) mail: Mail,
    /// `notify_fifo` and `vrrp_notify_fifo`.
    pub(super) fifos: [Fifo; 2],
}

/// The lines that name a FIFO for the states, and its reader. Each may end with a user.
#[derive(Debug, Default)]
pub(super) struct Fifo {
    pub(super) file: Option<Statement>,
    pub(super) reader: Option<Statement>,
}

/// The settings for `smtp_alert`.
#[derive(Debug, Default)]
pub(super) struct Mail {
    pub(super) from: Option<String>,
    pub(super) to: Vec<String>,
    pub(super) has_server: bool,
    pub(super) skips_faults: bool,
    /// `smtp_alert_vrrp`, and `smtp_alert`, which counts without that.
    pub(super) defaults: [Option<(Place, bool)>; 2],
}

/// What reading a block needs.
pub(super) struct Context<'a> {
    pub(super) machine: &'a dyn Machine,
    pub(super) globals: &'a Globals,
    pub(super) user: &'a DefaultUser,
    /// The blocks `vrrp_script` and `vrrp_track_process` so far, by keyword and name.
    pub(super) trackers: BTreeMap<(String, String), Option<Tracker>>,
    /// The priorities of the next rules without one, for IPv4 and IPv6.
    pub(super) rule_priorities: [u32; 2],
    pub(super) notes: &'a mut Notes,
}

impl Context<'_> {
    pub(super) fn converted(&mut self, setting: &Statement) {
        self.notes.converted(&setting.at, setting.key());
    }

    /// Reports a value that keepalived does not accept, and returns it if it does.
    pub(super) fn valid<T>(&mut self, setting: &Statement, value: Option<T>) -> Option<T> {
        self.converted(setting);
        if value.is_none() {
            let text = "keepalived does not accept this value and uses its default. So does vipd";
            self.notes.mistake(&setting.at, format!("{}: {text}", setting.key()));
        }
        value
    }
}

impl Host {
    pub(super) fn has_address(&self, ip: IpAddr) -> bool {
        self.address == ip || self.address6 == Some(ip)
    }
}

pub(super) fn read(
    source: &Source,
    is_node: bool,
    statements: Vec<Statement>,
    machine: &dyn Machine,
    notes: &mut Notes,
) -> Host {
    let (mut globals, mut settings) = (Globals::default(), Vec::new());
    // `global_defs` also applies to the blocks above it.
    for block in statements.iter().filter(|s| s.key() == "global_defs") {
        notes.enter(&block.at);
        block.block.iter().for_each(|setting| globals.read(setting, notes));
        settings.extend(&block.block);
    }
    let user = DefaultUser::find(&source.host, &settings, machine);

    let (trackers, rule_priorities) = (BTreeMap::new(), [16_384; 2]);
    let mut context =
        Context { machine, globals: &globals, user: &user, trackers, rule_priorities, notes };
    let (mut instances, mut syncs, mut names) = (Vec::new(), Vec::new(), BTreeSet::new());
    for block in &statements {
        context.notes.enter(&block.at);
        match block.key() {
            "global_defs" => {}
            "vrrp_script" | "vrrp_track_process" => tracking::define(block, &mut context),
            "vrrp_sync_group" => syncs.push(read_sync(block, &mut context)),
            "vrrp_instance" if !names.insert(block.word(1)) => {
                let text =
                    "there is an earlier instance of this name, so keepalived ignores this one";
                context
                    .notes
                    .mistake(&block.at, format!("{}: {text}. So does vipd", block.word(1)));
            }
            "vrrp_instance" => instances.extend(instance::read(block, &mut context)),
            key if lvs::BLOCKS.contains(&key) => {}
            _ => keywords::report(block, context.notes),
        }
    }
    complete::complete(&mut instances, &syncs, &mut context);
    let for_lvs = |s: &Statement| s.key() == "global_defs" || lvs::BLOCKS.contains(&s.key());
    Host {
        name: source.host.clone(),
        file: Place { file: source.name.as_str().into(), ..Place::default() },
        is_node,
        address: Ipv4Addr::UNSPECIFIED.into(),
        address6: None,
        globals,
        user,
        instances,
        for_lvs: statements.into_iter().filter(for_lvs).collect(),
    }
}

impl Globals {
    fn read(&mut self, setting: &Statement, notes: &mut Notes) {
        let (at, value) = (&setting.at, setting.word(1));
        match setting.key() {
            "vrrp_version" => self.version = Some(if number(value) == Some(3) { 3 } else { 2 }),
            "vrrp_garp_master_refresh" => self.refresh = value.parse().unwrap_or(0),
            "vrrp_mcast_group4" | "vrrp_mcast_group6" => return multicast_group(setting, notes),
            "vrrp_strict" => self.strict = Some(at.clone()),
            "vrrp_startup_delay" => self.start_delay = milliseconds(value).unwrap_or(0),
            "script_user" if value.is_empty() => {
                let text = "script_user: keepalived ignores this line without a name. So does vipd";
                notes.mistake(at, text);
            }
            "script_user" => report_group(at, setting.key(), &setting.words[1..], notes),
            "notification_email" => {
                self.mail.to.extend(setting.block.iter().map(|line| line.key().to_owned()));
            }
            "notification_email_from" => self.mail.from = Some(value.to_owned()),
            "notify_fifo" => self.fifos[0].file = Some(setting.clone()),
            "notify_fifo_script" => self.fifos[0].reader = Some(setting.clone()),
            "vrrp_notify_fifo" => self.fifos[1].file = Some(setting.clone()),
            "vrrp_notify_fifo_script" => self.fifos[1].reader = Some(setting.clone()),
            "no_email_faults" => self.mail.skips_faults = true,
            "smtp_alert_vrrp" => self.mail.defaults[0] = Some((at.clone(), setting.is_on())),
            "smtp_alert" => self.mail.defaults[1] = Some((at.clone(), setting.is_on())),
            "smtp_server" => {
                self.mail.has_server = true;
                return notes.not_needed(at, setting.key());
            }
            _ => return keywords::report(setting, notes),
        }
        notes.converted(at, setting.key());
    }
}

/// Reports a multicast group other than the standard one.
pub(super) fn multicast_group(setting: &Statement, notes: &mut Notes) {
    let (key, group) = (setting.key(), setting.word(1));
    if ["224.0.0.18", "ff02::12"].contains(&group) {
        return notes.not_needed(&setting.at, key);
    }
    let what = format!("{key} {group}: vipd uses only the standard group");
    notes.incompatible(&setting.at, &what, "remove this setting");
}

/// A `vrrp_sync_group`: its instances move together.
#[derive(Debug, Default)]
pub(super) struct Sync {
    pub(super) name: String,
    pub(super) at: Place,
    pub(super) members: Vec<String>,
    pub(super) allows_weights: bool,
    pub(super) watched: Watched,
}

fn read_sync(block: &Statement, context: &mut Context<'_>) -> Sync {
    let mut sync = Sync { name: block.word(1).to_owned(), at: block.at.clone(), ..Sync::default() };
    for setting in &block.block {
        match setting.key() {
            "group" => {
                context.converted(setting);
                sync.members = setting.block.iter().flat_map(|line| line.words.clone()).collect();
            }
            "global_tracking" | "sync_group_tracking_weight" => {
                context.converted(setting);
                sync.allows_weights = true;
            }
            _ if sync.watched.read(setting, context) => {}
            _ => keywords::report(setting, context.notes),
        }
    }
    sync
}
