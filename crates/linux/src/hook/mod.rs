//! Calls hooks: scripts and webhooks, each with a time limit.

mod post;
mod script;

pub use post::{Post, post};
pub(crate) use script::run_until_killed;
pub use script::{Script, Trusted, check_script, run};

use vipd_formats::config::without_secrets;

/// How much of a call's output is kept, in bytes and in lines.
const MAX_OUTPUT: usize = 4096;
const MAX_LINES: usize = 20;

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Why it failed, in words.
    pub result: Result<(), String>,
    /// The end of the script's output, or of the server's answer.
    pub output: String,
    /// Whether the script ran or the server was asked at all.
    pub called: bool,
    /// The status with which a script has ended by itself.
    pub exit_code: Option<i32>,
}

impl Outcome {
    /// A call that could not be made.
    pub fn failed(why: impl Into<String>) -> Self {
        Self { result: Err(why.into()), output: String::new(), called: false, exit_code: None }
    }
}

/// Keeps the end of a stream of bytes.
#[derive(Debug, Default)]
struct Tail(Vec<u8>);

impl Tail {
    fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
        let excess = self.0.len().saturating_sub(MAX_OUTPUT);
        self.0.drain(..excess);
    }

    /// The last lines, without control characters and secrets.
    fn text(&self) -> String {
        let all = String::from_utf8_lossy(&self.0);
        let clean = |line: &str| {
            let kept = line.chars().map(|c| if c == '\t' { ' ' } else { c });
            kept.filter(|c| !c.is_control()).collect::<String>().trim_end().to_owned()
        };
        let lines: Vec<_> = all.lines().map(clean).filter(|line| !line.is_empty()).collect();
        without_secrets(&lines[lines.len().saturating_sub(MAX_LINES)..].join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_are_kept_without_control_characters() {
        let mut tail = Tail::default();
        for n in 0..5000 {
            tail.push(format!("line {n}\x1b[31m\r\n\n").as_bytes());
        }
        assert!(tail.0.len() <= MAX_OUTPUT);
        let text = tail.text();
        assert_eq!(text.lines().count(), MAX_LINES);
        assert!(text.ends_with("line 4999[31m"), "{text}");
        tail.push(b"\xff\xfe");
        assert!(tail.text().ends_with("\u{fffd}\u{fffd}"));
    }
}
