//! `vipctl explain`: explains a group, a condition or an event.

use crate::api::client::{Client, ClientError};
use crate::api::output::Explanation;
use crate::api::{manual, view as views};
use crate::cli::{Common, exit};
use jiff::Timestamp;

use super::failure::Failure;
use super::terminal::{json_line, print, print_text, view};

pub(super) async fn explain(common: &Common, name: &str) -> Result<u8, Failure> {
    let status = Client::new(common.socket()).status().await;
    let group = status.as_ref().ok().and_then(|status| {
        let all = std::iter::once(status).chain(&status.further);
        all.flat_map(|s| s.groups.iter().map(move |g| (s, g))).find(|(_, g)| g.name == name)
    });
    if let Some((status, group)) = group {
        let text = if common.json {
            json_line(&Explanation::new(status, group, Timestamp::now()))
        } else {
            views::explain(status, name, &view(common, true)).unwrap_or_default()
        };
        print(text.as_bytes())?;
        return Ok(exit::OK);
    }
    if let Some(text) = manual::section(name) {
        print_text(common, &crate::io::system::image::advice(text))?;
        return Ok(exit::OK);
    }
    // Without vipd, the names of the groups are unknown.
    status.map_err(|e: ClientError| Failure::Client(e)).and_then(|status| {
        let names: Vec<_> = status.groups.iter().map(|g| g.name.as_str()).collect();
        Err(Failure::Other(format!(
            "{name} is neither a group nor a name that the status shows. The groups are: {}",
            names.join(", ")
        )))
    })
}
