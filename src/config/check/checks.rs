//! Checks the `[[check]]` tables.

use super::super::diag::{Diagnostic, Span};
use super::super::health::{INTERVAL, ServerRole, name};
use super::super::keys::check::KINDS;
use super::super::read::{At, File, Group};
use super::super::read_check::Check;
use super::super::walk::show;

pub(super) fn check(file: &File, found: &mut Vec<Diagnostic>) {
    for (i, check) in file.checks.iter().enumerate() {
        what(check, found);
        misplaced(check, found);
        server_role(check, found);
        groups(file, check, found);
        no_proxy(file, check, found);
        check_interval(check, found);
        let mine = name(check);
        let twin = file.checks[..i].iter().find(|other| mine.is_some() && name(other) == mine);
        if let Some(twin) = twin {
            let d = Diagnostic::error(check.at.clone(), "two checks have the same name")
                .label(format!("{} again", mine.unwrap_or_default()))
                .related(twin.at.clone(), "first here")
                .help("give each its own `name`");
            found.push(d);
        }
    }
}

fn what(check: &Check, found: &mut Vec<Diagnostic>) {
    match check.kinds.as_slice() {
        [] => {
            let all: Vec<_> = KINDS.iter().map(|k| format!("`{k}`")).collect();
            let d = Diagnostic::error(check.at.clone(), "the check does not say what to check")
                .label(format!("one of {} is needed", all.join(", ")))
                .help("write `tcp = \"127.0.0.1:5000\"`");
            found.push(d);
        }
        [_] => {}
        [first, others @ ..] => {
            for other in others {
                let message =
                    format!("a check cannot have both `{}` and `{}`", first.value, other.value);
                let d = Diagnostic::error(other.at.clone(), message)
                    .label("only one of them is allowed")
                    .related(first.at.clone(), "the first one")
                    .help("write two checks");
                found.push(d);
            }
        }
    }
    if let Some(program) = check.run.as_ref().and_then(|r| r.value.first())
        && !program.value.starts_with('/')
    {
        let d = Diagnostic::error(program.at.clone(), "the path of the script must be absolute")
            .label("vipd does not search $PATH, and uses no shell")
            .help("write each argument as its own string: `[\"/etc/vipd/healthy\", \"writes\"]`");
        found.push(d);
    }
}

/// Finds keys that have no effect on this kind of check.
fn misplaced(check: &Check, found: &mut Vec<Diagnostic>) {
    fn at<T>(key: Option<&At<T>>) -> Option<Span> {
        key.map(|k| k.at.clone())
    }
    let rows: [(&str, Option<Span>, &[&str]); 9] = [
        ("status", at(check.status.as_ref()), &["http"]),
        ("body", at(check.body.as_ref()), &["http"]),
        ("backend", at(check.backend.as_ref()), &["haproxy"]),
        ("servers", at(check.servers.as_ref()), &["haproxy"]),
        ("user", at(check.user.as_ref()), &["postgresql", "run"]),
        ("database", at(check.database.as_ref()), &["postgresql"]),
        ("role", at(check.role.as_ref()), &["patroni", "postgresql"]),
        ("password-file", at(check.password_file.as_ref()), &["postgresql"]),
        ("value", at(check.value.as_ref()), &["file"]),
    ];
    for (key, at, of) in rows {
        // A missing or a second kind was reported before.
        let wrong = check.kinds.len() == 1 && !check.kinds.iter().any(|k| of.contains(&k.value));
        if let Some(at) = at.filter(|_| wrong) {
            let of: Vec<_> = of.iter().map(|k| format!("`{k}`")).collect();
            let message = format!("`{key}` is for {} only", of.join(" and "));
            found.push(Diagnostic::error(at, message).label("has no effect here"));
        }
    }
    if let (Some(servers), None) = (&check.servers, &check.backend)
        && check.kind() == Some("haproxy")
    {
        let d = Diagnostic::error(servers.at.clone(), "`servers` needs a `backend`")
            .label("no backend is named")
            .help("write `backend = \"production\"`");
        found.push(d);
    }
    let scores = check.effect.as_ref().is_some_and(|e| e.value == "score");
    if let Some(weight) = check.weight.as_ref().filter(|_| !scores) {
        let d = Diagnostic::error(weight.at.clone(), "`weight` is for effect \"score\" only")
            .label("has no effect here")
            .help("write `effect = \"score\"`, or remove it");
        found.push(d);
    }
}

/// PostgreSQL knows only two roles, and the probe logs in only to ask for the role.
fn server_role(check: &Check, found: &mut Vec<Diagnostic>) {
    if check.kind() != Some("postgresql") {
        return;
    }
    if let Some(role) = check.role.as_ref().filter(|r| ServerRole::named(&r.value).is_none()) {
        let d = Diagnostic::error(role.at.clone(), "only Patroni knows this role")
            .label("PostgreSQL does not report it")
            .help("write \"primary\" or \"replica\"");
        found.push(d);
    }
    if let (Some(file), None) = (&check.password_file, &check.role) {
        let d = Diagnostic::error(file.at.clone(), "`password-file` needs a `role`")
            .label("without a role, the check does not log in")
            .help("write `role = \"primary\"`, or remove this");
        found.push(d);
    }
}

/// Finds `restart-proxy` without a proxy.
fn no_proxy(file: &File, check: &Check, found: &mut Vec<Diagnostic>) {
    let Some(restart) = check.restart_proxy.as_ref().filter(|r| r.value) else { return };
    let named = |name: &str| {
        check.groups.as_ref().is_none_or(|groups| groups.value.iter().any(|g| g.value == name))
    };
    let about = |g: &&Group| g.name.as_ref().is_some_and(|name| named(&name.value));
    if !file.groups.iter().filter(about).any(|g| g.proxy.is_some()) {
        let d = Diagnostic::error(restart.at.clone(), "there is no proxy to restart")
            .label("no group of this check has a `proxy`")
            .help("give its group a `proxy`, or remove this");
        found.push(d);
    }
    if let Some(backend) = &check.backend {
        let d = Diagnostic::warning(
            restart.at.clone(),
            "restarting the proxy does not repair its servers",
        )
        .label("HAProxy would be restarted because its servers are down")
        .related(backend.at.clone(), "the check fails if they are down")
        .help("write a separate check for `backend`, without `restart-proxy`");
        found.push(d);
    }
}

/// `fast-interval` must not be longer than `interval`.
fn check_interval(check: &Check, found: &mut Vec<Diagnostic>) {
    let Some(fast) = &check.fast_interval else { return };
    let interval = check.interval.as_ref().map_or(INTERVAL, |t| t.value);
    if fast.value > interval {
        let d = Diagnostic::error(fast.at.clone(), "`fast-interval` is longer than `interval`")
            .label(format!("`interval` is {}", show(interval)))
            .help("write a shorter time, or remove it: the default is a fifth of `interval`");
        found.push(d);
    }
}

fn groups(file: &File, check: &Check, found: &mut Vec<Diagnostic>) {
    let Some(groups) = &check.groups else { return };
    for (i, group) in groups.value.iter().enumerate() {
        let known = file.groups.iter().filter_map(|g| g.name.as_ref());
        if !known.clone().any(|name| name.value == group.value) {
            let names: Vec<_> = known.map(|name| name.value.as_str()).collect();
            let d = Diagnostic::error(group.at.clone(), "there is no such group");
            found.push(d.label(format!("the file has: {}", names.join(", "))));
        }
        if let Some(twin) = groups.value[..i].iter().find(|g| g.value == group.value) {
            let d = Diagnostic::error(group.at.clone(), "the group is named twice")
                .related(twin.at.clone(), "first here");
            found.push(d);
        }
    }
}
