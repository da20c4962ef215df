//! `vipctl replay`.

use std::io::{self, Write as _};
use std::path::Path;

use crate::cli::exit;
use crate::daemon::realtime::replay;

use super::failure::Failure;

/// Replays a trace. The exit status is 1 if this version acts differently.
pub(super) fn replay(file: &Path) -> Result<u8, Failure> {
    let replayed = replay::replay(file);
    let replayed = replayed.map_err(|e| Failure::Other(format!("{}: {e}", file.display())))?;
    let mut out = io::stdout().lock();
    let mut print = |line: String| writeln!(out, "{line}").map_err(Failure::Output);
    print(format!(
        "{} of {} (vipd {}): {} steps over {:.1} s, {} actions",
        file.display(),
        replayed.node,
        replayed.version,
        replayed.steps,
        replayed.span.as_secs_f64(),
        replayed.actions
    ))?;
    for d in &replayed.differences {
        print(format!("\nline {}, after {:.6} s: {}", d.line, d.after.as_secs_f64(), d.event))?;
        for (sign, actions) in [('-', &d.missing), ('+', &d.added)] {
            for action in actions {
                print(format!("  {sign} {action}"))?;
            }
        }
        if d.missing.is_empty() && d.added.is_empty() {
            print("  the same actions, in a different order or number".to_owned())?;
        }
    }
    if replayed.gap {
        print("\nthe trace is incomplete: nothing after the gap was compared".to_owned())?;
    }
    if replayed.differences.is_empty() {
        print("this version of vipd acts exactly as the recorded one did".to_owned())?;
        return Ok(exit::OK);
    }
    Ok(exit::FAILED)
}
