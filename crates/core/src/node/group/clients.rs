//! What the client probe has found out about this host.

use vipd_formats::types::Instant;

use super::Group;
use crate::node::out::Out;

/// Why clients cannot reach this host. It counts like a failed check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientFault {
    pub(crate) why: String,
    /// When it probably began.
    pub(crate) down_since: Instant,
}

/// Why this host does not take the group from a healthy holder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Hold {
    /// The address did not answer when it was here, and no repair was seen.
    InDoubt,
    /// The other nodes do not hear this one on this interface.
    Unheard(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClientLimits {
    pub(crate) fault: Option<ClientFault>,
    pub(crate) hold: Option<Hold>,
}

impl Group {
    pub(crate) fn client_limits(&self) -> &ClientLimits {
        &self.client_limits
    }

    pub(crate) fn set_client_limits(
        &mut self,
        now: Instant,
        limits: ClientLimits,
        out: &mut Out<'_>,
    ) {
        self.client_limits = limits;
        self.settle(now, out);
    }
}
