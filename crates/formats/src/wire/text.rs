//! Text as editors and web pages leave it: with a byte order mark, in another encoding, or with
//! characters that only look like a quote or a space.

use std::fmt;

/// What editors on Windows put at the start of a file.
pub const BYTE_ORDER_MARK: &str = "\u{feff}";

/// The bytes of a file without it.
pub fn bytes_without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(bytes)
}

/// A text without the byte order mark at its beginning.
pub fn without_mark(text: &str) -> &str {
    text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text)
}

/// Whether a terminal would obey a character instead of showing it. Some reverse the text that follows.
pub fn steers_terminal(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A character that is invisible, or is easily taken for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LookAlike {
    character: char,
    name: &'static str,
    /// What was probably meant; empty for an invisible character.
    pub meant: &'static str,
}

impl LookAlike {
    /// `None` for any other character.
    pub fn new(character: char) -> Option<Self> {
        let (name, meant) = match character {
            '\u{201c}'..='\u{201f}' | '«' | '»' | '\u{ff02}' => ("a curly quote", "\""),
            '\u{2018}'..='\u{201b}' => ("a curly quote", "'"),
            '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", " "),
            '\u{2000}'..='\u{200a}' | '\u{3000}' => ("a typographic space", " "),
            '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", "-"),
            '\u{feff}' => ("a byte order mark", ""),
            '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' => ("an invisible character", ""),
            _ => return None,
        };
        Some(Self { character, name, meant })
    }

    /// The first one in a text, with its offset.
    pub fn find(text: &str) -> Option<(usize, Self)> {
        text.char_indices().find_map(|(at, character)| Some((at, Self::new(character)?)))
    }

    /// Its length in bytes.
    pub fn length(self) -> usize {
        self.character.len_utf8()
    }

    /// What to do about it.
    pub fn remedy(self) -> String {
        match self.meant {
            "" => "delete it".to_owned(),
            " " => "replace it by an ordinary space".to_owned(),
            meant => format!("replace it by {meant}"),
        }
    }
}

impl fmt::Display for LookAlike {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (U+{:04X})", self.name, u32::from(self.character))
    }
}

/// Why bytes are no text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotUtf8 {
    /// They begin with the byte order mark of UTF-16.
    #[error("it is in UTF-16, as its byte order mark says: save it as UTF-8")]
    Utf16,
    /// They contain this byte, probably a letter of another encoding.
    #[error("line {line} has the byte {byte:#04x}, which is not UTF-8: save the file as UTF-8")]
    Byte {
        /// The line, from 1.
        line: usize,
        /// The first such byte.
        byte: u8,
    },
}

/// Whether a file begins with the byte order mark of UTF-16.
pub fn is_utf16(bytes: &[u8]) -> bool {
    matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
}

/// Takes the content of a file as text.
///
/// # Errors
/// It is not in UTF-8.
pub fn decode(bytes: Vec<u8>) -> Result<String, NotUtf8> {
    String::from_utf8(bytes).map_err(|error| {
        let (good, bad) = error.as_bytes().split_at(error.utf8_error().valid_up_to());
        if is_utf16(error.as_bytes()) {
            return NotUtf8::Utf16;
        }
        let line = good.split(|byte| *byte == b'\n').count();
        NotUtf8::Byte { line, byte: bad.first().copied().unwrap_or_default() }
    })
}
