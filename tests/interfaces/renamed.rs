//! Keys of the status that have an earlier name.

use serde_json::{Value, json};
use vipd::api::output::Event;
use vipd_core::monitoring::status::Status;
use vipd_linux::state::events::EventQuery;

use super::routes::ask_api;
use super::schemas::full_status;
use crate::fake::Daemon;

/// The object, the name and the earlier name. Inner objects come first.
const RENAMED: [(&str, &str, &str); 4] = [
    ("/groups/0/candidates/0", "penalty", "points"),
    ("/groups/0/standings/0", "penalty", "points"),
    ("/groups/0/lease", "epoch", "tenure"),
    ("/groups/0", "candidates", "standings"),
];

#[tokio::test]
async fn the_status_has_both_names_and_can_be_read_with_either() {
    let (daemon, status) = (Daemon::start("renamed"), full_status());
    *daemon.fake.status.lock().unwrap() = Ok(status.clone());
    let both: Value = serde_json::from_str(&ask_api(&daemon, "GET /v1/status").await.body).unwrap();
    let (mut new, mut old) = (both.clone(), both.clone());
    for (object, now, earlier) in RENAMED {
        let take = |from: &mut Value, key| {
            from.pointer_mut(object).unwrap().as_object_mut().unwrap().remove(key).unwrap()
        };
        assert_eq!(both.pointer(object).unwrap()[now], both.pointer(object).unwrap()[earlier]);
        assert_ne!(take(&mut new, earlier), json!(null));
        take(&mut old, now);
    }
    for answer in [both, new, old] {
        assert_eq!(serde_json::from_str::<Status>(&answer.to_string()).unwrap(), status);
    }
}

#[tokio::test]
async fn an_event_of_vipctl_has_every_key_of_an_event_of_the_api() {
    let daemon = Daemon::start("event-keys");
    daemon.note("postgres", "active", "nobody else was heard");
    let mut page = daemon.fake.events.page(EventQuery { after: None, limit: 1, group: None });
    page.events[0].note.at = crate::fake::status().now;
    let (of_api, of_vipctl) = (json!(page.events[0]), json!(Event::from(&page.events[0])));
    for (key, value) in of_api.as_object().unwrap() {
        assert_eq!(&of_vipctl[key], value, "{key}");
    }
}
