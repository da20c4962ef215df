//! Finds certificates and keys that a check or a webhook cannot use.

use std::os::unix::fs::PermissionsExt as _;

use crate::config::TlsClient;
use crate::io::client::tls;

use crate::io::system::rights::DAEMON;

use super::{Diagnosis, Verdict, secret_file};

/// Reads the files as the daemon would.
pub(super) fn problem(settings: &TlsClient) -> Option<Diagnosis> {
    if let Err(why) = tls::Client::load(settings) {
        let fix = format!("put the right file there on every host, readable for user {DAEMON}");
        return Some(Diagnosis::bad("tls", why).fix(fix));
    }
    let key = &settings.identity.as_ref()?.key;
    let is_public = key.metadata().ok()?.permissions().mode() & 0o007 != 0;
    is_public.then(|| secret_file("tls", key, Verdict::Warning, Ok(true)))
}

#[cfg(test)]
mod tests {
    use crate::ctl::doctor::secrets;
    use crate::io::system::rights::Rights;

    #[test]
    fn a_missing_file_of_a_check_or_a_webhook_is_named() {
        let text = include_str!("../../../conf/minimal.toml").to_owned()
            + "ca = \"/no/check.pem\"\n[[hook]]\nurl = \"https://a/\"\nca = \"/no/hook.pem\"\n";
        let found = secrets(&crate::config::parse(&text).unwrap().0, Rights::Own);
        for name in ["/no/check.pem", "/no/hook.pem"] {
            assert!(found.iter().any(|one| one.text.starts_with(name)), "{name}");
        }
    }
}
