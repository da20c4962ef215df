//! Turns the tables of HAProxy into the backends that it offers.
//!
//! One table does not show whether an operator has taken a server out or HAProxy has started that way,
//! whether a backend has ever worked, or whether clients ask for it. That takes the tables before it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use vipd_formats::types::Instant;
use vipd_formats::wire::haproxy::{self, Process, Server, State, Table};
use vipd_formats::wire::offer::{Backend, Backends, ServerState};
use vipd_formats::wire::server_states::{Origin, ServerStates};

/// For so long after its last failed request, a backend counts as one that clients ask for.
const ASKED_FOR: Duration = Duration::from_mins(5);
/// A server that comes up later has served once it has stayed for this long. That of certbot does not.
const PROVEN_AFTER: Duration = Duration::from_mins(1);

/// What the tables of one HAProxy have shown.
#[derive(Debug, Default)]
pub struct ServerHistory {
    /// `None` before the first table.
    offered: Option<Arc<Backends>>,
    process: Option<Process>,
    pasts: BTreeMap<String, Past>,
}

/// What a new HAProxy has started with.
#[derive(Debug, Default)]
pub struct HaproxyStart {
    /// Its own answer.
    pub states: ServerStates,
    /// Its state file.
    pub saved: ServerStates,
    /// That file was written since the last table, so it has the last states of the earlier process.
    pub is_saved_since: bool,
}

/// What is remembered of a backend besides the states of its servers.
#[derive(Debug, Default)]
struct Past {
    /// The servers that an operator has taken out. HAProxy does not show DRAIN while a check fails.
    orders: BTreeSet<String>,
    has_had_weight: bool,
    has_served: bool,
    /// It has been seen with failed servers only.
    has_been_down: bool,
    up_since: Option<Instant>,
    failed_requests: u64,
    asked_at: Option<Instant>,
}

/// How a table relates to the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Look {
    /// vipd has just started. If all servers are set aside, a maintenance window may have spanned its last
    /// reload.
    First {
        may_be_window: bool,
    },
    SameProcess,
    NewProcess,
}

/// What a table is judged with.
#[derive(Clone, Copy)]
struct Circumstances<'a> {
    look: Look,
    uptime: u64,
    start: &'a HaproxyStart,
}

impl ServerHistory {
    /// Whether this table cannot be judged without the [`HaproxyStart`].
    pub fn needs_start(&self, table: &Table) -> bool {
        self.relate(table) != Look::SameProcess && table.servers().any(Server::is_set_aside)
    }

    /// Whether HAProxy was reloaded or restarted since the last table.
    fn is_of_new_process(&self, table: &Table) -> bool {
        // In a container, a new process may get the same number.
        let is_new = |(old, new): (Process, Process)| new.pid != old.pid || new.uptime < old.uptime;
        self.process.zip(table.process).is_some_and(is_new)
    }

    /// Takes the next table. If nothing has changed, the result is the same allocation as before.
    pub fn follow(&mut self, now: Instant, table: &Table, start: &HaproxyStart) -> Arc<Backends> {
        let uptime = table.process.map_or(0, |process| process.uptime);
        let circumstances = Circumstances { look: self.relate(table), uptime, start };
        let mut pasts = std::mem::take(&mut self.pasts);

        let mut offered = Backends::new();
        for backend in &table.backends {
            let before = self.offered.as_ref().and_then(|all| all.get(&backend.name));
            let (name, mut past) = pasts
                .remove_entry(&backend.name)
                .unwrap_or_else(|| (backend.name.clone(), Past::default()));

            offered.insert(name.clone(), past.follow(now, circumstances, backend, before));
            self.pasts.insert(name, past);
        }

        self.process = table.process;
        let same = self.offered.take().filter(|before| **before == offered);
        Arc::clone(self.offered.insert(same.unwrap_or_else(|| Arc::new(offered))))
    }

    fn relate(&self, table: &Table) -> Look {
        if self.offered.is_none() {
            Look::First { may_be_window: table.servers().all(Server::is_set_aside) }
        } else if self.is_of_new_process(table) {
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
        circumstances: Circumstances<'_>,
        found: &haproxy::Backend,
        before: Option<&Backend>,
    ) -> Backend {
        let Circumstances { look, uptime, .. } = circumstances;
        self.has_had_weight |=
            found.has_balanced || found.servers.iter().any(|server| server.has_weight);

        let was_lost = before.is_some_and(is_empty) && self.orders.is_empty();
        let mut backend = Backend::default();
        for server in &found.servers {
            let was = before.and_then(|before| before.state_of(&server.name));
            // An order for a failed server counts too, unless the whole backend was lost before it.
            let was_in_use = was.is_some_and(|was| !was.is_out())
                || (was == Some(ServerState::Failed) && look == Look::SameProcess && !was_lost);
            let is_new_order = || circumstances.is_new_order(&found.name, server, was_in_use);
            let state = self.judge(server, was, is_new_order);
            let kind = if server.is_backup { &mut backend.spares } else { &mut backend.servers };
            kind.insert(server.name.clone(), state);
        }
        self.orders.retain(|name| backend.state_of(name).is_some_and(ServerState::is_out));

        // HAProxy knows for how long a server was up before vipd started.
        let has_long_been_up = |server: &Server| {
            server
                .downtime
                .is_some_and(|down| uptime.saturating_sub(down) >= PROVEN_AFTER.as_secs())
        };
        self.has_served |=
            matches!(look, Look::First { .. }) && found.servers.iter().any(has_long_been_up);
        self.follow_service(now, &backend);

        // Requests that failed while the last server died show nothing.
        let counted = std::mem::replace(&mut self.failed_requests, found.failed_requests);
        let has_failed_more = look == Look::SameProcess && found.failed_requests > counted;
        if !is_empty(&backend) {
            self.asked_at = None;
        } else if has_failed_more && before.is_some_and(is_empty) {
            self.asked_at = Some(now);
        }
        backend.is_asked = self.asked_at.is_some_and(|at| now < at + ASKED_FOR);

        // A backend whose servers were deleted may now answer by itself.
        let needs_servers = backend.is_asked || !found.servers.is_empty();
        backend.was_served = self.has_served
            && needs_servers
            && backend.servers.values().all(|state| state.is_out());
        backend
    }

    fn follow_service(&mut self, now: Instant, backend: &Backend) {
        let has = |wanted| backend.all().any(|(_, state)| state == wanted);
        self.up_since = has(ServerState::Up).then(|| self.up_since.unwrap_or(now));
        self.has_been_down |= is_empty(backend) && has(ServerState::Failed);

        let is_proven = |since| !self.has_been_down || now >= since + PROVEN_AFTER;
        self.has_served |= self.up_since.is_some_and(is_proven);
    }

    fn judge(
        &mut self,
        server: &Server,
        was: Option<ServerState>,
        is_new_order: impl FnOnce() -> bool,
    ) -> ServerState {
        // In a backend without any weight, `use-server` may lead clients to the servers.
        let has_lost_weight = !server.has_weight && self.has_had_weight;
        if server.is_taken_out || (has_lost_weight && !server.has_agent) {
            if !self.orders.contains(&server.name) && !is_new_order() {
                return ServerState::Disabled;
            }
            self.orders.insert(server.name.clone());
            return ServerState::TakenOut;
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

fn is_empty(backend: &Backend) -> bool {
    backend.all().all(|(_, state)| state.is_out())
}

impl Circumstances<'_> {
    /// Whether an operator has put a server into its state since the last table. What a new HAProxy has from its
    /// configuration or from an old state file is no order.
    fn is_new_order(self, backend: &str, server: &Server, was_in_use: bool) -> bool {
        // A server that is added at run time begins in MAINT.
        if self.look == Look::SameProcess {
            return was_in_use;
        }

        let name = server.tracks.clone().unwrap_or_else(|| format!("{backend}/{}", server.name));
        let origin = self.start.states.origin(&name, &self.start.saved);
        // A configuration knows no DRAIN.
        let is_drained = server.is_taken_out && server.state == State::Down;
        let origin = origin.filter(|origin| !(is_drained && *origin == Origin::Configuration));

        // A new run of vipd cannot know how old the states in that file are.
        let may_be_recent =
            matches!(self.look, Look::First { .. }) || (self.start.is_saved_since && was_in_use);
        let is_carried_over = origin == Some(Origin::StateFile) && may_be_recent;

        // Both times are in whole seconds. A state file restores the age, and a new weight does not renew it.
        let age = server.age.filter(|_| server.is_taken_out);
        let is_younger = age.is_some_and(|age| age.saturating_add(1) < self.uptime);
        let is_older = age.is_some_and(|age| age > self.uptime.saturating_add(1));
        let is_since_start = is_younger || (origin.is_none() && !is_older);

        is_since_start || is_carried_over || self.look == Look::First { may_be_window: true }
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
            format!("b,s{n},{server},0,{check},2,0,0\n")
        });
        let text = format!(
            "Name: HAProxy\nPid: {pid}\nUptime_sec: {uptime}\n\n\
             # pxname,svname,status,weight,lastchg,econ,check_status,type,chkdown,lbtot\n{}b,BACKEND,UP,1,1,{failed},,1,0,0\n",
            rows.collect::<Vec<_>>().concat()
        );
        Table::read(&text).unwrap()
    }

    /// Each server is its `srv_admin_state`, its weight, and that in the configuration.
    fn server_states(server: &str) -> ServerStates {
        ServerStates::read(&format!("1 b 1 s0 - 0 {server}\n1 b 2 s1 - 0 {server}"))
    }

    /// The configuration has set the servers aside.
    fn after(tables: &[Table]) -> Backend {
        let start = HaproxyStart { states: server_states("5 1 1"), ..HaproxyStart::default() };
        let mut history = ServerHistory::default();
        let offers: Vec<_> =
            tables.iter().map(|table| history.follow(Instant::BOOT, table, &start)).collect();
        offers.last().unwrap()["b"].clone()
    }

    fn states(tables: &[Table]) -> Vec<ServerState> {
        after(tables).servers.into_values().collect()
    }

    #[test]
    fn an_order_outlasts_a_reload_but_a_reload_gives_none() {
        let up = || table(1, 100, 0, &["UP,1,100"]);
        for out in ["MAINT,1,0", "UP,0,0"] {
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
        assert_eq!(states(&[table(1, 2, 0, &["MAINT,1,2"])]), [TakenOut], "just after a reload");
    }

    #[test]
    fn an_order_outlasts_a_restart_of_the_drained_application() {
        let steps = ["UP,1,9", "DRAIN,1,0", "DOWN,1,0", "DRAIN,1,0"];
        assert_eq!(states(&steps.map(|step| table(1, 100, 0, &[step]))), [TakenOut]);

        let steps = ["UP,1,9", "DRAIN,1,0", "UP,1,0", "DOWN,1,0", "MAINT,1,0"];
        assert_eq!(states(&steps.map(|step| table(1, 100, 0, &[step]))), [Disabled]);
    }

    #[test]
    fn an_order_for_a_failed_server_counts_unless_the_backend_was_lost_before() {
        let after = |steps: &[[&str; 2]]| {
            states(&steps.iter().map(|step| table(1, 100, 0, step)).collect::<Vec<_>>())
        };
        let (up, down, maint) = ("UP,1,9", "DOWN,1,0", "MAINT,1,0");

        assert_eq!(after(&[[down, up], [maint, maint]]), [TakenOut, TakenOut]);
        assert_eq!(after(&[[down, up], [down, maint], [maint, maint]]), [TakenOut, TakenOut]);
        assert_eq!(after(&[[down, up], [down, down], [maint, maint]]), [Disabled, Disabled]);
    }

    #[test]
    fn a_backend_whose_servers_are_deleted_is_missed_only_if_it_fails_requests() {
        let up = || table(1, 9, 0, &["UP,1,9"]);
        let empty = |failed| table(2, 0, failed, &[]);

        assert!(!after(&[up(), empty(0), empty(0)]).was_served);
        assert!(after(&[up(), empty(0), empty(1)]).was_served);
    }

    #[test]
    fn an_order_beside_a_reload_counts_and_an_old_state_file_gives_none() {
        for (row, now, saved, is_saved_since, state) in [
            ("MAINT,1,0", "1 1 1", "", false, TakenOut),
            ("UP,0,0", "0 0 1", "", false, TakenOut),
            ("MAINT,1,0", "1 1 1", "0 1 1", true, TakenOut),
            ("MAINT,1,0", "1 1 1", "1 1 1", true, TakenOut),
            ("MAINT,1,0", "1 1 1", "1 1 1", false, Disabled),
            ("MAINT,1,0", "5 1 1", "0 1 1", true, Disabled),
            ("DRAIN,1,0", "12 1 1", "", false, TakenOut),
            ("DRAIN,1,0", "8 1 1", "8 1 1", false, Disabled),
            ("MAINT,1,60", "1 1 1", "", false, Disabled),
        ] {
            let mut history = ServerHistory::default();
            history.follow(
                Instant::BOOT,
                &table(1, 100, 0, &["UP,1,100"]),
                &HaproxyStart::default(),
            );

            let start = HaproxyStart {
                states: server_states(now),
                saved: server_states(saved),
                is_saved_since,
            };
            let offered = history.follow(Instant::BOOT, &table(2, 0, 0, &[row]), &start);
            assert_eq!(offered["b"].state_of("s0"), Some(state), "{row}: {now} after {saved}");
        }
    }

    #[test]
    fn a_new_run_of_vipd_takes_a_saved_state_for_an_order() {
        for (row, state) in [("MAINT,1,100", "1 1 1"), ("UP,0,100", "0 0 1")] {
            let (states, saved) = (server_states(state), server_states(state));
            let start = HaproxyStart { states, saved, is_saved_since: false };

            let found = table(1, 100, 0, &[row, "DOWN,1,100"]);
            let offered = ServerHistory::default().follow(Instant::BOOT, &found, &start);
            assert_eq!(offered["b"].state_of("s0"), Some(TakenOut), "{row}");
        }
    }

    #[test]
    fn what_haproxy_has_counted_outlasts_a_restart_of_vipd() {
        let mut weightless = table(1, 500, 0, &["UP,0,500"]);
        weightless.backends[0].has_balanced = true;
        assert_eq!(states(&[weightless]), [TakenOut]);

        for (downtime, was_served) in [(9, true), (488, false)] {
            let mut lost = table(1, 500, 0, &["DOWN,1,9"]);
            lost.backends[0].servers[0].downtime = Some(downtime);
            assert_eq!(after(&[lost]).was_served, was_served);
        }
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
        assert!(!after(&[down(3), up(), down(3), down(4)]).was_served, "as that of certbot");
    }
}
