//! Checks proxies.

use crate::config::Diagnostic;
use crate::config::sections::group::GroupKeys;
use crate::config::value::At;

pub(super) fn check(group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    let Some(proxy) = &group.proxy else { return };
    match (proxy.unit.given(), proxy.command.given()) {
        (Some(unit), Some(command)) => {
            let d = command
                .error("a proxy cannot have both `unit` and `command`")
                .label("only one of them is allowed")
                .related(unit.at.clone(), "the unit")
                .help("remove one of them");
            found.push(d);
        }
        (None, None) if !proxy.unit.is_written && !proxy.command.is_written => {
            let d =
                Diagnostic::error(proxy.at.clone(), "the proxy has neither `unit` nor `command`")
                    .label("one of them is needed")
                    .help("write `unit = \"haproxy.service\"`");
            found.push(d);
        }
        (Some(_), None) | (None, Some(_) | None) => {}
    }
    twice("restarts", proxy.restarts.given(), proxy.migration_threshold.given(), found);
    twice("restart-window", proxy.restart_window.given(), proxy.failure_expiry.given(), found);
    if let Some(program) = proxy.command.entries().first()
        && !program.value.starts_with('/')
    {
        let d = program
            .error("the path of the program must be absolute")
            .label("vipd does not search $PATH, and uses no shell");
        let name = program.value.rsplit('/').next().unwrap_or_default();
        let simple = !name.is_empty() && !program.value.contains(char::is_whitespace);
        found.push(d.help(if simple {
            format!("write its full path, such as `\"/usr/sbin/{name}\"`")
        } else {
            "write each argument as its own string: `[\"/usr/sbin/haproxy\", \"-db\"]`".to_owned()
        }));
    }
    if let (Some(user), Some(_), None) =
        (proxy.user.given(), proxy.unit.given(), proxy.command.given())
    {
        let d = user
            .error("`user` is for `command` only")
            .label("a unit has its own `User=`")
            .help("remove it, or write `User=` into the unit");
        found.push(d);
    }
}

/// Finds a setting that is given under its old and its new name.
fn twice<A, B>(old: &str, says: Option<&At<A>>, new: Option<&At<B>>, found: &mut Vec<Diagnostic>) {
    if let (Some(old_key), Some(new_key)) = (says, new) {
        let d = old_key
            .error("the same setting is given twice")
            .label(format!("`{old}` is another name for it"))
            .related(new_key.at.clone(), "already given here")
            .help(format!("remove `{old}`"));
        found.push(d);
    }
}

/// Finds a unit that two groups would start and stop independently.
pub(super) fn between(groups: &[GroupKeys], found: &mut Vec<Diagnostic>) {
    let units: Vec<_> =
        groups.iter().filter_map(|g| g.proxy.as_ref().and_then(|p| p.unit.given())).collect();
    for (i, unit) in units.iter().enumerate() {
        if let Some(first) = units[..i].iter().find(|u| u.value == unit.value) {
            let d = unit
                .error("two groups manage the same unit")
                .label(format!("`{}` again", unit.value))
                .related(first.at.clone(), "first here")
                .help(
                    "put the addresses into one group, or run a separate instance of the proxy for \
                     each",
                );
            found.push(d);
        }
    }
}
