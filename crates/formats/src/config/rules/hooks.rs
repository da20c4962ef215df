//! Checks the `[[hook]]` tables.

use crate::config::sections::FileKeys;
use crate::config::sections::hook::{HookKeys, STATES};
use crate::config::{Diagnostic, On, Style};

pub(super) fn check(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    for hook in &file.hooks {
        what(hook, found);
        style(hook, found);
        misplaced(hook, found);
        for group in hook.groups.entries() {
            super::known_group(file, group, found);
        }
    }
    super::same_names("hooks", file.hooks.iter().map(|h| (h.name(), &h.at)), found);
}

fn what(hook: &HookKeys, found: &mut Vec<Diagnostic>) {
    match (hook.run.given(), hook.url.given()) {
        (Some(run), Some(url)) => {
            let d = url
                .error("a hook cannot have both `run` and `url`")
                .label("only one of them is allowed")
                .related(run.at.clone(), "the script")
                .help("write two hooks");
            found.push(d);
        }
        (None, None) if !hook.run.is_written && !hook.url.is_written => {
            let d = Diagnostic::error(hook.at.clone(), "the hook has neither `run` nor `url`")
                .label("one of them is needed")
                .help("write `run = [\"/etc/vipd/notify\"]`");
            found.push(d);
        }
        (Some(_), None) | (None, Some(_) | None) => {}
    }
    super::script_path(hook.run.entries(), r#"["/etc/vipd/notify", "mail"]"#, found);
}

fn style(hook: &HookKeys, found: &mut Vec<Diagnostic>) {
    let style = hook.style.given();
    if let (Some(style), Some(_)) = (style.filter(|s| s.value != Style::Vipd), hook.url.given()) {
        let d = style
            .error("a webhook always has style \"vipd\"")
            .label("other styles are only for scripts")
            .help("remove it");
        found.push(d);
    }
    let alert = hook.on.entries().iter().find(|on| on.value == On::Alert);
    if let Some(on) = alert
        && hook.style.is(&Style::Pacemaker)
    {
        let d = on
            .error("a Pacemaker alert agent cannot receive vipd's alerts")
            .label("Pacemaker has no equivalent")
            .help("write a separate hook for it, with style \"vipd\"");
        found.push(d);
    }
    if !matches!(hook.style.value(), Style::Keepalived { .. }) {
        return;
    }
    for on in hook.on.entries() {
        if !STATES.contains(&on.value) {
            let d = on
                .error("a keepalived notify script receives only states")
                .label("keepalived has no equivalent")
                .help("write a separate hook for it, with style \"vipd\" or \"pacemaker\"");
            found.push(d);
        }
    }
}

/// Finds keys that have no effect on this kind of hook.
fn misplaced(hook: &HookKeys, found: &mut Vec<Diagnostic>) {
    let user = hook.user.given().filter(|_| hook.url.given().is_some());
    let background = hook.background.given().filter(|_| hook.url.given().is_some());
    let token = hook.token_file.given().filter(|_| hook.run.given().is_some());
    let body = hook.body.given().filter(|_| hook.run.given().is_some());
    let recipient = hook.recipient.given().filter(|_| !hook.style.is(&Style::Pacemaker));
    let is_notify = matches!(hook.style.value(), Style::Keepalived { .. });
    let name = hook.argument.given().filter(|_| !is_notify);
    let is_plain = hook.url.given().is_some_and(|url| url.value.starts_with("http://"));
    let ca = hook.ca.given().filter(|_| is_plain || hook.run.given().is_some());
    let errors = [
        ca.map(|key| key.error("`ca` is for a `url` with https only")),
        user.map(|key| key.error("`user` is for `run` only")),
        background.map(|key| key.error("`background` is for `run` only")),
        token.map(|key| key.error("`token-file` is for `url` only")),
        body.map(|key| key.error("`body` is for `url` only")),
        name.map(|key| key.error("`instance-name` is for the styles of keepalived only")),
        recipient.map(|key| key.error("`recipient` is for style \"pacemaker\" only")),
    ];
    found.extend(errors.into_iter().flatten().map(|d| d.label("has no effect here")));
    let url = hook.url.given().map_or("", |u| u.value.as_str());
    let near = ["http://127.", "http://localhost", "http://[::1]"];
    if let Some(token) = hook.token_file.given()
        && url.starts_with("http://")
        && !near.iter().any(|n| url.starts_with(n))
    {
        let d = token
            .warning("the token is sent unencrypted")
            .label("over http to another host")
            .help("write `https://`");
        found.push(d);
    }
}
