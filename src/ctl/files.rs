//! `vipctl config` and `vipctl reload`: the files that the hosts have.

use jiff::Timestamp;
use vipd_operations::rollout::report::FileState;

use crate::api::client::{Client, ClientError};
use crate::api::output::{Files, Reload};
use crate::api::view;
use crate::cli::{CONFIG_FILE, Common, exit};

use super::failure::Failure;
use super::terminal::{json, json_line, print, print_text};

/// Shows which host has which file, or prints the file of one host.
pub(super) async fn config(common: &Common, host: Option<&str>) -> Result<u8, Failure> {
    let hosts = Client::new(common.socket()).files().await?;
    let Some(name) = host else {
        let is_same = hosts.iter().all(|host| host.state == FileState::Same);
        let text = if common.json {
            json(&Files::new(hosts, Timestamp::now()))
        } else {
            view::files(&hosts, &super::terminal::view(common, true))
        };
        print(text.as_bytes())?;
        return Ok(if is_same { exit::OK } else { exit::FAILED });
    };
    let names: Vec<_> = hosts.iter().map(|host| host.name.as_str()).collect();
    let found = hosts.iter().find(|host| host.name == name).ok_or_else(|| {
        Failure::Usage(format!("there is no host {name}; the file has {}", names.join(", ")))
    })?;
    let text = found.text.as_ref().ok_or_else(|| {
        Failure::Other(if found.state == FileState::NoAnswer {
            let why = found.details.join("; ");
            format!(
                "{name} does not answer: {why}. Run `vipctl doctor`, or read the file on {name}"
            )
        } else {
            format!("{name} is a witness, which does not send its file. Read it on {name}")
        })
    })?;
    print(text.as_bytes()).map(|()| exit::OK)
}

pub(super) async fn reload(common: &Common, yes: bool) -> Result<u8, Failure> {
    // vipd reports a key that it cannot read.
    let _ = vipd_linux::state::key_copies::refresh();
    // The same holds for the configuration.
    let _ = vipd_linux::container::prepare_file(CONFIG_FILE.as_ref());
    let report = match Client::new(common.socket()).reload(yes).await {
        Err(ClientError::Answer { status: hyper::StatusCode::UNPROCESSABLE_ENTITY, body }) => {
            let e = body.detail;
            let text =
                format!("vipd refused the new configuration and continues with the old one\n{e}");
            return Err(Failure::Other(text));
        }
        report => report?,
    };
    if common.json {
        print(json_line(&Reload::new(&report, Timestamp::now())).as_bytes())?;
        return Ok(exit::OK);
    }
    let mut text = report.warnings;
    if report.changes.is_empty() {
        text += "nothing changed: the file has the same meaning as before\n";
    }
    for change in report.changes {
        text += &change;
        text.push('\n');
    }
    print_text(common, &text)?;
    Ok(exit::OK)
}
