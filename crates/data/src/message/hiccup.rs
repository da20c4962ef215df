//! Short pauses and lost packets.

use std::time::Duration;

use vipd_formats::config;

use crate::message::duration::format_duration;

use super::{Name, Words, info, warn};

pub enum Hiccup<'a> {
    /// A suspended holder serves again.
    Regained { after: Duration, stops_proxy: bool },
    /// With `time` as its `lease` or `interval`, the group would have ridden out this silence.
    Avoidable { group: &'a config::Group, silence: Duration, time: Duration },
    /// A voter answers most renewals, but not all.
    Loss { voter: &'a str, percent: u32 },
}

impl From<Hiccup<'_>> for Words {
    fn from(fact: Hiccup<'_>) -> Self {
        match fact {
            Hiccup::Regained { after, stops_proxy } => {
                let effect = if stops_proxy {
                    "Its service runs only on the holder and was stopped, so clients must reconnect"
                } else {
                    "vipd has reset no connection, so clients only had to wait, unless a hook has \
                     stopped the service meanwhile"
                };
                let after = after.as_millis() + 1;
                info(
                    Name::LeaseRegained,
                    format!(
                        "this host serves again after an interruption of up to {after} ms. {effect}"
                    ),
                )
            }
            Hiccup::Avoidable { group, silence, time } => {
                let time = time.as_millis();
                let setting = if group.safety.is_leased() {
                    format!("`lease = \"{time}ms\"` in the table `cluster`")
                } else {
                    format!("`interval = \"{time}ms\"` in its [[group]]")
                };
                info(
                    Name::Hiccup,
                    format!(
                        "the holder of {} and the other hosts lost contact for {}, longer than the file \
                         tolerates. That can move the address and cut connections. To ride out such \
                         a pause, write {setting}; a real failover then takes longer",
                        group.name,
                        format_duration(silence)
                    ),
                )
            }
            Hiccup::Loss { voter, percent } => warn(
                Name::RenewalsLost,
                format!("{voter} left {percent} % of the recent renewals of the lease unanswered"),
                "vipd repeats them, but with more loss the address may move",
                format!("Look for packet loss on the way to {voter}, and at its load"),
            )
            .about(voter),
        }
    }
}

#[cfg(test)]
mod tests {
    use vipd_formats::types::Instant;

    use crate::status::Note;

    use super::*;

    #[test]
    fn a_regained_lease_promises_nothing_about_the_work_of_hooks() {
        let fact = Hiccup::Regained { after: Duration::from_secs(5), stops_proxy: false };
        let text = Note::new(Instant::BOOT, fact).text;
        assert!(text.contains("unless a hook") && !text.contains("has kept"), "{text}");
    }
}
