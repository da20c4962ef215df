//! Reads the lines that apply on one host: without comments, and with conditions, variables, sequences
//! and includes carried out.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use vipd_formats::wire::text::{BYTE_ORDER_MARK, LookAlike};

use crate::notes::{Notes, Place};
use crate::{LONGEST, Machine, Source, text};

/// Where and why a file cannot be understood.
pub(super) type Refusal = (Place, String);

/// The maximum depth of includes, of variables in variables, and of sequences.
const MAX_DEPTH: usize = 16;
/// The maximum length of a line, after its variables were replaced.
const MAX_LINE_BYTES: usize = 16 << 10;
/// The most lines and the most includes of one host.
const MAX_LINES: usize = 100_000;
const MAX_INCLUDES: usize = 2000;

/// Where keepalived's files are on a host.
const HOME: &str = "/etc/keepalived";

/// Reads the file of a host.
pub(super) fn read(
    source: &Source,
    machine: &dyn Machine,
    notes: &mut Notes,
) -> Result<Vec<(Place, String)>, Refusal> {
    // keepalived goes by the host name up to the first dot.
    let id = source.host.split('.').next().unwrap_or_default();
    let variables = [("_INSTANCE", id), ("_PWD", HOME), ("_HASH", "#"), ("_BANG", "!")];
    let variables = variables.map(|(name, value)| (name.into(), value.into())).into();
    let mut reader = Reader {
        source,
        id,
        machine,
        notes,
        variables,
        open_files: Vec::new(),
        used: Used::default(),
        lines: Vec::new(),
    };
    reader.read_file(&source.name, &source.bytes)?;
    Ok(reader.lines)
}

/// Where a file of a host is. `main` may be a copy from another host: then the files that it names
/// are next to it, and files of this host are never read instead.
pub(super) fn locate(main: &Path, from: &Path, path: &str) -> PathBuf {
    let path = Path::new(path);
    let dir = |file: &Path| file.parent().unwrap_or(Path::new("")).to_owned();
    if path.is_relative() {
        dir(from).join(path)
    } else if let Some(host) = host_of(main) {
        PathBuf::from(format!("{host}:{}", path.display()))
    } else if main.starts_with(HOME) {
        path.to_owned()
    } else {
        let inside = path.strip_prefix(HOME).or_else(|_| path.strip_prefix("/"));
        dir(main).join(inside.unwrap_or(path))
    }
}

/// The host in a path such as `hap1:/etc/keepalived/keepalived.conf`.
pub(super) fn host_of(path: &Path) -> Option<&str> {
    let (host, _) = path.to_str()?.split_once(":/")?;
    (!host.contains('/')).then_some(host)
}

#[derive(Default)]
struct Used {
    bytes: u64,
    lines: usize,
    includes: usize,
}

struct Reader<'a> {
    source: &'a Source,
    id: &'a str,
    machine: &'a dyn Machine,
    notes: &'a mut Notes,
    variables: BTreeMap<String, String>,
    open_files: Vec<Arc<str>>,
    used: Used,
    lines: Vec<(Place, String)>,
}

fn refuse<T>(at: &Place, why: impl Into<String>) -> Result<T, Refusal> {
    Err((at.clone(), why.into()))
}

impl Reader<'_> {
    fn spend(&mut self, at: &Place, bytes: usize) -> Result<(), Refusal> {
        self.used.bytes += bytes as u64;
        self.used.lines += 1;
        // A line counts when it is read, and again when it is carried out.
        if self.used.bytes > 2 * LONGEST || self.used.lines > MAX_LINES {
            return refuse(at, "the configuration has more than 4 MiB or 100,000 lines");
        }
        Ok(())
    }

    fn read_file(&mut self, name: &str, bytes: &[u8]) -> Result<(), Refusal> {
        let file: Arc<str> = name.into();
        let place = |line| Place { file: Arc::clone(&file), line, nth: 0 };
        self.spend(&place(0), bytes.len())?;
        let text = text::decode(bytes).or_else(|why| refuse(&place(0), why))?;
        if bytes.starts_with(BYTE_ORDER_MARK.as_bytes()) {
            let text = "the file begins with a byte order mark, so keepalived does not understand \
                        its first line. That line was converted as it was meant";
            self.notes.mistake(&place(0), text);
        }
        self.open_files.push(Arc::clone(&file));
        let mut lines = (1..).zip(text.lines().map(without_comment));
        while let Some((number, (mut line, was_protected))) = lines.next() {
            if was_protected {
                // It removes the backslash, and then reads its own copy of the file again.
                let text = "keepalived 2.2.7 ends this line at the `#` or `!`, in spite of the backslash \
                            and of its manual. So does vipd. If your version keeps the rest, put the \
                            word in double quotes instead, and import again";
                self.notes.mistake(&place(number), text);
            }
            // A definition goes on in the next lines, and each of them stays a line.
            let separator = if is_definition(&line) { '\n' } else { ' ' };
            while line.ends_with('\\') && line.len() < MAX_LINE_BYTES {
                line.pop();
                line.push(separator);
                line += &lines.next().unwrap_or_default().1.0;
            }
            if !line.is_empty() {
                check_characters(&line).or_else(|why| refuse(&place(number), why))?;
                self.read_line(&place(number), &line, 0)?;
            }
        }
        self.open_files.pop();
        Ok(())
    }

    fn read_line(&mut self, at: &Place, line: &str, depth: usize) -> Result<(), Refusal> {
        self.spend(at, line.len())?;
        if depth > MAX_DEPTH || line.len() > MAX_LINE_BYTES {
            return refuse(
                at,
                "the line is too long (16 KiB at most), or its variables refer to each other",
            );
        }
        let line = line.trim();
        if let Some(rest) = line.strip_prefix('@') {
            let (name, rest) = rest.split_once([' ', '\t']).unwrap_or((rest, ""));
            if name.contains('$') {
                return self.read_replaced(at, line, depth);
            }
            let applies = name.strip_prefix('^').map_or(name == self.id, |name| name != self.id);
            if !applies && name == self.source.host {
                let text = format!("keepalived compares only {}, so it ignores @{name}", self.id);
                self.notes.mistake(at, text);
            }
            return if applies { self.read_line(at, rest, depth + 1) } else { Ok(()) };
        }
        if let Some((name, value)) = definition(line) {
            self.variables.insert(name.to_owned(), value.trim().to_owned());
            return Ok(());
        }
        if line.starts_with("~SEQ") || line.starts_with("~LST") {
            return self.repeat(at, line, depth);
        }
        self.read_replaced(at, line, depth)
    }

    fn read_replaced(&mut self, at: &Place, line: &str, depth: usize) -> Result<(), Refusal> {
        let replaced = self.replace_variables(line);
        if replaced != line {
            return replaced.lines().try_for_each(|line| self.read_line(at, line, depth + 1));
        }
        check_variables(line).or_else(|why| refuse(at, why))?;
        let (key, path) = line.split_once([' ', '\t']).unwrap_or_default();
        // A further letter says which errors keepalived accepts.
        if key
            .strip_prefix("include")
            .is_some_and(|rest| ["", "r", "m", "w", "b", "a"].contains(&rest))
        {
            return self.include(at, path.trim().trim_matches('"'));
        }
        self.lines.push((at.clone(), line.to_owned()));
        Ok(())
    }

    /// Replaces `$NAME` and `${NAME}`. It stops early if the line becomes too long.
    fn replace_variables(&self, line: &str) -> String {
        let mut parts = line.split('$');
        let mut out = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (name, rest) = match part.strip_prefix('{').and_then(|part| part.split_once('}')) {
                Some(parts) => parts,
                None => part.split_at(part.find(|c| !is_word(c)).unwrap_or(part.len())),
            };
            match self.variables.get(name).filter(|_| out.len() <= MAX_LINE_BYTES) {
                Some(value) => out.extend([value, rest]),
                None => out.extend(["$", part]),
            }
        }
        out
    }

    /// Carries out `~SEQ(NAME, FIRST, STEP, LAST) LINE` and `~LST(NAME, VALUE, ...) LINE`.
    fn repeat(&mut self, at: &Place, line: &str, depth: usize) -> Result<(), Refusal> {
        let bad = || refuse(at, "this form of `~SEQ` or `~LST` is not supported: write its lines");
        let Some((head, body)) = line.split_once(')') else { return bad() };
        let Some((kind, inner)) = head.split_once('(') else { return bad() };
        let Some((name, inner)) = inner.split_once(',').filter(|_| !head.contains('{')) else {
            return bad();
        };
        let inner = self.replace_variables(inner);
        let mut values: Vec<_> = inner.split(',').map(|value| value.trim().to_owned()).collect();
        if kind.starts_with("~SEQ") {
            let numbers: Option<Vec<i32>> = values.iter().map(|value| value.parse().ok()).collect();
            let (first, step, last) = match numbers.as_deref() {
                Some(&[last]) if last > 0 => (1, 1, last),
                Some(&[first, last]) => (first, if first <= last { 1 } else { -1 }, last),
                Some(&[first, step, last]) if step != 0 => (first, step, last),
                _ => return bad(),
            };
            let all = std::iter::successors(Some(first), |n| n.checked_add(step));
            let all = all.take_while(|n| if step > 0 { *n <= last } else { *n >= last });
            let is_hex = kind.trim() == "~SEQx";
            let text = |n: i32| if is_hex { format!("{n:x}") } else { n.to_string() };
            values = all.take(MAX_LINES + 1).map(text).collect();
        }
        for value in values {
            self.variables.insert(name.trim().to_owned(), value);
            self.read_line(at, body, depth + 1)?;
        }
        Ok(())
    }

    fn include(&mut self, at: &Place, pattern: &str) -> Result<(), Refusal> {
        let main = Path::new(&self.source.name);
        let path = locate(main, Path::new(&*at.file), pattern).display().to_string();
        self.used.includes += 1;
        if self.used.includes > MAX_INCLUDES || self.open_files.len() > MAX_DEPTH {
            let text = "there are more than 2,000 includes, or more than 16 within each other";
            return refuse(at, text);
        }
        let found = self.machine.list(&path);
        let is_optional = found.is_some() && pattern.contains(['*', '?', '[']);
        let found = found.unwrap_or_default();
        let is_copy = !main.starts_with(HOME) && host_of(main).is_none();
        if found.is_empty() && !is_optional && is_copy {
            let host = &self.source.host;
            self.notes.left_out(at, format!("there is no {path}. Copy the whole {HOME} of {host}"));
        } else if found.is_empty() && !is_optional {
            self.notes.mistake(at, format!("there is no {path}, so nothing is included"));
        }
        for name in found {
            if self.open_files.iter().any(|open| **open == name) {
                return refuse(at, format!("the includes form a loop: {name} is included again"));
            }
            let bytes = self.machine.read(&name);
            let bytes = bytes.or_else(|why| refuse(at, format!("cannot read {name}: {why}")))?;
            self.read_file(&name, &bytes)?;
        }
        Ok(())
    }
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// The name and the value in `$NAME=VALUE`.
fn definition(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.strip_prefix('$')?.split_once('=')?;
    (!name.is_empty() && name.chars().all(is_word)).then_some((name, value))
}

fn is_definition(line: &str) -> bool {
    let rest = line.strip_prefix('@').and_then(|rest| rest.split_once([' ', '\t']));
    definition(rest.map_or(line, |(_, rest)| rest.trim_start())).is_some()
}

/// Removes a comment, which `!` and `#` begin outside of double quotes. Also returns whether it began
/// after a backslash.
fn without_comment(line: &str) -> (String, bool) {
    let (mut is_quoted, mut chars) = (false, line.char_indices());
    let (end, was_protected) = loop {
        match chars.next() {
            None => break (line.len(), false),
            Some((at, '!' | '#')) if !is_quoted => break (at, false),
            Some((at, '\\')) => {
                if chars.next().is_some_and(|(_, next)| !is_quoted && matches!(next, '!' | '#')) {
                    break (at, true);
                }
            }
            Some((_, c)) => is_quoted ^= c == '"',
        }
    };
    (line[..end].trim_matches([' ', '\t', '\r']).to_owned(), was_protected)
}

/// Refuses the variables that are left in a line. They are not shown: the line may have a password.
fn check_variables(line: &str) -> Result<(), &'static str> {
    let mut names = line.split('$').skip(1).filter_map(|rest| rest.split(|c| !is_word(c)).next());
    if line.contains("${_") || names.any(|name| name == "_RANDOM") {
        return Err(
            "this line has a `${_…}` whose value only the running keepalived knows, such as `${_ENV …}` \
             or `${_RANDOM}`. Write the value itself",
        );
    }

    // Within quotes, keepalived passes it on as it is, usually to a shell.
    if line.split('"').step_by(2).any(|unquoted| unquoted.contains("${")) {
        return Err(
            "this line has a `${…}` that no line before it defines. Write the value itself. If the \
             file is a template, name the one that keepalived reads",
        );
    }
    Ok(())
}

/// Refuses characters with which keepalived does not understand a line as people read it.
fn check_characters(line: &str) -> Result<(), String> {
    // A password may consist of any bytes.
    let code = line.split("auth_pass ").next().unwrap_or_default();
    let mut unquoted = code.split('"').step_by(2);
    if let Some((_, found)) = unquoted.find_map(LookAlike::find) {
        return Err(format!(
            "this line has {found}, which keepalived does not understand either: {}",
            found.remedy()
        ));
    }
    let is_command = code.contains("script") || code.contains("notify");
    match code.chars().find_map(text::raw_byte).filter(|_| is_command) {
        Some(byte) => Err(format!("this line has the byte {byte:#04x}: save the file as UTF-8")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_this_host_are_not_read_for_another() {
        let own = Path::new("/etc/keepalived/keepalived.conf");
        let copy = Path::new("/root/hap1/keepalived.conf");
        let nested = Path::new("/root/hap1/conf.d/web.conf");
        for (main, from, pattern, expected) in [
            (own, own, "conf.d/*.conf", "/etc/keepalived/conf.d/*.conf"),
            (own, own, "/etc/ha/*.conf", "/etc/ha/*.conf"),
            (copy, copy, "conf.d/*.conf", "/root/hap1/conf.d/*.conf"),
            (copy, copy, "/etc/keepalived/conf.d/*.conf", "/root/hap1/conf.d/*.conf"),
            (copy, nested, "more.conf", "/root/hap1/conf.d/more.conf"),
            (copy, nested, "/etc/ha/*.conf", "/root/hap1/etc/ha/*.conf"),
        ] {
            assert_eq!(locate(main, from, pattern), Path::new(expected), "{pattern}");
        }
    }
}
