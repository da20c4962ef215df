//! Explains the name of a condition or an event with its section of the manual.

/// The page that has a heading for each condition and each kind of event.
const MANUAL: &str = include_str!("../../docs/reference/conditions.md");

/// The section about `name` as plain text; `None` if there is none. `name` may be written as in the
/// status: `NO ANSWER`.
pub fn section(name: &str) -> Option<String> {
    let name = name.to_lowercase().replace(' ', "-");
    // The name of this state in vipd 0.1.0.
    let name = if name == "not-ready-yet" { "not-ready" } else { &name };
    let is_name = name.chars().all(|c| c.is_ascii_lowercase() || c == '-') && !name.is_empty();
    let heading = format!("\n### {name}\n");
    let (_, rest) = MANUAL.split_once(&heading).filter(|_| is_name)?;
    let end = rest.find("\n#").unwrap_or(rest.len());
    Some(format!("{name}\n\n{}\n", plain(rest[..end].trim())))
}

/// Removes Markdown: `[text](target)` and `**text**` become `text`.
fn plain(text: &str) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('[') {
        out += before;
        let link = after.split_once("](").and_then(|(words, rest)| {
            Some((words, rest.split_once(')')?.1)).filter(|_| !words.contains(']'))
        });
        if let Some((words, behind)) = link {
            out += words;
            rest = behind;
        } else {
            out.push('[');
            rest = after;
        }
    }
    out += rest;
    out.replace("**", "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_is_explained_in_plain_text() {
        let text = section("no-majority").expect("a section");
        assert!(text.starts_with("no-majority\n\nERROR. "), "{text}");
        assert!(!text.contains("**") && !text.contains("](") && !text.contains('#'), "{text}");
        assert_eq!(section("not ready yet").unwrap(), section("not-ready").unwrap());
        assert!(section("NO ANSWER").is_some());
        assert_eq!((section("nonsense"), section(""), section("The lease")), (None, None, None));
    }

    #[test]
    fn links_become_their_text() {
        assert_eq!(plain("see [a b](#c), [x] and **d**"), "see a b, [x] and d");
    }
}
