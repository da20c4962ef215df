//! The times that vipd's tools write into a file. The default of `lease` is shorter, and cannot change,
//! because all hosts must agree on it.

use std::time::Duration;

use toml_edit::{DocumentMut, value};

use super::value::show;
use super::{Config, Group, Lease, parse};

/// The `lease` that rides out a pause of 2 s.
pub const PATIENT_LEASE: &str = "3s";
/// The `interval` that does the same without a lease.
pub const PATIENT_INTERVAL: &str = "1s";

/// From this [patience](Config::patience) on, a group rides out the usual pauses of a virtual machine.
pub const PATIENT: Duration = Duration::from_secs(1);

/// If the file `new` turns the lease on, the term with which it tolerates the same pause as `old`.
pub fn lease_for(old: &Config, new: &Config) -> Option<String> {
    if old.needs_lease() {
        return None;
    }

    let gets_lease =
        |was: &&Group| new.groups.iter().any(|is| is.name == was.name && is.safety.is_leased());
    let patience = old.groups.iter().filter(gets_lease).map(|group| old.patience(group)).max()?;
    Some(show(patience.clamp(Lease::default().term, Lease::LONGEST)))
}

/// Writes that term into the text `new`, unless it has a `lease`.
pub fn keep_patience(old: &str, new: String) -> String {
    let with_lease = || {
        let term = lease_for(&parse(old).ok()?.0, &parse(&new).ok()?.0)?;

        let mut file: DocumentMut = new.parse().ok()?;
        let cluster = file.get_mut("cluster")?;
        if cluster.get("lease").is_some() {
            return None;
        }
        cluster["lease"] = value(term);
        if let Some(inline) = cluster.as_inline_table_mut() {
            inline.fmt();
        }
        Some(file.to_string())
    };
    with_lease().unwrap_or(new)
}

/// What to add to the file `text`, if it is impatient only because it names no time.
pub fn missing_line(config: &Config, text: &str) -> Option<String> {
    if config.nodes.len() < 2 {
        return None;
    }
    let file: DocumentMut = text.parse().ok()?;
    let names_lease = file.get("cluster")?.get("lease").is_some();

    for (ix, group) in config.groups.iter().enumerate() {
        if config.patience(group) >= PATIENT {
            continue;
        }
        if group.safety.is_leased() && !names_lease {
            return Some(format!("`lease = \"{PATIENT_LEASE}\"` under [cluster]"));
        }
        if !group.routers.is_empty() && file.get("group")?.get(ix)?.get("interval").is_none() {
            return Some(format!("`interval = \"{PATIENT_INTERVAL}\"` in each [[group]]"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(nodes: u8, cluster: &str, group: &str) -> String {
        let node = |n| format!("[[node]]\nname = 'n{n}'\naddress = '192.0.2.{n}'\n");
        format!(
            "cluster = {{ name = 'c', secret = '/s'{cluster} }}\n{}
             [[group]]\nname = 'g'\nvrid = 1\naddresses = ['192.0.2.9/24']\n{group}",
            (1..=nodes).map(node).collect::<String>()
        )
    }

    #[test]
    fn the_watchdog_and_bgp_ride_out_the_pauses_that_the_lease_does() {
        let seconds = |lease: &str, watchdog: &str| {
            let tables = format!(
                "bgp = true\n[watchdog]\ndevice = '/dev/watchdog0'\n{watchdog}\n\
                 [bgp]\nas = 65100\npeers = [{{ address = '192.0.2.254', as = 65000 }}]"
            );
            let text = file(3, &format!(", lease = '{lease}'"), &tables)
                .replace("192.0.2.9/24", "198.51.100.9/32");
            let (config, _) = parse(&text).unwrap();
            (config.watchdog.unwrap().timeout.as_secs(), config.bgp.unwrap().hold_time.as_secs())
        };

        assert_eq!(seconds("220ms", ""), (5, 3));
        assert_eq!(seconds("3s", ""), (5, 5));
        assert_eq!(seconds("10s", ""), (14, 15));
        assert_eq!(seconds("10s", "timeout = '6s'"), (6, 15));
    }

    fn patience_ms(text: &str) -> u128 {
        parse(text).unwrap().0.longest_patience().as_millis()
    }

    #[test]
    fn a_group_without_a_lease_is_as_patient_as_the_written_one() {
        for (cluster, group, expected) in [
            ("", "", 3000),
            (", lease = '3s'", "", 3000),
            (", lease = '1s'", "", 990),
            (", lease = '220ms'", "", 300),
            (", lease = '3s'", "interval = '100ms'", 300),
            (", lease = '220ms'", "version = 2", 3000),
            (", lease = '3s'", "routers = [{ address = '192.0.2.7' }]", 300),
        ] {
            assert_eq!(patience_ms(&file(2, cluster, group)), expected, "{cluster} {group}");
        }
    }

    #[test]
    fn a_third_host_keeps_the_pause_that_a_pair_tolerates() {
        for (cluster, group, expected) in [
            ("", "", 3000),
            ("", "interval = '100ms'", 300),
            ("", "interval = '10ms'", 220),
            ("", "interval = '30s'", 10_000),
            (", lease = '220ms'", "interval = '100ms'", 220),
        ] {
            let three = keep_patience(&file(2, cluster, group), file(3, cluster, group));
            assert_eq!(patience_ms(&three), expected, "{three}");
        }
        assert_eq!(keep_patience(&file(3, "", ""), file(4, "", "")), file(4, "", ""));
    }

    #[test]
    fn only_a_time_that_nobody_chose_is_missing() {
        let witness = "witness = [{ name = 'w', address = '192.0.2.3' }]";
        for (cluster, more, group, expected) in [
            ("", "", "", None),
            ("", "", "routers = [{ address = '192.0.2.7' }]", Some("`interval")),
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
            let line = missing_line(&parse(&text).unwrap().0, &text);
            assert_eq!(line.as_deref().and_then(|line| line.split(' ').next()), expected, "{text}");
        }
    }
}
