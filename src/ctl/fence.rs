//! `vipctl fence` and `vipctl fence history`.

use std::time::Duration;

use vipd_data::message::Name;
use vipd_linux::state::events::{CAPACITY, EventQuery, Record};

use crate::api::client::Client;
use crate::api::output::Event;
use crate::api::{FenceOrder, view};
use crate::cli::{Common, FenceArgs, FenceCommand, exit};

use super::confirm;
use super::events::WAIT;
use super::failure::Failure;
use super::terminal::{confirmed, json_line, print, print_text, stdout_color};

pub(super) async fn fence(common: &Common, args: &FenceArgs) -> Result<u8, Failure> {
    match (&args.command, &args.node) {
        (Some(FenceCommand::History), _) => history(common).await,
        (Some(FenceCommand::Confirm { node, overrule, yes }), _) => {
            let order = if *overrule { FenceOrder::Overrule } else { FenceOrder::Confirm };
            confirm::confirm(common, node, order, *yes).await
        }
        (None, Some(node)) => cut(common, node, args.yes).await,
        (None, None) => Err(Failure::Other("name a node: see `vipctl fence --help`".to_owned())),
    }
}

async fn history(common: &Common) -> Result<u8, Failure> {
    let records = Client::new(common.socket()).fence_history().await?;
    let zone = jiff::tz::TimeZone::system();
    let color = stdout_color(common.color);
    if records.is_empty() && !common.json {
        print(b"this node knows of no fencing\n")?;
    }
    let line = |record| {
        if common.json {
            json_line(&Event::from(record))
        } else {
            view::event(record, &zone, color)
        }
    };
    print_text(common, &records.iter().map(line).collect::<String>())?;
    Ok(exit::OK)
}

/// Cuts the power of a node, and shows the progress until that has succeeded or failed.
async fn cut(common: &Common, node: &str, yes: bool) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let question = format!("This cuts the power of {node} at once. Continue?");
    if !yes && !confirmed(&question)? {
        return Err(Failure::Other("cancelled: nothing was fenced".to_owned()));
    }
    let latest = EventQuery { after: None, limit: 1, group: None };
    let mut after = client.events(latest, Duration::ZERO).await?.last;
    client.fence(node, FenceOrder::Off).await?;
    let zone = jiff::tz::TimeZone::system();
    let color = stdout_color(common.color);
    loop {
        let want = EventQuery { after: Some(after), limit: CAPACITY, group: None };
        let page = client.events(want, WAIT).await?;
        after = page.last;
        let about = |record: &&Record| {
            record.note.kind.is_fencing() && record.note.about.as_deref() == Some(node)
        };
        for record in page.events.iter().filter(about) {
            print_text(common, &view::event(record, &zone, color))?;
            if matches!(record.note.kind, Name::FenceDone | Name::FenceFoundOff | Name::FenceHeard)
            {
                return Ok(exit::OK);
            }
            if matches!(record.note.kind, Name::FenceFailed | Name::FenceRefused) {
                return Ok(exit::FAILED);
            }
        }
    }
}
