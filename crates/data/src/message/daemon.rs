//! What the daemon finds outside of the core: the host, its files, hooks and connections.

#![allow(missing_docs, reason = "the words of each variant, right below it, explain it")]

use std::fmt::Display;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use crate::status::{HookCall, HookStatus};

use super::monitoring::{WITHOUT_DISK, WITHOUT_SERVICE, WITHOUT_VIPD};
use super::network::{CANNOT_SERVE, USE_THE_UNIT};
use super::{HARMLESS, Name, Words, error, info, warn};

/// The error that the kernel or another program reported.
type Why<'a> = &'a dyn Display;

/// The kernel, the clocks and the rights of vipd.
pub enum Host<'a> {
    KernelBusy,
    JournalHung,
    Netlink(Why<'a>),
    NoRealtime(Why<'a>),
    NoTimeLimit(Why<'a>),
    MemoryNotLocked(Why<'a>),
    VirtualClock { source: &'a str },
    ClockJumped { seconds: i64 },
    NotEnabled { unit: &'a str },
    CannotStart { what: &'a str, why: &'a str, step: &'a str },
    NoStartHook { node: &'a str },
}

impl From<Host<'_>> for Words {
    fn from(fact: Host<'_>) -> Self {
        match fact {
            Host::KernelBusy => error(
                Name::KernelBusy,
                "the kernel does not answer, because something holds its network lock",
                "This host cannot add or remove addresses, so it can neither take over nor hand \
                 over",
                "Find the program with `ps -eo pid,wchan:20,cmd | grep rtnl`, and read `dmesg`",
            ),
            Host::JournalHung => warn(
                Name::JournalHung,
                "the journal does not answer, so messages of vipd are lost",
                HARMLESS,
                "Restart systemd-journald, or the program that collects the log of the container. \
                 `vipctl events` has the events",
            ),
            Host::Netlink(why) => warn(
                Name::Netlink,
                format!("vipd cannot watch the interfaces properly: {why}"),
                "It may notice a lost link or address late, which delays a takeover",
                "If this repeats, restart vipd",
            ),
            Host::NoRealtime(why) => warn(
                Name::RealtimeRefused,
                format!("vipd has no real-time priority: {why}"),
                "The addresses may move without need",
                format!("{USE_THE_UNIT}. It needs CAP_SYS_NICE"),
            ),
            Host::NoTimeLimit(why) => warn(
                Name::RealtimeRefused,
                format!("vipd cannot limit its processor time (RLIMIT_RTTIME): {why}"),
                "If it hangs, it may slow down the proxy",
                USE_THE_UNIT,
            ),
            Host::MemoryNotLocked(why) => warn(
                Name::MemoryNotLocked,
                format!("vipd cannot lock its memory: {why}"),
                "When memory is short, the addresses may move without need",
                format!("{USE_THE_UNIT}. It needs CAP_IPC_LOCK"),
            ),
            Host::VirtualClock { source } => warn(
                Name::ClockSource,
                format!("this host is a virtual machine (its clock is {source})"),
                "If it is paused while it serves, two hosts may serve for a moment afterwards",
                "Run `vipctl standby` before a snapshot or a live migration",
            ),
            Host::ClockJumped { seconds } => error(
                Name::ClockJumped,
                format!(
                    "the hardware clock and the kernel's clock moved {seconds} s apart: this host \
                     was paused, or somebody set the hardware clock"
                ),
                "After a pause, two hosts may have served for a moment",
                "Compare `vipctl events` on the hosts",
            ),
            Host::NotEnabled { unit } => warn(
                Name::NotEnabled,
                format!("{unit} is not enabled, so it does not start at boot"),
                WITHOUT_VIPD,
                format!("Run `systemctl enable {unit}`"),
            ),
            Host::CannotStart { what, why, step } => warn(
                Name::WouldNotServe,
                format!("vipd cannot start {what}: {why}"),
                WITHOUT_SERVICE,
                step,
            ),
            Host::NoStartHook { node } => warn(
                Name::WouldNotServe,
                "this host has no hook for `active`, while every other node has one",
                WITHOUT_SERVICE,
                format!(
                    "Write one with `nodes = [\"{node}\"]` with `vipctl edit`. If it needs none, let \
                     that hook run `/bin/true`"
                ),
            ),
        }
    }
}

/// A socket that vipd cannot open.
pub enum Port<'a> {
    Vrrp(Why<'a>),
    Http(Why<'a>),
    Files(SocketAddr, Why<'a>),
    Voters { addresses: &'a [SocketAddr], why: &'a io::Error, still_hears: bool },
}

impl From<Port<'_>> for Words {
    fn from(fact: Port<'_>) -> Self {
        const FREE_IT: &str =
            "Check that this host has the address, and with `ss -lntup` that the port is free";
        match fact {
            Port::Vrrp(why) => error(
                Name::PortFailed,
                format!("vipd cannot open its sockets: {why}"),
                CANNOT_SERVE,
                USE_THE_UNIT,
            ),
            Port::Http(why) => warn(
                Name::HttpUnavailable,
                format!("vipd cannot listen on {why}"),
                "Metrics, health endpoints and the status page are not available; the virtual \
                 addresses are not affected",
                FREE_IT,
            ),
            Port::Files(address, why) => warn(
                Name::FilesPortClosed,
                format!("vipd cannot listen on TCP {address}: {why}"),
                "Clients notice nothing, but `vipctl apply` on another host does not reach this \
                 one",
                FREE_IT,
            ),
            Port::Voters { addresses, why, still_hears } => {
                let port = addresses.first().map_or(0, SocketAddr::port);
                let all =
                    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ");
                let (what, step) = if why.kind() == io::ErrorKind::AddrInUse {
                    (
                        format!("another program uses UDP port {all}"),
                        format!(
                            "Find that program with `ss -ulpn sport = :{port}` and stop it, or \
                             give the cluster another `port`"
                        ),
                    )
                } else {
                    (format!("vipd cannot open UDP port {all}: {why}"), FREE_IT.to_owned())
                };
                let name = Name::VotersPortClosed;
                if still_hears {
                    warn(
                        name,
                        what,
                        "Clients notice nothing, because vipd still receives the other voters' \
                         messages",
                        step,
                    )
                } else {
                    error(
                        name,
                        what,
                        "vipd receives no votes on that port, so this host may be unable to serve",
                        step,
                    )
                }
            }
        }
    }
}

/// State that vipd cannot store or read.
pub enum Disk<'a> {
    Hung(&'a Path),
    Failing(&'a Path, Why<'a>),
    Membership(Why<'a>),
    Votes(Why<'a>),
    Events(Why<'a>),
    ProxyFailures(Why<'a>),
    Decisions(Why<'a>),
    DecisionsUnreadable(Why<'a>),
}

impl From<Disk<'_>> for Words {
    fn from(fact: Disk<'_>) -> Self {
        const REPAIR: &str =
            "Repair the disk of vipd's state directory (/var/lib/vipd), or make room on it";
        const FORGETS: &str = "Clients notice nothing, but a restart of vipd forgets them";
        match fact {
            Disk::Hung(dir) => warn(
                Name::DiskFailing,
                format!("the disk of {} does not answer", dir.display()),
                format!("{WITHOUT_DISK}, and the next start of vipd on this host would fail"),
                "Do not restart vipd until the disk works",
            ),
            Disk::Failing(dir, why) => warn(
                Name::DiskFailing,
                format!("vipd cannot write to {} ({why})", dir.display()),
                format!(
                    "{WITHOUT_DISK}. After the loss of a host, the others may be \
                     unable to go on without its vote"
                ),
                "Repair the disk or make room on it, and check that the user vipd owns the \
                 directory. vipd tries again every 10 s",
            ),
            Disk::Membership(why) => warn(
                Name::AgreementNotKept,
                format!("vipd cannot store which hosts vote ({why})"),
                "Until it can, this host may not vote, and `vipctl fence confirm` has no effect \
                 here",
                "Repair the disks of /var/lib/vipd and /var/cache/vipd, or make room on them",
            ),
            Disk::Votes(why) => warn(
                Name::VotesNotKept,
                format!("votes cannot be stored ({why})"),
                "Clients notice nothing, but after a crash of vipd this host does not vote for \
                 the length of a lease",
                "Make room in vipd's runtime directory, by default /run/vipd",
            ),
            Disk::Events(why) => warn(
                Name::EventsNotKept,
                format!("events cannot be stored ({why})"),
                FORGETS,
                REPAIR,
            ),
            Disk::ProxyFailures(why) => warn(
                Name::FailuresNotKept,
                format!("failures of proxies cannot be stored ({why})"),
                FORGETS,
                REPAIR,
            ),
            Disk::Decisions(why) => error(
                Name::DecisionsNotKept,
                format!("decisions of operators cannot be stored ({why})"),
                "After a restart, this host may serve despite a standby or a ban",
                REPAIR,
            ),
            Disk::DecisionsUnreadable(why) => error(
                Name::DecisionsUnreadable,
                format!("not all decisions of operators could be read at the start ({why})"),
                "This host may serve although it should not",
                "Check `vipctl status`, and repeat a standby, ban or maintenance that is missing",
            ),
        }
    }
}

const STAYS: &str = "The previous configuration is in force";

/// A configuration file or a key on this host that is not in force.
pub enum File<'a> {
    Edited { path: &'a Path, can_apply: bool },
    Mistakes { path: &'a Path, can_apply: bool },
    NotForThisHost { path: &'a Path, why: &'a str },
    KeysEdited(&'a Path),
    KeysUnread(&'a Path),
    OtherKeys(&'a Path),
    KeysOfNobody { path: &'a Path, hosts: &'a [&'a str] },
    Unusable(Why<'a>),
    HostRenamed { host: &'a str, node: &'a str },
    ReloadRefused(&'a str),
    RefusedByWitness(Why<'a>),
    UnusedWitness(&'a str),
}

/// A reload would leave the other hosts with the old file. But a witness cannot apply one, and neither
/// can hosts without a cluster key.
fn load_command(path: &Path, can_apply: bool) -> String {
    if can_apply {
        format!("`vipctl apply {}`", path.display())
    } else {
        "`vipctl reload`".to_owned()
    }
}

impl From<File<'_>> for Words {
    fn from(fact: File<'_>) -> Self {
        match fact {
            File::Edited { path, can_apply } => info(
                Name::FileNotLoaded,
                format!(
                    "{} was edited and is not loaded yet. {STAYS}. To load it, run {}",
                    path.display(),
                    load_command(path, can_apply)
                ),
            ),
            File::Mistakes { path, can_apply } => warn(
                Name::FileNotLoaded,
                format!("{} was edited and has mistakes", path.display()),
                format!("{STAYS}, but vipd would not start again"),
                format!(
                    "Run `vipctl check`, correct the file, then run {}",
                    load_command(path, can_apply)
                ),
            ),
            File::NotForThisHost { path, why } => warn(
                Name::FileNotLoaded,
                format!("{} was edited and is wrong: {why}", path.display()),
                format!("{STAYS}, but the next start of vipd reads the new file"),
                "Run `vipctl check`, correct the file, then run `vipctl apply`",
            ),
            File::KeysEdited(path) => info(
                Name::FileNotLoaded,
                format!("{} was edited and is not loaded yet. Run `vipctl reload`", path.display()),
            ),
            File::KeysUnread(path) => info(
                Name::FileNotLoaded,
                format!(
                    "{} has changed, and only root can read it, so vipd cannot tell whether the other \
                     hosts would accept its keys. Before you restart this host, run `vipctl reload`, \
                     which refuses a wrong key",
                    path.display()
                ),
            ),
            File::OtherKeys(path) => warn(
                Name::FileNotLoaded,
                format!("{} has none of the keys in force", path.display()),
                "After a restart or reload of vipd, the other hosts refuse this one",
                format!(
                    "Copy the file from a host that works. To change the key, begin with `vipctl \
                     keygen {} --add`",
                    path.display()
                ),
            ),
            File::KeysOfNobody { path, hosts } => warn(
                Name::FileNotLoaded,
                format!("{} has none of the keys of {}", path.display(), hosts.join(" and ")),
                "The old keys are in force, but after a restart of vipd, this host would lose contact",
                "Run `vipctl reload`, which refuses this file and says how to repair it",
            ),
            File::Unusable(why) => warn(
                Name::CannotRestart,
                format!("vipd runs, but its next start would fail: {why}"),
                "After the next restart or upgrade this host would not serve",
                "Repair that now: `vipctl check` says how",
            ),
            File::HostRenamed { host, node } => warn(
                Name::HostRenamed,
                format!("this host is now called {host}, but the file still calls it {node}"),
                "Clients notice nothing, but vipd would not start here without its stored state",
                "Follow \"Rename a host\" in hosts.md, or restore the old name and restart vipd",
            ),
            File::ReloadRefused(why) => {
                let why = why.lines().map(str::trim).find(|line| !line.is_empty());
                let why = why.unwrap_or_default().trim_end_matches(':');
                warn(
                    Name::ReloadRefused,
                    format!("the last reload was refused: {why}"),
                    format!("{STAYS}, but the next start of vipd reads the new file"),
                    "Run `vipctl check`, correct the file, then run `vipctl reload`",
                )
            }
            File::RefusedByWitness(why) => error(
                Name::FileRefused,
                format!("this witness cannot use the file of a cluster: {why}"),
                "That cluster has one voter less, so it survives fewer failures",
                "Correct the file; the witness reads it again by itself",
            ),
            File::UnusedWitness(name) => warn(
                Name::WitnessUnused,
                format!("the witness {name} has no effect, because no group has a lease"),
                "Two hosts serve at once while the network between them is cut",
                "To turn the lease on, run `vipctl migrate --finish` on a node. Or remove the witness",
            ),
        }
    }
}

/// A file that the operator `by` has sent with `vipctl apply`.
pub enum Applied<'a> {
    Loaded { by: &'a str, changes: &'a [String] },
    Reverted { by: &'a str },
    EditedHere { by: &'a str },
    Failed { by: &'a str, why: &'a [String] },
    NotInFileOf(&'a [&'a str]),
    WitnessRemoved { by: &'a str },
}

impl From<Applied<'_>> for Words {
    fn from(fact: Applied<'_>) -> Self {
        let not_taken = |by, why: &str, step| {
            let what = format!("this host does not use the file that {by} applied: {why}");
            warn(Name::FileNotTaken, what, STAYS, step)
        };
        match fact {
            Applied::Loaded { by, changes } => info(
                Name::FileTaken,
                format!("loaded the file that {by} applied: {}", changes.join("; ")),
            ),
            Applied::Reverted { by } => warn(
                Name::FileTaken,
                format!(
                    "{by} removed this host from the file, although it was running with a majority"
                ),
                "This host keeps its file, and sends it back to the others",
                "Check the result with `vipctl config`",
            ),
            Applied::EditedHere { by } => not_taken(
                by,
                "the file of this host was edited meanwhile",
                "Compare them with `vipctl config`, then apply the right one with `vipctl apply \
                 FILE --overwrite`",
            ),
            Applied::Failed { by, why } => {
                not_taken(by, &why.join("; "), "Repair that; vipd tries again every 10 seconds")
            }
            Applied::NotInFileOf(hosts) => error(
                Name::HostRemoved,
                format!("the file of {} does not have this host", hosts.join(" and ")),
                "They go on without it",
                "If it was removed, run `systemctl disable --now vipd` here, or remove the \
                 container. Otherwise give them the file of this host",
            ),
            Applied::WitnessRemoved { by } => warn(
                Name::WitnessRemoved,
                format!("{by} removed this witness from the file"),
                "The nodes go on without its vote",
                "Unless it votes in another cluster, run `systemctl disable --now vipd-witness`, or \
                 remove its container",
            ),
        }
    }
}

/// The hooks.
pub enum Hook<'a> {
    Failed(&'a HookStatus, &'a HookCall),
    Behind { group: Option<&'a str>, dropped: u64, waiting: usize },
}

impl From<Hook<'_>> for Words {
    fn from(fact: Hook<'_>) -> Self {
        match fact {
            Hook::Failed(hook, call) => warn(
                Name::HookFailed,
                hook_call(hook, call),
                "The addresses are not affected, but the hook did not do its work",
                format!("Correct it, and test it with `vipctl hook {}`", hook.name),
            )
            .subject(&hook.name),
            Hook::Behind { group, dropped, waiting } => {
                let of = group.map(|group| format!(" of {group}")).unwrap_or_default();
                warn(
                    Name::HookBehind,
                    format!(
                        "hooks are too slow: {dropped} events{of} were dropped, {waiting} wait"
                    ),
                    "The addresses are not affected",
                    "`vipctl hook` shows the slow one: make it faster, or shorten its `timeout`",
                )
            }
        }
    }
}

/// A call of a hook and its result.
pub fn hook_call(hook: &HookStatus, call: &HookCall) -> String {
    let of = call.group.as_ref().map(|group| format!(" of {group}")).unwrap_or_default();
    let how = call.failed.as_deref().unwrap_or("done");
    let output = match call.output.as_str() {
        "" => String::new(),
        output => format!("; output: {}", output.replace('\n', " | ")),
    };
    format!("hook {} ({}) for {}{of}: {how}{output}", hook.name, hook.target, call.kind)
}

/// The connections and database sessions of an earlier holder.
pub enum Clients<'a> {
    Closed(u32),
    NotClosed(&'a io::Error),
    Reset { addresses: &'a [IpAddr], sent: usize, missed: usize, why: Option<io::Error> },
    Sessions { node: &'a str, ended: &'a [(SocketAddr, Result<u64, String>)] },
}

impl From<Clients<'_>> for Words {
    fn from(fact: Clients<'_>) -> Self {
        const WAIT: &str = "These clients notice the move only when they time out";
        match fact {
            Clients::Closed(count) => info(
                Name::ConnectionsEnded,
                format!("{count} connection(s) to addresses that this host gave up were closed"),
            ),
            Clients::NotClosed(why) => warn(
                Name::ConnectionsKept,
                format!(
                    "the kernel did not close the connections to addresses that this host gave up \
                     ({why})"
                ),
                WAIT,
                if why.kind() == io::ErrorKind::TimedOut {
                    "If this repeats, check the load of this host"
                } else {
                    "Use a kernel with CONFIG_INET_DIAG_DESTROY"
                },
            ),
            Clients::Reset { addresses, sent, missed, why } => {
                let to = match addresses {
                    [ip] => ip.to_string(),
                    all => format!("{} addresses", all.len()),
                };
                let told =
                    format!("told that their connection to an earlier holder of {to} is gone");
                let (why, step) = match why {
                    _ if missed == 0 => {
                        return info(Name::ClientsTold, format!("{sent} client(s) were {told}"));
                    }
                    Some(why) => {
                        (why.to_string(), "Let vipd's packets to clients pass the firewall")
                    }
                    None => {
                        ("there are too many".to_owned(), "Enable TCP keepalive in the clients")
                    }
                };
                let what =
                    format!("{missed} of {} clients could not be {told} ({why})", missed + sent);
                warn(Name::ClientsNotTold, what, WAIT, step)
            }
            Clients::Sessions { node, ended } => {
                let has_ended =
                    |on| ended.iter().any(|(server, done)| server == on && done.is_ok());
                let each = ended.iter().map(|(server, done)| match done {
                    Ok(count) => format!("{count} on {server}"),
                    Err(why) if has_ended(server) => format!("but {why}"),
                    Err(why) => format!("none on {server}: {why}"),
                });
                let each = each.collect::<Vec<_>>().join(", ");
                if ended.iter().all(|(_, done)| done.is_ok()) {
                    return info(
                        Name::SessionsEnded,
                        format!("the database sessions that {node} left were ended: {each}"),
                    );
                }
                warn(
                    Name::SessionsKept,
                    format!(
                        "vipd could not end all database sessions that {node} left; it ended \
                         {each}"
                    ),
                    "Their locks can block clients",
                    "End them on the server with `pg_terminate_backend`; `vipctl doctor` tests \
                     the access",
                )
            }
        }
    }
}

/// Fence devices, and resets of this host.
pub enum Power<'a> {
    Device { node: &'a str, agent: &'a str, works: bool, answer: &'a str },
    RebootRefused(Why<'a>),
    WasReset { when: &'a str, why: &'a str },
}

impl From<Power<'_>> for Words {
    fn from(fact: Power<'_>) -> Self {
        match fact {
            Power::Device { node, agent, works: true, answer } => {
                info(Name::DeviceAnswers, format!("{agent} for {node} answers again: {answer}"))
                    .about(node)
            }
            Power::Device { node, agent, works: false, answer } => error(
                Name::DeviceFailed,
                format!("{agent} does not work, so it could not fence {node} now: {answer}"),
                format!("If {node} fails, a takeover may need an operator"),
                "Repair the device, and test it with `vipctl doctor`",
            )
            .about(node),
            Power::RebootRefused(why) => warn(
                Name::RebootRefused,
                format!("vipd is not allowed to reboot this host ({why})"),
                "The watchdog will reset it some seconds later",
                "Install the drop-in vipd-watchdog.conf, which has the necessary right: see \
                 fencing.md",
            ),
            Power::WasReset { when, why } => warn(
                Name::SelfFenced,
                format!("vipd reset this host at {when}: {why}"),
                "Clients of this host lost their connections then",
                "Run `journalctl -b -1 -e` on the host to find the cause",
            ),
        }
    }
}
