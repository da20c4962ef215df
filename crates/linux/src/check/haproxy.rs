//! Asks HAProxy on its admin socket how many servers are up.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use vipd_data::progress::{Clues, Sign};
use vipd_formats::wire::haproxy::{
    Server, State, has_backend, lost_backends, servers, working_backends,
};
use vipd_formats::wire::peer::fact::BackendId;

use crate::net::unix_sessions;
use crate::system::reason::reason;

use super::{Kind, Limit, ProbeError, ProbeResult};

/// The longest answer in bytes, enough for ten thousand servers.
const MAX_ANSWER: u64 = 8 << 20;
/// The initial buffer, enough for a dozen servers.
const FIRST_SIZE: usize = 8 << 10;
/// HAProxy's default for `stats maxconn`.
const MAX_SESSIONS: usize = 10;
/// Arguments of `show stat`: every proxy, and the kinds of lines.
const ALL: &str = "-1";
const SERVERS: u8 = 4;
const BACKENDS_AND_SERVERS: u8 = 6;

pub(super) struct Haproxy {
    socket: PathBuf,
    backend: Option<(String, u32)>,
    clues: Clues,
    memory: Memory,
}

/// Which servers show why none is up.
enum Memory {
    Nothing,
    /// These were up at the last run.
    Up(BTreeSet<String>),
    /// None is up since these were taken out. One that had failed before its order is not among them.
    TakenOut(BTreeSet<String>),
}

impl Memory {
    fn sign(&mut self, servers: &[Server]) -> Option<Sign> {
        let sign = sign(servers);
        if sign != Some(Sign::NoServerUp) {
            let is_up = |server: &&Server| matches!(server.state, State::Up | State::WithoutCheck);
            *self = Self::Up(servers.iter().filter(is_up).map(Server::path).collect());
            return sign;
        }

        let taken_out = servers.iter().filter(|server| server.is_taken_out);
        let taken_out: BTreeSet<_> = taken_out.map(Server::path).collect();
        let causes = match std::mem::replace(self, Self::Nothing) {
            Self::Nothing => taken_out_last(servers),
            Self::Up(last) => &last & &taken_out,
            Self::TakenOut(causes) => causes,
        };

        let is_intended = !causes.is_disjoint(&taken_out);
        *self = Self::TakenOut(causes);
        if is_intended { Some(Sign::ServersTakenOut) } else { sign }
    }
}

/// The servers that were taken out after all others had failed. A vipd that has just started has no other
/// memory.
fn taken_out_last(servers: &[Server]) -> BTreeSet<String> {
    let failed = servers.iter().filter(|server| !server.is_taken_out);
    let last_failure = failed.map(|server| server.age).min();

    let is_later = |server: &&Server| last_failure.is_none_or(|age| server.age < age);
    servers.iter().filter(|server| server.is_taken_out).filter(is_later).map(Server::path).collect()
}

impl Haproxy {
    pub(super) fn new(socket: PathBuf, backend: Option<(String, u32)>) -> Self {
        Self { socket, backend, clues: Clues::default(), memory: Memory::Nothing }
    }

    async fn ask(&self, question: &str) -> io::Result<String> {
        let mut stream = UnixStream::connect(&self.socket).await?;
        stream.write_all(question.as_bytes()).await?;
        let mut bytes = Vec::with_capacity(FIRST_SIZE);
        (&mut stream).take(MAX_ANSWER).read_to_end(&mut bytes).await?;
        let lossy = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(String::from_utf8(bytes).unwrap_or_else(|e| lossy(e.as_bytes())))
    }

    /// The table for `show stat` with these arguments.
    async fn table(&mut self, of: &str, limit: &mut Limit) -> Result<String, ProbeError> {
        let question = format!("show stat {of} -1\n");
        let path = self.socket.display();
        let answer = limit.run(self.ask(&question), "HAProxy does not answer").await;
        let is_answered = matches!(answer, Ok(Ok(_)));
        if !is_answered && unix_sessions::at(&self.socket) >= MAX_SESSIONS {
            return Err(ProbeError::Unknown(format!("other programs use all sessions of {path}")));
        }

        let answer = answer?;
        if answer.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock) {
            // Earlier requests fill the queue of the socket. That is the same silence, so it takes as long.
            limit.over.as_mut().await;
        }

        if answer.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused) {
            self.clues.sign = Some(Sign::PortGone);
        }
        let answer = answer.map_err(|e| match e.raw_os_error() {
            // The socket is missing while HAProxy starts, or if the path is wrong. If HAProxy has
            // died, the socket is still there and refuses connections.
            Some(libc::ENOENT) => ProbeError::Unknown(format!("there is no {path}")),
            Some(libc::ECONNREFUSED) => ProbeError::Failed(format!("nobody listens at {path}")),
            Some(libc::EAGAIN) => {
                ProbeError::Failed(format!("HAProxy accepts no connection at {path}"))
            }
            Some(libc::EACCES) => ProbeError::Unknown(denial(&path)),
            _ => ProbeError::of(&e, format!("{path}: {}", reason(&e))),
        })?;
        if answer.len() as u64 >= MAX_ANSWER {
            return Err(ProbeError::Unknown("HAProxy's table is longer than 8 MiB".to_owned()));
        }
        Ok(answer)
    }

    /// The servers of one backend.
    ///
    /// HAProxy answers for the first section with that name, which may be a frontend, and else reads
    /// the name as a number. Only then is the whole table needed, which can be long.
    async fn servers_of(
        &mut self,
        name: &str,
        limit: &mut Limit,
    ) -> Result<Vec<Server>, ProbeError> {
        for proxies in [name, ALL] {
            let table = self.table(&format!("{proxies} {BACKENDS_AND_SERVERS}"), limit).await?;
            if has_backend(&table, name).map_err(|e| e.to_string())? {
                let all = servers(&table).map_err(|e| e.to_string())?;
                return Ok(all.into_iter().filter(|server| server.backend == name).collect());
            }
        }
        Err(format!("HAProxy has no backend {name}").into())
    }
}

impl Kind for Haproxy {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        self.clues = Clues::default();
        let found = if let Some((name, _)) = self.backend.clone() {
            self.servers_of(&name, limit).await?
        } else {
            let table = self.table(&format!("{ALL} {SERVERS}"), limit).await?;
            servers(&table).map_err(|e| e.to_string())?
        };

        let result = judge(&found, self.backend.as_ref());
        if matches!(result, Err(ProbeError::Unknown(_))) {
            self.clues.sign = Some(Sign::NotCheckedYet);
        } else if self.backend.is_none() {
            self.clues.sign = self.memory.sign(&found);
            self.clues.lost_backends = lost_backends(&found);
            self.clues.working_backends =
                working_backends(&found).into_iter().map(BackendId::of).collect();
        }
        result
    }

    fn clues(&self) -> Clues {
        self.clues.clone()
    }
}

fn sign(servers: &[Server]) -> Option<Sign> {
    let has = |state| servers.iter().any(|server| server.state == state);
    if has(State::Up) {
        Some(Sign::ServerUp)
    } else if has(State::WithoutCheck) {
        Some(if has(State::Down) { Sign::OnlyUnchecked } else { Sign::ServerUp })
    } else {
        (!servers.is_empty()).then_some(Sign::NoServerUp)
    }
}

fn judge(servers: &[Server], backend: Option<&(String, u32)>) -> ProbeResult {
    let count = |state| servers.iter().filter(|s| s.state == state).count();
    let up = count(State::Up) + count(State::WithoutCheck);
    let unchecked = count(State::Unchecked);
    let serving = servers.len() - count(State::Maintenance);
    let place = backend.map_or("HAProxy", |(name, _)| name);
    let least = backend.map_or(0, |(_, least)| usize::try_from(*least).unwrap_or(usize::MAX));
    if unchecked > 0 && (backend.is_none() || (up < least && up + unchecked >= least)) {
        let seen = format!("{place}: {unchecked} of {serving} servers not yet checked");
        return Err(ProbeError::Unknown(seen));
    }
    let seen = format!("{place}: {up} of {} servers up", servers.len());
    if up < least { Err(ProbeError::Failed(seen)) } else { Ok(seen) }
}

/// To connect, one must be allowed to write to the socket, which a mode of 640 forbids its group.
fn denial(path: &impl std::fmt::Display) -> String {
    format!(
        "vipd may not open {path}: its line `stats socket` needs `mode 660`, and vipd's user must be in \
         the group of that socket"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_names_the_mode_as_well_as_the_group() {
        let text = denial(&"/run/haproxy/admin.sock");
        assert!(text.contains("`mode 660`") && text.contains("in the group"), "{text}");
    }

    fn with_states(states: &[State]) -> Vec<Server> {
        states.iter().map(|state| server("s", *state, 0)).collect()
    }

    /// Those in maintenance are there by an order.
    fn server(name: &str, state: State, age: u64) -> Server {
        Server {
            backend: "b".into(),
            name: name.into(),
            state,
            is_backup: false,
            is_taken_out: state == State::Maintenance,
            age: Some(age),
        }
    }

    #[test]
    fn the_last_server_that_was_up_shows_whether_an_operator_is_at_work() {
        use State::{Down, Maintenance, Up};
        let mut memory = Memory::Nothing;
        for (first, second, expected) in [
            (Up, Up, Sign::ServerUp),
            (Maintenance, Maintenance, Sign::ServersTakenOut),
            (Down, Down, Sign::NoServerUp),
            (Maintenance, Down, Sign::ServersTakenOut),
            (Up, Maintenance, Sign::ServerUp),
            (Down, Maintenance, Sign::NoServerUp),
            (Maintenance, Maintenance, Sign::NoServerUp),
            (Down, Up, Sign::ServerUp),
            (Down, Maintenance, Sign::ServersTakenOut),
        ] {
            let table = [server("first", first, 0), server("second", second, 0)];
            assert_eq!(memory.sign(&table), Some(expected), "{first:?} {second:?}");
        }
    }

    #[test]
    fn after_a_restart_of_vipd_the_latest_change_decides() {
        for (age, expected) in [(5, Sign::ServersTakenOut), (60, Sign::NoServerUp)] {
            let table = [server("dead", State::Down, 60), server("other", State::Maintenance, age)];
            assert_eq!(Memory::Nothing.sign(&table), Some(expected));
        }
    }

    fn result(states: &[State], least: Option<u32>) -> ProbeResult {
        judge(&with_states(states), least.map(|n| ("b".to_owned(), n)).as_ref())
    }

    #[test]
    fn no_server_is_up_only_if_none_lacks_a_check() {
        use State::{Down, Maintenance, WithoutCheck};
        for (states, expected) in [
            ([WithoutCheck, Down], Sign::OnlyUnchecked),
            ([WithoutCheck, Maintenance], Sign::ServerUp),
            ([Maintenance, Down], Sign::NoServerUp),
        ] {
            assert_eq!(sign(&with_states(&states)), Some(expected), "{states:?}");
        }
    }

    #[test]
    fn servers_that_haproxy_has_not_checked_yet_do_not_fail_the_check() {
        use State::{Down, Maintenance, Unchecked, Up};
        let failed = |words: &str| Err(ProbeError::Failed(words.to_owned()));
        let unknown = |words: &str| Err(ProbeError::Unknown(words.to_owned()));
        assert_eq!(result(&[Up, Down, Maintenance], Some(1)), Ok("b: 1 of 3 servers up".into()));
        assert_eq!(result(&[Up, Down], Some(2)), failed("b: 1 of 2 servers up"));
        assert_eq!(result(&[Down], None), Ok("HAProxy: 0 of 1 servers up".into()));
        let unchecked = "b: 1 of 2 servers not yet checked";
        assert_eq!(result(&[Up, Unchecked, Maintenance], Some(2)), unknown(unchecked));
        assert_eq!(result(&[Up, Unchecked], Some(1)), Ok("b: 1 of 2 servers up".into()), "enough");
        assert_eq!(result(&[Down, Unchecked], Some(2)), failed("b: 0 of 2 servers up"), "too few");
        assert_eq!(result(&[], Some(1)), failed("b: 0 of 0 servers up"));
    }
}
