//! What the status, the alerts and the shipped rules of Prometheus say about an address on the primary of a
//! real Patroni cluster.

use std::net::Ipv4Addr;
use std::time::Duration;

use netns_tests::cluster::printed;
use netns_tests::peer::postgresql::{self, PATRONI, PORT};
use netns_tests::peer::vipd::Vipd;
use netns_tests::three_nodes::{Daemon, Kind, PATIENT_LEASE, ThreeNodes, VIP};
use netns_tests::{Host, Proc, Result, Stamp, guide, pause, wait_until};
use serde_json::Value;

use crate::common::SECOND;

const TIMEOUT: Duration = Duration::from_mins(2);
const RECOVERY_TIME: Duration = Duration::from_secs(30);

const SECTIONS: &str = "
[[check]]
name = 'primary'
patroni = ['http://127.0.0.1:8008']
effect = 'require'
[[hook]]
url = 'http://192.168.34.200:9000/'
on = ['alert']
[http]
port = 8113
";

const RECEIVER: &str = r#"
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        with open(sys.argv[1], "ab") as file:
            file.write(body + b"\n")
        self.send_response(204)
        self.end_headers()
http.server.HTTPServer(("0.0.0.0", 9000), Handler).serve_forever()
"#;

const SCRAPING: &str = "
rule_files: [rules.yml]
scrape_configs:
  - job_name: vipd
    scrape_interval: 2s
    static_configs:
      - targets: ['192.168.34.132:8113', '192.168.34.133:8113', '192.168.34.134:8113']
";

struct Database {
    _programs: Vec<Proc>,
    cluster: ThreeNodes,
    /// When the alerts were last read, and how many there were.
    read: (Stamp, usize),
}

fn sh(host: &Host, script: &str) -> Result<String> {
    let output = host.run_for(&["sh", "-ec", script], TIMEOUT)?;
    assert!(output.status.success(), "{script}: {output:?}");
    Ok(printed(&output))
}

impl Database {
    fn start(label: &str) -> Result<Self> {
        let mut database = Self::without_vipd(label)?;
        database.start_vipd()?;
        Ok(database)
    }

    fn without_vipd(label: &str) -> Result<Self> {
        let cluster = ThreeNodes::new(label, Kind::Lease)?.with_lease(Some(PATIENT_LEASE));
        let addresses = [132, 133, 134].map(|end| Ipv4Addr::new(192, 168, 34, end));
        let mut programs = Vec::new();
        for (host, own) in cluster.hosts.iter().zip(addresses) {
            let others: Vec<_> = addresses.into_iter().filter(|other| *other != own).collect();
            programs.push(postgresql::start_member(host, own, &others)?);
        }
        wait_until("three servers", TIMEOUT, || {
            let accepts =
                |ip: &Ipv4Addr| postgresql::accepts_clients(&cluster.client, (*ip, PORT).into());
            Ok(addresses.iter().all(|ip| accepts(ip).is_ok_and(|does| does)))
        })?;

        let client = &cluster.client;
        let posts = client.write("posts", "")?;
        programs.push(
            client.spawn("receiver", &["python3", "-c", RECEIVER, &posts.to_string_lossy()])?,
        );
        client.write("rules.yml", &guide::document("conf/reference/vipd-alerts.yml"))?;
        let file = format!("--config.file={}", client.write("prometheus.yml", SCRAPING)?.display());
        let data = format!("--storage.tsdb.path={}/data", client.dir().display());
        programs.push(client.spawn("prometheus", &["prometheus", &file, &data])?);

        Ok(Self { _programs: programs, cluster, read: (Stamp::now(), 0) })
    }

    fn start_vipd(&mut self) -> Result {
        self.cluster.start_all(&(self.cluster.config() + SECTIONS))?;
        self.read.0 = Stamp::now();
        Ok(())
    }

    /// Restarts a server so that it listens only on the loopback and on its host's own address.
    fn listen_on_own_address(&self, host: usize) -> Result {
        let own = format!("192.168.34.{}", 132 + host);
        self.in_data(
            host,
            &format!("sed -i 's/listen: 0.0.0.0:/listen: 127.0.0.1,{own}:/' ../patroni.yml"),
        )?;
        self.ask_patroni(host, "POST", "reload", "")?;
        self.in_data(
            host,
            &format!("until grep -q 'listen_addresses.*{own}' postgresql.conf; do sleep 0.2; done"),
        )?;
        wait_until("a restart", TIMEOUT, || {
            Ok(self.ask_patroni(host, "POST", "restart", "{}")?.contains("successfully"))
        })
        .map(drop)
    }

    fn switch_over(&self, from: usize, to: usize) -> Result {
        let order = format!(r#"{{"leader": "hap{}", "candidate": "hap{}"}}"#, from + 1, to + 1);
        wait_until("a switchover", TIMEOUT, || {
            Ok(self.ask_patroni(from, "POST", "switchover", &order)?.contains("Successfully"))
        })?;
        assert_eq!(self.cluster.wait_holder_but(Some(from), TIMEOUT)?, to);
        Ok(())
    }

    fn vipd(&self, host: usize) -> &Vipd {
        let Some(Daemon::Vipd(vipd)) = &self.cluster.daemons[host] else { panic!("no vipd") };
        vipd
    }

    fn status(&self, host: usize) -> Result<String> {
        let text = printed(&self.vipd(host).ctl(&["status"])?);
        let first_paragraph = text.split("\n\n").next().unwrap_or_default();
        Ok(first_paragraph.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    fn wait_status(&self, beginning: &str) -> Result {
        let says_so = |host| self.status(host).is_ok_and(|line| line.starts_with(beginning));
        wait_until(beginning, TIMEOUT, || Ok((0..3).all(says_so))).map(drop)
    }

    fn ask_patroni(&self, host: usize, method: &str, path: &str, body: &str) -> Result<String> {
        let command = format!("curl -s -X {method} -d '{body}' http://127.0.0.1:{PATRONI}/{path}");
        sh(&self.cluster.hosts[host], &command)
    }

    /// Runs a script in the data directory of a server.
    fn in_data(&self, host: usize, script: &str) -> Result {
        let host = &self.cluster.hosts[host];
        sh(host, &format!("cd {}/postgres/data\n{script}", host.dir().display())).map(drop)
    }

    /// The rules that have fired since the alerts were last read.
    fn fired_rules(&self) -> Result<Vec<String>> {
        let seconds = Stamp::now().since(self.read.0).as_secs();
        let query = format!("max_over_time(ALERTS{{alertstate=\"firing\"}}[{seconds}s])");
        let command =
            format!("curl -sf --data-urlencode 'query={query}' localhost:9090/api/v1/query");
        let answer: Value =
            serde_json::from_str(&sh(&self.cluster.client, &command)?).expect("JSON");

        let series = answer["data"]["result"].as_array().expect("a list").iter();
        Ok(series
            .map(|one| one["metric"]["alertname"].as_str().expect("a name").to_owned())
            .collect())
    }

    /// Waits for the all-clear, and returns the labels of the alerts and the rules that have fired.
    #[allow(clippy::print_stdout, reason = "shows what an operator gets")]
    fn finish(&mut self, story: &str) -> Result<(Vec<String>, Vec<String>)> {
        let mut texts = Vec::new();
        wait_until("the all-clear", TIMEOUT, || {
            let posts =
                std::fs::read_to_string(self.cluster.client.dir().join("posts")).expect("a file");
            let bodies = posts
                .lines()
                .skip(self.read.1)
                .filter_map(|line| serde_json::from_str::<Value>(line).ok());
            texts = bodies.map(|body| body["text"].as_str().expect("a text").to_owned()).collect();
            Ok(texts.last().is_some_and(|text| text.starts_with("OK")))
        })?;
        self.wait_status("OK")?;

        let rules = self.fired_rules()?;
        println!("{story}: {texts:#?}\nRules: {rules:?}\nThen: {}", self.status(0)?);
        self.read = (Stamp::now(), self.read.1 + texts.len());

        let label = |text: &String| text.split([':', ',']).next().unwrap_or_default().to_owned();
        Ok((texts.iter().map(label).collect(), rules))
    }
}

#[test]
#[allow(clippy::print_stdout, reason = "shows what an operator gets")]
fn a_crash_recovery_is_down_and_each_new_primary_is_one_failover() -> Result {
    let mut database = Database::start("primary")?;
    database.wait_status("OK")?;
    let first = database.cluster.wait_ready()?;
    let changes = database.cluster.watch.holders(VIP.into()).len();

    // The recovery reads this file, and so waits until the test writes into the pipe.
    database.in_data(
        first,
        "psql -h 127.0.0.1 -U postgres -c checkpoint
         file=pg_logical/replorigin_checkpoint; mv $file ../origins; mkfifo -m 666 $file
         kill -9 $(pgrep -P $(head -n 1 postmaster.pid) -f walwriter)",
    )?;
    let crashed = Stamp::now();
    database.wait_status("DOWN")?;
    println!("During the recovery: {}", database.status(first)?);
    assert!(database.status((first + 1) % 3)?.contains("CLIENTS ARE REFUSED"));
    assert!(!postgresql::accepts_clients(&database.cluster.client, (VIP, PORT).into())?);
    assert!(!database.vipd(first).ctl(&["wait", "--timeout", "1s"])?.status.success());

    wait_until("a rule of Prometheus", TIMEOUT, || Ok(!database.fired_rules()?.is_empty()))?;
    pause(RECOVERY_TIME.saturating_sub(Stamp::now().since(crashed)));
    database.in_data(first, "cat ../origins >pg_logical/replorigin_checkpoint")?;
    let (alerts, rules) = database.finish("A crash recovery")?;
    assert_eq!(alerts, ["DOWN", "OK"]);
    assert_eq!(rules, ["VipdClientsGetErrors"]);
    assert_eq!(database.cluster.watch.holders(VIP.into()).len(), changes);

    // A rule ends a moment after its cause.
    pause(10 * SECOND);
    database.read.0 = Stamp::now();
    let order = format!(r#"{{"leader": "hap{}"}}"#, first + 1);
    wait_until("a switchover", TIMEOUT, || {
        Ok(database.ask_patroni(first, "POST", "switchover", &order)?.contains("Successfully"))
    })?;
    let second = database.cluster.wait_holder_but(Some(first), TIMEOUT)?;
    let (alerts, _) = database.finish("A switchover")?;
    assert_eq!(alerts.iter().filter(|label| *label == "FAILOVER").count(), 1, "{alerts:?}");

    database.ask_patroni(second, "PATCH", "config", r#"{"master_start_timeout": 0}"#)?;
    database.in_data(
        second,
        "until grep -q master_start_timeout patroni.dynamic.json; do sleep 0.2; done",
    )?;
    database.in_data(second, "kill -9 $(head -n 1 postmaster.pid)")?;
    database.cluster.wait_holder_but(Some(second), TIMEOUT)?;
    let (alerts, _) = database.finish("A crash with a promotion")?;
    assert_eq!(alerts.iter().filter(|label| *label == "FAILOVER").count(), 1, "{alerts:?}");
    Ok(())
}

#[test]
#[allow(clippy::print_stdout, reason = "shows what an operator gets")]
fn a_primary_that_listens_only_on_its_own_address_is_down() -> Result {
    let database = Database::start("own-only")?;
    database.wait_status("OK")?;
    let first = database.cluster.wait_ready()?;
    let second = (first + 1) % 3;

    database.listen_on_own_address(second)?;
    database.switch_over(first, second)?;
    let changes = database.cluster.watch.holders(VIP.into()).len();
    database.wait_status("DOWN")?;

    // It lasts, and the address stays on the only host that may have it.
    for _ in 0..45 {
        pause(SECOND);
        let status = database.status(first)?;
        assert!(status.starts_with("DOWN"), "{status}");
    }
    println!("{}", printed(&database.vipd(first).ctl(&["status"])?));
    assert_eq!(database.cluster.watch.holders(VIP.into()).len(), changes);

    database.switch_over(second, first)?;
    wait_until("a client", TIMEOUT, || {
        postgresql::accepts_clients(&database.cluster.client, (VIP, PORT).into())
    })
    .map(drop)
}

/// Their clients may come through a pooler on another port.
#[test]
fn servers_that_all_listen_only_on_their_own_addresses_raise_nothing() -> Result {
    let mut database = Database::without_vipd("pooled")?;
    (0..3).try_for_each(|host| database.listen_on_own_address(host))?;
    database.start_vipd()?;

    database.wait_status("OK")?;
    for _ in 0..20 {
        pause(SECOND);
        let status = database.status(0)?;
        assert!(status.starts_with("OK"), "{status}");
    }
    Ok(())
}
