//! `vipctl status`.

mod wait;

use std::io::{self, IsTerminal as _};

use jiff::Zoned;
use vipd_data::status::Status;

use crate::api::client::Client;
use crate::api::view::{self, View};
use crate::cli::{Common, StatusArgs, exit};
use vipd_operations::verdict::{State, Summary};

use super::failure::Failure;
use super::terminal::{self, json, json_line, print, size};

pub(super) use wait::wait;

/// Moves the cursor home. Each line then ends with [`ERASE_LINE`], and the last is followed by
/// [`ERASE_REST`].
const HOME: &str = "\x1b[H";

const ERASE_LINE: &str = "\x1b[K";

const ERASE_REST: &str = "\x1b[J";

const CLEAR: &str = "\x1b[2J";

pub(super) async fn status(common: &Common, args: &StatusArgs) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let Some(period) = args.watch else {
        let mut status = client.status().await?;
        while Summary::is_starting(&status) {
            tokio::time::sleep(super::polling::PAUSE).await;
            status = client.status().await?;
        }
        let (text, state) = status_text(&status, common, args)?;
        print(text.as_bytes())?;
        return Ok(match state {
            State::Ok => exit::OK,
            State::Warning => exit::FAILED,
            State::NotServed => exit::NOT_SERVED,
        });
    };
    let is_screen = io::stdout().is_terminal() && !common.json;
    if is_screen {
        print(CLEAR.as_bytes())?;
    }
    loop {
        let text = match client.status().await {
            Ok(status) => status_text(&status, common, args)?.0,
            // The screen also shows when vipd comes back.
            Err(e) if is_screen => format!("{}\n\n{e}\n", Zoned::now().strftime("%H:%M:%S")),
            Err(e) => return Err(e.into()),
        };
        print(if is_screen { full_screen(&text) } else { text }.as_bytes())?;
        tokio::time::sleep(period).await;
    }
}

/// Formats a status, and returns the state for the exit status.
fn status_text(
    status: &Status,
    common: &Common,
    args: &StatusArgs,
) -> Result<(String, State), Failure> {
    let group = args.group.as_deref();
    let view = terminal::view(common, args.all);
    let Some(mut summary) = Summary::new(status, view.now.timestamp(), group) else {
        let all = std::iter::once(status).chain(&status.further);
        let names: Vec<_> = all.flat_map(|s| &s.groups).map(|g| g.name.as_str()).collect();
        let name = group.unwrap_or_default();
        return Err(Failure::Usage(format!(
            "there is no group {name}; the file has: {}",
            names.join(", ")
        )));
    };
    let state = summary.worst();
    if common.json {
        summary.detail = args.all.then(|| Box::new(status.clone()));
        let text = if args.watch.is_some() { json_line(&summary) } else { json(&summary) };
        return Ok((text, state));
    }
    let has_details = args.all || group.is_some();
    let height = view.height.filter(|_| !has_details);
    let mut text = view::overview(&summary, &View { height, ..view.clone() });
    if has_details {
        text.push('\n');
        text += &view::status(status, group, &view).unwrap_or_default();
    }
    Ok((text, state))
}

/// Cuts the text to the height of the screen, and draws it over the previous one without flicker.
fn full_screen(text: &str) -> String {
    let height = size().1.unwrap_or(usize::MAX).saturating_sub(1).max(1);
    let mut lines: Vec<_> = text.lines().take(height).collect();
    if text.lines().count() > height {
        lines.pop();
        lines.push("... the screen is too small for the rest");
    }
    let lines: String = lines.into_iter().flat_map(|l| [l, ERASE_LINE, "\n"]).collect();
    [HOME, &lines, ERASE_REST].concat()
}
