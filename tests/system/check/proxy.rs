//! Checks of HAProxy over its admin socket, of web servers and of TCP ports.

use std::net::SocketAddr;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::signal::Signal;
use nix::sys::time::TimeValLike as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use vipd_formats::config::{Http, Probe};
use vipd_linux::check::Prober;

use super::rig::{
    ANSWER_TIMEOUT, Dir, Program, check, in_namespace, probe, probe_briefly, probe_until,
};
use crate::namespace::ip;

/// HAProxy with a backend that has a server, a backend whose server cannot be reached, and a web
/// page.
pub(crate) fn haproxy(dir: &Dir, server: SocketAddr) -> Program {
    let socket = dir.path("admin.sock");
    let text = format!(
        "global\n stats socket {} level operator\n\
         defaults\n mode tcp\n timeout connect 1s\n timeout client 60s\n timeout server 60s\n \
         timeout check 60s\n\
         listen production\n bind 127.0.0.1:5000\n \
         server one {server} check inter 100ms fall 1 rise 1\n server off 127.0.0.1:9 check disabled\n\
         listen black-hole\n bind 127.0.0.1:5001\n server one 10.0.0.99:5432 check inter 100ms\n\
         listen page\n bind 127.0.0.1:7000\n mode http\n \
         http-request return status 503 content-type text/plain string later if {{ path /later }}\n \
         http-request return status 200 content-type text/plain string \"all is well\"\n",
        socket.display()
    );
    let config = dir.write("haproxy.cfg", &text);
    Program::run(&["/usr/sbin/haproxy", "-db", "-f", config.to_str().unwrap()])
}

fn backend(dir: &Dir, name: &str, servers: u32) -> Probe {
    let socket = dir.path("admin.sock");
    Probe::Haproxy { socket, backend: Some((name.into(), servers)) }
}

#[test]
fn the_haproxy_check_counts_the_servers_that_are_up() {
    in_namespace(|| async {
        ip("address add 10.0.0.1/24 dev v0");
        let dir = Dir::new("haproxy");
        let server = TcpListener::bind("127.0.0.1:5432").await.unwrap();
        let any = Probe::Haproxy { socket: dir.path("admin.sock"), backend: None };
        assert!(probe(&any).await.unwrap_err().starts_with("there is no /"));
        let peer = haproxy(&dir, server.local_addr().unwrap());
        let production = backend(&dir, "production", 1);
        probe_until(&production, &Ok("production: 1 of 2 servers up")).await;
        probe_until(&backend(&dir, "production", 2), &Err("production: 1 of 2 servers up")).await;
        // The server has not answered a health check yet, but HAProxy already sends clients to it.
        let unchecked = "black-hole: 1 of 1 servers not yet checked";
        probe_until(&backend(&dir, "black-hole", 1), &Err(unchecked)).await;
        probe_until(&any, &Err("HAProxy: 1 of 2 servers not yet checked")).await;
        probe_until(&backend(&dir, "nowhere", 1), &Err("HAProxy says: No such proxy.")).await;

        peer.signal(Signal::SIGSTOP);
        let hung = probe_briefly(&production).await;
        assert_eq!(hung.unwrap_err(), "HAProxy does not answer within 300ms");
        // A TCP check, which many people use, does not notice that HAProxy hangs.
        let port = Probe::Tcp("127.0.0.1:5000".parse().unwrap());
        assert_eq!(probe(&port).await.unwrap(), "127.0.0.1:5000 accepts connections");
        peer.signal(Signal::SIGCONT);
        probe_until(&production, &Ok("production: 1 of 2 servers up")).await;

        drop(server);
        probe_until(&production, &Err("production: 0 of 2 servers up")).await;
        peer.end(Signal::SIGKILL);
        let dead = probe(&production).await.unwrap_err();
        assert!(dead.starts_with("nobody listens at /"), "{dead}");
        let dead = probe(&port).await.unwrap_err();
        assert_eq!(dead, "cannot connect to 127.0.0.1:5000: refused");
        std::fs::remove_file(dir.path("admin.sock")).unwrap();
        assert!(probe(&production).await.unwrap_err().starts_with("there is no /"));
    });
}

#[test]
fn the_haproxy_check_counts_only_the_backend_of_that_name() {
    in_namespace(|| async {
        let dir = Dir::new("haproxy-names");
        let text = format!(
            "global\n stats socket {}\n\
             backend first\n server a 127.0.0.1:9\n\
             frontend pg\n bind 127.0.0.1:5000\n default_backend pg\n\
             frontend door\n bind 127.0.0.1:5001\n default_backend pg\n\
             backend pg\n server a 127.0.0.1:9\n server b 127.0.0.1:9\n\
             backend empty\n",
            dir.path("admin.sock").display()
        );
        let config = dir.write("haproxy.cfg", &text);
        let _peer = Program::run(&["/usr/sbin/haproxy", "-db", "-f", config.to_str().unwrap()]);
        probe_until(&backend(&dir, "pg", 2), &Ok("pg: 2 of 2 servers up")).await;
        // HAProxy takes `2nd` for the section with the number 2.
        for (name, why) in [
            ("door", "HAProxy has no backend door"),
            ("2nd", "HAProxy has no backend 2nd"),
            ("empty", "empty: 0 of 0 servers up"),
        ] {
            assert_eq!(probe(&backend(&dir, name, 1)).await, Err(why.to_owned()));
        }
    });
}

fn http(urls: &[&str], status: &[u16], body: Option<&str>) -> Probe {
    let urls = urls.iter().map(|u| (*u).to_owned()).collect();
    Probe::Http(Http {
        urls,
        status: status.to_vec(),
        body: body.map(str::to_owned),
        ..Http::default()
    })
}

#[test]
fn the_http_check_compares_status_and_body() {
    in_namespace(|| async {
        ip("address add 10.0.0.1/24 dev v0");
        let dir = Dir::new("http");
        let _peer = haproxy(&dir, "127.0.0.1:9".parse().unwrap());
        let (good, bad) = ("http://127.0.0.1:7000/", "http://127.0.0.1:7000/later");
        probe_until(&http(&[good], &[], None), &Ok("127.0.0.1:7000 answered 200 OK")).await;
        let unavailable = "127.0.0.1:7000 answered 503 Service Unavailable";
        let rows = [
            (http(&[bad], &[], None), Err(unavailable)),
            (
                http(&["http://127.0.0.1:7000?a=/later"], &[], None),
                Ok("127.0.0.1:7000 answered 200 OK"),
            ),
            (http(&[bad], &[503], Some("later")), Ok(unavailable)),
            (http(&[good], &[200], Some("is well")), Ok("127.0.0.1:7000 answered 200 OK")),
            (
                http(&[good], &[], Some("is bad")),
                Err("127.0.0.1:7000 answered 200 OK, without the `body` in its first 64 KiB"),
            ),
            (
                http(&["http://127.0.0.1:7009/"], &[], None),
                Err("cannot connect to 127.0.0.1:7009: refused"),
            ),
            // One good URL of several is enough. If all fail, the error names the reason for each.
            (http(&[bad, good], &[], None), Ok("127.0.0.1:7000 answered 200 OK")),
            (
                http(&["http://127.0.0.1:7009/", bad], &[], None),
                Err("cannot connect to 127.0.0.1:7009: refused; \
                     127.0.0.1:7000 answered 503 Service Unavailable"),
            ),
        ];
        for (check, expected) in rows {
            let seen = probe(&check).await;
            assert_eq!(seen.as_deref().map_err(String::as_str), expected, "{check:?}");
        }
        // Neither an absent server nor a silent one delays the result of a good one.
        let silent = TcpListener::bind("127.0.0.1:7001").await.unwrap();
        let (hole, mute) = ("http://10.0.0.99:7000/", "http://127.0.0.1:7001/");
        let seen = probe_briefly(&http(&[hole, mute], &[], None)).await.unwrap_err();
        let late = "no answer within 300ms";
        assert_eq!(seen, format!("10.0.0.99:7000: {late}; 127.0.0.1:7001: {late}"));
        assert!(probe(&http(&[hole, mute, good], &[], None)).await.is_ok());
        drop(silent);
    });
}

#[test]
fn the_http_check_fails_if_the_answer_is_not_http() {
    in_namespace(|| async {
        let listener = TcpListener::bind("127.0.0.1:7002").await.unwrap();
        let server = tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let _ = stream.read(&mut [0; 512]).await;
                let _ = stream.write_all(b"SSH-2.0-OpenSSH_9.2\r\n").await;
            }
        });
        let seen = probe(&http(&["http://127.0.0.1:7002/"], &[], None)).await;
        assert!(seen.is_err(), "{seen:?}");
        server.abort();
    });
}

#[test]
fn the_tcp_check_fails_if_the_address_does_not_answer() {
    in_namespace(|| async {
        ip("address add 10.0.0.1/24 dev v0");
        let hole = Probe::Tcp("10.0.0.99:5432".parse().unwrap());
        let seen = probe_briefly(&hole).await.unwrap_err();
        assert_eq!(seen, "10.0.0.99:5432: no connection within 300ms");
        let none = probe(&Probe::Tcp("10.9.9.9:5432".parse().unwrap())).await.unwrap_err();
        assert_eq!(none, "cannot connect to 10.9.9.9:5432: Network is unreachable");
    });
}

#[test]
fn a_tcp_check_does_not_disturb_the_program_on_the_port() {
    in_namespace(|| async {
        for at in ["127.0.0.1:7003", "[::1]:7003"] {
            let listener = TcpListener::bind(at).await.unwrap();
            probe(&Probe::Tcp(at.parse().unwrap())).await.unwrap();
            let heard = tokio::time::timeout(Duration::from_millis(100), listener.accept()).await;
            assert!(heard.is_err(), "{heard:?}");
        }
    });
}

/// Connections as any program makes them, half of them with a request: processor time in us for
/// each.
async fn cost_of_plain_connections(used: impl Fn() -> i64) -> i64 {
    const COUNT: i64 = 500;
    let before = used();
    for i in 0..COUNT {
        let port = if i % 2 == 0 { 5000 } else { 7000 };
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        if port == 7000 {
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
            stream.read_to_end(&mut Vec::new()).await.unwrap();
        }
    }
    ((used() - before) / COUNT).max(1)
}

/// Prints the measured figures.
#[test]
#[ignore = "measures speed: make bench-limits"]
fn five_hundred_checks_cost_little() {
    const RUN: Duration = Duration::from_secs(4);
    in_namespace(|| async {
        ip("address add 10.0.0.1/24 dev v0");
        let dir = Dir::new("many");
        let _peer = haproxy(&dir, "127.0.0.1:9".parse().unwrap());
        let tcp = Probe::Tcp("127.0.0.1:5000".parse().unwrap());
        let page = http(&["http://127.0.0.1:7000/"], &[], None);
        probe_until(&page, &Ok("127.0.0.1:7000 answered 200 OK")).await;
        let used = || {
            let usage = getrusage(UsageWho::RUSAGE_THREAD).unwrap();
            (usage.user_time() + usage.system_time()).num_microseconds()
        };
        let plain = cost_of_plain_connections(&used).await;
        let before = used();
        let tasks: Vec<_> = (0..500_u64)
            .map(|i| {
                let check = if i % 2 == 0 { tcp.clone() } else { page.clone() };
                tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(2 * i)).await;
                    let (mut prober, mut count) = (Prober::new(&check), 0);
                    let _ = tokio::time::timeout(RUN, async {
                        loop {
                            prober.probe(ANSWER_TIMEOUT).await.unwrap();
                            count += 1;
                            tokio::time::sleep(Duration::from_secs(1)).await;
                        }
                    })
                    .await;
                    count
                })
            })
            .collect();
        let mut probes = 0;
        for task in tasks {
            probes += task.await.unwrap();
        }
        let each = (used() - before) / i64::from(probes);
        let share = each * 500 / 1000;
        println!(
            "{probes} probes, {each} us of processor each, {plain} us for a connection alone: {share} \
             thousandths of a core"
        );
        assert!(probes >= 500 * 3, "{probes} probes");
        assert!(each < 12 * plain, "{each} us each, and {plain} us for a connection alone");
    });
}

#[test]
fn the_web_server_check_ignores_the_application_and_notices_a_hung_proxy() {
    in_namespace(|| async {
        let dir = Dir::new("web-server");
        let _silent_application = TcpListener::bind("127.0.0.1:8080").await.unwrap();
        let text = "listen web\n mode http\n bind 127.0.0.1:80\n server one 127.0.0.1:8080\n";
        let config = dir.write("haproxy.cfg", text);
        let proxy = Program::run(&["/usr/sbin/haproxy", "-db", "-f", config.to_str().unwrap()]);
        let web = check(&dir, "web-server = \"127.0.0.1:80\"");
        probe_until(&web, &Ok("127.0.0.1:80 answers")).await;
        proxy.signal(Signal::SIGSTOP);
        assert!(probe_briefly(&web).await.unwrap_err().contains("no answer within"));
    });
}

#[test]
fn the_dns_check_accepts_a_refusal_but_no_echo_and_no_silence() {
    in_namespace(|| async {
        let dns = check(&Dir::new("dns"), "dns = \"127.0.0.1:53\"");
        assert!(probe(&dns).await.unwrap_err().starts_with("cannot ask 127.0.0.1:53"));
        let server = UdpSocket::bind("127.0.0.1:53").await.unwrap();
        for (flags, passes) in [([0x80, 5], true), ([0, 0], false)] {
            let answer = async {
                let mut bytes = [0; 512];
                let (length, client) = server.recv_from(&mut bytes).await.unwrap();
                bytes[2..4].copy_from_slice(&flags);
                server.send_to(&bytes[..length], client).await.unwrap();
            };
            let (found, ()) = tokio::join!(probe(&dns), answer);
            assert_eq!(found.is_ok(), passes, "{found:?}");
        }
        assert!(probe_briefly(&dns).await.unwrap_err().contains("no answer within"));
    });
}

#[test]
fn the_dns_check_asks_in_the_class_in_when_its_first_question_is_dropped() {
    in_namespace(|| async {
        let dns = check(&Dir::new("dns-limit"), "dns = \"127.0.0.1:53\"");
        let server = UdpSocket::bind("127.0.0.1:53").await.unwrap();
        tokio::spawn(async move {
            let mut bytes = [0; 512];
            while let Ok((length, client)) = server.recv_from(&mut bytes).await {
                bytes[2] |= 0x80;
                if bytes[..length].ends_with(&[0, 1]) {
                    server.send_to(&bytes[..length], client).await.unwrap();
                }
            }
        });
        assert_eq!(probe(&dns).await.unwrap(), "127.0.0.1:53 answers");
    });
}

#[test]
fn a_progress_check_that_cannot_see_its_unit_fails_only_for_a_closed_port() {
    in_namespace(|| async {
        let what = check(&Dir::new("unseen"), "progress = \"absent.service\"\nport = 80");
        assert_eq!(probe(&what).await.unwrap_err(), "absent.service does not listen on port 80");

        let _server = std::net::TcpListener::bind("127.0.0.1:80").unwrap();
        let found = Prober::new(&what).probe(Duration::from_secs(1)).await;
        let Err(vipd_linux::check::ProbeError::Unknown(why)) = found else { panic!("{found:?}") };
        assert!(why.starts_with("vipd cannot see absent.service: "), "{why}");
    });
}
