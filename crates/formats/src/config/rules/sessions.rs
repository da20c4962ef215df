//! Checks `[sessions]`.

use super::safety;
use crate::config::Diagnostic;
use crate::config::sections::FileKeys;
use crate::config::sections::sessions::SessionTls;

pub(super) fn check(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let Some(sessions) = &file.sessions else { return };
    if !file.groups.iter().any(|g| safety(file, g).is_leased()) {
        let d = Diagnostic::error(sessions.at.clone(), "no group uses a lease")
            .label("without a lease, vipd never knows that a silent host has stopped serving")
            .help("remove `[sessions]`, or write `safety = \"lease\"` in a group");
        found.push(d);
    }
    let verified = sessions.tls.is(&SessionTls::Verify);
    if let (Some(ca), false) = (sessions.ca.given(), verified) {
        let d = ca
            .error("`ca` has no effect")
            .label("certificates are not verified")
            .help("write `tls = \"verify\"`, or take `ca` out");
        found.push(d);
    }
}
