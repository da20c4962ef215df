//! The times that vipd's tools write into a new file. The defaults are shorter, and must stay so.

use std::time::Duration;

use toml_edit::DocumentMut;

use super::Config;

/// The `lease` that rides out a pause of 2 s.
pub const PATIENT_LEASE: &str = "3s";
/// The `interval` that does the same without a lease.
pub const PATIENT_INTERVAL: &str = "1s";

/// What to add to the file `text`, if it is impatient only because it names no time.
pub fn missing_line(config: &Config, text: &str) -> Option<String> {
    if config.nodes.len() < 2 {
        return None;
    }
    let file: DocumentMut = text.parse().ok()?;
    let names_lease = file.get("cluster")?.get("lease").is_some();

    for (ix, group) in config.groups.iter().enumerate() {
        if config.patience(group) >= Duration::from_secs(1) {
            continue;
        }
        if group.safety.is_leased() && !names_lease {
            return Some(format!("`lease = \"{PATIENT_LEASE}\"` under [cluster]"));
        }
        if !group.safety.is_leased() && file.get("group")?.get(ix)?.get("interval").is_none() {
            return Some(format!("`interval = \"{PATIENT_INTERVAL}\"` in each [[group]]"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_time_that_nobody_chose_is_missing() {
        let witness = "witness = [{ name = 'w', address = '192.0.2.3' }]";
        for (cluster, more, group, expected) in [
            ("", "", "", Some("`interval")),
            ("", "", "interval = '100ms'", None),
            ("", "", "version = 2", None),
            ("", witness, "", Some("`lease")),
            ("lease = '220ms'", witness, "", None),
        ] {
            let text = format!(
                "node = [{{ name = 'a', address = '192.0.2.1' }}, {{ name = 'b', address = '192.0.2.2' }}]
                 {more}\n[cluster]\nname = 'c'\nsecret = '/s'\n{cluster}
                 [[group]]\nname = 'g'\nvrid = 1\naddresses = ['192.0.2.9/24']\n{group}"
            );
            let line = missing_line(&crate::config::parse(&text).unwrap().0, &text);
            assert_eq!(line.as_deref().and_then(|line| line.split(' ').next()), expected, "{text}");
        }
    }
}
