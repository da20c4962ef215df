//! A story in which one host runs the last release.

use netns_tests::{Result, guide};

use super::known::{passes_with, story};
use super::story::Disturbance::{CrashWithBrokenFile, Hang, LoseApplication};
use super::story::Feature::{AdminSocket, UncheckedServer};
use super::story::Proxy::Haproxy;
use super::story::Target::{All, Holder};

#[test]
fn proxies_fail_while_one_host_runs_the_last_release() -> Result {
    // The last release holds the address first, and alone knows that it has no checked server.
    let steps = [(LoseApplication, All), (Hang, Holder), (CrashWithBrokenFile, Holder)];
    let story = story(Haproxy, &[AdminSocket, UncheckedServer], &steps);
    passes_with(&story, &[guide::old_package(guide::LAST_RELEASE)])
}
