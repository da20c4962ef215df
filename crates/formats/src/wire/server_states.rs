//! What HAProxy answers to `show servers state`, and reads from its state file (management.txt §9.3).
//!
//! Unlike the table of `show stat`, it has what the configuration says of a server beside its present state.
//! That tells an operator's order from a state with which HAProxy has started.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Bits of `srv_admin_state`: MAINT and DRAIN, each forced or inherited, and `disabled` in the configuration.
const MAINT_OR_DRAIN: u8 = 0x01 | 0x02 | 0x08 | 0x10;
const DISABLED: u8 = 0x04;

/// The servers, each as `backend/name`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerStates(BTreeMap<String, Row>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Row {
    configured: Configured,
    /// It is in MAINT or DRAIN, or has weight 0.
    is_set_aside: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Configured {
    is_disabled: bool,
    weight: u32,
}

/// The file that has set a server aside when HAProxy started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// It has `disabled` or `weight 0`.
    Configuration,
    /// It was saved in MAINT or DRAIN, or with weight 0.
    StateFile,
}

impl ServerStates {
    /// Reads an answer or a file. Like HAProxy, it skips what is no line of a server.
    pub fn read(text: &str) -> Self {
        Self(text.lines().filter_map(row).collect())
    }

    /// Which file has set this server aside, if HAProxy has loaded `saved`.
    pub fn origin(&self, server: &str, saved: &Self) -> Option<Origin> {
        let Row { configured, .. } = *self.0.get(server)?;

        // A saved state gives way to a change of the configuration.
        if let Some(saved) = saved.0.get(server).filter(|saved| saved.configured == configured) {
            return saved.is_set_aside.then_some(Origin::StateFile);
        }
        (configured.is_disabled || configured.weight == 0).then_some(Origin::Configuration)
    }
}

fn row(line: &str) -> Option<(String, Row)> {
    let fields: Vec<_> = line.split_whitespace().take(9).collect();
    let [_, backend, _, name, _, _, admin, weight, first_weight] = fields[..] else { return None };

    let admin: u8 = admin.parse().ok()?;
    let configured =
        Configured { is_disabled: admin & DISABLED != 0, weight: first_weight.parse().ok()? };
    let is_set_aside = admin & MAINT_OR_DRAIN != 0 || weight == "0";
    Some((format!("{backend}/{name}"), Row { configured, is_set_aside }))
}

/// The state file that a configuration of HAProxy loads for all backends.
pub fn state_file(configuration: &str) -> Option<PathBuf> {
    let value = |keyword| {
        configuration.lines().find_map(|line| {
            let mut words = line.split_whitespace();
            words.next().filter(|first| *first == keyword)?;
            Some(words.next()?.trim_matches(['"', '\'']))
        })
    };

    let is_loaded = value("load-server-state-from-file") == Some("global");
    let base = Path::new(value("server-state-base").unwrap_or("/"));
    is_loaded.then_some(base.join(value("server-state-file")?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use Origin::{Configuration, StateFile};

    /// One server, given by its administrative state, its weight, and the weight in the configuration.
    fn states(server: &str) -> ServerStates {
        ServerStates::read(&format!("1\n# be_id be_name\n3 b 1 s 10.0.0.1 0 {server} 7 6 3\n"))
    }

    #[test]
    fn a_server_is_set_aside_by_the_file_that_haproxy_has_followed() {
        for (now, saved, origin) in [
            ("1 1 1", "", None),
            ("0 0 1", "", None),
            ("5 1 1", "", Some(Configuration)),
            ("0 0 0", "", Some(Configuration)),
            ("1 1 1", "0 1 1", None),
            ("1 1 1", "1 1 1", Some(StateFile)),
            ("8 1 1", "8 1 1", Some(StateFile)),
            ("0 0 1", "0 0 1", Some(StateFile)),
            ("5 1 1", "4 1 1", None),
            ("5 1 1", "0 1 1", Some(Configuration)),
            ("1 1 1", "5 1 1", None),
        ] {
            assert_eq!(states(now).origin("b/s", &states(saved)), origin, "{now} after {saved}");
        }
    }

    #[test]
    fn only_a_state_file_that_is_loaded_is_named() {
        let global = "global\n server-state-base /var/lib/haproxy\n server-state-file \"state\"\n";
        let loaded = format!("{global}defaults\n\tload-server-state-from-file global\n");

        assert_eq!(state_file(global), None);
        assert_eq!(state_file(&loaded), Some("/var/lib/haproxy/state".into()));
        assert_eq!(state_file(&loaded.replace("\"state\"", "/run/s")), Some("/run/s".into()));
    }
}
