//! Completes the names of groups and nodes. They come from the daemon, because only root may read the file.

use std::time::Duration;

use clap::{Arg, Command, CommandFactory as _, Parser as _};
use clap_complete::CompletionCandidate;
use clap_complete::engine::ArgValueCandidates;
use vipd_data::status::{GroupStatus, Status};

use crate::api::client::Client;
use crate::cli::Vipctl;

/// How long the user waits after a key press at most.
const LIMIT: Duration = Duration::from_secs(1);

/// The command line of `vipctl`, with names for the arguments that take a group or a node.
pub(super) fn command() -> Command {
    with_names(Vipctl::command())
}

fn with_names(command: Command) -> Command {
    let is_explain = command.get_name() == "explain";
    let complete = |arg: Arg| match arg.get_id().as_str() {
        "group" => arg.add(ArgValueCandidates::new(groups)),
        "name" if is_explain => arg.add(ArgValueCandidates::new(groups)),
        "node" | "host" | "old" | "names" => arg.add(ArgValueCandidates::new(nodes)),
        _ => arg,
    };
    command.mut_args(complete).mut_subcommands(with_names)
}

fn status() -> Option<Status> {
    let client = Client::new(Vipctl::try_parse_from(["vipctl", "status"]).ok()?.common.socket());
    let ask = async { tokio::time::timeout(LIMIT, client.status()).await.ok()?.ok() };
    super::runtime().ok()?.block_on(ask)
}

fn all_groups() -> impl Iterator<Item = GroupStatus> {
    status().into_iter().flat_map(|status| status.groups)
}

fn groups() -> Vec<CompletionCandidate> {
    all_groups().map(|group| CompletionCandidate::new(group.name)).collect()
}

fn nodes() -> Vec<CompletionCandidate> {
    let nodes = all_groups().take(1).flat_map(|group| group.candidates);
    nodes.map(|candidate| CompletionCandidate::new(candidate.node)).collect()
}
