//! Whether the kernel's gate works. Without it, this host holds no group by lease.

use vipd_data::event::Action;
use vipd_data::message;
use vipd_data::status::Condition;
use vipd_data::status::reason::Reason;
use vipd_formats::types::{GateId, Instant};

use crate::host::Host;

#[derive(Debug)]
pub(crate) struct GateState {
    id: Option<GateId>,
    state: Result<(), Box<str>>,
    since: Instant,
    /// Whether the gate was checked since the start.
    is_known: bool,
}

impl GateState {
    pub(crate) fn new(now: Instant, id: Option<GateId>) -> Self {
        let state = Err("the kernel's gate is not ready yet".into());
        Self { id, state, since: now, is_known: false }
    }

    pub(crate) fn id(&self) -> Option<GateId> {
        self.id
    }

    /// Why the gate does not work.
    pub(crate) fn problem(&self) -> Option<&str> {
        self.state.as_ref().err().map(|why| &**why)
    }

    /// Whether the gate was checked, and does not work.
    pub(crate) fn has_failed(&self) -> bool {
        self.is_known && self.state.is_err()
    }

    pub(crate) fn condition(&self, host: &Host) -> Option<Condition> {
        let fact = message::Gate::Missing { why: self.problem()?, leased: host.lease().is_some() };
        Some(Condition::new(self.since, fact))
    }

    /// The gate was missing at the start, and exists now.
    pub(crate) fn opened(
        &mut self,
        host: &mut Host,
        now: Instant,
        gate: GateId,
        out: &mut Vec<Action>,
    ) {
        self.id = Some(gate);
        if let Some(lease) = host.lease_mut() {
            lease.set_gate(now, gate);
            // They are stored for the next run that finds this gate.
            out.push(Action::SaveBorrowedVotes(lease.borrowed()));
        }
    }

    /// The kernel's gate became usable or unusable.
    pub(crate) fn set(
        &mut self,
        host: &mut Host,
        now: Instant,
        gate: Result<(), Box<str>>,
        out: &mut Vec<Action>,
    ) {
        self.is_known = true;
        if self.state == gate {
            return;
        }
        if self.state.is_ok() != gate.is_ok() {
            self.since = now;
        }
        let fact = match &gate {
            Ok(()) => message::Gate::Ready,
            Err(why) => message::Gate::Missing { why, leased: host.lease().is_some() },
        };
        out.push(Action::note(now, fact));
        self.state = gate;
        if let Err(why) = self.state.clone() {
            host.each_group(out, |group, out| {
                if group.is_leased() {
                    group.lose_lease(now, Reason::NoGate(why.clone()), out);
                }
            });
        }
    }
}
