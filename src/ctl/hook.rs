//! `vipctl hook`.

use jiff::Timestamp;

use crate::api::client::Client;
use crate::api::output::{HookResult, Hooks};
use crate::api::view;
use crate::cli::{Common, HookArgs, exit};

use super::failure::Failure;
use super::terminal::{self, json_line, print};

/// Calls one hook, or shows all hooks.
pub(super) async fn hook(common: &Common, args: &HookArgs) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let Some(name) = &args.name else {
        let status = client.status().await?;
        let text = if common.json {
            json_line(&Hooks::new(&status, Timestamp::now()))
        } else {
            view::hooks(&status, &terminal::view(common, true))
        };
        print(text.as_bytes())?;
        return Ok(exit::OK);
    };
    let report = client.hook(name, args.group.as_deref(), &args.state).await?;
    let text = if common.json {
        json_line(&HookResult::new(&report, Timestamp::now()))
    } else {
        view::hook(&report)
    };
    print(text.as_bytes())?;
    Ok(if report.call.failed.is_some() { exit::FAILED } else { exit::OK })
}
