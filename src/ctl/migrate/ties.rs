//! Finds the units that systemd ties to keepalived. keepalived's own files do not show them.

use vipd_data::finding::Verdict;

use crate::api::output::Finding;
use crate::preflight::Diagnosis;

use super::units::{KEEPALIVED, properties};

/// The properties of keepalived's unit that name the units which stop with it.
const DEPENDENTS: &str = "RequiredBy,RequisiteOf,BoundBy,ConsistsOf,PropagatesStopTo";
/// Those that name the units with which it stops.
const WATCHED: &str = "Requires,Requisite,BindsTo,PartOf,StopPropagatedFrom";
/// Those that name the units which it only starts.
const STARTED: &str = "Wants,Upholds";

async fn services(relations: &str) -> Result<Vec<String>, String> {
    let shown = properties(KEEPALIVED, relations).await?;
    let names = shown.all().flat_map(|(_, units)| units.split_whitespace()).filter(|name| {
        matches!(name.rsplit('.').next(), Some("service" | "socket"))
            && !name.starts_with("systemd-")
    });
    let mut names: Vec<_> = names.map(str::to_owned).collect();
    names.sort();
    names.dedup();
    Ok(names)
}

/// What would stop working without keepalived. `force` accepts a lost failover, but no outage.
pub(super) async fn find(force: bool) -> Result<Vec<Finding>, String> {
    let mut found = Vec::new();
    for unit in services(DEPENDENTS).await? {
        let text = format!("{unit} depends on {KEEPALIVED}, so the migration would stop it");
        found.push(Diagnosis::bad("unit", text).fix(format!(
            "remove that line, which `systemctl cat {unit} {KEEPALIVED}` shows, and run `systemctl \
             daemon-reload`. Do that on every host"
        )));
    }

    let verdict = if force { Verdict::Warning } else { Verdict::Error };
    let watched = services(WATCHED).await?;
    for unit in &watched {
        let text = format!(
            "systemd stops keepalived when {unit} stops, which moves the address. That does not carry \
             over to vipd"
        );
        found.push(Diagnosis::new("unit", verdict, text).fix(format!(
            "let keepalived.conf on every host track a script `systemctl is-active {unit}`, unless a \
             check already tests it. Then add --force"
        )));
    }

    for unit in [watched, services(STARTED).await?].concat() {
        if properties(&unit, "UnitFileState").await?.get("UnitFileState") == "disabled" {
            let text = format!("keepalived starts {unit}, which would no longer start at boot");
            found.push(
                Diagnosis::new("unit", verdict, text).fix(format!("`systemctl enable {unit}`")),
            );
        }
    }
    Ok(found.into_iter().map(Finding::from).collect())
}
