//! Shows what the benchmark is doing.

use std::io::{IsTerminal as _, Write as _};

use netns_tests::Stamp;

/// Writes to standard error: on a terminal one line that changes, elsewhere a line for each step.
pub(crate) struct Progress {
    began: Stamp,
}

impl Progress {
    pub(crate) fn start() -> Self {
        Self { began: Stamp::now() }
    }

    pub(crate) fn show(&self, what: &str) {
        let seconds = Stamp::now().since(self.began).as_secs();
        let line = format!("{}:{:02} {what}", seconds / 60, seconds % 60);
        let mut err = std::io::stderr();
        // An error of the terminal does not stop the benchmark.
        let _ =
            if err.is_terminal() { write!(err, "\r\x1b[K{line}") } else { writeln!(err, "{line}") };
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if std::io::stderr().is_terminal() {
            eprintln!();
        }
    }
}
