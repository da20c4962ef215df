//! Lets a join that has failed be repeated with the same token.
//!
//! That token is used up as soon as it has fetched the key. But with the key comes the token for one
//! more attempt, which only this host knows. It is kept here, beside the first one, until the join succeeds.

use std::fs;
use std::path::Path;

use vipd_linux::state::durable;

use crate::daemon::rollout::joining::Token;

use super::failure::{Failure, cannot_write};

const FILE: &str = "/run/vipd-join";

/// Whether the last join on this host has not succeeded.
pub(super) fn exists() -> bool {
    Path::new(FILE).exists()
}

/// The token for the next attempt, if an earlier one has used the token that was `entered`.
pub(super) fn next_token(entered: &Token) -> Option<Token> {
    let text = fs::read_to_string(FILE).ok()?;
    let (first, next) = text.split_once('\n')?;
    if first.parse::<Token>().ok()? != *entered {
        return None;
    }
    next.parse().ok()
}

/// `next` is `None` if the other host has a release before 0.5.0.
pub(super) fn remember(entered: &Token, next: Option<&str>) -> Result<(), Failure> {
    let (path, text) = (Path::new(FILE), format!("{entered}\n{}", next.unwrap_or_default()));
    durable::replace(path, 0o600, text.as_bytes()).map_err(|error| cannot_write(path, &error))
}

pub(super) fn forget() {
    // The other host no longer accepts either token.
    let _ = fs::remove_file(FILE);
}
