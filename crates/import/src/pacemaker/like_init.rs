//! Gives an imported cluster what `vipctl init` would have written: a check for a hang, and `graceful`.

use vipd_formats::config::{self, Product, Run};

use crate::notes::Notes;
use crate::plan::{Names, Plan, Table};
use crate::write;

const GRACEFUL: &str = "30s";

pub(super) fn complete(plan: &mut Plan, notes: &mut Notes) {
    // What vipd would refuse is reported later.
    let Ok((config, _)) = config::parse(&write::render(plan).0) else { return };

    let mut names = Names::default();
    config.checks.iter().for_each(|check| drop(names.like(&check.name)));

    let mut checks = Vec::new();
    let tables = plan.tables.iter_mut().filter(|(header, _)| *header == "[[group]]");
    for ((_, table), group) in tables.zip(&config.groups) {
        let Some((proxy, unit)) = group.proxy.as_ref().and_then(|p| Some((p, p.unit()?))) else {
            continue;
        };
        if !is_tcp_proxy(proxy.product()) {
            continue;
        }

        let mut check = Table::new(&table.at, unit);
        check.set("name", names.like(&format!("{}-progress", group.name)));
        check.set("progress", unit);
        check.limit("groups", vec![&group.name], config.groups.len());
        checks.push(("[[check]]", check));
        notes.changed(&table.at, without_port(&group.name, unit));

        if config.should_drain(group) {
            table.set("graceful", GRACEFUL);
        } else if proxy.run == Run::Active {
            let may_drain = config.nodes.iter().all(|node| node.fence.is_empty());
            notes.changed(&table.at, only_on_holder(&group.name, unit, may_drain));
        }
    }

    let last =
        plan.tables.iter().rposition(|(header, _)| ["[[group]]", "[[check]]"].contains(header));
    let end = last.map_or(0, |last| last + 1);
    plan.tables.splice(end..end, checks);
}

fn is_tcp_proxy(product: Product) -> bool {
    !matches!(product, Product::Dns | Product::Database | Product::Unknown)
}

/// Only a host that runs the proxy could tell its ports.
fn without_port(group: &str, unit: &str) -> String {
    format!(
        "{group}: a `progress` check finds a hang of {unit}. To find a closed port, too, add a line \
         such as `port = 443` to it, with the port of your clients"
    )
}

fn only_on_holder(group: &str, unit: &str, may_drain: bool) -> String {
    let (cost, remedy) = if may_drain {
        (" and a reboot cuts their connections", format!(", add `graceful = \"{GRACEFUL}\"`"))
    } else {
        ("", String::new())
    };
    format!(
        "{group}: {unit} runs only on the holder, as with Pacemaker, so clients wait for its start \
         in each move{cost}. If it listens on all addresses, remove `run` from its `proxy`{remedy} \
         and enable the unit on every host, before you first start vipd"
    )
}
