//! Checks the table of a fence device or of `attach`. Unknown keys are parameters of the agent.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::config::diag::{Diagnostic, Span};
use crate::config::form;
use crate::config::secrets::is_secret;
use crate::config::sections::fence::{DEVICE, secret_file};
use crate::config::table::Table;
use crate::config::value::integer;

use super::{Place, Walk, nearest};

/// Parameters that vipd itself passes to the agent, and the alternatives.
const OURS: &[(&str, &str)] = &[
    ("action", "remove it: vipd sets it; use `action` under `[fencing]`"),
    ("option", "remove it: vipd sets it; use `action` under `[fencing]`"),
    ("nodename", "remove it: vipd sets it; `port` or `plug` is the node's name at the device"),
];

impl Walk<'_> {
    /// Checks one device of a node.
    pub(super) fn device(&mut self, table: &'static Table, map: &DeTable<'_>, at: &Span) {
        let mut seen: Vec<(String, Span)> = Vec::new();
        for (name, value) in map {
            let (text, span) = (name.get_ref().as_ref(), name.span());
            let plain = text.to_lowercase().replace('_', "-");
            if let Some(key) = table.key(text) {
                self.value(Place { key, each: false }, &key.kind, value);
                continue;
            }
            if let Some(d) = refused(table, text, &plain, &span, value) {
                self.found.push(d);
                continue;
            }
            if let Some((_, first)) = seen.iter().find(|(other, _)| *other == plain) {
                let d = Diagnostic::error(span, format!("`{text}` is given twice"))
                    .label("`-` and `_` are the same to an agent")
                    .related(first.clone(), "first here");
                self.found.push(d);
                continue;
            }
            seen.push((plain, span));
            self.parameter(text, value);
        }
        if !self.broken {
            self.required(table, map, &[], at);
        }
    }

    fn parameter(&mut self, name: &str, value: &Spanned<DeValue<'_>>) {
        let at = value.span();
        let d = match value.get_ref() {
            DeValue::Boolean(_) => return,
            DeValue::Integer(_) if integer(value.get_ref()).is_some() => return,
            DeValue::String(s) => match form::line(s) {
                Ok(()) => return,
                Err(refusal) => {
                    Diagnostic::error(at, format!("`{name}` must be one line")).label(refusal.why)
                }
            },
            DeValue::Integer(_)
            | DeValue::Float(_)
            | DeValue::Datetime(_)
            | DeValue::Array(_)
            | DeValue::Table(_) => Diagnostic::error(
                at,
                format!("`{name}` must be a string, a number, or true or false"),
            )
            .label("no agent accepts this type")
            .help(format!("write it in quotes, exactly as the agent needs it: `{name} = \"...\"`")),
        };
        self.found.push(d);
    }
}

/// The replacement for a parameter that only Pacemaker knows.
fn pacemaker(plain: &str) -> &'static str {
    match plain {
        "pcmk-host-map" | "pcmk-host-list" | "pcmk-host-argument" | "pcmk-host-check" => {
            "remove it: each device is written below its node; `port` is the node's name at the \
             device"
        }
        "pcmk-delay-base" => "write `delay`",
        "pcmk-delay-max" => "write `random-delay` under `[fencing]`",
        _ if plain.ends_with("-timeout") => "write `timeout`",
        _ if plain.ends_with("-retries") => "write `attempts`",
        _ => "remove it: \"Fencing\" in conversion.md shows the replacement",
    }
}

/// Reports a key that cannot be a parameter.
fn refused(
    table: &Table,
    text: &str,
    plain: &str,
    at: &Span,
    value: &Spanned<DeValue<'_>>,
) -> Option<Diagnostic> {
    let is_device = table.header == DEVICE.header;
    if let Some((_, help)) = OURS.iter().find(|(name, _)| is_device && *name == plain) {
        let d = Diagnostic::error(at.clone(), format!("`{text}` cannot be set in this file"));
        return Some(d.label("vipd itself passes it to the agent").help(*help));
    }
    if is_secret(plain) {
        let key = if plain == "passwd" { "password" } else { plain };
        let file = if is_device { "bmc1" } else { key };
        let d = Diagnostic::error(
            at.clone(),
            format!("`{text}`: secrets are not allowed in this file"),
        )
        .label("write the secret into a separate file")
        .hide(value.span());
        return Some(d.help(format!(
            "all hosts have this file, and many people can read it: put the secret into a file that \
             only vipd can read, and write `{key}-file = \"/etc/vipd/{file}\"`"
        )));
    }
    if let Some(key) = table.key(plain) {
        let d = Diagnostic::error(at.clone(), format!("unknown key `{text}`"));
        let d = d.label("keys are written in lower case with `-`");
        return Some(d.help(format!("write `{}`", key.name)));
    }
    if let Some(of) = secret_file(plain) {
        let ok =
            value.get_ref().as_str().is_some_and(|s| s.starts_with('/') && form::line(s).is_ok());
        let d = Diagnostic::error(value.span(), format!("`{text}` must be the path of a file"))
            .label("must begin with `/`")
            .help(format!("the file contains the agent's `{of}`"))
            .hide(value.span());
        return (!ok).then_some(d);
    }
    if plain.starts_with("pcmk-") {
        let d = Diagnostic::error(at.clone(), format!("`{text}` is a setting of Pacemaker"));
        return Some(d.label("no agent knows it").help(pacemaker(plain)));
    }
    if text.is_empty() || !plain.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-') {
        let d = Diagnostic::error(at.clone(), "no agent can have this parameter");
        return Some(d.label("use only letters, digits, `_` and `-`"));
    }
    // Only the agent knows its parameters. `vipctl check` asks it if it is installed.
    let near = nearest(plain, ["agent", "attempts", "password-file"].into_iter());
    let typo = near.filter(|near| strsim::damerau_levenshtein(plain, near) == 1)?;
    let d = Diagnostic::error(at.clone(), format!("unknown key `{text}`"));
    Some(d.label("neither a key nor a parameter of the agent").help(format!("write `{typo}`")))
}
