//! Checks `[watchdog]`.

use crate::config::Diagnostic;
use crate::config::sections::FileKeys;

pub(super) fn check(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let timeout = file.watchdog.as_ref().and_then(|w| w.timeout.given());
    if let Some(timeout) = timeout.filter(|t| t.value.subsec_nanos() != 0) {
        let d = timeout
            .error("a watchdog needs whole seconds")
            .label("not a whole number of seconds")
            .help(format!("write `\"{}s\"`", timeout.value.as_secs() + 1));
        found.push(d);
    }
}
