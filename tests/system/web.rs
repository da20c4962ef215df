//! The pages that vipd serves over HTTP, as Prometheus, a load balancer and a browser read them.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use vipd::api::web::metrics::Takeovers;
use vipd::api::web::{Listen, ListenFailure, serve};
use vipd_data::status::moves::Move;
use vipd_data::status::{
    Cause, CheckStatus, ConnectionsStatus, GateStatus, LeaseStatus, Note, Role, Severity,
    VoterStatus, VotingStatus,
};
use vipd_formats::types::Priority;
use vipd_linux::system::clock;

use crate::check::rig::{Dir, Program, in_namespace};
use crate::fake::{Daemon, status};

const PORT: u16 = 8113;

/// Where vipd listens, if `[http]` has these additional keys.
fn listen(keys: &str) -> Option<Listen> {
    let text = format!(
        "cluster = {{ name = \"lb\" }}\n[http]\nport = {PORT}\naddress = \"127.0.0.1\"\n{keys}\n\
         [[node]]\nname = \"hap1\"\naddress = \"192.0.2.1\"\n\
         [[group]]\nname = \"postgres\"\nvrid = 85\naddresses = [\"192.0.2.85/24\"]\n"
    );
    let (config, _) = vipd_formats::config::parse(&text).unwrap_or_else(|e| panic!("{e:?}"));
    Listen::new(&config, "hap1")
}

struct Web {
    daemon: Daemon,
    wanted: watch::Sender<Option<Listen>>,
    failure: Arc<ListenFailure>,
}

impl Web {
    fn start(name: &str, keys: &str) -> Self {
        let daemon = Daemon::start(name);
        let (wanted, listens) = watch::channel(listen(keys));
        let (takeovers, failure) =
            (Arc::new(Takeovers::default()), Arc::new(ListenFailure::default()));
        takeovers.add("postgres", &moved());
        let fake = Arc::clone(&daemon.fake);
        tokio::spawn(serve(fake, takeovers, Arc::clone(&failure), listens));
        Self { daemon, wanted, failure }
    }

    /// Waits until the server answers.
    async fn ready(&self) {
        while TcpStream::connect(("127.0.0.1", PORT)).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

fn moved() -> Move {
    Move {
        to: "hap1".into(),
        from: Some("hap2".into()),
        since: clock::now(),
        gap_ms: Some(240),
        hold_time_ms: None,
        cause: Cause::HostSilent,
        detail: String::new(),
        number: 1,
    }
}

/// The status code and the body of an answer.
async fn get(port: u16, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let request = format!("GET {path} HTTP/1.0\r\nHost: vipd\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), body.to_owned())
}

/// A status that contains every measured value.
fn status_with_all_values() -> vipd_data::status::Status {
    let mut status = status();
    status.now = clock::now();
    let lease = LeaseStatus {
        holder: Some("hap1".into()),
        until: Some(status.now + Duration::from_mins(10)),
        epoch: 7,
        ..LeaseStatus::default()
    };
    let check = CheckStatus {
        name: "web".into(),
        what: "tcp 127.0.0.1:80".into(),
        effect: "disqualify".into(),
        verdict: Some(true),
        since: status.now,
        found: "good".into(),
        took_us: Some(1200),
        passed: Some(true),
        runs: 12,
        failures: 2,
        ..CheckStatus::default()
    };
    let group = &mut status.groups[0];
    (group.lease, group.checks, group.may_fail) = (Some(lease), vec![check], Some(1));
    status.groups[1].role = Role::Backup;
    status.gate =
        Some(GateStatus { mode: "tcx".into(), interfaces: 1, dropped_in: 3, dropped_out: 0 });
    let voter = VoterStatus {
        name: "hap1".into(),
        me: true,
        alive: true,
        hears_us: true,
        same_configuration: Some(true),
        settled: true,
        ..VoterStatus::default()
    };
    status.voting = Some(VotingStatus {
        voters: vec![voter],
        majority: 1,
        settled: true,
        term_us: 220_000,
        renew_us: 55_000,
        vote_us: 300_000,
        ..VotingStatus::default()
    });
    let (group, node) = ("postgres".into(), "hap1".into());
    status.connections.push(ConnectionsStatus { group, node, known: 40, left_out: 2 });
    status
}

fn assert_line(text: &str, line: &str) {
    assert!(text.lines().any(|l| l == line), "{line} is not in\n{text}");
}

#[test]
fn prometheus_accepts_the_metrics() {
    in_namespace(|| async {
        let web = Web::start("web-metrics", "keepalived-names = true");
        let mut status = status_with_all_values();
        let unfit = &mut status.groups[1];
        (unfit.active, unfit.effective_priority) = (None, Priority::LEAST);
        unfit.addresses[0].interface = Some("eth1".into());
        *web.daemon.fake.status.lock().unwrap() = Ok(status);
        web.ready().await;
        let (code, text) = get(PORT, "/metrics").await;
        assert_eq!(code, 200, "{text}");
        let build = format!("version=\"{}\",commit=\"{}\"", vipd::cli::VERSION, vipd::cli::COMMIT);
        assert_line(&text, &format!("vipd_build_info{{{build},cluster=\"lb\",host=\"hap1\"}} 1.0"));
        assert_line(&text, "vipd_serving{group=\"postgres\"} 1.0");
        assert_line(&text, "vipd_serving{group=\"web\"} 0.0");
        assert_line(&text, "vipd_takeovers_total{group=\"postgres\"} 1");
        assert_line(
            &text,
            "vipd_takeovers_by_cause_total{group=\"postgres\",cause=\"host-silent\"} 1",
        );
        assert_line(&text, "vipd_takeover_gap_seconds_count{group=\"postgres\"} 1");
        assert_line(&text, "vipd_connections{group=\"postgres\",host=\"hap1\"} 42.0");
        assert_line(&text, "vipd_group_state{group=\"postgres\"} 1.0");
        assert_line(&text, "vipd_group_state{group=\"web\"} 3.0");
        assert_line(
            &text,
            "vipd_problem{name=\"never-heard-peer\",severity=\"warn\",group=\"\",host=\"hap1\"} 1.0",
        );
        let state = "keepalived_vrrp_state{iname=\"web\",intf=\"eth1\",vrid=\"85\",ip_address=\"192.168.34.85/24\"} 3.0";
        assert_line(&text, state);
        let state = "keepalived_vrrp_state{iname=\"postgres\",intf=\"eth0\",vrid=\"85\",ip_address=\"192.168.34.85/24\"} 2.0";
        assert_line(&text, state);
        // Prometheus checks the names and the format.
        let dir = Dir::new("metrics");
        let file = dir.write("metrics", &text);
        let script = format!("promtool check metrics <{}", file.display());
        let checked = Command::new("sh").args(["-c", &script]).output().unwrap();
        let errors = String::from_utf8_lossy(&checked.stderr).into_owned();
        // The names of the keepalived exporter are given.
        let ours: Vec<_> = errors.lines().filter(|line| !line.starts_with("keepalived_")).collect();
        assert_eq!(ours, [""; 0], "{errors}");
    });
}

#[test]
fn the_health_page_is_good_only_while_the_host_holds_a_valid_lease() {
    in_namespace(|| async {
        let web = Web::start("web-health", "");
        let mut status = status_with_all_values();
        *web.daemon.fake.status.lock().unwrap() = Ok(status.clone());
        web.ready().await;
        assert_eq!(get(PORT, "/health/postgres").await.0, 200);
        assert_eq!(get(PORT, "/health/web").await.0, 503);
        assert_eq!(get(PORT, "/health/nothing").await.0, 404);
        // The lease has ended, but the addresses are not removed yet.
        let lease = status.groups[0].lease.as_mut().unwrap();
        lease.until = Some(clock::now());
        *web.daemon.fake.status.lock().unwrap() = Ok(status);
        tokio::time::sleep(Duration::from_millis(150)).await;
        assert_eq!(get(PORT, "/health/postgres").await.0, 503);
    });
}

#[test]
fn the_status_page_loads_nothing_from_other_servers() {
    in_namespace(|| async {
        let web = Web::start("web-page", "");
        *web.daemon.fake.status.lock().unwrap() = Ok(status_with_all_values());
        let note = Note {
            at: clock::now(),
            severity: Severity::Info,
            group: Some("postgres".into()),
            kind: "moved".into(),
            text: "now on hap1; hap2: no answer from postgres://app:s3cret@db/app".into(),
            about: None,
            moved: Some(Box::new(moved())),
        };
        web.daemon.fake.events.append(jiff::Timestamp::now(), note);
        web.ready().await;
        let (code, page) = get(PORT, "/").await;
        assert!(code == 200 && page.len() < 100_000, "{} bytes", page.len());
        assert!(
            !page.contains("http://") && !page.contains("https://") && !page.contains("innerHTML")
        );
        let (code, json) = get(PORT, "/status.json").await;
        assert!(json.contains("postgres://db/app") && !json.contains("s3cret"), "{json}");
        let json: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!((code, &json["groups"][0]["holder"]), (200, &"hap1".into()), "{json}");
        assert_eq!(json["moves"][0]["moved"]["gap-ms"], 240, "{json}");
    });
}

#[test]
fn a_port_in_use_is_opened_as_soon_as_it_is_free() {
    in_namespace(|| async {
        let other = TcpListener::bind(("127.0.0.1", PORT)).await.unwrap();
        let web = Web::start("web-port", "");
        while web.failure.now().is_none() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        drop(other);
        web.ready().await;
        while web.failure.now().is_some() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        // `[http]` is no longer in the file.
        web.wanted.send_replace(None);
        while TcpStream::connect(("127.0.0.1", PORT)).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
}

#[test]
fn idle_connections_do_not_block_the_health_page() {
    in_namespace(|| async {
        let web = Web::start("web-idle", "");
        web.ready().await;
        let mut idle = Vec::new();
        for _ in 0..300 {
            idle.push(TcpStream::connect(("127.0.0.1", PORT)).await.unwrap());
        }
        let answer = tokio::time::timeout(Duration::from_secs(1), get(PORT, "/health/postgres"));
        assert_eq!(answer.await.unwrap().0, 200);
        let asked = web.daemon.fake.asked.load(Ordering::Relaxed);
        assert_eq!(asked, 0);
    });
}

/// Tests the alerts with the faults in `tests/alerts.yml`.
#[test]
fn each_fault_causes_one_alert() {
    let dir = env!("CARGO_MANIFEST_DIR");
    let result = Command::new("promtool")
        .args(["test", "rules", &format!("{dir}/tests/alerts.yml")])
        .output()
        .expect("promtool is in the Debian package prometheus");
    assert!(result.status.success(), "{}", String::from_utf8_lossy(&result.stderr));
}

#[test]
fn every_panel_of_the_dashboard_has_data() {
    const PROMETHEUS: u16 = 9090;
    in_namespace(|| async {
        let web = Web::start("web-dashboard", "");
        *web.daemon.fake.status.lock().unwrap() = Ok(status_with_all_values());
        web.ready().await;
        let dir = Dir::new("prometheus");
        let config = format!(
            "scrape_configs: [{{job_name: vipd, scrape_interval: 200ms, scrape_timeout: 200ms, \
             static_configs: [{{targets: ['127.0.0.1:{PORT}']}}]}}]\n"
        );
        let config = dir.write("prometheus.yml", &config);
        let peer = Program::run(&[
            "prometheus",
            &format!("--config.file={}", config.display()),
            &format!("--storage.tsdb.path={}", dir.path("data").display()),
            &format!("--web.listen-address=127.0.0.1:{PROMETHEUS}"),
        ]);
        let board = include_str!("../../conf/reference/vipd-dashboard.json");
        let board: serde_json::Value = serde_json::from_str(board).unwrap();
        let panels = board["panels"].as_array().unwrap();
        let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().unwrap());
        for expr in targets.map(|target| target["expr"].as_str().unwrap()) {
            let path = expr
                .bytes()
                .fold("/api/v1/query?query=".to_owned(), |path, byte| format!("{path}%{byte:02x}"));
            let found = tokio::time::timeout(Duration::from_secs(30), async {
                loop {
                    if TcpStream::connect(("127.0.0.1", PROMETHEUS)).await.is_ok()
                        && get(PROMETHEUS, &path).await.1.contains("\"metric\"")
                    {
                        break;
                    }
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            });
            assert!(found.await.is_ok(), "{expr} has no data");
        }
        peer.end(nix::sys::signal::Signal::SIGTERM);
    });
}
