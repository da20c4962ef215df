//! What vipd keeps in the kernel beyond one run: the gate, and what a killed vipd leaves behind.

pub(crate) mod cleanup;
pub(crate) mod gatekeeper;
mod receiving;
