//! `vipctl events`.

use std::time::Duration;

use vipd_linux::state::events::{CAPACITY, EventQuery, Page};
use vipd_linux::system::image;

use crate::api::client::Client;
use crate::api::output::Event;
use crate::api::view;
use crate::cli::{Common, EventsArgs, exit};

use super::RETRY;
use super::failure::Failure;
use super::terminal::{json_line, print_error, print_text, stdout_color};

/// How long one request waits for events. vipd allows at most 30 s.
pub(super) const WAIT: Duration = Duration::from_secs(25);

pub(super) async fn events(common: &Common, args: &EventsArgs) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let group = args.group.as_deref();

    // Whoever has chosen a number knows that there may be more. One further event shows whether there are.
    let tells_of_more = args.limit == EventsArgs::USUAL_LIMIT && !common.json;
    let latest = EventQuery { after: None, limit: args.limit + usize::from(tells_of_more), group };
    let mut page = client.events(latest, Duration::ZERO).await?;
    let has_more = page.events.len() > args.limit;
    if has_more {
        page.events.remove(0);
    }

    show(&page, common)?;
    if has_more {
        let text =
            format!("these are the last {} events. To see all, add `-n {CAPACITY}`", args.limit);
        print_error(common, &text);
    }
    if args.follow { follow(&client, page.last, common, args).await } else { Ok(exit::OK) }
}

/// Shows all events after `last`. Continues when vipd is restarted.
async fn follow(
    client: &Client,
    last: u64,
    common: &Common,
    args: &EventsArgs,
) -> Result<u8, Failure> {
    let mut want = EventQuery { after: Some(last), limit: CAPACITY, group: args.group.as_deref() };
    let mut is_away = false;
    loop {
        match client.events(want, WAIT).await {
            Ok(page) => {
                is_away = false;
                want.after = Some(page.last);
                show(&page, common)?;
            }
            Err(e) => {
                if !is_away {
                    print_error(common, &format!("{e}\nwaiting until vipd answers again"));
                }
                is_away = true;
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

fn show(page: &Page, common: &Common) -> Result<(), Failure> {
    if page.missed > 0 {
        print_error(
            common,
            &format!(
                "{} events are not shown, because there were too many. See {} for them",
                page.missed,
                image::service_log()
            ),
        );
    }
    let zone = jiff::tz::TimeZone::system();
    let color = stdout_color(common.color);
    let line = |record| {
        if common.json {
            json_line(&Event::from(record))
        } else {
            view::event(record, &zone, color)
        }
    };
    print_text(common, &page.events.iter().map(line).collect::<String>())
}
