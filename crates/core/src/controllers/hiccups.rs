//! The longest recent silence that cost a holder its group although the holder came back, and the
//! setting that would have ridden it out. Only one node can measure it, and tells the others.

use std::time::Duration;

use vipd_data::event::range::GroupRange;
use vipd_data::message;
use vipd_data::status::Condition;
use vipd_formats::config::{self, Config, Lease};
use vipd_formats::types::{Instant, Version};
use vipd_formats::wire::peer::{Message, Payload, name_hash};

use crate::host::Host;

/// How long the advice is shown. Jobs that make a host pause mostly run at night.
const LIFETIME: Duration = Duration::from_hours(24);

#[derive(Clone, Copy, Debug)]
struct Hiccup {
    /// The hash of the group's name.
    group: u64,
    silence: Duration,
    at: Instant,
    expires_at: Instant,
    is_own: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Hiccups {
    longest: Option<Hiccup>,
}

impl Hiccups {
    /// Takes what the groups have measured in this step.
    pub(crate) fn update(&mut self, host: &mut Host, now: Instant, touched: &GroupRange) {
        let groups = host.groups_mut(touched);
        let measured =
            groups.filter_map(|g| Some((g.connections.take_hiccup()?, name_hash(&g.config.name))));
        if let Some((silence, group)) = measured.max() {
            let expires_at = now + LIFETIME;
            self.add(host, now, Hiccup { group, silence, at: now, expires_at, is_own: true });
        }
    }

    pub(crate) fn receive(&mut self, host: &Host, now: Instant, message: &Message) {
        for entry in &message.entries {
            if let Payload::Hiccup { group, silence, seconds_ago } = entry.payload {
                let ago = Duration::from_secs(seconds_ago).min(LIFETIME);
                let (at, expires_at) = (now.before(ago), now + LIFETIME.saturating_sub(ago));
                self.add(host, now, Hiccup { group, silence, at, expires_at, is_own: false });
            }
        }
    }

    fn add(&mut self, host: &Host, now: Instant, new: Hiccup) {
        let is_longer = self.current(host, now).is_none_or(|old| new.silence > old.silence);
        if is_longer && new.advice(host.config()).is_some() {
            self.longest = Some(new);
        }
    }

    fn current(&self, host: &Host, now: Instant) -> Option<Hiccup> {
        self.longest.filter(|one| now < one.expires_at && one.advice(host.config()).is_some())
    }

    /// The entry for the periodic report to the other nodes.
    pub(crate) fn entry(&self, host: &Host, now: Instant) -> Option<Payload> {
        let Hiccup { group, silence, at, .. } = self.current(host, now).filter(|one| one.is_own)?;
        Some(Payload::Hiccup { group, silence, seconds_ago: now.since(at).as_secs() })
    }

    pub(crate) fn condition(&self, host: &Host, now: Instant) -> Option<Condition> {
        let hiccup = self.current(host, now)?;
        Some(Condition::new(hiccup.at, hiccup.advice(host.config())?))
    }
}

impl Hiccup {
    /// `None` if the file has become patient enough, or if the silence was a real outage.
    fn advice<'a>(&self, config: &'a Config) -> Option<message::Hiccup<'a>> {
        let group = config.groups.iter().find(|group| name_hash(&group.name) == self.group)?;
        let term = Lease::term_for_delay(self.silence);
        if self.silence < config.patience(group) || term > Lease::LONGEST {
            return None;
        }
        let time = if group.safety.is_leased() { term } else { interval_for(self.silence, group) };
        Some(message::Hiccup::Avoidable { group, silence: self.silence, time })
    }
}

/// A backup waits for three intervals, and a pause can begin at the end of the first one.
fn interval_for(silence: Duration, group: &config::Group) -> Duration {
    let step = Duration::from_millis(if group.version == Version::V2 { 1000 } else { 100 });
    step * u32::try_from((silence / 2).as_millis().div_ceil(step.as_millis())).unwrap_or(1)
}
