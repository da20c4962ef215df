//! Checks proxies.

use crate::config::sections::group::GroupKeys;
use crate::config::value::At;
use crate::config::{Diagnostic, Run};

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

/// Finds a setting that is given under two names.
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

/// Finds a unit that one group would stop while another one needs it.
pub(super) fn between(groups: &[GroupKeys], found: &mut Vec<Diagnostic>) {
    let proxies = groups.iter().filter_map(|group| group.proxy.as_ref());
    let units: Vec<_> = proxies
        .filter_map(|proxy| Some((proxy.unit.given()?, proxy.run.is(&Run::Active))))
        .collect();

    for (i, (unit, is_active)) in units.iter().enumerate() {
        let mut same = units[..i].iter().filter(|(other, _)| other.value == unit.value);
        if let Some((first, _)) = same.find(|(_, is_other_active)| *is_active || *is_other_active) {
            let d = unit
                .error("two groups manage the same unit, and one runs it only on its holder")
                .label(format!("`{}` again", unit.value))
                .related(first.at.clone(), "first here")
                .help("remove `run = \"active\"`, or put the addresses into one group");
            found.push(d);
        }
    }
}
