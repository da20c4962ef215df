//! `vipctl explain`: explains a group, a condition or an event.

use vipd_linux::system::image;

use crate::api::client::Client;
use crate::api::output::Explanation;
use crate::api::{manual, view as views};
use crate::cli::{Common, exit};
use jiff::Timestamp;

use super::failure::Failure;
use super::terminal::{json_line, print, print_text, view};

/// The manual is written for hosts with systemd.
const IN_CONTAINER: &str = "\nThis vipd runs in a container. Use your container runtime instead of \
    systemd\nto start it, stop it and read its log. To reload it, run `vipctl reload`.\n";

pub(super) async fn explain(common: &Common, name: &str) -> Result<u8, Failure> {
    let status = Client::new(common.socket()).status().await;
    let all = status.iter().flat_map(|status| std::iter::once(status).chain(&status.further));
    let names: Vec<_> = all.flat_map(|status| &status.groups).map(|g| g.name.clone()).collect();
    let name = match (name, names.as_slice()) {
        ("", [only]) => only,
        ("", _) => {
            status.map_err(Failure::Client)?;
            let names = names.join(", ");
            return Err(Failure::Usage(format!("name what to explain. The groups are: {names}")));
        }
        _ => name,
    };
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
    if let Some(mut text) = manual::section(name) {
        if image::is_inside() {
            text += IN_CONTAINER;
        }
        print_text(common, &text)?;
        return Ok(exit::OK);
    }
    // Without vipd, the names of the groups are unknown.
    status.map_err(Failure::Client)?;
    Err(Failure::Other(format!(
        "{name} is neither a group nor a name that the status shows. The groups are: {}",
        names.join(", ")
    )))
}
