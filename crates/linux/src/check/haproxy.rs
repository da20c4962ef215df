//! Asks HAProxy on its admin socket how many servers are up.

use std::io;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::task::spawn_blocking;
use vipd_data::progress::{Clues, HaproxyStart, ServerHistory, Sign, Watched};
use vipd_formats::wire::haproxy::{State, Table};
use vipd_formats::wire::server_states::{ServerStates, state_file};

use crate::net::unix_sessions;
use crate::system::reason::reason;
use crate::system::{clock, file};

use super::{Kind, Limit, ProbeError, ProbeResult};

/// The longest answer in bytes, enough for ten thousand servers.
const MAX_ANSWER: u64 = 8 << 20;
/// The initial buffer, enough for a dozen servers.
const FIRST_SIZE: usize = 8 << 10;
/// HAProxy's default for `stats maxconn`.
const MAX_SESSIONS: usize = 10;
/// Arguments of `show stat`: every proxy, and the kinds of lines.
const ALL: &str = "-1";
const BACKENDS_AND_SERVERS: u8 = 6;

pub(super) struct Haproxy {
    socket: PathBuf,
    backend: Option<(String, u32)>,
    clues: Clues,
    history: ServerHistory,
    /// When the last table of all servers was asked for.
    asked_at: Timestamp,
    /// HAProxy's configuration.
    file: Option<PathBuf>,
}

impl Haproxy {
    pub(super) fn new(socket: PathBuf, backend: Option<(String, u32)>) -> Self {
        Self {
            socket,
            backend,
            clues: Clues::default(),
            history: ServerHistory::default(),
            asked_at: Timestamp::now(),
            file: None,
        }
    }

    async fn ask(&self, question: &str) -> io::Result<String> {
        let mut stream = UnixStream::connect(&self.socket).await?;
        stream.write_all(question.as_bytes()).await?;
        let mut bytes = Vec::with_capacity(FIRST_SIZE);
        (&mut stream).take(MAX_ANSWER).read_to_end(&mut bytes).await?;
        let lossy = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(String::from_utf8(bytes).unwrap_or_else(|e| lossy(e.as_bytes())))
    }

    /// The table of the proxies with this name or number.
    async fn table(&mut self, of: &str, limit: &mut Limit) -> Result<Table, ProbeError> {
        let info = if self.backend.is_none() { "show info;" } else { "" };
        let question = format!("{info}show stat {of} {BACKENDS_AND_SERVERS} -1\n");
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
        Ok(Table::read(&answer).map_err(|e| e.to_string())?)
    }

    /// The table of all servers, which goes into the history.
    async fn whole_table(&mut self, limit: &mut Limit) -> Result<Table, ProbeError> {
        let asked_at = Timestamp::now();
        let table = self.table(ALL, limit).await?;

        let mut start = HaproxyStart::default();
        if self.history.needs_start(&table) {
            let untold =
                || ProbeError::Unknown("HAProxy has not told how it has started".to_owned());
            start = self.start(limit).await.ok_or_else(untold)?;
        }

        self.clues.backends = Some(self.history.follow(clock::now(), &table, &start));
        self.asked_at = asked_at;
        Ok(table)
    }

    async fn start(&self, limit: &mut Limit) -> Option<HaproxyStart> {
        let asking = self.ask("show servers state\n");
        let answer = limit.run(asking, "HAProxy does not answer").await.ok()?.ok()?;

        let configuration = self.file.clone();
        let reading = spawn_blocking(move || saved_states(&configuration?));
        let saved = limit.run(reading, "HAProxy's state file cannot be read").await.ok()?.ok()?;

        let (saved, saved_at) = saved.unzip();
        Some(HaproxyStart {
            states: ServerStates::read(&answer),
            saved: saved.unwrap_or_default(),
            is_saved_since: saved_at >= Some(self.asked_at),
        })
    }

    /// The table of one backend.
    ///
    /// HAProxy answers for the first section with that name, which may be a frontend, and else reads
    /// the name as a number. Only then is the whole table needed, which can be long.
    async fn table_of(&mut self, name: &str, limit: &mut Limit) -> Result<Table, ProbeError> {
        for proxies in [name, ALL] {
            let mut table = self.table(proxies, limit).await?;
            table.backends.retain(|backend| backend.name == name);
            if !table.backends.is_empty() {
                return Ok(table);
            }
        }
        Err(format!("HAProxy has no backend {name}").into())
    }
}

impl Kind for Haproxy {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        self.clues = Clues::default();
        let table = if let Some((name, _)) = self.backend.clone() {
            self.table_of(&name, limit).await?
        } else {
            self.whole_table(limit).await?
        };

        let states: Vec<_> = table.servers().map(|server| server.state).collect();
        let result = judge(&states, self.backend.as_ref());
        if matches!(result, Err(ProbeError::Unknown(_))) {
            self.clues.sign = Some(Sign::NotCheckedYet);
        }
        result
    }

    fn watch(&mut self, watched: &Watched) {
        self.file.clone_from(&watched.file);
    }

    fn clues(&self) -> Clues {
        self.clues.clone()
    }
}

/// The state file that a configuration names, and when it was written. vipd may not be allowed to read it.
fn saved_states(configuration: &Path) -> Option<(ServerStates, Timestamp)> {
    let path = state_file(&file::read_text(configuration, MAX_ANSWER).ok()?)?;
    let text = file::read_text(&path, MAX_ANSWER).ok()?;
    let saved_at = path.metadata().ok()?.modified().ok()?;
    Some((ServerStates::read(&text), saved_at.try_into().ok()?))
}

fn judge(servers: &[State], backend: Option<&(String, u32)>) -> ProbeResult {
    let count = |state| servers.iter().filter(|found| **found == state).count();
    let up = count(State::Up) + count(State::WithoutCheck) + count(State::Unknown);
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

    fn result(states: &[State], least: Option<u32>) -> ProbeResult {
        judge(states, least.map(|n| ("b".to_owned(), n)).as_ref())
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
