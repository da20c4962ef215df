//! The test of `fence_heuristics_ping`: before this host cuts another host's power, it checks that
//! hosts on the network answer ping. vipd runs the test itself, because neither the agent nor
//! `ping` may open a socket in vipd's sandbox.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use vipd_formats::config::{Device, Probe};

use crate::check::Prober;
use crate::system::clock;

use super::{Outcome, Verb};

/// The agent's own parameters.
#[derive(Clone, Copy, Debug)]
struct Plan {
    count: u64,
    good: u64,
    interval: Duration,
    timeout: Duration,
}

/// Whether enough hosts answer. Switching on needs no test.
pub(super) async fn check_network(device: &Device, verb: Verb) -> Outcome {
    if verb == Verb::On {
        return Outcome::Done;
    }
    let number = |name: &str, default: u64| {
        device.parameter(&[name]).and_then(|value| value.trim().parse().ok()).unwrap_or(default)
    };
    let plan = Plan {
        count: number("ping_count", 10),
        good: number("ping_good_count", 8),
        interval: Duration::from_secs(number("ping_interval", 1)),
        timeout: Duration::from_secs(number("ping_timeout", 2).max(1)),
    };
    let targets: Vec<_> = device
        .parameter(&["ping_targets"])
        .unwrap_or_default()
        .split(',')
        .map(str::trim)
        .filter(|target| !target.is_empty())
        .collect();
    let asked = join_all(targets.iter().map(|target| is_reachable(target, plan)));
    let Ok(answers) = timeout(device.timeout, asked).await else { return Outcome::TimedOut };
    let silent: Vec<_> =
        targets.iter().zip(answers).filter(|(_, ok)| !ok).map(|(t, _)| *t).collect();
    let allowed = usize::try_from(number("ping_maxfail", 0)).unwrap_or(usize::MAX);
    if targets.is_empty() || silent.len() > allowed {
        let why = if silent.is_empty() {
            "`ping_targets` is empty: name at least one host".to_owned()
        } else {
            let silent = silent.join(", ");
            format!("no answer to ping from {silent}: this host may be cut off itself")
        };
        return Outcome::Failed { why };
    }
    Outcome::Done
}

/// Whether a host answers often enough. Stops as soon as the result is certain.
async fn is_reachable(target: &str, plan: Plan) -> bool {
    let Some(ip) = resolve(target).await else { return false };
    let mut prober = Prober::new(&Probe::Ping(ip));
    let (mut good, mut lost) = (0, 0);
    loop {
        let begun = clock::now();
        if prober.probe(plan.timeout).await.is_ok() {
            good += 1;
        } else {
            lost += 1;
        }
        if good >= plan.good {
            return true;
        }
        if lost + plan.good > plan.count {
            return false;
        }
        sleep(plan.interval.saturating_sub(clock::now().since(begun))).await;
    }
}

/// The address of a target: a name or an address, with an optional address family before it.
async fn resolve(target: &str) -> Option<IpAddr> {
    let six = target.strip_prefix("inet6:");
    let four = target.strip_prefix("inet:");
    let name = six.or(four).unwrap_or(target);
    let mut found = crate::client::names::addresses_of(name).await.ok()?.into_iter();
    found.find(|ip| (six.is_none() || ip.is_ipv6()) && (four.is_none() || ip.is_ipv4()))
}
