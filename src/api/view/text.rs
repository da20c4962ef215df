//! Formats coloured tables and paragraphs.

/// The style of a text. The words alone must say the same, because there may be no colours.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Tone {
    #[default]
    Plain,
    Good,
    Warn,
    Bad,
    Dim,
    Head,
}

impl Tone {
    const fn escape(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Good => "\x1b[1;32m",
            Self::Warn => "\x1b[33m",
            Self::Bad => "\x1b[1;31m",
            Self::Dim => "\x1b[2m",
            Self::Head => "\x1b[1m",
        }
    }

    /// This tone, or a warning if it is less severe.
    pub(super) const fn at_least_warn(self) -> Self {
        match self {
            Self::Bad => self,
            Self::Plain | Self::Good | Self::Warn | Self::Dim | Self::Head => Self::Warn,
        }
    }

    /// `text` in this tone.
    pub(super) fn paint(self, text: &str, color: bool) -> String {
        if !color || self == Self::Plain || text.is_empty() {
            return text.to_owned();
        }
        format!("{}{text}\x1b[0m", self.escape())
    }
}

/// One line of a cell.
#[derive(Clone, Debug, Default)]
pub(super) struct Line {
    pub(super) text: String,
    pub(super) tone: Tone,
}

impl Line {
    pub(super) fn new(text: impl Into<String>, tone: Tone) -> Self {
        Self { text: clean(&text.into()), tone }
    }
}

/// The lines of a cell.
pub(super) type Cell = Vec<Line>;

/// A cell of one line.
pub(super) fn cell(text: impl Into<String>, tone: Tone) -> Cell {
    vec![Line::new(text, tone)]
}

/// A row of a table.
#[derive(Clone, Debug, Default)]
pub(super) struct Row {
    pub(super) cells: Vec<Cell>,
    /// A heading and a long text. It is the table's last column if that is wide enough, else it
    /// goes below.
    pub(super) prose: Option<(&'static str, String)>,
    /// Further lines below the row.
    pub(super) below: Vec<Line>,
}

const GAP: usize = 2;
const INDENT: usize = 4;
/// A column of text is at least as wide as this.
const LEAST_PROSE: usize = 24;

/// Formats a table with the headings `heads`.
pub(super) fn table(heads: &[&str], rows: &[Row], width: usize, color: bool) -> String {
    let columns: Vec<usize> = heads
        .iter()
        .enumerate()
        .map(|(i, head)| {
            let cells = rows.iter().filter_map(|r| r.cells.get(i)).flatten();
            cells.map(|l| length(&l.text)).chain([head.len()]).max().unwrap_or(0)
        })
        .collect();
    let used: usize = columns.iter().map(|c| c + GAP).sum();
    let prose = rows.iter().find_map(|r| r.prose.as_ref()).map(|(head, _)| *head);
    let room = width.saturating_sub(used);
    let has_column = prose.is_some() && room >= LEAST_PROSE;
    let mut out = String::new();
    let title = heads.iter().copied().chain(prose.filter(|_| has_column));
    let title: Vec<Cell> = title.map(|h| cell(h, Tone::Head)).collect();
    put_row(&mut out, &title, &columns, color);
    for row in rows {
        let mut cells = row.cells.clone();
        if let Some((_, text)) = row.prose.as_ref().filter(|_| has_column) {
            cells.push(wrap(text, room).into_iter().map(|t| Line::new(t, Tone::Plain)).collect());
        }
        put_row(&mut out, &cells, &columns, color);
        if let Some((head, text)) = row.prose.as_ref().filter(|_| !has_column) {
            put_below(
                &mut out,
                &format!("{}: {text}", head.to_lowercase()),
                Tone::Plain,
                width,
                color,
            );
        }
        for line in &row.below {
            put_below(&mut out, &line.text, line.tone, width, color);
        }
    }
    out
}

fn put_row(out: &mut String, cells: &[Cell], columns: &[usize], color: bool) {
    let height = cells.iter().map(Vec::len).max().unwrap_or(0);
    for i in 0..height {
        let mut padding = 0;
        for (n, cell) in cells.iter().enumerate() {
            let line = cell.get(i).filter(|l| !l.text.is_empty());
            if let Some(line) = line {
                out.push_str(&" ".repeat(padding));
                out.push_str(&line.tone.paint(&line.text, color));
                padding = 0;
            }
            let taken = line.map_or(0, |l| length(&l.text));
            padding += columns.get(n).map_or(0, |c| c.saturating_sub(taken) + GAP);
        }
        out.push('\n');
    }
}

fn put_below(out: &mut String, text: &str, tone: Tone, width: usize, color: bool) {
    out.push_str(&indented(text, tone, INDENT, width, color));
}

/// Wraps and indents a paragraph.
pub(super) fn indented(text: &str, tone: Tone, indent: usize, width: usize, color: bool) -> String {
    let room = width.saturating_sub(indent).max(LEAST_PROSE);
    let margin = " ".repeat(indent);
    let lines = wrap(&clean(text), room);
    let mut out = String::new();
    for line in lines {
        out.extend([&*margin, &*tone.paint(&line, color), "\n"]);
    }
    out
}

/// Wraps at spaces. Longer words stay whole, so that they can be copied. So does a command in
/// backticks, if it fits into a line.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    let words: Vec<_> = text.split_whitespace().collect();
    let mut lines = vec![String::new()];
    for (at, word) in words.iter().enumerate() {
        let line = lines.last_mut().expect("there is one from the start");
        let needed = command_length(&words[at..]).filter(|command| *command <= width);
        if line.is_empty() {
            line.push_str(word);
        } else if length(line) + 1 + needed.unwrap_or_else(|| length(word)) <= width {
            line.push(' ');
            line.push_str(word);
        } else {
            lines.push((*word).to_owned());
        }
    }
    lines
}

/// The length of the command that the first word begins, if it has several words.
fn command_length(words: &[&str]) -> Option<usize> {
    let (first, rest) = words.split_first()?;
    first.trim_start_matches('(').strip_prefix('`').filter(|after| !after.contains('`'))?;
    let last = rest.iter().position(|word| word.contains('`'))?;
    Some(length(first) + rest[..=last].iter().map(|word| 1 + length(word)).sum::<usize>())
}

/// Breaks the lines that are longer than `width` at a space. The rest of a line begins below its
/// text, that is after the last gap of two spaces or more in the first half.
pub(crate) fn fold(text: &str, width: usize) -> String {
    let mut out = String::new();
    for line in text.split_inclusive('\n') {
        let (mut column, mut gap, mut margin) = (0, 0, 0);
        for (n, word) in line.split(' ').enumerate() {
            gap += usize::from(n > 0);
            if word.is_empty() {
                continue;
            }
            let length = visible(word.trim_end_matches('\n'));
            if (column == 0 || gap > 1) && column + gap <= width / 2 {
                margin = column + gap;
            } else if column > margin && column + gap + length > width {
                out.push('\n');
                (column, gap) = (0, margin);
            }
            out.extend([&" ".repeat(gap), word]);
            column += gap + length;
            gap = 0;
        }
    }
    out
}

/// How many columns a text takes, without the escape sequences for colours.
fn visible(text: &str) -> usize {
    let mut parts = text.split('\x1b');
    let first = parts.next().map_or(0, length);
    first
        + parts.map(|part| part.split_once('m').map_or(0, |(_, text)| length(text))).sum::<usize>()
}

/// Removes control characters, because names and reasons can come from other hosts.
pub(crate) fn clean(text: &str) -> String {
    text.replace(vipd_formats::wire::text::steers_terminal, " ")
}

fn length(text: &str) -> usize {
    text.chars().count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_wrapped_and_long_ones_stay_whole() {
        assert_eq!(wrap("a bb ccc", 4), ["a bb", "ccc"]);
        assert_eq!(wrap("see docs/operations.md#x", 5), ["see", "docs/operations.md#x"]);
        assert_eq!(wrap("", 5), [""]);
        assert_eq!(wrap("run `ip link` now", 10), ["run", "`ip link`", "now"]);
        assert_eq!(wrap("run `ip link` now", 8), ["run `ip", "link`", "now"]);
    }

    #[test]
    fn a_folded_line_continues_below_its_text() {
        assert_eq!(fold("one two three\n\n  four\n", 20), "one two three\n\n  four\n");
        assert_eq!(fold("one two three\n", 8), "one two\nthree\n");
        assert_eq!(fold("ERROR  vipd: does not run\n", 18), "ERROR  vipd: does\n       not run\n");
        assert_eq!(fold("   fix: start vipd\n", 12), "   fix:\n   start\n   vipd\n");
        assert_eq!(fold("\x1b[1;31mone\x1b[0m two", 7), "\x1b[1;31mone\x1b[0m two");
        assert_eq!(fold("incomprehensible  it is", 9), "incomprehensible\nit is");
    }

    #[test]
    fn control_characters_are_removed() {
        assert_eq!(cell("a\x1b[2J\nb", Tone::Plain)[0].text, "a [2J b");
        assert_eq!(clean("a\u{202e}b\u{2067}c, שלום"), "a b c, שלום");
    }

    #[test]
    fn long_text_goes_below_a_narrow_table() {
        let row = Row {
            cells: vec![cell("postgres", Tone::Plain), cell("Active", Tone::Good)],
            prose: Some(("WHY", "no advert from hap1 for 361 ms".into())),
            below: vec![],
        };
        assert_eq!(
            table(&["GROUP", "ROLE"], std::slice::from_ref(&row), 60, false),
            "GROUP     ROLE    WHY\npostgres  Active  no advert from hap1 for 361 ms\n"
        );
        assert_eq!(
            table(&["GROUP", "ROLE"], &[row], 36, true),
            "\x1b[1mGROUP\x1b[0m     \x1b[1mROLE\x1b[0m\n\
             postgres  \x1b[1;32mActive\x1b[0m\n    why: no advert from hap1 for 361\n    ms\n"
        );
    }
}
