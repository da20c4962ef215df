//! The clients of a story. Some keep their connections, and others keep opening new ones.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use netns_tests::netns::run_in;
use netns_tests::{Host, Stamp, pause};

use super::protocols::Protocol;

/// The time between two new clients of an address, and between two requests on a connection.
pub(super) const PACE: Duration = Duration::from_millis(500);

/// The pages that never end.
pub(super) const ENDLESS: &str = "endless";
pub(super) const IDLE: &str = "idle";

/// What a new client has met.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) address: SocketAddr,
    pub(super) began: Stamp,
    pub(super) is_served: bool,
}

/// A connection that had been served, and was then reset.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reset {
    pub(super) opened: Stamp,
    pub(super) at: Stamp,
}

#[derive(Default)]
pub(super) struct Experience {
    pub(super) attempts: Vec<Attempt>,
    pub(super) resets: Vec<Reset>,
    /// How many kept connections have been served.
    pub(super) sessions: usize,
}

/// Clients that leave together.
pub(super) struct Crowd {
    namespace: String,
    protocol: Protocol,
    experience: Arc<Mutex<Experience>>,
    has_left: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Crowd {
    pub(super) fn new(host: &Host, protocol: &Protocol, all: &Arc<Mutex<Experience>>) -> Self {
        Self {
            namespace: host.namespace().to_owned(),
            protocol: protocol.clone(),
            experience: Arc::clone(all),
            has_left: Arc::default(),
            threads: Vec::new(),
        }
    }

    /// Sends new clients to an address, however long the earlier ones have to wait.
    pub(super) fn keep_opening(&mut self, address: SocketAddr) {
        self.spawn(1, move |protocol, experience, has_left| {
            let attempt = || {
                let began = Stamp::now();
                let is_served = protocol.ask_once(address).is_ok();
                let mut experience = experience.lock().expect("no client panics");
                experience.attempts.push(Attempt { address, began, is_served });
            };
            std::thread::scope(|scope| {
                while !has_left.load(Ordering::Relaxed) {
                    scope.spawn(attempt);
                    pause(PACE);
                }
            });
        });
    }

    /// Adds clients that ask for a page again and again, or follow a stream, and connect anew only when they have to.
    pub(super) fn keep_connections(
        &mut self,
        count: usize,
        address: SocketAddr,
        page: &'static str,
        gap: Duration,
    ) {
        if !self.protocol.has_connections() {
            return;
        }
        self.spawn(count, move |protocol, experience, has_left| {
            while !has_left.load(Ordering::Relaxed) {
                let opened = Stamp::now();
                let mut is_served = false;
                let ended = protocol.open(address).and_then(|mut session| {
                    session.ask(page)?;
                    is_served = true;
                    experience.lock().expect("no client panics").sessions += 1;

                    while !has_left.load(Ordering::Relaxed) {
                        if [ENDLESS, IDLE].contains(&page) {
                            session.listen(gap)?;
                        } else {
                            session.idle(gap)?;
                            session.ask(page)?;
                        }
                    }
                    Ok(())
                });

                if is_served && ended.is_err_and(|e| e.kind() == ErrorKind::ConnectionReset) {
                    let mut experience = experience.lock().expect("no client panics");
                    experience.resets.push(Reset { opened, at: Stamp::now() });
                }
                pause(PACE);
            }
        });
    }

    /// No further request begins.
    pub(super) fn leave(&self) {
        self.has_left.store(true, Ordering::Relaxed);
    }

    fn spawn(
        &mut self,
        count: usize,
        client: impl FnOnce(&Protocol, &Mutex<Experience>, &AtomicBool) + Copy + Send + Sync + 'static,
    ) {
        let start = |_| {
            let protocol = self.protocol.clone();
            let experience = Arc::clone(&self.experience);
            let has_left = Arc::clone(&self.has_left);
            std::thread::spawn(move || client(&protocol, &experience, &has_left))
        };

        // A thread inherits the namespace of the one that starts it.
        let started = run_in(&self.namespace, || Ok((0..count).map(start).collect::<Vec<_>>()));
        self.threads.extend(started.expect("the clients' namespace"));
    }
}

impl Drop for Crowd {
    fn drop(&mut self) {
        self.leave();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}
