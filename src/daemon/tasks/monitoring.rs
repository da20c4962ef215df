//! Runs the [`Monitor`] of a node or a witness: shows it the status, and delivers its alerts.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use vipd_data::event::Event;
use vipd_data::status::{Note, Status};
use vipd_formats::config::Config;
use vipd_linux::lock;
use vipd_linux::net::local;
use vipd_linux::state::name_list::NameList;
use vipd_linux::system::clock;
use vipd_operations::alerts::{INTERVAL, LAST_WORDS_TIME, Monitor};

use crate::daemon::mailbox::inbox::Inbox;

use super::hooks::Hooks;

pub(crate) struct Monitoring {
    monitor: Mutex<Monitor>,
    /// It lets a restart neither repeat an alert nor lose one.
    file: NameList,
    saved: Mutex<Monitor>,
    /// The events of deliveries that have ended since the last look.
    events: Mutex<Vec<Note>>,
}

impl Monitoring {
    /// Goes on where the last run of this boot has stopped. `path` must be in the runtime directory.
    pub(crate) fn open(path: PathBuf) -> Arc<Self> {
        let file = NameList::new(path, clock::boot_number().unwrap_or_default());
        let saved = file.read().first().and_then(|line| serde_json::from_str(line).ok());
        let saved: Monitor = saved.unwrap_or_default();
        Arc::new(Self {
            monitor: saved.clone().into(),
            file,
            saved: saved.into(),
            events: Mutex::default(),
        })
    }

    pub(crate) fn complete(&self, status: &mut Status) {
        lock(&self.monitor).complete(status);
    }

    /// Waits for the next look. Hosts whose clocks agree take turns, so that no two send at once.
    pub(crate) async fn wait(config: &Config, host: &str) {
        let count = |number: usize| u32::try_from(number).unwrap_or(1);
        let place = config.voters().position(|voter| voter.name == host).unwrap_or(0);
        let offset = INTERVAL * count(place) / count(config.voters().count());

        let now = clock::now();
        let next = (now + INTERVAL / 8).before(offset).next_multiple(INTERVAL) + offset;
        tokio::time::sleep(next.since(now)).await;
    }

    pub(crate) fn check_default_routes(&self, config: &Config) {
        let present = local::default_routes();
        lock(&self.monitor).set_default_routes(config, clock::now(), &present);
    }

    /// Looks at a complete status, and begins the deliveries. Returns the events to record.
    pub(crate) async fn look(
        self: &Arc<Self>,
        config: &Config,
        status: &Status,
        hooks: &Hooks,
        inbox: &Inbox,
    ) -> Vec<Note> {
        let mut orders = lock(&self.monitor).look(config, &hooks.all(), status);
        self.save();
        if let Some(flaws) = orders.flaws {
            inbox.report(Event::Flaws(flaws)).await;
        }
        if let Some(notices) = orders.publish {
            inbox.report(Event::Publish(notices)).await;
        }

        for (hook, alert) in orders.deliveries {
            let (this, hooks) = (Arc::clone(self), hooks.clone());
            tokio::spawn(async move {
                let result = hooks.deliver(&hook, alert).await;
                let event = lock(&this.monitor).finish_delivery(clock::now(), &hook.name, result);
                lock(&this.events).extend(event);
                this.save();
            });
        }

        orders.events.append(&mut lock(&self.events));
        orders.events
    }

    /// Sends DOWN if `status` shows that this node was the last one to stop.
    pub(crate) async fn say_last_words(&self, config: &Config, status: &Status, hooks: &Hooks) {
        let messages = lock(&self.monitor).last_look(config, &hooks.all(), status);
        let attempts = messages.into_iter().map(async |(hook, alert)| {
            let result = tokio::time::timeout(LAST_WORDS_TIME, hooks.deliver(&hook, alert)).await;
            if let Err(why) = result.unwrap_or_else(|_| Err("no answer in time".to_owned())) {
                tracing::warn!(
                    "hook {} could not say that the last host stops: {why}. Clients get no answer, and \
                     nobody may know. Start vipd again",
                    hook.name
                );
            }
        });
        join_all(attempts).await;
    }

    /// vipd was stopped. By its next start, what it knows would be out of date.
    pub(crate) fn forget(&self) {
        // systemd removes the whole directory anyway.
        let _ = self.file.write(&[]);
    }

    fn save(&self) {
        let (monitor, mut saved) = (lock(&self.monitor), lock(&self.saved));
        if *monitor != *saved
            && let Ok(line) = serde_json::to_string(&*monitor)
        {
            // If this fails, the next run may repeat an alert.
            let _ = self.file.write(&[&line]);
            saved.clone_from(&monitor);
        }
    }
}
