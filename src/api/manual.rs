//! Explains a condition, an event or a term in the words of the manual.

use crate::cli::MANUAL;

/// The page that has a heading for each condition and each kind of event.
const CONDITIONS: &str = include_str!("../../docs/reference/conditions.md");
/// The page that has the table of terms.
const CONCEPTS: &str = include_str!("../../docs/guides/concepts.md");

/// What the manual says about `name`, as plain text; `None` if it says nothing. `name` may be
/// written as in the status: `NO ANSWER`.
pub fn section(name: &str) -> Option<String> {
    let name = name.to_lowercase().replace(' ', "-");
    let is_name = name.chars().all(|c| c.is_ascii_lowercase() || c == '-') && !name.is_empty();
    if !is_name {
        return None;
    }

    let text = condition(&name).or_else(|| term(&name))?;
    Some(format!("{name}\n\n{text}\n"))
}

fn condition(name: &str) -> Option<String> {
    let (_, rest) = CONDITIONS.split_once(&format!("\n### {name}\n"))?;
    let end = rest.find("\n#").unwrap_or(rest.len());
    Some(plain(rest[..end].trim()))
}

fn term(name: &str) -> Option<String> {
    let (_, rest) = CONCEPTS.split_once(&format!("\n| **{}** | ", name.replace('-', " ")))?;
    let (meaning, _) = rest.split_once(" |\n")?;
    Some(format!("This means {meaning}.\n\nAll terms: {MANUAL}/concepts.md#terms"))
}

/// Removes Markdown. A link becomes its text, and a list below says where each one leads.
fn plain(text: &str) -> String {
    let mut out = String::new();
    let mut places = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("](") {
        let Some((before, words)) = before.rsplit_once('[') else { break };
        let Some((target, after)) = after.split_once(')') else { break };
        out.extend([before, words]);
        places.push(format!("{}: {}", words.replace('\n', " "), place(target)));
        rest = after;
    }
    out += rest;

    if !places.is_empty() {
        out.extend(["\n\nSee also:\n  ", &places.join("\n  ")]);
    }
    out.replace("**", "")
}

/// Where an operator finds the target of a link in `conditions.md`.
fn place(target: &str) -> String {
    if target.starts_with('#') {
        return format!("{MANUAL}/conditions.md{target}");
    }
    let page = target.rsplit('/').next().unwrap_or(target);
    format!("{MANUAL}/{page}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_is_explained_in_plain_text() {
        let text = section("no-majority").expect("a section");
        assert!(text.starts_with("no-majority\n\nERROR. "), "{text}");
        assert!(!text.contains("**") && !text.contains("](") && !text.contains("\n#"), "{text}");
        assert!(section("NO ANSWER").is_some());
        assert_eq!((section("nonsense"), section(""), section("The lease")), (None, None, None));
    }

    #[test]
    fn a_term_is_explained() {
        assert!(section("gate").unwrap().contains("a filter in the kernel"));
        assert!(section("cluster key").unwrap().contains("/etc/vipd/secret"));
    }

    #[test]
    fn links_become_their_text_and_name_their_place() {
        assert_eq!(
            plain("see [x], [a b](#c) and **[Firewall](../guides/install.md#firewall)**"),
            "see [x], a b and Firewall\n\nSee also:\n  a b: /usr/share/doc/vipd/conditions.md#c\n  \
             Firewall: /usr/share/doc/vipd/install.md#firewall"
        );
    }
}
