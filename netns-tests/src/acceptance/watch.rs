//! The clients of the acceptance run, for a single event of a test.

use std::time::Duration;

use super::clients::{Clients, Kind};
use super::run::Run;
use crate::stack::Stack;
use crate::{Result, Stamp, wait_until};

/// What the clients noticed.
#[derive(Clone, Copy, Debug)]
pub struct Noticed {
    /// The longest time without a write.
    pub write_gap: Duration,
    /// How long two load balancers answered at once.
    pub two_hosts: Duration,
    /// The confirmed writes that are not in the database.
    pub lost: usize,
}

/// Lets clients use the address during `event`, and until they can write again.
///
/// # Errors
/// If the event fails, or the clients get no answers.
pub fn watch(stack: &mut Stack, event: impl FnOnce(&mut Stack) -> Result) -> Result<Noticed> {
    let mut run = Run::start(stack, &|_| {})?;
    let clients = Clients::start(&run.client, &run.password)?;
    let from = Stamp::now();
    event(run.stack)?;
    // Some answers may have been on their way.
    let enough = clients.written().len() + 20;
    wait_until("new writes", Duration::from_secs(30), || Ok(clients.written().len() > enough))?;
    let write_gap = clients.gap(Kind::NewWrite, from).length();
    run.written = clients.written();
    Ok(Noticed { write_gap, two_hosts: run.two_hosts(from), lost: run.lost_writes()? })
}
