//! To which TCP ports a backup sends its SYN.
//!
//! If a check shows the port of the service, that one must accept. Otherwise any port will do,
//! because a firewall may close all but a few. The proxy of this host listens on one of those.

/// The first port that is tried if no check shows one: `discard`. A refusal is an answer, too.
const DISCARD: u16 = 9;
/// How many further ports are tried with each repeated question.
const FURTHER: usize = 3;

#[derive(Debug)]
pub(super) struct Ports {
    service: Option<u16>,
    /// The port that answered last.
    answering: u16,
    /// Those on which this host listens.
    listening: Vec<u16>,
}

impl Ports {
    pub(super) fn new(service: Option<u16>) -> Self {
        Self { service, answering: DISCARD, listening: Vec::new() }
    }

    pub(super) fn service(&self) -> Option<u16> {
        self.service
    }

    pub(super) fn set_listening(&mut self, ports: &[u16]) {
        ports.clone_into(&mut self.listening);
    }

    pub(super) fn answered(&mut self, port: u16) {
        self.answering = port;
    }

    pub(super) fn first(&self) -> u16 {
        self.service.unwrap_or(self.answering)
    }

    /// Further ports, if the first one does not answer. They differ with each `turn`.
    pub(super) fn further(&self, turn: usize) -> impl Iterator<Item = u16> {
        let count = if self.service.is_some() { 0 } else { self.listening.len() };
        let start = turn.wrapping_mul(FURTHER);
        (0..count.min(FURTHER)).map(move |n| self.listening[start.wrapping_add(n) % count])
    }
}
