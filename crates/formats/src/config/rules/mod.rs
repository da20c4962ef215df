//! Compares values with each other, to find mistakes that no single key shows.

mod addresses;
mod affinity;
mod checks;
mod fence;
mod group;
mod hooks;
mod ineffective;
mod nodes;
pub(super) mod patience;
mod proxy;
mod reach;
mod routing;
mod sessions;
mod voters;
mod watchdog;

use crate::config::sections::FileKeys;
use crate::config::sections::check::CheckKeys;
use crate::config::sections::group::GroupKeys;
use crate::config::value::At;
use crate::config::{Diagnostic, Span};

pub use nodes::same_host;
pub(super) use nodes::{assign, overrides, short};
pub(super) use voters::safety;

/// Runs all comparisons.
pub(super) fn check(file: &FileKeys) -> Vec<Diagnostic> {
    let mut found = Vec::new();
    nodes::check(file, &mut found);
    nodes::limits(file, &mut found);
    voters::check(file, &mut found);
    fence::check(file, &mut found);
    sessions::check(file, &mut found);
    watchdog::check(file, &mut found);
    patience::check(file, &mut found);
    reach::check(file, &mut found);
    for group in &file.groups {
        voters::group(file, group, &mut found);
        fence::group(file, group, &mut found);
        group::check(file, group, &mut found);
        addresses::check(file, group, &mut found);
        proxy::check(group, &mut found);
        routing::check(group, &mut found);
    }
    group::between(&file.groups, &mut found);
    affinity::check(file, &mut found);
    addresses::between(&file.groups, &mut found);
    addresses::too_many(file, &mut found);
    proxy::between(&file.groups, &mut found);
    routing::between(&file.groups, &mut found);
    checks::check(file, &mut found);
    ineffective::check(file, &mut found);
    hooks::check(file, &mut found);
    found
}

/// Whether a check concerns a group.
fn is_about(check: &CheckKeys, group: &GroupKeys) -> bool {
    let named = |name: &str| {
        check.groups.given().is_none_or(|groups| groups.value.iter().any(|g| g.value == name))
    };
    group.name.given().is_some_and(|name| named(&name.value))
}

fn known_group(file: &FileKeys, group: &At<String>, found: &mut Vec<Diagnostic>) {
    if !file.groups.iter().any(|g| g.name.is(&group.value)) {
        let names: Vec<_> = file.groups.iter().filter_map(|g| g.name.get()).collect();
        let d = group.error("there is no such group");
        found.push(d.label(format!("the file has: {}", names.join(", "))));
    }
}

fn script_path(argv: &[At<String>], example: &str, found: &mut Vec<Diagnostic>) {
    if let Some(program) = argv.first().filter(|program| !program.value.starts_with('/')) {
        let d = program
            .error("the path of the script must be absolute")
            .label("vipd does not search $PATH, and uses no shell");
        found.push(d.help(format!("write each argument as its own string: `{example}`")));
    }
}

/// Finds checks or hooks with the same name.
fn same_names<'a>(
    what: &str,
    all: impl Iterator<Item = (Option<String>, &'a Span)>,
    found: &mut Vec<Diagnostic>,
) {
    let all: Vec<_> = all.filter_map(|(name, at)| Some((name?, at.clone()))).collect();
    for (i, (name, at)) in all.iter().enumerate() {
        if let Some((_, first)) = all[..i].iter().find(|(other, _)| other == name) {
            let d = Diagnostic::error(at.clone(), format!("two {what} have the same name"))
                .label(format!("{name} again"))
                .related(first.clone(), "first here");
            found.push(d.help("give each its own `name`"));
        }
    }
}
