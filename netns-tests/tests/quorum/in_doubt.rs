//! A lost holder that nothing fences.

use netns_tests::config::Safety;
use netns_tests::three_nodes::{Kind, ThreeNodes};
use netns_tests::{PowerFault, PowerSwitch, Result, wait_until};
use serde_json::{Value, json};

use crate::common::{SECOND, conditions, wait_condition};

#[test]
fn a_lost_holder_that_is_not_fenced_is_in_doubt_until_it_is_confirmed_off() -> Result {
    let patience = 20 * SECOND;
    let mut cluster = ThreeNodes::new("doubt", Kind::Lease)?;
    let power = PowerSwitch::new(cluster.lab.dir(), cluster.hosts.clone())?;
    let config = cluster.fenced(3, Safety::LeaseFence, |n| power.device(cluster.hosts[n].name()));
    cluster.start_all(&(config + "[fencing]\nwhen = [\"stuck\"]\n"))?;
    let holder = cluster.wait_holder(patience)?;
    let (name, other) = (cluster.hosts[holder].name().to_owned(), (holder + 1) % 3);
    let is_heard = |status: &Value| {
        let mut nodes = status["fencing"].as_array().into_iter().flatten();
        nodes.find(|node| node["node"] == name).and_then(|node| node["heard"].as_bool())
    };
    for n in [other, (holder + 2) % 3] {
        wait_until("a backup that hears the holder", patience, || {
            let status = cluster.vipd(n).status()?;
            Ok(is_heard(&status) == Some(true) && status["groups"][0]["active"] == name)
        })?;
    }

    // Its fence device is lost with it.
    power.fault(&name, Some(PowerFault::Dead));
    cluster.power_loss(holder)?;
    wait_condition(cluster.vipd(other), "in-doubt", patience)?;
    wait_until("a holder that is not heard", patience, || {
        Ok(is_heard(&cluster.vipd(other).status()?) == Some(false))
    })?;
    // `vipctl status` shows one problem for both conditions.
    wait_until("in-doubt as a part of nobody-serves", patience, || {
        let output = cluster.vipd(other).ctl(&["status", "--json"])?;
        let summary: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let mut all = summary["problems"].as_array().into_iter().flatten();
        Ok(all.any(|one| one["name"] == "nobody-serves" && one["explains"] == json!(["in-doubt"])))
    })?;

    // Refused as long as another host has heard it lately.
    wait_until("the confirmation", patience, || {
        Ok(cluster.vipd(other).ctl(&["fence", "confirm", &name, "--yes"])?.status.success())
    })?;
    cluster.wait_holder_but(Some(holder), patience)?;
    wait_until("the end of the doubt", patience, || {
        Ok(!conditions(cluster.vipd(other))?.contains(&"in-doubt".to_owned()))
    })?;
    Ok(())
}
