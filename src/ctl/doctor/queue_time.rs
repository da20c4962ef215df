//! Compares `queue-time` with the time in which the links of this host send a full queue.

use std::time::Duration;

use vipd_data::finding::Verdict;
use vipd_data::message::duration::format_precisely;
use vipd_formats::config::{Config, Lease};
use vipd_linux::net::queues::{self, Queue};

use crate::preflight::Diagnosis;
use crate::setup::uses::Uses;

/// The kernel's usual queueing disciplines. Any other may hold frames back, or have more room.
const PROMPT: [&str; 7] = ["noqueue", "mq", "pfifo_fast", "fq", "fq_codel", "clsact", "ingress"];
/// `fq_codel` has more room than `txqueuelen`, and lets frames wait so long before it drops any.
const CODEL_TARGET: Duration = Duration::from_millis(5);
/// What Ethernet adds to a packet: header, checksum, preamble and gap.
const FRAMING: u64 = 38;

/// What suits the interfaces that the groups of the node `me` use; `None` if it has none of them.
pub(super) fn advice(config: &Config, me: usize) -> Option<Diagnosis> {
    let interfaces = Uses::of(config, me).interfaces().ok()?;
    judge(config.lease.queue(), &queues::behind(&interfaces).ok()?)
}

fn judge(assumed: Duration, queues: &[Queue]) -> Option<Diagnosis> {
    let warning = |text: String, suits: Duration| {
        let text = format!(
            "{text}, but `queue-time` is {}: after a failover, two hosts may answer for a moment",
            format_precisely(assumed)
        );
        let fix = format!(
            "write `queue-time = \"{}ms\"` or more under [cluster], on all hosts",
            suits.as_millis()
        );
        Diagnosis::new("queue", Verdict::Warning, text).fix(fix)
    };
    let longest = queues.iter().filter_map(full_queue).max();
    let unknown = queues.iter().find_map(unknown_time);
    Some(match (longest, unknown) {
        (Some((time, text)), _) if time > assumed => warning(text, time),
        (_, Some(text)) if assumed < Lease::QUEUE => warning(text, Lease::QUEUE),
        (_, Some(text)) => Diagnosis::good(
            "queue",
            format!(
                "{text}; vipd assumes that no frame waits for more than {} (`queue-time`)",
                format_precisely(assumed)
            ),
        ),
        (Some((time, text)), None) => Diagnosis::good(
            "queue",
            format!("{text}, so `queue-time = \"{}ms\"` or more suits it", time.as_millis()),
        ),
        (None, None) => return None,
    })
}

/// How long a link needs for a queue that is full of the largest frames, in whole milliseconds, and
/// the same in words.
fn full_queue(queue: &Queue) -> Option<(Duration, String)> {
    let speed = queue.speed.filter(|_| !queue.is_stacked)?;
    let bits = u64::from(queue.frames).saturating_mul((u64::from(queue.mtu) + FRAMING) * 8);
    let sending = Duration::from_millis(bits.div_ceil(u64::from(speed.get()) * 1000).max(1));
    let time = if queue.qdiscs.contains("fq_codel") { sending + CODEL_TARGET } else { sending };
    let text = format!(
        "{} needs up to {} to send a full queue ({} frames at {speed} Mbit/s)",
        queue.interface,
        format_precisely(time),
        queue.frames
    );
    Some((time, text))
}

/// Why the time of a queue cannot be known.
fn unknown_time(queue: &Queue) -> Option<String> {
    let name = &queue.interface;
    if let Some(kind) = queue.qdiscs.iter().find(|kind| !PROMPT.contains(&kind.as_str())) {
        return Some(format!("{name} has the qdisc `{kind}`, which may hold frames back"));
    }
    let text = format!("{name} does not tell its speed, so the time of its queue is unknown");
    (queue.speed.is_none() && !queue.is_stacked).then_some(text)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    fn link(speed: u32, qdisc: &str) -> Queue {
        Queue {
            interface: "eth0".to_owned(),
            qdiscs: ["mq", "clsact", qdisc].map(str::to_owned).into(),
            is_stacked: false,
            frames: 1000,
            mtu: 1500,
            speed: NonZeroU32::new(speed),
        }
    }

    #[test]
    fn the_slowest_link_decides() {
        let bond = || Queue { is_stacked: true, ..link(0, "noqueue") };
        let jumbo = Queue { mtu: 9000, ..link(1000, "pfifo_fast") };
        for (assumed, queues, verdict, words) in [
            (20, vec![link(1000, "pfifo_fast")], Verdict::Ok, "\"13ms\""),
            (20, vec![link(1000, "fq_codel")], Verdict::Ok, "\"18ms\""),
            (2, vec![bond(), link(10_000, "pfifo_fast")], Verdict::Ok, "\"2ms\""),
            (2, vec![link(10_000, "fq"), link(1000, "fq")], Verdict::Warning, "\"13ms\""),
            (20, vec![jumbo], Verdict::Warning, "\"73ms\""),
            (20, vec![link(0, "fq_codel")], Verdict::Ok, "does not tell its speed"),
            (5, vec![link(0, "fq_codel")], Verdict::Warning, "\"20ms\""),
            (5, vec![link(10_000, "pfifo")], Verdict::Warning, "\"20ms\""),
            (5, vec![link(10_000, "htb")], Verdict::Warning, "\"20ms\""),
        ] {
            let found = judge(Duration::from_millis(assumed), &queues).unwrap();
            assert_eq!(found.verdict, verdict, "{found:?}");
            assert!(found.fix.as_ref().unwrap_or(&found.text).contains(words), "{found:?}");
        }
        assert_eq!(judge(Lease::QUEUE, &[]), None);
    }
}
