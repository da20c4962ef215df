//! What a member of a Patroni cluster says about itself. Each version has other fields, so one that is
//! missing or has another form says nothing, and does not spoil the others.

use std::net::IpAddr;

use serde_json::Value;

/// In these states, a server takes no client unless it has answered Patroni. `unknown` is not among
/// them: it only says that Patroni's query has failed.
const CLOSED_STATES: &[&str] = &[
    "starting",
    "start failed",
    "restarting",
    "restart failed",
    "stopping",
    "stopped",
    "crashed",
    "creating replica",
    "initializing new cluster",
    "initdb failed",
    "running custom bootstrap script",
    "starting after custom bootstrap",
    "custom bootstrap failed",
];
/// From this version on, a missing `replication_state` means that a replica does not stream.
const TELLS_STREAMING: (u32, u32) = (3, 1);
/// A longer list of followers counts as unknown.
pub const MAX_FOLLOWERS: usize = 64;

/// The body of an answer to `GET /primary` and its like.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Body {
    /// Whether it is a JSON object. Patroni answers without one while it shuts down.
    pub is_json: bool,
    /// Whether its server is a primary.
    pub is_primary: Option<bool>,
    /// The state of the server, if that shows that it takes no client.
    pub closed_state: Option<&'static str>,
    /// Whether the server streams from another one, if the member says so.
    pub streams: Option<bool>,
    /// Who replicates from the server, if that has answered.
    pub followers: Option<Vec<Follower>>,
    /// It knows no leader, and nothing keeps the members from electing one. It also says that when it
    /// merely cannot reach etcd.
    pub lacks_leader: bool,
    /// Changes when the member has read the state of the cluster from etcd or its like.
    pub last_read: Option<u64>,
}

/// A row of `pg_stat_replication`.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Follower {
    /// A member gives its name in Patroni.
    pub name: String,
    /// Where it connects from.
    pub address: Option<IpAddr>,
    /// Whether it has caught up.
    pub streams: bool,
}

impl Body {
    /// Reads any bytes.
    pub fn read(bytes: &[u8]) -> Self {
        let Ok(json @ Value::Object(_)) = serde_json::from_slice(bytes) else {
            return Self::default();
        };
        let has_answered = !json["postmaster_start_time"].is_null();

        // A detail may follow, as in "restart failed (stopped)".
        let state = json["state"].as_str().and_then(|state| state.split(" (").next());
        let closed_state =
            CLOSED_STATES.iter().copied().find(|closed| !has_answered && state == Some(closed));

        let is_silence_a_no = has_answered && version(&json) >= Some(TELLS_STREAMING);
        let streams = match json["replication_state"].as_str() {
            Some(state) => Some(state == "streaming"),
            None => (closed_state.is_some() || is_silence_a_no).then_some(false),
        };

        let is_set = |field: &str| json[field] == true;
        Self {
            is_json: true,
            // Patroni says `master` before version 4.
            is_primary: json["role"].as_str().map(|role| ["primary", "master"].contains(&role)),
            closed_state,
            streams,
            followers: if has_answered { followers(&json["replication"]) } else { None },
            lacks_leader: is_set("cluster_unlocked")
                && !is_set("pause")
                && !is_set("failsafe_mode_is_active"),
            last_read: json["dcs_last_seen"].as_u64(),
        }
    }
}

fn version(json: &Value) -> Option<(u32, u32)> {
    let mut numbers = json["patroni"]["version"].as_str()?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Patroni leaves an empty list out.
fn followers(list: &Value) -> Option<Vec<Follower>> {
    if list.is_null() {
        return Some(Vec::new());
    }

    let follower = |row: &Value| Follower {
        name: row["application_name"].as_str().unwrap_or_default().to_owned(),
        address: row["client_addr"].as_str().and_then(|text| text.parse().ok()),
        streams: row["state"] == "streaming",
    };
    let rows = list.as_array().filter(|rows| rows.len() <= MAX_FOLLOWERS)?;
    Some(rows.iter().map(follower).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUNS: &str = r#""state": "running", "postmaster_start_time": "2027-01-05 06:00:00""#;

    fn read(fields: &str) -> Body {
        Body::read(format!("{{{fields}}}").as_bytes())
    }

    #[test]
    fn only_a_known_state_without_an_answer_of_the_server_proves_a_refusal() {
        for (body, is_closed) in [
            (r#"{"state": "starting", "role": "master"}"#, true),
            (r#"{"state": "restart failed (start failed)"}"#, true),
            (r#"{"state": "starting", "postmaster_start_time": "2027-01-05 06:00:00"}"#, false),
            (r#"{"state": "unknown", "role": "master"}"#, false),
            (r#"{"state": "hibernating"}"#, false),
            (r#"{"state": 5}"#, false),
            ("", false),
        ] {
            assert_eq!(Body::read(body.as_bytes()).closed_state.is_some(), is_closed, "{body}");
        }
    }

    #[test]
    fn only_a_version_that_would_tell_denies_streaming_by_silence() {
        for (version, more, streams) in [
            ("3.0.2", "", None),
            ("3.0.4", r#", "replication_state": "streaming""#, Some(true)),
            ("4.0.7", r#", "replication_state": "in archive recovery""#, Some(false)),
            ("4.0.7", "", Some(false)),
            ("next", "", None),
        ] {
            let body = read(&format!(r#"{RUNS}, "patroni": {{"version": "{version}"}}{more}"#));
            assert_eq!(body.streams, streams, "{version}{more}");
        }

        assert_eq!(read(r#""state": "starting""#).streams, Some(false));
        assert_eq!(read(r#""state": "unknown", "patroni": {"version": "4.0.7"}"#).streams, None);
    }

    #[test]
    fn only_a_server_that_has_answered_has_a_list_of_followers() {
        let rows = r#"[{"application_name": "b", "client_addr": "192.0.2.2", "state": "streaming"},
                       {"application_name": null, "client_addr": null, "state": "catchup"}]"#;
        let expected = vec![
            Follower { name: "b".into(), address: Some([192, 0, 2, 2].into()), streams: true },
            Follower { name: String::new(), address: None, streams: false },
        ];
        assert_eq!(read(&format!(r#"{RUNS}, "replication": {rows}"#)).followers, Some(expected));

        assert_eq!(read(RUNS).followers, Some(Vec::new()));
        assert_eq!(read(r#""state": "unknown""#).followers, None);

        let odd = read(&format!(r#"{RUNS}, "role": "primary", "replication": 5"#));
        assert_eq!((odd.followers, odd.is_primary), (None, Some(true)));
    }

    #[test]
    fn a_pause_and_the_failsafe_mode_prevent_an_election() {
        assert!(read(r#""cluster_unlocked": true"#).lacks_leader);
        for field in ["pause", "failsafe_mode_is_active"] {
            assert!(!read(&format!(r#""cluster_unlocked": true, "{field}": true"#)).lacks_leader);
        }
    }
}
