//! The hooks that `vipctl init --alert` writes.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};

use vipd_formats::config::Hook;
use vipd_formats::wire::text::without_mark;
use vipd_linux::client::http::Url;

use crate::ctl::failure::{Failure, cannot};
use crate::ctl::mail::is_address;
use crate::ctl::terminal::print;

const ADAPTIVE_CARD: &str = r#"{"type": "message", "attachments": [{"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": null, "content": {"$schema": "http://adaptivecards.io/schemas/adaptive-card.json", "type": "AdaptiveCard", "version": "1.2", "body": [{"type": "TextBlock", "wrap": true, "text": "${text}"}]}}]}"#;

/// The end of the file, for the values of `--alert`.
pub(super) fn hooks(targets: &[String]) -> Result<String, Failure> {
    let (mut recipients, mut urls) = (Vec::new(), Vec::new());
    for target in targets {
        let target = if target == "-" { read_url()? } else { target.clone() };
        if is_url(&target) {
            urls.push(target);
        } else if is_address(&target) {
            recipients.push(target);
        } else {
            // It may be a secret, so it is not repeated.
            let text = "--alert needs a mail address such as ops@example.com, a URL that begins with \
                        https:// or http://, or `-` to read such a URL from the input. Nothing was written";
            return Err(Failure::Usage(text.to_owned()));
        }
    }

    let mut hooks = Vec::new();
    if !recipients.is_empty() {
        recipients.insert(0, Hook::MAIL.to_owned());
        hooks.push((
            "mail".to_owned(),
            format!("run = {}\nuser = \"root\"", toml::Value::from(recipients)),
        ));
    }
    for (number, url) in (1..).zip(urls) {
        let name = if number == 1 { "webhook".to_owned() } else { format!("webhook{number}") };
        let body = body_for(&url).map(|body| format!("\nbody = '{body}'")).unwrap_or_default();
        hooks.push((name, format!("url = {}{body}", toml::Value::from(url))));
    }

    let mut text = String::new();
    for (name, keys) in hooks {
        let _ = writeln!(
            text,
            "\n# Reports outages, failovers and lasting warnings. Test it with `vipctl hook {name}`.\n\
             [[hook]]\nname = \"{name}\"\n{keys}\non = [\"alert\"]"
        );
    }
    Ok(text)
}

/// The `body` for a service that does not show vipd's own object, if the URL names one. The table in
/// `docs/guides/monitoring.md` has the same.
fn body_for(url: &str) -> Option<&'static str> {
    let url = Url::of(url).ok()?;
    let host = url.host().to_lowercase();
    let is_in = |domain: &str| host == domain || host.ends_with(&format!(".{domain}"));

    if is_in("discord.com") || is_in("discordapp.com") {
        // With this ending, Discord imitates Slack.
        let is_as_slack = url.path().ends_with("/slack");
        (!is_as_slack).then_some(r#"{"content": "${text}", "allowed_mentions": {"parse": []}}"#)
    } else if ["logic.azure.com", "powerplatform.com", "webhook.office.com"].into_iter().any(is_in)
    {
        Some(ADAPTIVE_CARD)
    } else if is_in("chat.googleapis.com") || is_in("api.telegram.org") {
        Some(r#"{"text": "${text}"}"#)
    } else if url.path().contains("/message?token=") {
        Some(r#"{"message": "${text}", "priority": 8}"#)
    } else if host.starts_with("ntfy.") {
        Some("${text}")
    } else {
        None
    }
}

fn is_url(text: &str) -> bool {
    (text.starts_with("https://") || text.starts_with("http://")) && Url::of(text).is_ok()
}

fn read_url() -> Result<String, Failure> {
    if io::stdin().is_terminal() {
        print(b"The URL for alerts: ")?;
    }
    let mut line = String::new();
    io::stdin()
        .read_line(&mut line)
        .map_err(|e| cannot("read the URL, so nothing was written", &e))?;
    Ok(without_mark(&line).trim().to_owned())
}
