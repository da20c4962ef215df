//! Reads files in any encoding that extends ASCII. Comments are often in such a one, and a password
//! must keep its bytes.

use vipd_formats::wire::text::{NotUtf8, bytes_without_mark, is_utf16};

/// A byte that is not UTF-8 becomes the character with this number added, which is for private use.
const RAW: u32 = 0x10_ff00;

/// The text of a file, without its byte order mark.
pub(super) fn decode(bytes: &[u8]) -> Result<String, String> {
    if is_utf16(bytes) {
        return Err(NotUtf8::Utf16.to_string());
    }
    if bytes.contains(&0) {
        return Err("it has a zero byte, so it is no text in UTF-8".to_owned());
    }
    let mut text = String::new();
    for part in bytes_without_mark(bytes).utf8_chunks() {
        text += part.valid();
        text.extend(
            part.invalid().iter().filter_map(|byte| char::from_u32(RAW + u32::from(*byte))),
        );
    }
    Ok(text)
}

/// The byte that a character of [`decode`] stands for, if it was not UTF-8.
pub(super) fn raw_byte(c: char) -> Option<u8> {
    u8::try_from(u32::from(c).checked_sub(RAW)?).ok()
}

/// The bytes that a text had in its file.
pub(super) fn encode(text: &str) -> Vec<u8> {
    let bytes = |c: char| raw_byte(c).map_or_else(|| c.to_string().into_bytes(), |byte| vec![byte]);
    text.chars().flat_map(bytes).collect()
}
