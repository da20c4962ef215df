//! The alerts of `conf/reference` in a real Prometheus: each fault fires its own alert and no
//! other.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use netns_tests::netns::run_in;
use netns_tests::three_nodes::{GROUP, Kind, ThreeNodes, VRID};
use netns_tests::{Error, Host, Result, pause, wait_until};
use serde_json::Value;

const SECOND: Duration = Duration::from_secs(1);
const PORT: u16 = 8113;
const PROMETHEUS: u16 = 9090;
/// Replaces the times of the file, to keep the test short.
const FAULT_TIME: &str = "for: 6s";

/// The alerts, with short times.
fn rules() -> String {
    let rules = include_str!("../../../conf/reference/vipd-alerts.yml");
    let rules = rules.replace("interval: 5s", "interval: 1s").replace("[1m]", "[2s]");
    let short = |line: &str| match line.find("for: ") {
        // Longer than a host needs to recover.
        Some(at) if line.ends_with("1h") => format!("{}for: 30s\n", &line[..at]),
        Some(at) => format!("{}{FAULT_TIME}\n", &line[..at]),
        None => format!("{line}\n"),
    };
    rules.lines().map(short).collect()
}

/// The firing alerts: name and condition.
fn firing(client: &Host) -> Result<BTreeSet<String>> {
    let answer = run_in(client.namespace(), || {
        let Ok(mut stream) = TcpStream::connect((Ipv4Addr::LOCALHOST, PROMETHEUS)) else {
            return Ok(String::new());
        };
        let request = "GET /api/v1/alerts HTTP/1.0\r\n\r\n";
        stream.write_all(request.as_bytes()).map_err(Error::io("ask prometheus"))?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).map_err(Error::io("read from prometheus"))?;
        Ok(answer)
    })?;
    let body = answer.split_once("\r\n\r\n").map_or("{}", |(_, body)| body);
    let answer: Value = serde_json::from_str(body).unwrap_or_default();
    let all = answer["data"]["alerts"].as_array().cloned().unwrap_or_default();
    let name = |alert: &Value| {
        let labels = &alert["labels"];
        let [alert, problem] = ["alertname", "name"].map(|key| labels[key].as_str().unwrap_or(""));
        format!("{alert} {problem}").trim_end().to_owned()
    };
    Ok(all.iter().filter(|alert| alert["state"] == "firing").map(name).collect())
}

/// Waits for exactly these alerts, and checks that no other follows.
fn wait_for(cluster: &ThreeNodes, what: &str, wanted: &[&str]) -> Result {
    let wanted: BTreeSet<_> = wanted.iter().map(|name| (*name).to_owned()).collect();
    let mut seen = BTreeSet::new();
    let come = wait_until(what, 60 * SECOND, || {
        seen = firing(&cluster.client)?;
        Ok(seen == wanted)
    });
    println!("{what}: {seen:?}");
    come?;
    pause(4 * SECOND);
    assert_eq!(firing(&cluster.client)?, wanted, "{what}, and then");
    Ok(())
}

#[test]
fn each_fault_fires_its_own_alert_and_no_other() -> Result {
    let mut cluster = ThreeNodes::new("alerts", Kind::Lease)?.with_short_voter_timeout();
    let switch = cluster.lab.dir().join("offline");
    let config = format!(
        "{}\n[http]\nport = {PORT}\n\n[[check]]\nname = \"switch\"\nfile = \"{}\"\n",
        cluster.config(),
        switch.display()
    );
    let rules = cluster.client.write("rules.yml", &rules())?;
    let scrape = format!(
        "global: {{ scrape_interval: 1s, evaluation_interval: 1s }}\nrule_files: ['{}']\n\
         scrape_configs: [{{ job_name: vipd, static_configs: [{{ targets: ['192.168.34.132:{PORT}', \
         '192.168.34.133:{PORT}', '192.168.34.134:{PORT}'] }}] }}]\n",
        rules.display()
    );
    let scrape = cluster.client.write("prometheus.yml", &scrape)?;
    let data = cluster.client.dir().join("prometheus");
    let _prometheus = cluster.client.spawn(
        "prometheus",
        &[
            "prometheus",
            &format!("--config.file={}", scrape.display()),
            &format!("--storage.tsdb.path={}", data.display()),
            &format!("--web.listen-address=127.0.0.1:{PROMETHEUS}"),
        ],
    )?;
    cluster.start_all(&config)?;
    let first = cluster.wait_holder(10 * SECOND)?;
    let (second, third) = ((first + 1) % 3, (first + 2) % 3);
    wait_for(&cluster, "no fault", &[])?;

    cluster.power_loss(second)?;
    wait_for(&cluster, "a standby has no power", &["VipdWarning voter-silent"])?;
    cluster.hosts[second].power_on()?;
    cluster.start_with(second, &config)?;
    wait_for(&cluster, "it is back", &[])?;

    cluster.kill(third);
    wait_for(&cluster, "vipd has crashed on a standby", &["VipdWarning voter-silent"])?;
    cluster.start_with(third, &config)?;
    wait_for(&cluster, "it is started again", &[])?;

    let dropped = "add table inet t; add chain inet t c { type filter hook input priority 0; }; add rule \
                   inet t c tcp dport 8113 drop";
    cluster.hosts[first].run(&["nft", dropped])?;
    wait_for(&cluster, "a firewall drops the metrics of the holder", &["VipdMetricsMissing"])?;
    cluster.hosts[first].run(&["nft", "delete table inet t"])?;
    wait_for(&cluster, "it lets them in again", &[])?;

    let other = config.replace("/24\"]", "/24\", \"192.168.34.86/24\"]");
    cluster.hosts[third].write("vipd/vipd.toml", &other)?;
    cluster.ctl(third, &["reload"])?;
    wait_for(&cluster, "a host has another file", &["VipdWarning configuration-differs"])?;
    cluster.hosts[third].write("vipd/vipd.toml", &config)?;
    cluster.ctl(third, &["reload"])?;
    // The others remember what that host has said for about as long as the shortened rules wait.
    for host in [first, second] {
        wait_until("the end of an outdated warning", 20 * SECOND, || {
            let conditions = cluster.vipd(host).status()?["groups"][0]["conditions"].to_string();
            Ok(!conditions.contains("address-list-differs"))
        })?;
    }
    wait_for(&cluster, "it has the same again", &[])?;

    fs::write(&switch, "").map_err(Error::io("write a switch"))?;
    wait_for(&cluster, "the check fails on every host", &["VipdClientsGetErrors"])?;
    fs::remove_file(&switch).map_err(Error::io("remove a switch"))?;
    wait_for(&cluster, "it passes again", &[])?;

    let router = netns_tests::peer::keepalived::Instance {
        interval: SECOND,
        ..netns_tests::peer::keepalived::Instance::new(VRID, 200, &["192.168.34.99/24"])
    };
    let stranger = netns_tests::peer::keepalived::start(&cluster.client, &[router])?;
    wait_for(&cluster, "another router has the same VRID", &["VipdWarning foreign-router"])?;
    drop(stranger);
    // The condition stays for a minute after the last packet.
    wait_until("nothing wrong", 90 * SECOND, || Ok(firing(&cluster.client)?.is_empty()))?;

    cluster.ctl(first, &["maintenance", "on"])?;
    wait_for(&cluster, "maintenance is left on", &["VipdNotSafe"])?;
    cluster.power_loss(first)?;
    wait_for(&cluster, "the holder is lost in maintenance", &["VipdAddressNotServed"])?;
    cluster.ctl(second, &["maintenance", "off"])?;
    wait_for(&cluster, "another host may take over", &["VipdWarning voter-silent"])?;

    // The holder would serve on without the other host.
    cluster.ctl(second, &["move", GROUP, &format!("hap{}", second + 1)])?;
    wait_until("the only vote on the holder", 20 * SECOND, || {
        Ok(cluster.vipd(second).status()?["voting"]["decides-alone"]
            == format!("hap{}", second + 1))
    })?;
    cluster.power_loss(second)?;
    wait_for(&cluster, "two of three hosts have no power", &["VipdAddressNotServed"])?;
    cluster.power_loss(third)?;
    wait_for(&cluster, "no host has power", &["VipdNoHostAnswers"])?;
    for back in [first, second] {
        cluster.hosts[back].power_on()?;
        cluster.start_with(back, &config)?;
    }
    wait_for(&cluster, "two of them are back", &["VipdWarning voter-silent"])?;
    for turn in 0..4 {
        let to = [first, second][turn % 2];
        let name = cluster.hosts[to].name().to_owned();
        cluster.ctl(second, &["move", GROUP, &name])?;
    }
    let often = ["VipdMovesOften", "VipdWarning voter-silent"];
    wait_for(&cluster, "it moves often", &often)
}
