//! Hetzner's Floating IPs. An assignment is an action that takes time, and other assignments get the
//! error `locked` meanwhile. The fake assumes the worse case: it locks both the address and the server.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use serde_json::{Value, json};

use crate::routed::{VIP, addresses};
use crate::{Host, Stamp};

use super::Request;

/// The addresses that can move. The last byte of each is its identifier.
pub fn floating_ips() -> [Ipv4Addr; 6] {
    [0, 1, 2, 3, 4, 5].map(|n| Ipv4Addr::from_bits(VIP.to_bits() + n))
}

/// A project with three servers.
#[derive(Debug, Default)]
pub struct Hetzner {
    /// The node that gets the packets for each address.
    pub targets: BTreeMap<Ipv4Addr, usize>,
    /// The moves to these nodes wait.
    pub held_back: BTreeSet<usize>,
    /// How long an action takes at least.
    pub action_time: Duration,
    /// Whether actions end with an error.
    pub actions_fail: bool,
    /// How many requests got the error `locked`.
    pub locked: usize,
    actions: Vec<Action>,
}

#[derive(Debug)]
struct Action {
    address: Ipv4Addr,
    to: usize,
    end: Stamp,
    /// `None` while it runs.
    succeeded: Option<bool>,
}

pub(super) fn error(status: u16, code: &str) -> (u16, Value) {
    (status, json!({ "error": { "code": code, "message": code } }))
}

impl Hetzner {
    /// Whether an action runs.
    pub fn is_busy(&self) -> bool {
        self.actions.iter().any(|action| action.succeeded.is_none())
    }

    /// The answer, if the request names something that exists. `delay` prolongs a new action.
    pub(super) fn answer(&mut self, request: &Request, delay: Duration) -> Option<(u16, Value)> {
        let line = request.line();
        if line == "GET /v1/floating_ips?per_page=50&page=1" {
            return Some((200, self.list()));
        }
        if let Some(id) = line.strip_prefix("GET /v1/actions/") {
            return Some((200, self.action(id.parse().ok()?)?));
        }
        let id = line.strip_prefix("POST /v1/floating_ips/")?.strip_suffix("/actions/assign")?;
        let address = floating_ips().into_iter().find(|ip| id.parse() == Ok(ip.octets()[3]))?;
        let body: Value = serde_json::from_str(&request.body).ok()?;
        let to = (0..3).find(|n| body["server"] == 100 + n)?;
        let mut running = self.actions.iter().filter(|action| action.succeeded.is_none());
        if running.any(|action| action.address == address || action.to == to) {
            self.locked += 1;
            return Some(error(423, "locked"));
        }
        let end = Stamp::now() + self.action_time + delay;
        self.actions.push(Action { address, to, end, succeeded: None });
        Some((201, self.action(self.actions.len() - 1)?))
    }

    fn action(&self, id: usize) -> Option<Value> {
        let (status, error) = match self.actions.get(id)?.succeeded {
            None => ("running", Value::Null),
            Some(true) => ("success", Value::Null),
            Some(false) => {
                ("error", json!({ "code": "action_failed", "message": "Action failed" }))
            }
        };
        Some(json!({ "action": { "id": id, "status": status, "error": error } }))
    }

    /// There are also a similar address and an IPv6 network, which stay on the first node.
    fn list(&self) -> Value {
        let mut all = vec![
            json!({ "id": 6, "ip": "192.0.2.8", "server": 100 }),
            json!({ "id": 8, "ip": "2001:db8::/64", "server": 100 }),
        ];
        for ip in floating_ips() {
            let server = self.targets.get(&ip).map(|n| 100 + n);
            all.push(json!({ "id": ip.octets()[3], "ip": ip, "server": server }));
        }
        json!({ "floating_ips": all, "meta": { "pagination": { "next_page": null } } })
    }

    pub(super) fn carry_out(&mut self, router: &Host) {
        for Action { address, to, end, succeeded } in &mut self.actions {
            if succeeded.is_some() || *end > Stamp::now() || self.held_back.contains(to) {
                continue;
            }
            let route = format!("route replace {address} via {}", addresses(*to, 2)[0]);
            let is_done = !self.actions_fail && router.ip(&route).is_ok();
            if is_done {
                self.targets.insert(*address, *to);
            }
            *succeeded = Some(is_done);
        }
    }
}
