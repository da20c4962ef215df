//! The checks that have `effect = "require"` only while a host runs keepalived.
//!
//! A keepalived with `nopreempt` or `preempt_delay` replaces a holder at once only if that leaves. Among
//! hosts with vipd, it is enough to give way, and one of them still serves if the check times out on all.

use vipd_formats::config::{self, Config};
use vipd_import::REQUIRED_FOR_NOW;

use crate::api::client::Client;
use crate::cli::Common;
use crate::cli::tools::MigrateArgs;
use crate::ctl::failure::Failure;

use super::change::{apply_quietly, installed, is_wanted};
use super::say;

/// Keeps the place of [`REQUIRED_FOR_NOW`] while all hosts run vipd.
const PLACE: &str =
    "# This script used to stop keepalived. `vipctl migrate --undo` looks for this line.\n";
const NO_LONGER_REQUIRED: &str = "\nThe scripts that used to stop keepalived no longer need `effect = \"require\"`. \
    Without it, one host still serves if they fail or time out on all hosts. Keep it if such a host must not \
    serve, as the replica of a database.\n";
pub(super) const REQUIRED_AGAIN: &str = "The scripts that used to stop keepalived first get `effect = \"require\"` \
    back on all hosts, so that keepalived replaces a vipd on which they fail.\n";

/// For `--finish`: lets all hosts load a file without that effect.
pub(super) async fn loosen(common: &Common, args: &MigrateArgs) -> Result<(), Failure> {
    let (_, text) = installed()?;
    let Some(changed) = swapped(&text, REQUIRED_FOR_NOW, PLACE) else { return Ok(()) };

    say(common, NO_LONGER_REQUIRED);
    if !is_wanted(args, "Take it out?")? {
        return Ok(());
    }

    apply_quietly(&Client::new(common.socket()), &text, &changed).await.map_err(|why| {
        Failure::Other(format!(
            "that is still in force, so nobody serves if such a script is slow on all hosts: {why}\nRepair \
             that, and repeat this command"
        ))
    })?;
    say(common, "It was taken out on all hosts.\n");
    Ok(())
}

/// For `--undo`: what the file means with that effect again. `None` if it lacks none, or if somebody
/// has given such a check another effect.
pub(super) fn tightened(text: &str) -> Option<Config> {
    Some(config::parse(&swapped(text, PLACE, REQUIRED_FOR_NOW)?).ok()?.0)
}

/// For `--undo`: lets all hosts load the file with that effect. The way back does not depend on it.
pub(super) async fn tighten(common: &Common) {
    // The end of the lease may have changed the file.
    let Ok((_, text)) = installed() else { return };
    let Some(changed) = swapped(&text, PLACE, REQUIRED_FOR_NOW) else { return };

    let outcome = match apply_quietly(&Client::new(common.socket()), &text, &changed).await {
        Ok(()) => "The scripts that used to stop keepalived have `effect = \"require\"` again.\n"
            .to_owned(),
        Err(why) => format!(
            "warning: the scripts that used to stop keepalived did not get `effect = \"require\"` back: {why}. \
             So keepalived may not replace a vipd on which they fail. Take the other hosts back soon.\n"
        ),
    };
    say(common, &outcome);
}

/// The text with `new` in place of each line `old`; `None` if it has none.
fn swapped(text: &str, old: &str, new: &str) -> Option<String> {
    let lines = text.split_inclusive('\n');
    let changed: String =
        lines.map(|line| if line.trim() == old.trim() { new } else { line }).collect();
    (changed != text).then_some(changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_effect_comes_back_unless_the_check_has_got_another() {
        let start = "cluster = { name = 'lb' }\n[[node]]\nname = 'lb1'\naddress = '192.0.2.1'
            [[group]]\nname = 'web'\nvrid = 85\naddresses = ['192.0.2.85/24']
            [[check]]\nrun = ['/bin/true']\n";
        let migrated = format!("{start}{REQUIRED_FOR_NOW}");
        let finished = swapped(&migrated, REQUIRED_FOR_NOW, PLACE).unwrap();

        assert_eq!(swapped(&finished, PLACE, REQUIRED_FOR_NOW).unwrap(), migrated);
        assert_eq!(tightened(&finished), Some(config::parse(&migrated).unwrap().0));
        assert!(tightened(&migrated).is_none());
        assert!(tightened(&format!("{finished}effect = 'warn'\n")).is_none());
    }
}
