//! How long the parts of an alert may be. They quote the output of other programs, which has no limit.

/// In bytes. A chat takes 2,000 characters.
pub(super) const LONGEST_MESSAGE: usize = 1500;
/// The first sentence, which becomes the subject of a mail, and the cause within it.
pub(super) const LONGEST_SUBJECT: usize = 400;
pub(super) const LONGEST_CAUSE: usize = 200;
/// Any paragraph.
pub(super) const LONGEST_PARAGRAPH: usize = 550;
/// What a message keeps free for its last lines, which count what is left out and say where to look.
const LAST_LINES: usize = 250;

const MARK: &str = "...";

/// A text of at most `longest` bytes, cut after a word if possible.
pub(super) fn shorten(text: &str, longest: usize) -> String {
    if text.len() <= longest {
        return text.to_owned();
    }

    let start = &text[..text.floor_char_boundary(longest.saturating_sub(MARK.len()))];
    let space = start.rfind(' ').filter(|at| *at > longest / 2);
    format!("{}{MARK}", &start[..space.unwrap_or(start.len())])
}

/// The paragraphs of a message.
#[derive(Debug, Default)]
pub(super) struct Paragraphs(Vec<String>);

impl Paragraphs {
    /// Adds a paragraph that must not be missing.
    pub(super) fn push(&mut self, text: &str) {
        let text = shorten(text, LONGEST_PARAGRAPH);
        self.0.push(if text.ends_with('.') { text } else { text + "." });
    }

    /// Adds a paragraph if there is room for it, and returns whether there was.
    pub(super) fn offer(&mut self, text: &str) -> bool {
        let used: usize = self.0.iter().map(|paragraph| paragraph.len() + "\n\n".len()).sum();
        let has_room = used + text.len().min(LONGEST_PARAGRAPH) + LAST_LINES <= LONGEST_MESSAGE;
        if has_room {
            self.push(text);
        }
        has_room
    }

    /// Goes on with a text that [`Self::split`] has returned.
    pub(super) fn join(headline: &str, details: &str) -> Self {
        let mut all = Self::default();
        all.push(headline);
        all.0.extend(details.split_terminator("\n\n").map(str::to_owned));
        all
    }

    /// The first paragraph, and the others.
    pub(super) fn split(self) -> (String, String) {
        let mut all = self.0.into_iter();
        (all.next().unwrap_or_default(), all.collect::<Vec<_>>().join("\n\n"))
    }

    pub(super) fn text(&self) -> String {
        shorten(&self.0.join("\n\n"), LONGEST_MESSAGE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_cut_only_if_it_is_too_long_and_never_within_a_character() {
        assert_eq!(shorten("check app fails", 15), "check app fails");
        assert_eq!(shorten("check app fails here", 15), "check app...");
        assert_eq!(shorten("a äääääääääääää", 16), "a äääää...");
    }
}
