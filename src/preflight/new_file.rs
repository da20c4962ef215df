//! What a node has against a file that an operator is about to apply, and did not have against the one in
//! force.

use std::sync::Arc;

use futures_util::future::join_all;
use vipd_data::finding::Verdict;
use vipd_data::progress::Sign;
use vipd_formats::config::{Check, Config, Probe};
use vipd_linux::check::Prober;
use vipd_operations::rollout::file::Doubts;

use super::{Diagnosis, daemon_findings};

/// How many new checks are tried at most.
const MOST: usize = 32;

/// The doubts of this host, which is the node `me` of the file `new`.
pub(crate) async fn doubts(old: Arc<Config>, new: Arc<Config>, me: usize) -> Doubts {
    let Some(name) = new.nodes.get(me).map(|node| node.name.clone()) else {
        return Doubts::default();
    };
    let (before, after) = (old.on_host(&name), new.on_node(me));

    let is_new = |check: &&Check| before.checks.iter().all(|known| known.what != check.what);
    let new_checks = after.checks.iter().filter(|check| matches!(check.what, Probe::Http(_)));
    let redirects = join_all(new_checks.filter(is_new).take(MOST).map(redirect));

    let (redirects, warnings) = tokio::join!(redirects, new_warnings(old, new, &name));
    Doubts {
        refusals: redirects.into_iter().flatten().collect(),
        warnings: warnings.into_iter().map(Into::into).collect(),
    }
}

/// Says so if a check only gets a redirect to HTTPS.
async fn redirect(check: &Check) -> Option<String> {
    /// The other hosts wait for this answer.
    const LIMIT: std::time::Duration = std::time::Duration::from_secs(2);

    let mut prober = Prober::for_check(check);
    let found = prober.probe(check.timeout.min(LIMIT)).await.unwrap_or_else(|why| why.to_string());
    let is_redirected = prober.clues().sign == Some(Sign::Redirected);
    is_redirected.then(|| {
        format!("check {} would test nothing: {found}. {}", check.name, Check::AFTER_REDIRECT)
    })
}

async fn new_warnings(old: Arc<Config>, new: Arc<Config>, name: &str) -> Vec<Diagnosis> {
    let warnings = async |config: Arc<Config>| {
        let Some(me) = config.node_ix(name) else { return Vec::new() };
        let mut found = daemon_findings(config, me).await.unwrap_or_default();
        found.retain(|one| one.verdict == Verdict::Warning);
        found
    };

    let mut found = warnings(new).await;
    if !found.is_empty() {
        let known = warnings(old).await;
        found.retain(|one| !known.contains(one));
    }
    found
}
