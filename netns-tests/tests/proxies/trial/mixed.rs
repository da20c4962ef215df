//! Stories in which one host runs an earlier release. They must first build it, which takes minutes.

use netns_tests::{Result, guide};

use super::known::{passes_with, story};
use super::story::Disturbance::{CrashWithBrokenFile, Hang, LoseApplication};
use super::story::Feature::{AdminSocket, UncheckedServer};
use super::story::Proxy::Haproxy;
use super::story::Target::{All, Holder};

#[test]
fn proxies_fail_while_one_host_runs_d4c73ce() -> Result {
    let steps = [(Hang, Holder), (CrashWithBrokenFile, Holder), (LoseApplication, Holder)];
    passes_with(&story(Haproxy, &[AdminSocket], &steps), &[guide::old_package("d4c73ce")])
}

#[test]
fn proxies_fail_while_one_host_runs_a3777a1() -> Result {
    // The earlier release holds the address first, and says that it has no server.
    let steps = [(LoseApplication, All), (Hang, Holder), (Hang, Holder)];
    let story = story(Haproxy, &[AdminSocket, UncheckedServer], &steps);
    passes_with(&story, &[guide::old_package("a3777a1")])
}
