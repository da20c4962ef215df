//! Completes the names of the groups and nodes in this host's configuration.

use clap_complete::CompletionCandidate;
use vipd_formats::config::{self, Config};

use super::CONFIG_FILE;

fn of(names: impl Fn(&Config) -> Vec<String>) -> Vec<CompletionCandidate> {
    // Completion ignores errors in the file.
    let text = std::fs::read_to_string(CONFIG_FILE).unwrap_or_default();
    let config = config::parse(&text).ok();
    config.iter().flat_map(|(config, _)| names(config)).map(CompletionCandidate::new).collect()
}

pub(super) fn groups() -> Vec<CompletionCandidate> {
    of(|config| config.groups.iter().map(|group| group.name.clone()).collect())
}

pub(super) fn nodes() -> Vec<CompletionCandidate> {
    of(|config| config.nodes.iter().map(|node| node.name.clone()).collect())
}
