//! A restart: this run of the daemon leaves what it holds to the next one.

use crate::config::ProxyKind;
use crate::types::Instant;

use super::Node;
use super::event::Action;
use super::message::Lifecycle;

impl Node {
    /// Leaves everything as it is for the next run of this daemon. There may be none, for example
    /// after a change to an invalid file. Then the gates close by themselves. Without a gate both
    /// this host and the next holder would serve the addresses, so everything is released instead.
    pub(super) fn prepare_restart(&mut self, now: Instant, out: &mut Vec<Action>) {
        if self.restarting_since.is_some() || self.stop_by.is_some() || self.exited {
            return;
        }
        if let Err(why) = &self.gate {
            out.push(Action::note(now, Lifecycle::RestartWithoutGate { why }));
            return self.stop(now, out);
        }
        if self.has_commands() {
            out.push(Action::note(now, Lifecycle::RestartWithCommand));
            return self.stop(now, out);
        }
        // The next run needs time to start.
        self.restarting_since = Some(now);
        self.with_lease(out, |lease, out| lease.renew_for_restart(now, out));
    }

    /// Exits once all leases are renewed, or the time for that is over.
    pub(super) fn finish_restart(&mut self, now: Instant, out: &mut Vec<Action>) {
        let Some(since) = self.restarting_since.filter(|_| self.stop_by.is_none() && !self.exited)
        else {
            return;
        };
        let renewed = self.lease.as_ref().is_none_or(|lease| lease.is_renewed(since));
        if renewed || now >= since + self.config.lease.renew {
            out.push(Action::note(now, Lifecycle::Restart));
            self.exited = true;
            out.push(Action::Exit { left: true });
        }
    }

    /// When [`finish_restart`](Self::finish_restart) stops waiting.
    pub(super) fn restart_deadline(&self) -> Option<Instant> {
        let since = self.restarting_since.filter(|_| self.stop_by.is_none() && !self.exited)?;
        Some(since + self.config.lease.renew)
    }

    /// Whether any proxy is a command, in the configuration in force. A waiting one does not count.
    fn has_commands(&self) -> bool {
        let all = self.groups.values().map(|g| &g.config);
        let mut proxies = all.chain(&self.config.groups).filter_map(|g| g.proxy.as_ref());
        proxies.any(|p| matches!(p.what, ProxyKind::Command { .. }))
    }
}
