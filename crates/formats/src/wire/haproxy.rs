//! What HAProxy answers to `show info` and `show stat`. The table is in CSV (management.txt §9.1).

use std::collections::BTreeSet;

/// An answer to `show stat`, with or without one to `show info` before it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// The process that has answered.
    pub process: Option<Process>,
    /// Its backends, in the order of its file.
    pub backends: Vec<Backend>,
}

/// A worker of HAProxy. Each reload starts a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// Its number.
    pub pid: u32,
    /// For how many seconds it has run.
    pub uptime: u64,
}

/// A backend in HAProxy's table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backend {
    /// Its name.
    pub name: String,
    /// How many requests have got no connection to a server, also because there was none.
    pub failed_requests: u64,
    /// Whether HAProxy has chosen a server for a request, which it does only by weight.
    pub has_balanced: bool,
    /// Its servers.
    pub servers: Vec<Server>,
}

/// A server in HAProxy's table.
#[allow(clippy::struct_excessive_bools, reason = "each is a column of its own")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// Its name.
    pub name: String,
    /// Its state.
    pub state: State,
    /// Whether it gets clients only when the others are down, like one with a sorry page.
    pub is_backup: bool,
    /// Whether it is in MAINT or DRAIN, as an operator would set it. A name without an address is no such
    /// order, and neither is the state of a server with an agent, which can give the same orders.
    pub is_taken_out: bool,
    /// Whether it has such an agent.
    pub has_agent: bool,
    /// Whether its weight is above 0. Otherwise only `use-server` or a cookie leads clients to it.
    pub has_weight: bool,
    /// For how many seconds it has had its state.
    pub age: Option<u64>,
    /// The server whose MAINT it follows, as `backend/name`.
    pub tracks: Option<String>,
    /// For how many seconds it has been down altogether.
    pub downtime: Option<u64>,
}

impl Server {
    /// Whether it gets no clients for another reason than a failed check.
    pub fn is_set_aside(&self) -> bool {
        self.is_taken_out || self.state == State::Maintenance || !self.has_weight
    }
}

/// The state of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It passes its check.
    Up,
    /// It gets no new clients: its check fails, or it is drained.
    Down,
    /// It is out of service.
    Maintenance,
    /// It was not checked yet. Until then it counts as up.
    Unchecked,
    /// It has no check, so HAProxy sends it clients whether it works or not.
    WithoutCheck,
    /// vipd does not know this state.
    Unknown,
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

/// The `type` of a backend's line, and of a server's.
const BACKEND: &str = "1";
const SERVER: &str = "2";

impl Table {
    /// Reads an answer. Lines of frontends and listeners are left out.
    ///
    /// # Errors
    /// The table does not start with the names of its fields, or a line is incomplete.
    pub fn read(text: &str) -> Result<Self, Error> {
        let text = text.trim_start();
        let sections = text.split_once("\n\n").filter(|_| text.starts_with("Name:"));
        let (info, table) = sections.unwrap_or(("", text));
        Ok(Self { process: process(info), backends: backends(table.trim_start())? })
    }

    /// The servers of all backends.
    pub fn servers(&self) -> impl Iterator<Item = &Server> {
        self.backends.iter().flat_map(|backend| &backend.servers)
    }
}

fn process(info: &str) -> Option<Process> {
    let value = |name| info.lines().find_map(|line| line.strip_prefix(name));
    Some(Process {
        pid: value("Pid: ")?.parse().ok()?,
        uptime: value("Uptime_sec: ")?.parse().ok()?,
    })
}

fn backends(text: &str) -> Result<Vec<Backend>, Error> {
    let first = text.lines().next().ok_or(Error::Nothing)?;
    let columns = first.strip_prefix("# ").and_then(Columns::of).ok_or_else(|| {
        let clean = first.chars().filter(|c| !c.is_control()).take(100);
        Error::Other(clean.collect())
    })?;

    let mut table = csv::ReaderBuilder::new().flexible(true).from_reader(text.as_bytes());
    let mut line = csv::StringRecord::new();
    let mut found: Vec<Backend> = Vec::new();
    // Reading a text cannot fail.
    while table.read_record(&mut line).unwrap_or(false) {
        let number = line.position().map_or(0, csv::Position::line);
        let field = |column: usize| line.get(column).ok_or(Error::Short(number));
        let optional = |column: Option<usize>| field(column?).ok().filter(|text| !text.is_empty());
        let count = |column| optional(column).and_then(|digits| digits.parse::<u64>().ok());
        let kind = field(columns.kind)?;
        if kind != BACKEND && kind != SERVER {
            continue;
        }

        // The lines of a backend follow each other.
        let name = field(columns.backend)?;
        if found.last().is_none_or(|last| last.name != name) {
            found.push(Backend { name: name.to_owned(), ..Backend::default() });
        }
        let Some(backend) = found.last_mut() else { continue };
        if kind == BACKEND {
            backend.failed_requests = count(columns.failed).unwrap_or_default();
            backend.has_balanced = count(columns.balanced) > Some(0);
            continue;
        }

        let status = field(columns.status)?;
        let tracked = status.strip_prefix("MAINT (via ");
        let has_agent = optional(columns.agent).is_some();
        backend.servers.push(Server {
            name: field(columns.name)?.to_owned(),
            state: state(status, field(columns.check)?),
            is_backup: columns.backup.map(field).transpose()? == Some("1"),
            is_taken_out: is_order(status) && !has_agent,
            has_agent,
            has_weight: count(columns.weight) != Some(0),
            age: count(columns.age),
            tracks: tracked.map(|name| name.trim_end_matches(')').to_owned()),
            downtime: count(columns.downtime),
        });
    }

    follow_tracked(&mut found);
    Ok(found)
}

/// A server that tracks another one is in maintenance for the same reason.
fn follow_tracked(backends: &mut [Backend]) {
    let mut taken_out = BTreeSet::new();
    for backend in &*backends {
        let servers = backend.servers.iter().filter(|server| server.is_taken_out);
        taken_out.extend(servers.map(|server| format!("{}/{}", backend.name, server.name)));
    }

    for server in backends.iter_mut().flat_map(|backend| &mut backend.servers) {
        if let Some(tracked) = &server.tracks {
            server.is_taken_out = taken_out.contains(tracked);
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
    weight: Option<usize>,
    failed: Option<usize>,
    balanced: Option<usize>,
    downtime: Option<usize>,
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
            weight: column("weight"),
            failed: column("econ"),
            balanced: column("lbtot"),
            downtime: column("downtime"),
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
        _ if status == "no check" => State::WithoutCheck,
        _ => State::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "# pxname,svname,status,weight,check_status,type,last_chk,";

    fn servers(text: &str) -> Result<Vec<Server>, Error> {
        Ok(Table::read(text)?.servers().cloned().collect())
    }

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
            ("WARMING", "L4OK", State::Unknown),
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
        assert_eq!(found.iter().map(|server| &server.name).collect::<Vec<_>>(), ["s"]);
        assert_eq!(found[0].state, State::Up);
    }

    #[test]
    fn only_an_order_takes_a_server_out() {
        let table = "# pxname,svname,status,check_status,type,agent_status\n\
            a,maint,MAINT,,2,\na,drain,DRAIN,L4OK,2,\na,failing,DRAIN 1/2,L4CON,2,\n\
            a,name,MAINT (resolution),,2,\na,agent,MAINT,,2,CHECKED\na,agent2,DRAIN (agent),L4OK,2,\n\
            b,maint,MAINT (via a/maint),,2,\nb,name,MAINT (via a/name),,2,\nb,down,DOWN,L4CON,2,\n";
        let all = servers(table).unwrap();
        let taken_out: Vec<_> = all.iter().filter(|s| s.is_taken_out).map(|s| &s.name).collect();
        assert_eq!(taken_out, ["maint", "drain", "failing", "maint"]);
    }

    #[test]
    fn the_process_the_weights_and_empty_backends_are_read() {
        let text = "Name: HAProxy\nPid: 7\nUptime_sec: 90\n\n\
            # pxname,svname,status,weight,econ,check_status,type\n\
            shop,a,UP,0,1,L4OK,2\nshop,BACKEND,UP,0,5,,1\nempty,BACKEND,UP,0,0,,1\n\n";
        let Table { process, backends } = Table::read(text).unwrap();

        assert_eq!(process, Some(Process { pid: 7, uptime: 90 }));
        assert_eq!((backends[0].failed_requests, backends[0].servers[0].has_weight), (5, false));
        assert_eq!(backends[1], Backend { name: "empty".into(), ..Backend::default() });
        let refusal = Table::read("Name: HAProxy\nPid: 7\n\nNo such proxy.\n\n");
        assert_eq!(refusal, Err(Error::Other("No such proxy.".into())));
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
