//! The table of servers that HAProxy sends for `show stat`, in CSV (management.txt §9.1).

use std::collections::{BTreeMap, BTreeSet};

/// A server in HAProxy's table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// Its backend.
    pub backend: String,
    /// Its name.
    pub name: String,
    /// Its state.
    pub state: State,
    /// Whether it gets clients only when the others are down, like one with a sorry page.
    pub is_backup: bool,
    /// Whether an operator has set it to MAINT or DRAIN. A name without an address is no such order, and
    /// neither is the state of a server with an agent, which can give the same orders.
    pub is_taken_out: bool,
    /// For how many seconds it has had its state.
    pub age: Option<u64>,
}

impl Server {
    /// Its name in HAProxy's commands: `backend/name`.
    pub fn path(&self) -> String {
        format!("{}/{}", self.backend, self.name)
    }
}

/// The state of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It gets new clients.
    Up,
    /// It gets no new clients: its check fails, or it is drained.
    Down,
    /// An operator took it out of service.
    Maintenance,
    /// It was not checked yet. Until then it counts as up.
    Unchecked,
    /// It has no check, so HAProxy sends it clients whether it works or not. An unknown state shows as little.
    WithoutCheck,
}

/// Why a text is not such a table.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// HAProxy answered something else; this is the first line.
    #[error("HAProxy says: {0}")]
    Other(String),
    /// The answer is empty.
    #[error("HAProxy said nothing")]
    Nothing,
    /// A line has fewer fields than are needed.
    #[error("line {0} of HAProxy's answer is cut short")]
    Short(u64),
}

/// The servers of a table; lines of frontends, backends and listeners are left out.
///
/// # Errors
/// The text does not start with the names of its fields, or a line is incomplete.
pub fn servers(text: &str) -> Result<Vec<Server>, Error> {
    lines_of(SERVER, text)
}

/// Whether a table has the line of this backend.
///
/// # Errors
/// As [`servers`].
pub fn has_backend(text: &str, name: &str) -> Result<bool, Error> {
    Ok(lines_of(BACKEND, text)?.iter().any(|line| line.backend == name))
}

/// The names of the backends whose regular servers all get no clients, in alphabetical order.
pub fn lost_backends(servers: &[Server]) -> Vec<String> {
    let mut is_lost = BTreeMap::new();
    for server in servers.iter().filter(|server| !server.is_backup) {
        let is_out = matches!(server.state, State::Down | State::Maintenance);
        *is_lost.entry(&server.backend).or_insert(true) &= is_out;
    }
    is_lost.into_iter().filter(|(_, is_lost)| *is_lost).map(|(name, _)| name.clone()).collect()
}

/// The names of the backends in which a regular server has passed its check, in alphabetical order.
pub fn working_backends(servers: &[Server]) -> BTreeSet<&str> {
    let up = servers.iter().filter(|server| server.state == State::Up && !server.is_backup);
    up.map(|server| server.backend.as_str()).collect()
}

/// The `type` of a backend's line, and of a server's.
const BACKEND: &str = "1";
const SERVER: &str = "2";

fn lines_of(kind: &str, text: &str) -> Result<Vec<Server>, Error> {
    let text = text.trim_start();
    let first = text.lines().next().ok_or(Error::Nothing)?;
    let columns = first.strip_prefix("# ").and_then(Columns::of).ok_or_else(|| {
        let clean = first.chars().filter(|c| !c.is_control()).take(100);
        Error::Other(clean.collect())
    })?;

    let mut table = csv::ReaderBuilder::new().flexible(true).from_reader(text.as_bytes());
    let mut line = csv::StringRecord::new();
    let mut found = Vec::new();
    let mut trackers = Vec::new();
    // Reading a text cannot fail.
    while table.read_record(&mut line).unwrap_or(false) {
        let number = line.position().map_or(0, csv::Position::line);
        let field = |column: usize| line.get(column).ok_or(Error::Short(number));
        let optional = |column: Option<usize>| field(column?).ok().filter(|text| !text.is_empty());
        if field(columns.kind)? != kind {
            continue;
        }

        let status = field(columns.status)?;
        if let Some(tracked) = status.strip_prefix("MAINT (via ") {
            trackers.push((found.len(), tracked.trim_end_matches(')').to_owned()));
        }
        found.push(Server {
            backend: field(columns.backend)?.to_owned(),
            name: field(columns.name)?.to_owned(),
            state: state(status, field(columns.check)?),
            is_backup: columns.backup.map(field).transpose()? == Some("1"),
            is_taken_out: is_order(status) && optional(columns.agent).is_none(),
            age: optional(columns.age).and_then(|seconds| seconds.parse().ok()),
        });
    }

    follow_tracked(&mut found, trackers);
    Ok(found)
}

/// A server that tracks another one is in maintenance for the same reason. `trackers` has its place, and
/// the other one as `backend/name`.
fn follow_tracked(servers: &mut [Server], trackers: Vec<(usize, String)>) {
    let taken_out = servers.iter().filter(|server| server.is_taken_out && !trackers.is_empty());
    let taken_out: BTreeSet<_> = taken_out.map(Server::path).collect();
    for (place, tracked) in trackers {
        if let Some(server) = servers.get_mut(place) {
            server.is_taken_out = taken_out.contains(&tracked);
        }
    }
}

/// HAProxy adds the cause in brackets, unless that is an order.
fn is_order(status: &str) -> bool {
    (status.starts_with("MAINT") || status.starts_with("DRAIN")) && !status.contains('(')
}

/// The indexes of the fields that are needed.
struct Columns {
    backend: usize,
    name: usize,
    status: usize,
    kind: usize,
    check: usize,
    backup: Option<usize>,
    agent: Option<usize>,
    age: Option<usize>,
}

impl Columns {
    fn of(header: &str) -> Option<Self> {
        let names: Vec<_> = header.split(',').collect();
        let column = |name: &str| names.iter().position(|n| *n == name);
        Some(Self {
            backend: column("pxname")?,
            name: column("svname")?,
            status: column("status")?,
            kind: column("type")?,
            check: column("check_status")?,
            backup: column("bck"),
            agent: column("agent_status"),
            age: column("lastchg"),
        })
    }
}

fn state(status: &str, check: &str) -> State {
    // A star means that a check is running.
    let unchecked = check.trim_start_matches(['*', ' ']) == "INI";
    match status.split([' ', '(']).next().unwrap_or_default() {
        "MAINT" => State::Maintenance,
        "UP" if unchecked => State::Unchecked,
        "UP" => State::Up,
        "DOWN" | "NOLB" | "DRAIN" => State::Down,
        _ => State::WithoutCheck,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "# pxname,svname,status,weight,check_status,type,last_chk,";

    fn states(rows: &str) -> Vec<State> {
        servers(&format!("{HEADER}\n{rows}\n\n")).unwrap().iter().map(|s| s.state).collect()
    }

    #[test]
    fn each_status_has_its_state() {
        let rows = [
            ("UP", "L4OK", State::Up),
            ("UP 1/3", "* L7OK", State::Up),
            ("UP", "INI", State::Unchecked),
            ("UP", "* INI", State::Unchecked),
            ("no check", "", State::WithoutCheck),
            ("DOWN", "L4CON", State::Down),
            ("DOWN 1/2", "* L4OK", State::Down),
            ("DOWN (agent)", "L4OK", State::Down),
            ("NOLB", "L7OKC", State::Down),
            ("DRAIN", "L4OK", State::Down),
            ("MAINT", "INI", State::Maintenance),
            ("MAINT (via b/s)", "", State::Maintenance),
            ("MAINT(resolution)", "", State::Maintenance),
            ("WARMING", "L4OK", State::WithoutCheck),
        ];
        for (status, check, state) in rows {
            assert_eq!(states(&format!("b,s,{status},1,{check},2,,")), [state], "{status} {check}");
        }
    }

    #[test]
    fn only_servers_are_returned_and_quoted_commas_do_not_split() {
        let rows =
            "b,FRONTEND,OPEN,,,0,,\nb,s,\"UP\",1,L4OK,2,\"a, \"\"b\"\"\",\nb,BACKEND,UP,1,,1,,";
        let found = servers(&format!("{HEADER}\n{rows}\n")).unwrap();
        assert_eq!(found.iter().map(Server::path).collect::<Vec<_>>(), ["b/s"]);
        assert_eq!(found[0].state, State::Up);
    }

    #[test]
    fn only_an_order_takes_a_server_out() {
        let table = "# pxname,svname,status,check_status,type,agent_status\n\
            a,maint,MAINT,,2,\na,drain,DRAIN,L4OK,2,\na,failing,DRAIN 1/2,L4CON,2,\n\
            a,name,MAINT (resolution),,2,\na,agent,MAINT,,2,CHECKED\na,agent2,DRAIN (agent),L4OK,2,\n\
            b,maint,MAINT (via a/maint),,2,\nb,name,MAINT (via a/name),,2,\nb,down,DOWN,L4CON,2,\n";
        let all = servers(table).unwrap();
        let taken_out: Vec<_> = all.iter().filter(|s| s.is_taken_out).map(Server::path).collect();
        assert_eq!(taken_out, ["a/maint", "a/drain", "a/failing", "b/maint"]);
    }

    #[test]
    fn a_backend_with_only_its_sorry_page_is_lost() {
        let table = "# pxname,svname,status,bck,check_status,type\n\
            shop,a,DOWN,0,L4CON,2\nshop,sorry,no check,1,,2\n\
            blog,a,DOWN,0,L4CON,2\nblog,b,UP,0,L4OK,2\ncertbot,a,no check,0,,2\n";
        assert_eq!(lost_backends(&servers(table).unwrap()), ["shop"]);
    }

    #[test]
    fn other_answers_are_errors() {
        assert_eq!(servers("\n\n"), Err(Error::Nothing));
        let said = "No such proxy.\n\n";
        assert_eq!(servers(said), Err(Error::Other("No such proxy.".into())));
        assert_eq!(servers(&format!("{HEADER}\nb,s,UP\n")), Err(Error::Short(2)));
        assert_eq!(servers("# pxname,svname\n"), Err(Error::Other("# pxname,svname".into())));
        assert_eq!(servers(&format!("{HEADER}\n")), Ok(Vec::new()));
    }
}
