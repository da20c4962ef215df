//! Reads the XML of a CIB: places, sets of values, scores and times.

use std::collections::BTreeMap;

use roxmltree::{Document, Node};
use vipd_formats::wire::text::LookAlike;

use crate::notes::{Notes, Place};

/// Pacemaker's `INFINITY`.
pub(super) const INFINITY: i64 = 1_000_000;
/// The maximum depth of elements. The parser needs stack for each.
const MAX_DEPTH: usize = 64;

/// Parses the text. An error has its line.
pub(super) fn parse(text: &str) -> Result<Document<'_>, (usize, String)> {
    let mut depth = 0_usize;
    for (line, tag) in
        (1..).zip(text.lines()).flat_map(|(n, line)| line.split('<').skip(1).map(move |t| (n, t)))
    {
        if tag.starts_with('/') {
            depth = depth.saturating_sub(1);
        } else if !tag.starts_with(['!', '?']) && !tag.trim_end().ends_with("/>") {
            depth += 1;
        }
        if depth > MAX_DEPTH {
            return Err((line, "the XML is nested too deeply for a CIB of Pacemaker".to_owned()));
        }
    }
    Document::parse(text).map_err(|error| {
        let line = usize::try_from(error.pos().row).unwrap_or(1);
        let why = match text.lines().nth(line.saturating_sub(1)).and_then(LookAlike::find) {
            Some((_, found)) => format!("this line has {found}: {}", found.remedy()),
            None => format!("this is no valid XML: {error}"),
        };
        (line, why)
    })
}

/// What is needed to read any part of the file.
pub(super) struct Cib<'a> {
    pub(super) file: Place,
    /// The offset of each line break.
    breaks: Vec<usize>,
    by_id: BTreeMap<&'a str, Node<'a, 'a>>,
}

impl<'a> Cib<'a> {
    pub(super) fn new(document: &'a Document<'a>, file: &Place) -> Self {
        let breaks = document.input_text().match_indices('\n').map(|(at, _)| at).collect();
        // The status section repeats the ids of resources.
        let named =
            document.descendants().rev().filter_map(|node| Some((node.attribute("id")?, node)));
        Self { file: file.clone(), breaks, by_id: named.collect() }
    }

    pub(super) fn place(&self, node: Node<'_, '_>) -> Place {
        let start = node.range().start;
        Place {
            line: self.breaks.partition_point(|at| *at < start) + 1,
            nth: start,
            ..self.file.clone()
        }
    }

    pub(super) fn find(&self, id: &str) -> Option<Node<'a, 'a>> {
        self.by_id.get(id).copied()
    }

    /// The element that `node` refers to, or itself.
    fn resolved(&self, node: Node<'a, 'a>) -> Node<'a, 'a> {
        node.attribute("id-ref").and_then(|id| self.find(id)).unwrap_or(node)
    }

    /// The values in all sets of one kind below `parent`. Of two with one name, the first counts.
    pub(super) fn values(
        &self,
        parent: Node<'a, 'a>,
        kind: &'static str,
        notes: &mut Notes,
    ) -> Values<'a> {
        let mut values = Values::default();
        for set in children(parent, kind).map(|set| self.resolved(set)) {
            if children(set, "rule").next().is_some() {
                let id = set.attribute("id").unwrap_or_default();
                notes.left_out(
                    &self.place(set),
                    format!("{id}: vipd has no values that depend on a rule"),
                );
                continue;
            }
            for pair in children(set, "nvpair") {
                let of = self.resolved(pair);
                let name = pair.attribute("name").or(of.attribute("name")).unwrap_or_default();
                let value = of.attribute("value").unwrap_or_default();
                values.0.entry(name).or_insert((self.place(pair), value));
            }
        }
        values
    }
}

pub(super) fn children<'a, 'i>(
    parent: Node<'a, 'i>,
    name: &'static str,
) -> impl Iterator<Item = Node<'a, 'i>> {
    parent.children().filter(move |child| child.has_tag_name(name))
}

/// Values by their names, each with its place.
#[derive(Clone, Debug, Default)]
pub(super) struct Values<'a>(BTreeMap<&'a str, (Place, &'a str)>);

impl<'a> Values<'a> {
    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        self.0.get(name).map(|(_, value)| *value)
    }

    /// Removes a value, and records that it is converted.
    pub(super) fn take(&mut self, name: &str, notes: &mut Notes) -> Option<(Place, &'a str)> {
        self.0.remove(name).inspect(|(at, _)| notes.converted(at, name))
    }

    /// Removes values, and records that they are not needed.
    pub(super) fn skip(&mut self, names: &str, notes: &mut Notes) {
        for (name, (at, _)) in names.split(' ').filter_map(|name| self.0.remove_entry(name)) {
            notes.not_needed(&at, name);
        }
    }

    /// Adds the values that it does not have.
    pub(super) fn inherit(&mut self, from: &Self) {
        for (name, value) in from.0.iter().take(100) {
            self.0.entry(name).or_insert_with(|| value.clone());
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&'a str, &Place, &'a str)> {
        self.0.iter().map(|(name, (at, value))| (*name, at, *value))
    }

    /// Reports the values that were not taken, without showing them: one may be a password.
    pub(super) fn report_rest(&self, of: &str, notes: &mut Notes) {
        for (name, at, _) in self.iter() {
            notes.changed(
                at,
                format!("{of}: vipd has no `{name}`, and works as if it were not set"),
            );
        }
    }
}

pub(super) fn is_true(value: &str) -> bool {
    ["true", "yes", "on", "y", "1"].iter().any(|word| word.eq_ignore_ascii_case(value))
}

pub(super) fn score(value: &str) -> i64 {
    match value {
        "INFINITY" | "+INFINITY" => INFINITY,
        "-INFINITY" => -INFINITY,
        number => number.parse().unwrap_or(0).clamp(-INFINITY, INFINITY),
    }
}

/// A time in milliseconds. Without a unit it is in seconds.
pub(super) fn milliseconds(value: &str) -> Option<u64> {
    let value = value.trim().trim_start_matches("PT").to_ascii_lowercase();
    let (number, unit) =
        value.split_at(value.find(|c: char| !c.is_ascii_digit()).unwrap_or(value.len()));
    let unit = match unit.trim() {
        "ms" | "msec" => 1,
        "" | "s" | "sec" => 1000,
        "m" | "min" => 60_000,
        "h" | "hr" => 3_600_000,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(unit)
}
