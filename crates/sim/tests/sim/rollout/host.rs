//! The disk, the clock and the network of a simulated host. Each access takes time, so that a crash
//! can fall between any two.

use std::future::{pending, poll_fn};
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::lock::{Mutex, OwnedMutexGuard};
use jiff::Timestamp;
use vipd_data::message::{Name, Words};
use vipd_data::status::{Note, Status};
use vipd_formats::config::Config;
use vipd_formats::types::Instant;
use vipd_operations::requests::errors::Unavailable;
use vipd_operations::rollout::file::Doubts;
use vipd_operations::rollout::file::{Applied, Contact};
use vipd_operations::rollout::history::Replaced;
use vipd_operations::rollout::host::{Host, InForce, NodeHost};

use super::world::{Machine, NAMES, World, in_force};

/// How long a host waits for an answer.
const EXCHANGE: u64 = 20_000;

#[derive(Clone)]
pub(super) struct SimHost {
    pub(super) world: World,
    pub(super) ix: usize,
}

impl SimHost {
    fn with<T>(&self, access: impl FnOnce(&mut Machine) -> T) -> T {
        access(&mut self.world.state().hosts[self.ix])
    }

    async fn pause(&self, longest: u64) {
        let time = self.world.state().random.between(1, longest);
        self.world.runtime.sleep(time).await;
    }

    async fn disk<T>(&self, access: impl FnOnce(&mut Machine) -> T) -> T {
        self.pause(20).await;
        self.with(access)
    }
}

impl Host for SimHost {
    fn name(&self) -> &str {
        NAMES[self.ix]
    }

    fn wall_clock(&self) -> Timestamp {
        self.world.wall_clock(self.ix)
    }

    async fn exchange(&self, to: &Contact, request: Vec<u8>) -> Result<Vec<u8>, String> {
        self.pause(10).await;
        let Some(other) = self.world.listener(self.ix, to) else {
            self.pause(2000).await;
            return Err("no answer".to_owned());
        };
        // The lock is free when the answer is there, or the other host has crashed.
        let reply = Arc::new(Mutex::new(None));
        let (mut slot, there) = (reply.try_lock_owned().unwrap(), other.host.ix);
        self.world.runtime.spawn(there, async move {
            *slot = Some(other.answer(serde_json::from_slice(&request).ok()).await);
        });
        let answer = match select(reply.lock(), pin!(self.world.runtime.sleep(EXCHANGE))).await {
            Either::Left((mut answer, _)) => answer.take(),
            Either::Right(_) => None,
        };
        self.pause(10).await;
        let answer = answer.filter(|_| self.world.state().is_connected(self.ix, there));
        answer.ok_or_else(|| "the connection broke".to_owned())
    }

    async fn last(&self) -> Option<Applied> {
        self.disk(|host| host.last.clone()).await
    }

    async fn store_last(&self, file: &Applied) {
        self.disk(|host| host.last = Some(file.clone())).await;
        self.world.state().recorded.insert((self.ix, file.hash));
        self.world.log(self.ix, || format!("records {} as number {}", file.by, file.number));
    }

    async fn file_written(&self) -> Option<Timestamp> {
        self.disk(|host| host.file.as_ref().map(|(_, written)| *written)).await
    }
}

impl NodeHost for SimHost {
    type Permit = Vec<OwnedMutexGuard<()>>;

    fn now(&self) -> Instant {
        self.world.boot_clock()
    }

    async fn sleep(&self, time: Duration) {
        self.world.runtime.sleep(time.as_millis().try_into().unwrap()).await;
    }

    fn in_force(&self) -> Arc<InForce> {
        self.with(|host| Arc::clone(&host.run().in_force))
    }

    async fn replaced(&self, known: &Arc<InForce>) {
        poll_fn(|context| {
            self.with(|host| host.run().waits_for_reload = Some(context.waker().clone()));
            if Arc::ptr_eq(known, &self.in_force()) { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    async fn status(&self) -> Result<Status, Unavailable> {
        self.pause(2).await;
        Ok(self.world.status(self.ix))
    }

    async fn read_file(&self) -> Option<String> {
        self.disk(|host| host.file.as_ref().map(|(text, _)| text.clone())).await
    }

    async fn obstacles(&self, _: Config, _: usize) -> Vec<String> {
        self.pause(20).await;
        Vec::new()
    }

    /// No firewall closes a single port here.
    fn last_connection(&self, _: &str) -> Option<Instant> {
        Some(self.now())
    }

    /// A silent host is off or cut off here.
    async fn is_on_link(&self, _: IpAddr) -> bool {
        false
    }

    async fn taken_addresses(&self, _: &Config, _: &Config) -> Vec<String> {
        self.pause(100).await;
        Vec::new()
    }

    async fn store_file(&self, text: &str) -> Result<Option<String>, String> {
        let file = (text.to_owned(), self.wall_clock());
        Ok(self.disk(|host| host.file.replace(file)).await.map(|(old, _)| old))
    }

    /// No decision depends on these files.
    async fn keep(&self, _: Vec<Replaced>) {}

    async fn doubts(&self, _: Config, _: usize) -> Doubts {
        Doubts::default()
    }

    async fn reload(&self) -> Result<Vec<String>, String> {
        let new = in_force(&self.read_file().await.unwrap());
        let waits = self.with(|host| {
            host.run().in_force = new;
            host.run().waits_for_reload.take()
        });
        waits.into_iter().for_each(std::task::Waker::wake);
        Ok(Vec::new())
    }

    async fn leave(&self) {
        self.pause(200).await;
        self.world.log(self.ix, || "leaves".to_owned());
        self.world.state().leaving.push(self.ix);
        pending::<()>().await;
    }

    async fn begun(&self) -> Option<Applied> {
        self.disk(|host| host.begun.clone()).await
    }

    async fn store_begun(&self, file: Option<&Applied>) {
        self.disk(|host| host.begun = file.cloned()).await;
    }

    async fn try_lock(&self, config: &Config) -> Option<Self::Permit> {
        self.pause(10).await;
        let own = self.in_force();
        let answers = |name: &str| Contact::of(&own.config, name);
        let others = config.nodes.iter().filter_map(|node| answers(&node.name));
        let keepers = others.filter_map(|to| self.world.listener(self.ix, &to)).take(2);
        keepers.map(|keeper| keeper.host.with(|host| host.run().lock.try_lock_owned())).collect()
    }

    fn note(&self, note: Note) {
        self.world.log(self.ix, || note.text);
    }

    fn report(&self, name: Name, why: Option<Words>) {
        self.with(|host| {
            let conditions = &mut host.run().conditions;
            if why.is_some() { conditions.insert(name) } else { conditions.remove(&name) }
        });
    }
}
