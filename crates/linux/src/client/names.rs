//! Looks up host names, without letting silent name servers use up the threads for blocking work.
//!
//! A look-up cannot be cancelled, and keeps its thread long after its caller has given up.

use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::spawn_blocking;

/// How many look-ups run at once. The runtime has 512 threads.
const MAX_RUNNING: usize = 256;
/// How many of them for one name. A single one would let a lost packet fail several runs of a check.
const MAX_OF_NAME: usize = 4;
const RETRY: Duration = Duration::from_millis(20);

/// The name of each look-up that runs.
static RUNNING: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// An entry of that list.
struct Turn(String);

fn running() -> MutexGuard<'static, Vec<String>> {
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Turn {
    fn take(name: &str) -> Option<Self> {
        let mut running = running();
        let of_name = running.iter().filter(|other| *other == name).count();
        if running.len() >= MAX_RUNNING || of_name >= MAX_OF_NAME {
            return None;
        }

        running.push(name.to_owned());
        Some(Self(name.to_owned()))
    }

    fn look_up(self) -> io::Result<Vec<IpAddr>> {
        Ok((self.0.as_str(), 0).to_socket_addrs()?.map(|address| address.ip()).collect())
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut running = running();
        if let Some(place) = running.iter().position(|name| *name == self.0) {
            running.swap_remove(place);
        }
    }
}

/// The addresses of a host, which may also be given as an address. The caller limits the time.
///
/// # Errors
/// The name is unknown, or no name server answers.
pub async fn addresses_of(host: &str) -> io::Result<Vec<IpAddr>> {
    if let Ok(address) = host.parse() {
        return Ok(vec![address]);
    }

    loop {
        if let Some(turn) = Turn::take(host) {
            return spawn_blocking(move || turn.look_up()).await?;
        }
        tokio::time::sleep(RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_name_that_hangs_holds_up_no_other() {
        let mut hanging: Vec<_> = std::iter::from_fn(|| Turn::take("silent.test")).collect();
        assert_eq!(hanging.len(), MAX_OF_NAME);
        assert!(addresses_of("localhost").await.unwrap().iter().all(IpAddr::is_loopback));

        hanging.pop();
        assert!(Turn::take("silent.test").is_some());
    }
}
