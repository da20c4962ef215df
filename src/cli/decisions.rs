//! The commands for decisions: `vipctl standby`, `maintenance`, `ban`, `cleanup`, and those that
//! end them.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

/// The decisions of an operator.
#[derive(Clone, Debug, Subcommand)]
pub enum DecisionCommand {
    /// Keep a node from holding any address, until `vipctl resume`
    ///
    /// The node first hands over what it holds. The standby survives restarts and reboots. `vipctl
    /// status` lists it. All nodes know it if the file has a `secret`. Asks for confirmation if no
    /// other node can serve a group.
    Standby(StandbyArgs),
    /// End the standby of a node
    Resume {
        /// The node [default: this one]
        node: Option<String>,
        /// Further options
        #[command(flatten)]
        saying: Saying,
    },
    /// Stop all automatic actions: no takeover, no fencing, no start or stop of a proxy
    ///
    /// For one group or for all. The holder continues to serve, but if it fails, NO OTHER NODE
    /// TAKES OVER until the maintenance ends. `systemctl restart vipd` is safe: addresses stay
    /// where they are. `systemctl stop vipd` releases them.
    Maintenance(MaintenanceArgs),
    /// Keep a node from holding one group, for a limited time
    ///
    /// The same as standby, but for one group, and it ends by itself.
    Ban(BanArgs),
    /// End the ban of a node from a group
    Unban {
        /// The group
        group: String,
        /// The node [default: this one]
        node: Option<String>,
        /// Further options
        #[command(flatten)]
        saying: Saying,
    },
    /// Forget the failures of a group's proxy, or of all proxies, and start them at once
    ///
    /// Also ends the recovery time of a host that was unhealthy, or that clients could not reach: it
    /// is preferred again at once.
    Cleanup {
        /// The group [default: all]
        group: Option<String>,
        /// The node [default: all]
        #[arg(long)]
        node: Option<String>,
        /// Further options
        #[command(flatten)]
        saying: Saying,
    },
}

/// Options of every decision.
#[derive(Clone, Debug, Args)]
pub struct Saying {
    /// The reason, shown in the status; at most 64 bytes
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

/// `vipctl standby`.
#[derive(Clone, Debug, Args)]
pub struct StandbyArgs {
    /// The node [default: this one]
    pub node: Option<String>,
    /// End by itself after this time: 30m, 2h, 7d
    #[arg(long = "for", value_name = "TIME", value_parser = time)]
    pub lasts: Option<Duration>,
    /// Let the open TCP connections finish on the old host, for this time at most: 90s, 10m, 2h
    ///
    /// The addresses move at once, and new connections go to the new holder. The command returns
    /// when no connection is left, or resets the rest when the time is up. Ctrl-C ends only the
    /// waiting. The default is `graceful` in the file, and 0 resets the connections at once.
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    pub graceful: Option<u32>,
    /// Do not ask for confirmation, even if no other node can serve a group
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
    /// Further options.
    #[command(flatten)]
    pub saying: Saying,
}

/// `vipctl maintenance`.
#[derive(Clone, Debug, Args)]
pub struct MaintenanceArgs {
    /// Whether to begin or to end the maintenance
    #[arg(value_enum)]
    pub state: Switch,
    /// The group [default: all]
    pub group: Option<String>,
    /// End by itself after this time: 30m, 2h, 7d
    #[arg(long = "for", value_name = "TIME", value_parser = time)]
    pub lasts: Option<Duration>,
    /// Further options.
    #[command(flatten)]
    pub saying: Saying,
}

/// `vipctl ban`.
#[derive(Clone, Debug, Args)]
pub struct BanArgs {
    /// The group
    pub group: String,
    /// The node
    pub node: String,
    /// Duration: 30m, 2h, 7d
    #[arg(long = "for", value_name = "TIME", value_parser = time)]
    pub lasts: Duration,
    /// Let the open TCP connections finish on the old host, for this time at most, as in a standby
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    pub graceful: Option<u32>,
    /// Do not ask for confirmation, even if no other node can serve the group
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
    /// Further options.
    #[command(flatten)]
    pub saying: Saying,
}

/// Whether maintenance is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    /// No automatic actions.
    On,
    /// Normal operation.
    Off,
}

/// Parses `90s`, `30m`, `2h` or `7d`.
pub(super) fn time(text: &str) -> Result<Duration, String> {
    let expected = || "expected a time such as 90s, 30m, 2h or 7d, up to 366d".to_owned();
    let end = text.find(|c: char| !c.is_ascii_digit()).ok_or_else(expected)?;
    let (count, unit) = text.split_at(end);
    let count: u64 = count.parse().map_err(|_| expected())?;
    let seconds = match unit.trim_start() {
        "s" => 1,
        "m" | "min" => 60,
        "h" => 3600,
        "d" => 86_400,
        _ => return Err(expected()),
    };
    let time = count.checked_mul(seconds).map(Duration::from_secs).ok_or_else(expected)?;
    let longest = Duration::from_hours(366 * 24);
    if time.is_zero() || time > longest { Err(expected()) } else { Ok(time) }
}

/// The same, as a number of seconds, which may be 0.
pub(super) fn seconds(text: &str) -> Result<u32, String> {
    if matches!(text, "0" | "0s") {
        return Ok(0);
    }
    Ok(u32::try_from(time(text)?.as_secs()).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_units() {
        let rows = [("90s", 90), ("30m", 1800), ("5 min", 300), ("2h", 7200), ("7d", 604_800)];
        for (text, seconds) in rows {
            assert_eq!(time(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for bad in ["", "7", "s", "0s", "1w", "-1s", "367d", "99999999999999999999s"] {
            assert!(time(bad).is_err(), "{bad}");
        }
    }
}
