//! Lets a join that has failed be repeated with the same token.
//!
//! That token is used up as soon as it has fetched the keys. But with them comes a token for the next
//! attempt, which fetches no keys. So this host keeps both in memory, for root only, until it has joined.

use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use vipd_linux::state::durable;
use vipd_linux::system::image;
use zeroize::Zeroizing;

use crate::daemon::rollout::joining::{Token, Welcome};

use super::failure::{Failure, cannot_write};

/// In a container, `/run` itself is read-only.
fn path() -> &'static Path {
    Path::new(image::choose("/run/vipd-join", "/run/vipd/join"))
}

/// What an attempt has got. It has no `Debug`, because it is secret.
#[derive(Serialize, Deserialize)]
pub(super) struct Attempt {
    /// The token that the operator has entered.
    entered: String,
    next_token: String,
    paths: Vec<PathBuf>,
    secrets: Vec<Vec<u8>>,
}

impl Attempt {
    /// The last attempt, if it has used the token that was `entered`.
    pub(super) fn with(entered: &Token) -> Option<Self> {
        let last: Self = serde_json::from_slice(&fs::read(path()).ok()?).ok()?;
        (last.entered == entered.to_string()).then_some(last)
    }

    pub(super) fn next_token(&self) -> Option<Token> {
        self.next_token.parse().ok()
    }

    /// Puts the secret files into the welcome of a later attempt, and returns their contents.
    pub(super) fn complete(self, welcome: &mut Welcome) -> Vec<Zeroizing<Vec<u8>>> {
        welcome.secrets = self.paths;
        self.secrets.into_iter().map(Zeroizing::new).collect()
    }
}

/// Whether the last join on this host has not succeeded.
pub(super) fn exists() -> bool {
    path().exists()
}

pub(super) fn remember(
    entered: &Token,
    welcome: &Welcome,
    secrets: &[Zeroizing<Vec<u8>>],
) -> Result<(), Failure> {
    let Some(next_token) = welcome.next_token.clone() else { return Ok(()) };
    let attempt = Attempt {
        entered: entered.to_string(),
        next_token,
        paths: welcome.secrets.clone(),
        secrets: secrets.iter().map(|secret| secret.to_vec()).collect(),
    };

    let bytes = serde_json::to_vec(&attempt).unwrap_or_default();
    durable::replace(path(), 0o600, &bytes).map_err(|error| cannot_write(path(), &error))
}

pub(super) fn forget() {
    // Otherwise the next boot removes it.
    let _ = fs::remove_file(path());
}
