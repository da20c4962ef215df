//! Turns the tables of HAProxy into the backends that it offers.
//!
//! One table does not show whether an operator has taken a server out or HAProxy has started that way,
//! whether a backend has ever worked, or whether clients ask for it. That takes the tables before it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use vipd_formats::types::Instant;
use vipd_formats::wire::haproxy::{self, Process, Server, State, Table};
use vipd_formats::wire::offer::{Backend, Backends, ServerState};

/// For so long after its last failed request, a backend counts as one that clients ask for.
const ASKED_FOR: Duration = Duration::from_mins(5);
/// Within so many seconds, a new HAProxy has checked its servers, and vipd has had a first look after a boot.
const START_SECONDS: u64 = 60;

/// What the tables of one HAProxy have shown.
#[derive(Debug, Default)]
pub struct ServerHistory {
    /// `None` before the first table.
    offered: Option<Arc<Backends>>,
    process: Option<Process>,
    pasts: BTreeMap<String, Past>,
}

/// What is remembered of a backend besides the states of its servers.
#[derive(Clone, Copy, Debug, Default)]
struct Past {
    has_had_weight: bool,
    has_had_server_up: bool,
    failed_requests: u64,
    asked_at: Option<Instant>,
}

/// How a table relates to the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Look {
    /// vipd has just started. If HAProxy has long run and has no server in use, a maintenance window may
    /// have spanned its last reload.
    First {
        may_be_window: bool,
    },
    SameProcess,
    NewProcess,
}

impl ServerHistory {
    /// Takes the next table. If nothing has changed, the result is the same allocation as before.
    pub fn follow(&mut self, now: Instant, table: &Table) -> Arc<Backends> {
        let look = self.relate(table);
        let uptime = table.process.map_or(0, |process| process.uptime);
        let mut pasts = std::mem::take(&mut self.pasts);

        let mut offered = Backends::new();
        for backend in &table.backends {
            let before = self.offered.as_ref().and_then(|all| all.get(&backend.name));
            let (name, mut past) = pasts
                .remove_entry(&backend.name)
                .unwrap_or_else(|| (backend.name.clone(), Past::default()));

            offered.insert(name.clone(), past.follow(now, (look, uptime), backend, before));
            self.pasts.insert(name, past);
        }

        self.process = table.process;
        let same = self.offered.take().filter(|before| **before == offered);
        Arc::clone(self.offered.insert(same.unwrap_or_else(|| Arc::new(offered))))
    }

    fn relate(&self, table: &Table) -> Look {
        if self.offered.is_none() {
            let is_old = table.process.is_none_or(|process| process.uptime >= START_SECONDS);
            let is_in_use = |server: &Server| {
                server.has_weight && !matches!(server.state, State::Down | State::Maintenance)
            };
            return Look::First { may_be_window: is_old && !table.servers().any(is_in_use) };
        }

        // In a container, a new process may get the same number.
        let is_new = |(old, new): (Process, Process)| new.pid != old.pid || new.uptime < old.uptime;
        if self.process.zip(table.process).is_some_and(is_new) {
            Look::NewProcess
        } else {
            Look::SameProcess
        }
    }
}

impl Past {
    fn follow(
        &mut self,
        now: Instant,
        (look, uptime): (Look, u64),
        found: &haproxy::Backend,
        before: Option<&Backend>,
    ) -> Backend {
        self.has_had_weight |= found.servers.iter().any(|server| server.has_weight);

        let mut backend = Backend::default();
        for server in &found.servers {
            let was = before.and_then(|before| before.state_of(&server.name));
            let state = self.judge(server, was, look, uptime);
            let kind = if server.is_backup { &mut backend.spares } else { &mut backend.servers };
            kind.insert(server.name.clone(), state);

            // A server that had been down from the start would have failed its first check.
            let has_failed_late = state == ServerState::Failed
                && server.state == State::Down
                && server.age.is_some_and(|age| age.saturating_add(START_SECONDS) < uptime);
            let is_first = matches!(look, Look::First { .. });
            self.has_had_server_up |= state == ServerState::Up || (is_first && has_failed_late);
        }

        // Requests that failed while the last server died show nothing.
        let is_empty = |backend: &Backend| backend.all().all(|(_, state)| state.is_out());
        let counted = std::mem::replace(&mut self.failed_requests, found.failed_requests);
        let has_failed_more = look == Look::SameProcess && found.failed_requests > counted;
        if !is_empty(&backend) {
            self.asked_at = None;
        } else if has_failed_more && before.is_some_and(is_empty) {
            self.asked_at = Some(now);
        }

        backend.is_asked = self.asked_at.is_some_and(|at| now < at + ASKED_FOR);
        backend.was_served =
            self.has_had_server_up && backend.servers.values().all(|state| state.is_out());
        backend
    }

    fn judge(
        self,
        server: &Server,
        was: Option<ServerState>,
        look: Look,
        uptime: u64,
    ) -> ServerState {
        // In a backend without any weight, `use-server` may lead clients to the servers.
        let has_lost_weight = !server.has_weight && self.has_had_weight;
        if server.is_taken_out || (has_lost_weight && !server.has_agent) {
            let is_order = is_order(server, was, look, uptime);
            return if is_order { ServerState::TakenOut } else { ServerState::Disabled };
        }

        match server.state {
            State::Maintenance => ServerState::Disabled,
            State::Down => ServerState::Failed,
            _ if has_lost_weight => ServerState::Failed,
            State::Up => ServerState::Up,
            State::WithoutCheck => ServerState::WithoutCheck,
            // Frequent reloads must not keep the hosts from being compared.
            State::Unchecked => was
                .filter(|was| matches!(was, ServerState::Up | ServerState::Failed))
                .unwrap_or(ServerState::Unknown),
            State::Unknown => ServerState::Unknown,
        }
    }
}

/// Whether an operator has put a server into its state. What a new HAProxy has from its file or from a state
/// file is an order only if it stood before.
fn is_order(server: &Server, was: Option<ServerState>, look: Look, uptime: u64) -> bool {
    // Both times are in whole seconds. A new weight does not renew the age.
    let came_after_start =
        server.is_taken_out && server.age.is_some_and(|age| age.saturating_add(1) < uptime);

    match (look, was) {
        (_, Some(ServerState::TakenOut)) => true,
        (Look::First { may_be_window }, _) => came_after_start || may_be_window,
        (Look::NewProcess, _) => came_after_start,
        // A server that is added at run time begins in MAINT. One that had failed was lost before its order.
        (Look::SameProcess, was) => was.is_some_and(|was| !was.is_out()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ServerState::{Disabled, Failed, TakenOut, Unknown, Up};

    /// One backend. Each server is its status, its weight and its age.
    fn table(pid: u32, uptime: u64, failed: u64, servers: &[&str]) -> Table {
        let rows = servers.iter().enumerate().map(|(n, server)| {
            let (server, check) =
                server.strip_prefix("new ").map_or((*server, "L4OK"), |s| (s, "INI"));
            format!("b,s{n},{server},0,{check},2\n")
        });
        let text = format!(
            "Name: HAProxy\nPid: {pid}\nUptime_sec: {uptime}\n\n\
             # pxname,svname,status,weight,lastchg,econ,check_status,type\n{}b,BACKEND,UP,1,1,{failed},,1\n",
            rows.collect::<Vec<_>>().concat()
        );
        Table::read(&text).unwrap()
    }

    fn after(tables: &[Table]) -> Backend {
        let mut history = ServerHistory::default();
        let offers: Vec<_> =
            tables.iter().map(|table| history.follow(Instant::BOOT, table)).collect();
        offers.last().unwrap()["b"].clone()
    }

    fn states(tables: &[Table]) -> Vec<ServerState> {
        after(tables).servers.into_values().collect()
    }

    #[test]
    fn an_order_outlasts_a_reload_but_a_reload_gives_none() {
        let up = || table(1, 100, 0, &["UP,1,100"]);
        for out in ["MAINT,1,0", "DRAIN,1,0", "UP,0,0"] {
            let (ordered, reloaded) = (|| table(1, 101, 0, &[out]), || table(2, 0, 0, &[out]));

            assert_eq!(states(&[up(), ordered()]), [TakenOut], "{out}");
            assert_eq!(states(&[up(), ordered(), reloaded()]), [TakenOut], "{out}");
            assert_eq!(states(&[up(), reloaded(), reloaded()]), [Disabled], "{out}");
        }
    }

    #[test]
    fn a_new_run_of_vipd_finds_the_window_that_is_under_way() {
        assert_eq!(states(&[table(1, 100, 0, &["MAINT,1,5", "UP,1,100"])]), [TakenOut, Up]);
        assert_eq!(states(&[table(1, 100, 0, &["MAINT,1,100"])]), [TakenOut]);
        assert_eq!(states(&[table(1, 100, 0, &["MAINT,1,100", "UP,1,100"])]), [Disabled, Up]);
        assert_eq!(states(&[table(1, 2, 0, &["MAINT,1,2"])]), [Disabled], "as in a boot");
    }

    #[test]
    fn weight_0_counts_only_in_a_backend_that_has_had_a_weight() {
        assert_eq!(states(&[table(1, 9, 0, &["DOWN,1,1", "UP,0,9"])]), [Failed, Disabled]);
        assert_eq!(states(&[table(1, 9, 0, &["DOWN,0,1", "UP,0,9"])]), [Failed, Up]);
    }

    #[test]
    fn a_server_keeps_its_state_until_a_new_haproxy_has_checked_it() {
        let before = table(1, 9, 0, &["DOWN,1,1", "UP,1,9"]);
        let reloaded = table(2, 0, 0, &["new UP,1,0"; 3]);
        assert_eq!(states(&[before, reloaded]), [Failed, Up, Unknown]);
    }

    #[test]
    fn only_requests_that_fail_after_the_loss_show_that_clients_ask() {
        let up = || table(1, 9, 0, &["UP,1,9"]);
        let down = |failed| table(1, 20, failed, &["DOWN,1,1"]);

        let idle = after(&[up(), down(3), down(3)]);
        assert!(idle.was_served && !idle.is_asked);
        assert!(after(&[up(), down(3), down(4), down(4)]).is_asked);
        assert!(!after(&[down(3), down(4)]).was_served, "as that of certbot");
        assert!(after(&[table(1, 500, 0, &["DOWN,1,9"])]).was_served, "before vipd started");
    }
}
