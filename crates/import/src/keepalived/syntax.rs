//! Splits lines into statements with words and blocks.

use std::net::IpAddr;

use crate::notes::Place;

use super::lines::Refusal;

/// The maximum depth of nested blocks; keepalived uses five.
const MAX_DEPTH: usize = 8;
/// The most instances of a host. The gate has room for twice as many.
const MAX_INSTANCES: usize = 2000;

/// A keyword with its values and its block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Statement {
    /// As it is written, without its block.
    pub(super) text: String,
    pub(super) words: Vec<String>,
    pub(super) has_block: bool,
    pub(super) block: Vec<Statement>,
    pub(super) at: Place,
    /// Whether it is within a block.
    pub(super) is_nested: bool,
    /// Whether further statements of that block follow.
    pub(super) is_followed: bool,
}

impl Statement {
    pub(super) fn key(&self) -> &str {
        self.word(0)
    }

    /// Returns a word, or an empty text if there is none.
    pub(super) fn word(&self, ix: usize) -> &str {
        self.words.get(ix).map_or("", String::as_str)
    }

    /// Returns the word after `name`.
    pub(super) fn word_after(&self, name: &str) -> Option<&str> {
        let at = self.words.iter().position(|word| word == name)?;
        self.words.get(at + 1).map(String::as_str)
    }

    /// The value of a switch, which is on if it has none.
    pub(super) fn is_on(&self) -> bool {
        !["false", "off", "no"].contains(&self.word(1))
    }
}

/// The number at the beginning of a word. For most settings, keepalived ignores the rest.
pub(super) fn number(word: &str) -> Option<i32> {
    let is_end = |(at, c): &(usize, char)| !(c.is_ascii_digit() || *at == 0 && "+-".contains(*c));
    word[..word.char_indices().find(is_end).map_or(word.len(), |(at, _)| at)].parse().ok()
}

/// A time in seconds, as milliseconds.
pub(super) fn milliseconds(word: &str) -> Option<u64> {
    let (whole, fraction) = word.split_once('.').unwrap_or((word, ""));
    let digits = format!("{whole}{fraction:0<3.3}");
    digits.parse().ok().filter(|ms| !word.is_empty() && *ms < 1 << 40)
}

/// The address of a host. keepalived ignores a prefix length or a range after it.
pub(super) fn host_address(word: &str) -> Option<IpAddr> {
    word.split(['/', '-']).next()?.parse().ok()
}

pub(super) fn parse(lines: Vec<(Place, String)>) -> Result<Vec<Statement>, Refusal> {
    let (mut top, mut open): (Vec<Statement>, Vec<Statement>) = (Vec::new(), Vec::new());
    let mut at = Place::default();
    for (place, line) in lines {
        if (&place.file, place.line) != (&at.file, at.line) {
            at = place;
        }
        for part in split_braces(&line) {
            at.nth += 1;
            let refuse = |why: &str| Err((at.clone(), why.to_owned()));
            let (is_nested, is_deep) = (!open.is_empty(), open.len() >= MAX_DEPTH);
            let block = open.last_mut().map_or(&mut top, |around| &mut around.block);
            match part {
                "{" if is_deep => {
                    return refuse("too many blocks are open (8 at most): is a `}` missing?");
                }
                "{" => match block.pop().filter(|last| !last.has_block) {
                    Some(last) => open.push(Statement { has_block: true, ..last }),
                    None => return refuse("this `{` follows no keyword"),
                },
                "}" => match open.pop() {
                    Some(mut done) => {
                        done.block.iter_mut().rev().skip(1).for_each(|s| s.is_followed = true);
                        open.last_mut().map_or(&mut top, |a| &mut a.block).push(done);
                    }
                    None => return refuse("this `}` closes no block"),
                },
                text => {
                    let (text, words, at) = (text.to_owned(), words(text), at.clone());
                    block.push(Statement { text, words, at, is_nested, ..Statement::default() });
                }
            }
        }
    }
    if let Some(last) = open.pop() {
        return Err((last.at, "this block is not closed: a `}` is missing".to_owned()));
    }
    match top.iter().filter(|s| s.key() == "vrrp_instance").nth(MAX_INSTANCES) {
        Some(extra) => Err((extra.at.clone(), "there are more than 2,000 instances".to_owned())),
        None => Ok(top),
    }
}

/// Splits a line at the braces that are not in quotes. Each brace is a part of its own.
fn split_braces(line: &str) -> Vec<&str> {
    let (mut parts, mut start, mut is_quoted) = (Vec::new(), 0, false);
    for (at, c) in line.char_indices() {
        is_quoted ^= c == '"';
        if !is_quoted && matches!(c, '{' | '}') {
            parts.extend([line[start..at].trim(), &line[at..=at]]);
            start = at + 1;
        }
    }
    parts.push(line[start..].trim());
    parts.retain(|part| !part.is_empty());
    parts
}

/// A word ends at white space and at a double quote. An unclosed quote ends the statement.
fn words(text: &str) -> Vec<String> {
    let (mut all, mut parts) = (Vec::new(), text.split('"'));
    while let Some(plain) = parts.next() {
        all.extend(plain.split_ascii_whitespace().map(str::to_owned));
        all.extend(parts.next().filter(|_| parts.clone().next().is_some()).map(str::to_owned));
    }
    all
}

/// Splits a command, or the statement around it. Both kinds of quotes count, and a backslash
/// protects the next character also within them. `None` if a quote is not closed.
pub(super) fn command_words(text: &str) -> Option<Vec<String>> {
    let (mut all, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (_, '\\') => word.get_or_insert_default().push(match chars.next()? {
                'n' => '\n',
                't' => '\t',
                other => other,
            }),
            (Some(end), c) if c == end => quote = None,
            (None, '"' | '\'') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None, c) if c.is_ascii_whitespace() => all.extend(word.take()),
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    all.extend(word);
    quote.is_none().then_some(all)
}
