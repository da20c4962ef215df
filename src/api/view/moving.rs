//! `vipctl move`: its progress and its result.

use std::time::Duration;

use vipd_data::message::duration::format_duration;
use vipd_data::status::Status;

use crate::api::{Connections, MoveReport};

/// The result of a move.
pub(crate) fn moved(report: &MoveReport) -> String {
    let MoveReport { group, from, to, gap_us } = report;
    match gap_us {
        _ if from == to => format!("{group} is already on {to}\n"),
        Some(us) => format!(
            "{group} moved from {from} to {to}: clients got no answer for {}.{} ms\n",
            us / 1000,
            us % 1000 / 100
        ),
        None => format!(
            "{group} moved from {from} to {to}. How long clients got no answer is not known\n"
        ),
    }
}

/// What a move's gap leaves out: the start of a proxy that runs only on the holder.
pub(crate) fn proxy_start(report: &MoveReport, status: &Status) -> Option<String> {
    let MoveReport { group, from, to, .. } = report;
    let proxy = status.groups.iter().find(|found| found.name == *group)?.proxy.as_ref()?;
    (proxy.only_on_holder && from != to).then(|| {
        format!(
            "that counts only the address: {from} must first stop its proxy, and \
             clients also wait while {to} starts {}\n",
            proxy.what
        )
    })
}

/// The progress of waiting for connections.
pub(crate) fn draining(connections: &Connections, rest: Duration) -> String {
    let Connections { group, node, older, left_out, .. } = connections;
    let others = match left_out {
        0 => String::new(),
        n => format!(", and for {n} more that only {node} knows"),
    };
    format!(
        "waiting for {older} connection(s) to {group} on {node} to end{others}; {} left. Ctrl-C \
         cancels the move\n",
        format_duration(rest)
    )
}

/// The end of waiting, and what the move cuts.
pub(crate) fn drained(connections: &Connections) -> String {
    let advice = "With --graceful instead of --drain, they could finish";
    match (connections.left(), connections.known + connections.left_out) {
        (_, 0) => "every connection has ended; the move breaks only those that begin right now\n"
            .to_owned(),
        (0, all) => format!(
            "the earlier connections have ended, but the move breaks {all} connection(s) that began \
             since. {advice}\n"
        ),
        (_, all) => format!("time is up: the move breaks {all} connection(s). {advice}\n"),
    }
}
