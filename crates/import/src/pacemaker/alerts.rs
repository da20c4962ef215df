//! Converts alerts into hooks.

use roxmltree::Node;

use crate::notes::Notes;
use crate::plan::{Names, Plan, Table, time};

use super::xml::{Cib, children, milliseconds};

/// The kinds of alerts, with the events of vipd.
const KINDS: [(&str, &[&str]); 3] = [
    ("select_resources", &["active", "backup", "fault", "stop"]),
    ("select_fencing", &["fencing"]),
    ("select_nodes", &["peer"]),
];

pub(super) fn add<'a>(cib: &Cib<'a>, section: Node<'a, 'a>, plan: &mut Plan, notes: &mut Notes) {
    let mut names = Names::default();
    for alert in children(section, "alert") {
        let (id, at) = (alert.attribute("id").unwrap_or_default(), cib.place(alert));
        notes.enter(&at);
        notes.converted(&at, "alert");
        let select = children(alert, "select").next();
        let is_selected =
            |kind| select.is_none_or(|select| children(select, kind).next().is_some());
        let on: Vec<_> = KINDS
            .iter()
            .filter(|(kind, _)| is_selected(kind))
            .flat_map(|(_, on)| *on)
            .copied()
            .collect();
        let mut targets: Vec<_> = children(alert, "recipient").collect();
        if targets.is_empty() {
            targets.push(alert);
        }
        for target in targets {
            let mut values = |kind| {
                let mut own = cib.values(target, kind, notes);
                own.inherit(&cib.values(alert, kind, notes));
                own
            };
            let (mut meta, variables) = (values("meta_attributes"), values("instance_attributes"));
            let recipient = target.attribute("value").filter(|value| !value.is_empty());
            if on.is_empty() {
                let text = "it is only for attributes, which vipd does not have";
                notes.left_out(&at, format!("{id}: {text}"));
                continue;
            }
            for (name, at, _) in variables.iter() {
                notes.left_out(at, format!("{id}: vipd does not set the variable {name}. Set it in a script that calls the agent"));
            }
            let mut hook = Table::new(&at, id);
            hook.set("name", names.like(id));
            hook.set("run", Vec::from_iter(alert.attribute("path")));
            hook.set("user", "hacluster");
            hook.set("style", "pacemaker");
            hook.set("on", on.clone());
            hook.set_some("recipient", recipient);
            let timeout = meta.take("timeout", notes).and_then(|(_, value)| milliseconds(value));
            hook.set_some("timeout", timeout.map(|ms| time(ms.clamp(100, 3_600_000))));
            meta.report_rest(id, notes);
            plan.tables.push(("[[hook]]", hook));
        }
        let text = "the agent still runs as hacluster, and receives the name of a group as that of the resource. Keep both when you uninstall Pacemaker";
        notes.changed(&at, format!("{id}: {text}"));
    }
}
