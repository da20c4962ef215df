//! `vipctl history` and `vipctl revert`: the files that vipd has replaced on this host.

use jiff::Timestamp;

use crate::api::client::Client;
use crate::api::output::History;
use crate::api::{EarlierFile, view};
use crate::cli::tools::RevertArgs;
use crate::cli::{Common, exit};

use super::apply::{apply_and_settle, parse_or_refuse};
use super::failure::Failure;
use super::terminal::{self, json, print};

/// Lists the files, or prints the one with this number.
pub(super) async fn history(common: &Common, number: Option<usize>) -> Result<u8, Failure> {
    let files = Client::new(common.socket()).replaced_files().await?;

    let text = match number {
        Some(number) => text_of(&files, number)?.to_owned(),
        None if common.json => json(&History::new(files, Timestamp::now())),
        None => view::history(&files, &terminal::view(common, true)),
    };
    print(text.as_bytes()).map(|()| exit::OK)
}

pub(super) async fn revert(common: &Common, args: &RevertArgs) -> Result<u8, Failure> {
    let files = Client::new(common.socket()).replaced_files().await?;
    let text = text_of(&files, args.number)?;

    if parse_or_refuse(common, &format!("file {}", args.number), text)?.is_none() {
        return Err(Failure::Other(
            "that file has mistakes, so nothing was changed. `vipctl history` with its number prints it"
                .to_owned(),
        ));
    }
    apply_and_settle(common, args.how, text, None).await
}

fn text_of(files: &[EarlierFile], number: usize) -> Result<&str, Failure> {
    let file = files.iter().find(|file| file.number == number);
    file.and_then(|file| file.text.as_deref()).ok_or_else(|| {
        Failure::Usage(format!(
            "there is no file {number}: this host keeps {}, which `vipctl history` lists",
            files.len()
        ))
    })
}
