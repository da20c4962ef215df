//! Checks the `[[check]]` tables.

use crate::config::sections::FileKeys;
use crate::config::sections::check::{CheckKeys, CheckTls, EffectKind};
use crate::config::sections::group::GroupKeys;
use crate::config::value::show;
use crate::config::{Diagnostic, ServerRole, check_kinds};

pub(super) fn check(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    for check in &file.checks {
        what(check, found);
        misplaced(check, found);
        server_role(check, found);
        script_role(check, found);
        tls(check, found);
        groups(file, check, found);
        names_no_group(file, check, found);
        no_proxy(file, check, found);
        check_interval(check, found);
    }
    for group in &file.groups {
        role_on_every_node(file, group, found);
    }
    super::same_names("checks", file.checks.iter().map(|c| (c.name(), &c.at)), found);
}

fn what(check: &CheckKeys, found: &mut Vec<Diagnostic>) {
    match check.written.kinds.as_slice() {
        [] => {
            let all: Vec<_> = check_kinds().map(|(k, _)| format!("`{k}`")).collect();
            let d = Diagnostic::error(check.at.clone(), "the check does not say what to check")
                .label(format!("one of {} is needed", all.join(", ")))
                .help("write `tcp = \"127.0.0.1:5000\"`");
            found.push(d);
        }
        [_] => {}
        [first, others @ ..] => {
            for other in others {
                let message = format!(
                    "a check cannot have both `{}` and `{}`",
                    first.value.name, other.value.name
                );
                let d = other
                    .error(message)
                    .label("only one of them is allowed")
                    .related(first.at.clone(), "the first one")
                    .help("write two checks");
                found.push(d);
            }
        }
    }
    super::script_path(check.run.entries(), r#"["/etc/vipd/healthy", "writes"]"#, found);
}

/// Finds keys that have no effect on this kind of check.
fn misplaced(check: &CheckKeys, found: &mut Vec<Diagnostic>) {
    // A missing or a second kind was reported before.
    let kind = check.kind().filter(|_| check.written.kinds.len() == 1);
    for option in &check.written.options {
        let (key, of) = (option.value.name, option.value.only_for);
        if !of.is_empty() && kind.is_some_and(|kind| !of.contains(&kind)) {
            let kinds = of.join("` and `").replacen("` and `", "`, `", of.len().saturating_sub(2));
            let message = format!("`{key}` is for `{kinds}` only");
            found.push(option.error(message).label("has no effect here"));
        }
    }
    if let (Some(servers), None) = (check.servers.given(), check.backend.given())
        && check.kind() == Some("haproxy")
    {
        let d = servers
            .error("`servers` needs a `backend`")
            .label("no backend is named")
            .help("write `backend = \"production\"`");
        found.push(d);
    }
    let scores = check.effect.is(&EffectKind::Score);
    if let Some(weight) = check.weight.given().filter(|_| !scores) {
        let d = weight
            .error("`weight` is for effect \"score\" only")
            .label("has no effect here")
            .help("write `effect = \"score\"`, or remove it");
        found.push(d);
    }
}

/// A script with a role has only one use.
fn script_role(check: &CheckKeys, found: &mut Vec<Diagnostic>) {
    let has_role = check.kind() == Some("run") && check.role.is_written;
    if let Some(effect) =
        check.effect.given().filter(|e| has_role && e.value != EffectKind::Require)
    {
        let d = effect
            .error("a script with a `role` is always required")
            .label("the address would not follow the role")
            .help("write \"require\", or remove `role`");
        found.push(d);
    }
}

/// A server knows only two roles, and the probe of PostgreSQL logs in only to ask for the role.
fn server_role(check: &CheckKeys, found: &mut Vec<Diagnostic>) {
    if !matches!(check.kind(), Some("postgresql" | "run")) {
        return;
    }
    if let Some(role) = check.role.given().filter(|r| ServerRole::named(&r.value).is_none()) {
        let d = role
            .error("only Patroni knows this role")
            .label(if check.run.is_written {
                "a script cannot have it"
            } else {
                "PostgreSQL does not report it"
            })
            .help("write \"primary\" or \"replica\"");
        found.push(d);
    }
    if let (Some(file), None) = (check.password_file.given(), check.role.given())
        && check.postgresql.is_written
    {
        let d = file
            .error("`password-file` needs a `role`")
            .label("without a role, the check does not log in")
            .help("write `role = \"primary\"`, or remove this");
        found.push(d);
    }
}

/// A node that does not ask its database for its role would serve as a replica.
fn role_on_every_node(file: &FileKeys, group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    let required = file.checks.iter().filter(|c| c.is_required() && super::is_about(c, group));
    let Some(nodes) = required.clone().filter(|c| c.asks_for_role()).find_map(|c| c.nodes.given())
    else {
        return;
    };
    for node in file.nodes.iter().filter_map(|node| node.name.get()) {
        let runs_there = |c: &CheckKeys| {
            !c.nodes.is_written
                || c.nodes.entries().iter().any(|n| n.value.eq_ignore_ascii_case(&node))
        };
        if !required.clone().any(runs_there) {
            let d = nodes
                .error(format!("{node} would serve whatever role its database has"))
                .label("the role is required only on other nodes")
                .help(format!("add such a check with `nodes = [\"{node}\"]`"));
            found.push(d);
        }
    }
}

/// Finds keys for TLS that have no effect.
fn tls(check: &CheckKeys, found: &mut Vec<Diagnostic>) {
    let mut urls = check.http.given().into_iter().chain(check.patroni.entries()).peekable();
    if urls.peek().is_some() && urls.all(|url| url.value.starts_with("http://")) {
        let keys = check.written.options.iter();
        for key in keys.filter(|key| ["tls", "ca", "cert-file"].contains(&key.value.name)) {
            let d = key
                .error(format!("`{}` has no effect", key.value.name))
                .label("no URL of this check uses TLS")
                .help("write `https://`, or remove this");
            found.push(d);
        }
    } else if let Some(ca) = check.ca.given().filter(|_| check.tls.is(&CheckTls::Unverified)) {
        let d = ca
            .error("`ca` has no effect")
            .label("certificates are not verified")
            .help("write `tls = \"verify\"`, or remove `ca`");
        found.push(d);
    }
    if let Some(key) = check.key_file.given().filter(|_| !check.cert_file.is_written) {
        let d = key
            .error("`key-file` needs a `cert-file`")
            .label("no certificate is named")
            .help("write `cert-file = \"/etc/vipd/client.pem\"`");
        found.push(d);
    }
}

/// Finds `restart-proxy` without a proxy.
fn no_proxy(file: &FileKeys, check: &CheckKeys, found: &mut Vec<Diagnostic>) {
    let Some(restart) = check.restart_proxy.given().filter(|r| r.value) else { return };
    if !file.groups.iter().filter(|g| super::is_about(check, g)).any(|g| g.proxy.is_some()) {
        let d = restart
            .error("there is no proxy to restart")
            .label("no group of this check has a `proxy`")
            .help("give its group a `proxy`, or remove this");
        found.push(d);
    }
    if let Some(backend) = check.backend.given() {
        let d = restart
            .warning("restarting the proxy does not repair its servers")
            .label("HAProxy would be restarted because its servers are down")
            .related(backend.at.clone(), "the check fails if they are down")
            .help("write a separate check for `backend`, without `restart-proxy`");
        found.push(d);
    }
}

/// `fast-interval` must not be longer than `interval`.
fn check_interval(check: &CheckKeys, found: &mut Vec<Diagnostic>) {
    let Some(fast) = check.fast_interval.given() else { return };
    let interval = check.interval.value();
    if fast.value > interval {
        let d = fast
            .error("`fast-interval` is longer than `interval`")
            .label(format!("`interval` is {}", show(interval)))
            .help("write a shorter time, or remove it: the default is a fifth of `interval`");
        found.push(d);
    }
}

/// A check of one service must not move the address of another.
fn names_no_group(file: &FileKeys, check: &CheckKeys, found: &mut Vec<Diagnostic>) {
    let is_about_host = matches!(check.kind(), Some("interface" | "neighbour" | "ping" | "file"));
    if check.groups.given().is_some() || is_about_host || check.effect.is(&EffectKind::Warn) {
        return;
    }

    let mut units = file.groups.iter().filter_map(|group| group.proxy.as_ref()?.unit.given());
    let Some(first) = units.next() else { return };
    if let Some(other) = units.find(|unit| unit.value != first.value) {
        let d = Diagnostic::warning(
            check.at.clone(),
            "the check counts for groups with different proxies",
        )
        .label(format!(
            "if it fails, the addresses of both {} and {} move",
            first.value, other.value
        ))
        .help("name the groups that it is about, as in `groups = [\"lb\"]`");
        found.push(d);
    }
}

fn groups(file: &FileKeys, check: &CheckKeys, found: &mut Vec<Diagnostic>) {
    let Some(groups) = check.groups.given() else { return };
    for (i, group) in groups.value.iter().enumerate() {
        super::known_group(file, group, found);
        if let Some(twin) = groups.value[..i].iter().find(|g| g.value == group.value) {
            let d = group.error("the group is named twice").related(twin.at.clone(), "first here");
            found.push(d);
        }
    }
}
