//! Checks, the proxy, and whether a host can serve.

use std::time::Duration;

use vipd_formats::config::{self, Effect, Product, ProxyKind, Run};

use crate::event::ProxyNotice;
use crate::message::duration::format_in_sentence;
use crate::message::words::{describe_failures, proxy_name};
use crate::status::faults::ProxyChange;

use super::{Name, OTHER_TAKES_OVER, Words, error, info, warn};

const BARRED: &str = "This host does not serve until the check passes, even if no other can";

/// The result of a health check. `found` is what its last run reported.
pub enum Check<'a> {
    Changed { check: &'a str, found: &'a str, verdict: Option<bool>, effect: Effect },
    Failing { check: &'a str, found: &'a str, effect: Effect },
    NeverPassed { check: &'a str, found: &'a str },
    Redirected { check: &'a str, found: &'a str },
    Unknown { check: &'a str, found: &'a str, effect: Effect },
}

impl From<Check<'_>> for Words {
    fn from(fact: Check<'_>) -> Self {
        let fails = |name, check, found, effect| {
            let what = format!("check {check} fails: {found}");
            let step = "Repair what it tests; `vipctl status --all` has the details";
            match effect {
                Effect::Disqualify => {
                    error(name, what, "This host serves only if no other can", step)
                }
                Effect::Require => warn(name, what, BARRED, step),
                Effect::Role => info(
                    name,
                    format!("check {check} finds another role: {found}. This host does not serve"),
                ),
                Effect::Score(_) => warn(name, what, "A healthier host is preferred", step),
                Effect::Warn => warn(name, what, "This check moves no address", step),
            }
        };
        match fact {
            Check::Changed { check, found, verdict, effect } => match verdict {
                Some(true) => info(Name::CheckPassed, format!("check {check} passes: {found}")),
                Some(false) => fails(Name::CheckFailed, check, found, effect),
                None => info(
                    Name::CheckUnknown,
                    format!(
                        "check {check} could not run: {found}. This host keeps what it serves. If \
                         this lasts, run `vipctl doctor`"
                    ),
                ),
            },
            Check::Failing { check, found, effect } => {
                fails(Name::CheckFailing, check, found, effect).subject(check)
            }
            Check::NeverPassed { check, found } => warn(
                Name::CheckFailing,
                format!("check {check} fails: {found}"),
                "It is new and has not passed on any host, so it may be wrong while clients are served",
                "Correct it with `vipctl edit`, or repair what it tests",
            )
            .subject(check),
            Check::Redirected { check, found } => warn(
                Name::CheckRedirected,
                format!("check {check} tests nothing: {found}"),
                "If the application fails, this host keeps the address, and clients get errors",
                config::Check::AFTER_REDIRECT,
            )
            .subject(check),
            Check::Unknown { check, found, effect: Effect::Role } => warn(
                Name::CheckUnknown,
                format!("check {check} cannot find out the role of the database: {found}"),
                "This host keeps what it serves until the role goes to another one, and takes nothing over",
                "Look at the server that the check asks",
            )
            .subject(check),
            Check::Unknown { check, found, effect } => warn(
                Name::CheckUnknown,
                format!("check {check} gives no result: {found}"),
                if effect == Effect::Require {
                    "This host keeps what it serves, but takes nothing over"
                } else {
                    "This host keeps what it serves, but others are preferred for a takeover"
                },
                "If this lasts, run `vipctl doctor`",
            )
            .subject(check),
        }
    }
}

/// Whether a host can serve a group.
pub enum Fitness<'a> {
    Unfit { why: &'a str },
    Barred { why: &'a str },
    ProxyStopped { why: &'a str },
    ProxyUntried { why: &'a str, group: &'a str },
    NotReplaced { why: &'a str },
    MovesPaused { group: &'a str, pause: Duration },
    ProxyFull { node: Option<&'a str>, found: &'a str, proxy: Option<&'a config::Proxy> },
    ClientsWait { node: Option<&'a str>, is_stalled: bool },
    PortGone { check: &'a str, found: &'a str },
    DatabaseRefuses { node: Option<&'a str>, found: &'a str },
    NoServerUp { node: Option<&'a str> },
    ServersTakenOut { node: Option<&'a str> },
    TakenWithClosedPort,
    TakenWithoutRoute,
    Fit { after: Duration },
    Recovering { left: Duration, relapses: u32, preempt: bool },
    KeepsFailing,
    KeptTogether { why: &'a str },
    PeerUnfit { node: &'a str, why: &'a str },
    PeerWithoutRole { node: &'a str, why: &'a str },
}

impl From<Fitness<'_>> for Words {
    fn from(fact: Fitness<'_>) -> Self {
        match fact {
            Fitness::Unfit { why } => error(
                Name::Unfit,
                why,
                "This host holds the addresses only if no other can",
                "Repair that; vipd notices the repair by itself",
            ),
            Fitness::Barred { why } => {
                warn(Name::Unfit, why, BARRED, "Repair that; vipd notices the repair by itself")
            }
            Fitness::ProxyStopped { why } => warn(
                Name::Unfit,
                why,
                "This host holds the addresses only if no other can",
                "Start it when your work is done",
            ),
            Fitness::ProxyUntried { why, group } => error(
                Name::Unfit,
                why,
                "This host holds the addresses only if no other can",
                format!(
                    "Repair that, and run `vipctl cleanup {group}` or wait for `failure-expiry`"
                ),
            ),
            Fitness::NotReplaced { why } => error(
                Name::HolderFailing,
                format!("no other host takes over, although {why}"),
                "Clients probably get errors",
                "Repair that here or on another host",
            ),
            Fitness::MovesPaused { group, pause } => moves_paused(group, pause),
            Fitness::ProxyFull { node, found, proxy } => proxy_full(node, found, proxy).about(node),
            Fitness::ClientsWait { node, is_stalled } => clients_wait(node, is_stalled).about(node),
            Fitness::PortGone { check, found } => port_gone(check, found),
            Fitness::DatabaseRefuses { node, found } => database_refuses(node, found).about(node),
            Fitness::NoServerUp { node } => warn(
                Name::NoServerUp,
                format!("none of HAProxy's servers is up on {}", node.unwrap_or("this host")),
                "Its clients get errors. The address moves only to a host that has a server",
                "Repair the servers, or the network between them and the proxy",
            )
            .about(node),
            Fitness::ServersTakenOut { node } => servers_taken_out(node).about(node),
            Fitness::TakenWithClosedPort => taken_with_closed_port(),
            Fitness::TakenWithoutRoute => taken_without_route(),
            Fitness::Fit { after } => info(
                Name::Fit,
                format!("this host can serve again after {}", format_in_sentence(after)),
            ),
            Fitness::Recovering { left, relapses, preempt } => recovering(left, relapses, preempt),
            Fitness::KeepsFailing => warn(
                Name::KeepsFailing,
                "this host works just now, but keeps failing",
                super::monitoring::UNRELIABLE,
                "Run `vipctl events` on it to see what fails",
            ),
            Fitness::KeptTogether { why } => warn(
                Name::KeptTogether,
                why,
                "Another host is preferred for both groups",
                "Repair that group first",
            ),
            Fitness::PeerWithoutRole { node, why } => without_role(node, why),
            Fitness::PeerUnfit { node, why } => warn(
                Name::PeerUnfit,
                format!("{node} cannot serve: {why}"),
                "The group has one healthy host less",
                format!("Run `vipctl status` on {node}"),
            )
            .about(node),
        }
    }
}

fn moves_paused(group: &str, pause: Duration) -> Words {
    warn(
        Name::MovesPaused,
        "a check has failed on each host while it had the address, as happens in an overload",
        format!(
            "Each move cuts all connections, so the address stays for {} after its last \
             move",
            format_in_sentence(pause)
        ),
        format!(
            "Look at the load of the proxy, and at the application. To allow a move now, run \
             `vipctl cleanup {group}`"
        ),
    )
}

/// `node` is the other host whose proxy is meant.
fn proxy_full(node: Option<&str>, found: &str, proxy: Option<&config::Proxy>) -> Words {
    let limit = proxy.map_or(Product::Unknown, config::Proxy::product).limit();
    warn(
        Name::ProxyFull,
        format!("on {}, {found}", node.unwrap_or("this host")),
        "Its established clients keep their connections, and the address stays",
        format!("Raise {limit}, or reduce the load"),
    )
}

/// `node` is the other host whose proxy is meant.
fn clients_wait(node: Option<&str>, is_stalled: bool) -> Words {
    let host = node.unwrap_or("this host");
    let step = "Look at the log of the proxy, at its load, and at the servers behind it: they may be slow, \
                out of reach, or at their limit of connections";
    if is_stalled {
        return error(
            Name::ClientsWaiting,
            format!(
                "the proxy on {host} accepts nobody: it hangs, is at a limit of clients or files, or \
                 waits for the application"
            ),
            "New clients are not served. The address stays, because vipd cannot tell which",
            format!("{step}. Check its own limits, too. Restart it only if it hangs"),
        );
    }

    warn(
        Name::ClientsWaiting,
        format!("the proxy on {host} lets new clients wait"),
        "Its established clients keep their connections, and the address stays",
        step,
    )
}

/// `node` is the other host whose proxy is meant.
fn servers_taken_out(node: Option<&str>) -> Words {
    warn(
        Name::NoServerUp,
        format!(
            "none of HAProxy's servers is up on {}, where servers were set to MAINT or DRAIN, or to weight 0",
            node.unwrap_or("this host")
        ),
        "Its new clients get errors. The address moves only to a host that has another server up, and uses \
         none of those",
        "Put them back when the work is done, or put that host into standby to let another one serve",
    )
}

/// `node` is the other host whose database is meant.
fn database_refuses(node: Option<&str>, found: &str) -> Words {
    error(
        Name::DatabaseRefuses,
        format!("the database on {} takes no clients: {found}", node.unwrap_or("this host")),
        "They are refused. The address stays, because the server still has its role",
        "Look at the log of PostgreSQL there: after a crash, it takes clients once it has recovered",
    )
}

fn without_role(node: &str, why: &str) -> Words {
    warn(
        Name::PeerUnfit,
        format!("{node} has the address, but cannot find out the role of its database: {why}"),
        "The address stays until the role goes to another host",
        format!("Run `vipctl status` on {node}"),
    )
    .about(node)
}

fn port_gone(check: &str, found: &str) -> Words {
    warn(
        Name::PortGone,
        format!("{found}, and no other host was found on which check {check} passes"),
        "Clients of that port are refused. The address stays until another host has the port",
        "If that is intended, correct the check's `port` and `test-port`, or the addresses, in the file, \
         with `vipctl edit`. Until then, a hang on a backup may go unnoticed",
    )
}

fn taken_with_closed_port() -> Words {
    warn(
        Name::PortClosed,
        "this host takes over, although a port of the proxy is closed here",
        "Clients of that port cannot connect",
        "Open the port that `vipctl status` names",
    )
}

fn taken_without_route() -> Words {
    warn(
        Name::NoDefaultRoute,
        "this host takes over, although it has no default route",
        "Clients in other networks get no answer",
        "Restore the route",
    )
}

fn recovering(left: Duration, relapses: u32, preempt: bool) -> Words {
    let left = format_in_sentence(left);
    let relapses = match relapses {
        0 => String::new(),
        1 => ", after one relapse".to_owned(),
        _ => format!(", after {relapses} relapses"),
    };
    let then = if preempt {
        "then it takes the addresses back if it is preferred"
    } else {
        "it takes the addresses only from a host that fails, as `preempt` is off"
    };
    info(
        Name::Recovering,
        format!("this host works again, and its recovery delay ends in {left}{relapses}; {then}"),
    )
}

/// Why vipd does not restart a proxy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LeftAlone {
    Maintenance,
    Forbidden,
}

/// The proxy of a group.
pub struct Proxy<'a> {
    pub config: &'a config::Proxy,
    pub group: &'a str,
}

/// A lasting problem of a proxy.
#[derive(Clone, Copy)]
pub enum ProxyState<'a> {
    Down(&'a str),
    LeftStopped,
    FailedOften { times: u32, last: Option<&'a str> },
    Stuck(&'a str),
    Unknown(&'a str),
    Notice(&'a ProxyNotice),
}

const ON_EVERY_HOST: &str = "It then runs on hosts that do not hold the addresses";
const UNTIL_IT_RUNS: &str = "This host serves no client until it runs";

impl Proxy<'_> {
    pub fn changed(&self, change: &ProxyChange, left_alone: Option<LeftAlone>) -> Words {
        let proxy = proxy_name(self.config);
        let effect = |otherwise| match left_alone {
            Some(LeftAlone::Maintenance) => {
                "It is left as it is, because the group is under maintenance"
            }
            Some(LeftAlone::Forbidden) => {
                "It is left as it is, because this host is in standby or banned"
            }
            None => otherwise,
        };
        match change {
            ProxyChange::Running => info(Name::ProxyRunning, format!("{proxy} is running")),
            ProxyChange::Stopped => info(Name::ProxyStopped, format!("{proxy} stopped")),
            ProxyChange::Died { how, .. } if left_alone == Some(LeftAlone::Forbidden) => {
                info(Name::ProxyStopped, format!("{proxy} stopped ({how}). {}", effect("")))
            }
            ProxyChange::Died { how, restarting } => warn(
                Name::ProxyDied,
                format!("{proxy} died ({how})"),
                effect(after_failure(*restarting)),
                self.read_log(),
            ),
            ProxyChange::NotStarted { why } => warn(
                Name::ProxyFailed,
                format!("{proxy} did not start: {why}"),
                effect(UNTIL_IT_RUNS),
                self.read_log(),
            ),
            ProxyChange::LeftStopped => self.is(ProxyState::LeftStopped),
            ProxyChange::Stuck(why) => self.is(ProxyState::Stuck(why)),
            ProxyChange::Unknown(why) => self.is(ProxyState::Unknown(why)),
            ProxyChange::Notice(notice) => self.is(ProxyState::Notice(notice)),
        }
    }

    /// vipd starts a proxy that an operator has stopped.
    pub fn needed(&self) -> Words {
        warn(
            Name::ProxyNeeded,
            format!(
                "vipd starts {} again, because no other host can serve",
                proxy_name(self.config)
            ),
            "Clients would get no answer without it",
            "To keep it stopped, put this host into standby first, with `vipctl standby`",
        )
    }

    /// A new holder waits for the old one.
    pub fn waits_for(&self, node: &str) -> Words {
        let proxy = proxy_name(self.config);
        info(Name::ProxyWaits, format!("{proxy} starts here as soon as it has stopped on {node}"))
    }

    /// vipd killed the proxy because a check failed.
    pub fn killed(&self, why: &str, failures: u32, restarting: bool) -> Words {
        let (proxy, limit) = (proxy_name(self.config), self.config.migration_threshold);
        warn(
            Name::ProxyRenewed,
            format!("vipd killed {proxy}, because {why}; failure {failures} of {limit}"),
            after_failure(restarting),
            format!(
                "{}. If it was healthy, raise `timeout` or `fall` of the check",
                self.read_log()
            ),
        )
    }

    /// vipd killed the proxy because it has seen it hang.
    pub fn killed_hung(&self, why: &str, is_served_elsewhere: bool) -> Words {
        warn(
            Name::ProxyRenewed,
            format!("vipd restarts {}, because it hangs and {why}", proxy_name(self.config)),
            if is_served_elsewhere {
                "Another host serves the clients"
            } else {
                "No other host has taken over, so clients must reconnect"
            },
            format!(
                "{}. To keep a hung proxy for debugging, give its checks `restart-proxy = false`",
                self.read_log()
            ),
        )
    }

    pub fn is(&self, state: ProxyState<'_>) -> Words {
        let proxy = proxy_name(self.config);
        let cleanup =
            format!("{}. After the repair, run `vipctl cleanup {}`", self.read_log(), self.group);
        match state {
            ProxyState::Down(why) => warn(Name::ProxyFailed, why, UNTIL_IT_RUNS, cleanup),
            ProxyState::LeftStopped => warn(
                Name::ProxyLeftStopped,
                format!("{proxy} was stopped, and not by vipd"),
                if self.config.run == Run::Active || self.config.is_database_server() {
                    "It stays stopped here, even if no other host can serve"
                } else {
                    "It stays stopped as long as another host serves"
                },
                format!(
                    "To make this host ready again, start it or run `vipctl cleanup {}`",
                    self.group
                ),
            ),
            ProxyState::FailedOften { times, last } => warn(
                Name::FailedOften,
                describe_failures(self.config, times, last),
                "Other hosts are preferred until the failures expire",
                cleanup,
            ),
            ProxyState::Stuck(why) => error(
                Name::ProxyStuck,
                format!("{proxy} cannot be stopped: {why}"),
                OTHER_TAKES_OVER,
                "Unless it is frozen, find it with `ps -eo pid,stat,cmd`: in state D it waits for \
                 storage, and the host may need a reboot",
            ),
            ProxyState::Unknown(why) => warn(
                Name::ProxyUnknown,
                format!("the state of {proxy} is unknown: {why}"),
                "If it ended, vipd would not notice, and clients would get no answer",
                "Check the name of the unit in the file, and `systemctl status dbus`",
            ),
            ProxyState::Notice(ProxyNotice::OwnUser) => warn(
                Name::ProxyNotice,
                format!(
                    "{proxy} runs as vipd's own user, without capabilities, because vipd may not \
                     change users"
                ),
                "It can read vipd's files, and may be unable to bind its ports",
                "Run it as a systemd `unit` instead",
            ),
            ProxyState::Notice(ProxyNotice::NoProcess(parts)) => warn(
                Name::ProxyNotice,
                format!("{proxy} has no process, and only starts other units"),
                "If the service ends, vipd does not notice, and clients get no answer",
                format!("Name {parts} in the file instead"),
            ),
            ProxyState::Notice(ProxyNotice::ReloadFailed) => warn(
                Name::ProxyNotice,
                format!("the last reload of {proxy} has failed"),
                "It serves with its earlier configuration, and may not start after a crash or a reboot",
                format!("{}. After the repair, run `systemctl reload {proxy}`", self.read_log()),
            ),
            ProxyState::Notice(ProxyNotice::Twin(address)) => warn(
                Name::ProxyNotice,
                format!("a program outside {proxy} also listens on {address}"),
                "It gets a part of the clients, and vipd does not watch it",
                format!(
                    "End it, and run `systemctl restart {proxy}`. If a script has started it as a reload, let \
                     that run `systemctl reload {proxy}`"
                ),
            ),
            ProxyState::Notice(ProxyNotice::Enabled) => warn(
                Name::ProxyNotice,
                format!("{proxy} is enabled, so systemd starts it at boot"),
                ON_EVERY_HOST,
                format!("Run `systemctl disable {proxy}`"),
            ),
            ProxyState::Notice(ProxyNotice::TriggeredBy(by)) => warn(
                Name::ProxyNotice,
                format!("{proxy} is triggered by {by}"),
                ON_EVERY_HOST,
                format!("Run `systemctl disable --now {by}`"),
            ),
        }
    }

    fn read_log(&self) -> String {
        match &self.config.what {
            ProxyKind::Unit(unit) => format!("Run `journalctl -eu {unit}` to see the reason"),
            ProxyKind::Command { .. } => "Read the log of vipd to see the reason".to_owned(),
        }
    }
}

fn after_failure(restarting: bool) -> &'static str {
    if restarting {
        "Its clients must reconnect; vipd is restarting it"
    } else {
        "It failed too often, so another host takes over if it can"
    }
}
