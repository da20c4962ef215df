//! The table of servers that HAProxy sends for `show stat`, in CSV (management.txt §9.1).

use std::borrow::Cow;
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
    /// It has no check, so HAProxy sends it clients whether it works or not.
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
    Short(usize),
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
    let mut lines = text.lines().enumerate().filter(|(_, l)| !l.trim().is_empty());
    let (_, first) = lines.next().ok_or(Error::Nothing)?;
    let columns = first.strip_prefix("# ").and_then(Columns::of).ok_or_else(|| {
        let clean = first.chars().filter(|c| !c.is_control()).take(100);
        Error::Other(clean.collect())
    })?;
    let mut found = Vec::new();
    for (i, line) in lines {
        let fields = fields(line, columns.last());
        let field =
            |column: usize| fields.get(column).map(AsRef::as_ref).ok_or(Error::Short(i + 1));
        if field(columns.kind)? == kind {
            found.push(Server {
                backend: field(columns.backend)?.to_owned(),
                name: field(columns.name)?.to_owned(),
                state: state(field(columns.status)?, field(columns.check)?),
                is_backup: columns.backup.map(field).transpose()? == Some("1"),
            });
        }
    }
    Ok(found)
}

/// The indexes of the fields that are needed.
struct Columns {
    backend: usize,
    name: usize,
    status: usize,
    kind: usize,
    check: usize,
    backup: Option<usize>,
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
        })
    }

    /// The last field that is needed. A line has about a hundred, and some forty are read.
    fn last(&self) -> usize {
        [self.backend, self.name, self.status, self.kind, self.check]
            .into_iter()
            .chain(self.backup)
            .fold(0, usize::max)
    }
}

fn state(status: &str, check: &str) -> State {
    // A star means that a check is running.
    let unchecked = check.trim_start_matches(['*', ' ']) == "INI";
    match status.split([' ', '(']).next().unwrap_or_default() {
        "MAINT" => State::Maintenance,
        "UP" if unchecked => State::Unchecked,
        "UP" => State::Up,
        "no" => State::WithoutCheck,
        _ => State::Down,
    }
}

/// The fields of a line up to number `last`. A field that starts with a quote ends at the next
/// single quote, and two quotes stand for one (RFC 4180).
fn fields(line: &str, last: usize) -> Vec<Cow<'_, str>> {
    let mut found = Vec::with_capacity(last + 1);
    let mut rest = Some(line);
    while let Some(line) = rest
        && found.len() <= last
    {
        let Some(quoted) = line.strip_prefix('"') else {
            let (field, more) = line.split_once(',').map_or((line, None), |(f, m)| (f, Some(m)));
            found.push(Cow::Borrowed(field));
            rest = more;
            continue;
        };
        let mut field = String::new();
        let mut left = quoted;
        loop {
            let (part, after) = left.split_once('"').unwrap_or((left, ""));
            field.push_str(part);
            left = after;
            match after.strip_prefix('"') {
                Some(more) => {
                    field.push('"');
                    left = more;
                }
                None => break,
            }
        }
        found.push(Cow::Owned(field));
        rest = left.split_once(',').map(|(_, more)| more);
    }
    found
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
        assert_eq!(
            found,
            [Server { backend: "b".into(), name: "s".into(), state: State::Up, is_backup: false }]
        );
        assert_eq!(fields("\"a,\"\"b\"\"\",c,\"d", 9), ["a,\"b\"", "c", "d"]);
        assert_eq!(fields("a,b,c,d", 1), ["a", "b"]);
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
