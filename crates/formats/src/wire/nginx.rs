//! The configuration files of nginx, and the titles of its processes.

use std::path::{Path, PathBuf};

use super::text::without_mark;

/// How deep the blocks of a file may be nested.
const MAX_NESTING: usize = 64;

/// A piece of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Statement {
    /// Words that end with `;`, without their quotes. There is at least one.
    Directive(Vec<String>),
    /// Words that begin a block. There is at least one.
    Open(Vec<String>),
    /// The end of a block.
    Close,
}

/// The line at which a file stops making sense.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadLine(pub usize);

/// Splits a file as nginx does. Blocks of Lua are left out.
///
/// # Errors
/// A quote, a statement or a block does not end, or ends without having begun.
pub fn statements(text: &str) -> Result<Vec<Statement>, BadLine> {
    let mut rest = without_mark(text);
    split(&mut rest).ok_or_else(|| {
        let read = text.strip_suffix(rest).unwrap_or_default();
        BadLine(read.matches('\n').count() + 1)
    })
}

fn split(rest: &mut &str) -> Option<Vec<Statement>> {
    let (mut found, mut words, mut nesting) = (Vec::new(), Vec::<String>::new(), 0_usize);
    loop {
        *rest = rest.trim_start_matches(is_space);
        let mut chars = rest.chars();
        let Some(first) = chars.next() else {
            return (words.is_empty() && nesting == 0).then_some(found);
        };

        let after = chars.as_str();
        *rest = match (first, words.first()) {
            ('#', _) => after_line(after),
            (';' | '{', None) | ('}', Some(_)) => return None,
            (';', _) => {
                found.push(Statement::Directive(std::mem::take(&mut words)));
                after
            }
            ('{', Some(name)) if name.ends_with("_by_lua_block") => {
                words.clear();
                after_lua(after)?
            }
            ('{', _) => {
                nesting = Some(nesting + 1).filter(|nesting| *nesting <= MAX_NESTING)?;
                found.push(Statement::Open(std::mem::take(&mut words)));
                after
            }
            ('}', None) => {
                nesting = nesting.checked_sub(1)?;
                found.push(Statement::Close);
                after
            }
            _ => {
                let (word, after) =
                    if matches!(first, '"' | '\'') { quoted(after, first)? } else { bare(rest)? };
                words.push(unescaped(word));
                after
            }
        };
    }
}

fn is_space(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\r' | '\n')
}

fn after_line(text: &str) -> &str {
    text.split_once('\n').map_or("", |(_, rest)| rest)
}

/// The text up to the closing quote, and the text after that.
fn quoted(text: &str, quote: char) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|c| {
        let is_end = c == quote && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    })
}

/// A word without quotes, and the text after it. `#`, `}` and the brace of `${name}` do not end it.
fn bare(text: &str) -> Option<(&str, &str)> {
    let (mut is_escaped, mut is_variable) = (false, false);
    let end = text.find(|c| {
        let is_end = !is_escaped && (is_space(c) || c == ';' || (c == '{' && !is_variable));
        is_variable = c == '$' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    })?;
    text.split_at_checked(end)
}

fn unescaped(word: &str) -> String {
    let mut plain = String::with_capacity(word.len());
    let mut chars = word.chars().peekable();
    while let Some(c) = chars.next() {
        let escaped = chars.next_if(|next| c == '\\' && matches!(next, '"' | '\'' | '\\'));
        plain.push(escaped.unwrap_or(c));
    }
    plain
}

/// The text after a block of Lua, in whose strings and comments braces do not count.
fn after_lua(mut text: &str) -> Option<&str> {
    let mut nesting = 1_usize;
    while nesting > 0 {
        let comment = text.strip_prefix("--");
        let mut chars = text.chars();
        text = if let Some((level, inside)) = long_bracket(comment.unwrap_or(text)) {
            inside.split_once(&format!("]{level}]"))?.1
        } else if let Some(comment) = comment {
            after_line(comment)
        } else {
            match chars.next()? {
                quote @ ('"' | '\'') => chars = quoted(chars.as_str(), quote)?.1.chars(),
                '{' => nesting += 1,
                '}' => nesting -= 1,
                _ => {}
            }
            chars.as_str()
        };
    }
    Some(text)
}

/// The equals signs of a `[==[` at the start of a text, and the text after it.
fn long_bracket(text: &str) -> Option<(&str, &str)> {
    let text = text.strip_prefix('[')?;
    let (level, rest) = text.split_at_checked(text.find(|c| c != '=')?)?;
    Some((level, rest.strip_prefix('[')?))
}

/// What a process of nginx does, by its title.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// It reads the files. It was started with this command.
    Master(String),
    /// It accepts clients. A worker that only finishes its connections after a reload has no role.
    Worker,
}

/// A master or a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// Its process id.
    pub id: u32,
    /// That of its parent.
    pub parent: u32,
    /// When it started, in ticks since the boot.
    pub start: u64,
    /// What it does.
    pub role: Role,
}

impl Process {
    /// Reads the files `stat` and `cmdline` of a process in /proc.
    pub fn parse(stat: &str, cmdline: &str) -> Option<Self> {
        let title = cmdline.split('\0').next()?.trim_end().strip_prefix("nginx: ")?;
        let role = match title {
            "worker process" => Role::Worker,
            _ => Role::Master(title.strip_prefix("master process ")?.to_owned()),
        };

        let id = stat.split(' ').next()?.parse().ok()?;
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        let parent = fields.nth(1)?.parse().ok()?;
        Some(Self { id, parent, start: fields.nth(17)?.parse().ok()?, role })
    }
}

/// The main file of an nginx that was started with this command. `None` if the path is relative to a
/// directory that only nginx knows.
pub fn main_file(command: &str) -> Option<PathBuf> {
    let value = |option: &str| {
        let mut words = command.split(' ');
        let mut last = None;
        while let Some(word) = words.next() {
            match word.strip_prefix(option) {
                Some("") => last = words.next(),
                Some(attached) => last = Some(attached),
                None => {}
            }
        }
        last.map(Path::new)
    };

    // The distributions build nginx with an absolute path. Other builds keep all below one directory.
    let program = Path::new(command.split(' ').next()?);
    let home = program.ancestors().nth(2).filter(|home| home.ends_with("nginx"));
    let usual = if home.is_some() { "conf/nginx.conf" } else { "/etc/nginx/nginx.conf" };

    let prefix = value("-p").or(home).unwrap_or(Path::new(""));
    Some(prefix.join(value("-c").unwrap_or(Path::new(usual)))).filter(|path| path.is_absolute())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> String {
        let show = |statement| match statement {
            Statement::Directive(words) => words.join("|") + ";",
            Statement::Open(words) => words.join("|") + "{",
            Statement::Close => "}".to_owned(),
        };
        statements(text).unwrap().into_iter().map(show).collect()
    }

    #[test]
    fn words_end_where_nginx_ends_them() {
        for (text, expected) in [
            ("\u{feff}a b\r\n  c; # d;\r\n", "a|b|c;"),
            ("a{b;}c {}", "a{b;}c{}"),
            ("a b#c # d\n e;", "a|b#c|e;"),
            (r#"a "b;{ #" 'c\'' "" \;d;"#, r"a|b;{ #|c'||\;d;"),
            (r#"a "~^\d{2}\\";"#, r"a|~^\d{2}\;"),
            ("a ${b}c d};", "a|${b}c|d};"),
            ("if ($a = 'b') { c; }", "if|($a|=|b|){c;}"),
            (
                "a_by_lua_block { t = {#u, '}'} -- it's }\n --[=[ ]] } ]=] v[w[1]] = [[}]] } b;",
                "b;",
            ),
        ] {
            assert_eq!(shown(text), expected, "{text}");
        }
    }

    #[test]
    fn a_broken_file_is_refused_with_its_line() {
        for text in ["a", "a b ", "a {", "}", ";", "a { b }", "a 'b;", "a_by_lua_block { {}"] {
            assert_eq!(statements(&format!("x;\n{text}")), Err(BadLine(2)), "{text}");
        }
        assert!(statements(&("a {".repeat(65) + &"}".repeat(65))).is_err());
    }

    #[test]
    fn a_worker_that_shuts_down_is_no_worker() {
        let stat = "7 (a) b) S 5 5 5 0 -1 4194624 1 0 0 0 0 0 0 0 20 0 1 0 4711 1 2";
        let worker = Process { id: 7, parent: 5, start: 4711, role: Role::Worker };
        assert_eq!(Process::parse(stat, "nginx: worker process  \0\0"), Some(worker));
        assert_eq!(Process::parse(stat, "nginx: worker process is shutting down\0"), None);
        assert_eq!(Process::parse(stat, "nginx: cache manager process\0"), None);
    }

    #[test]
    fn the_command_names_the_main_file() {
        for (command, expected) in [
            ("/usr/sbin/nginx -g daemon on; master_process on;", Some("/etc/nginx/nginx.conf")),
            ("nginx -p /srv", Some("/etc/nginx/nginx.conf")),
            ("nginx -c /a -c/b", Some("/b")),
            ("nginx -c a.conf -p /srv/", Some("/srv/a.conf")),
            ("nginx -c a.conf", None),
            ("/usr/local/nginx/sbin/nginx", Some("/usr/local/nginx/conf/nginx.conf")),
        ] {
            assert_eq!(main_file(command), expected.map(PathBuf::from), "{command}");
        }
    }
}
