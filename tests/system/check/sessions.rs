//! Ends sessions on a real PostgreSQL.

use std::net::SocketAddr;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio_postgres::{Client, NoTls};
use vipd_formats::config::{Sessions, Tls};
use vipd_linux::check::Prober;
use vipd_linux::client::sessions;

use super::certificates::self_signed;
use super::database::{chown_to_postgres, init_cluster, postgres};
use super::rig::{ANSWER_TIMEOUT, Dir, Program, check, in_namespace, mode, probe_until};

const SERVER: &str = "127.0.0.1:5432";

async fn log_in(user: &str) -> Result<Client, tokio_postgres::Error> {
    let login = format!("host=127.0.0.1 dbname=postgres user={user}");
    let (client, connection) = tokio_postgres::connect(&login, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// A server that lets `vipd` in only over TLS, and a session of its superuser.
async fn server(dir: &Dir) -> (Program, Client, Sessions) {
    let data = init_cluster(dir);
    self_signed(dir, "data/server", "127.0.0.1", "");
    dir.write("data/pg_hba.conf", "hostssl all vipd all trust\nhost all postgres,app all trust\n");
    chown_to_postgres(&dir.0);
    mode(&dir.path("data/server.key"), 0o600);
    let settings = [
        "--ssl=on",
        "--ssl_cert_file=server.pem",
        "--max_connections=10",
        "--logging_collector=on",
        "--log_filename=all",
    ];
    let peer = postgres(dir, &data, &settings);
    let ready = check(dir, &format!("postgresql = \"{SERVER}\""));
    probe_until(&ready, &Ok("127.0.0.1:5432 is ready")).await;
    let admin = log_in("postgres").await.unwrap();
    let roles = "CREATE ROLE app LOGIN; \
                 CREATE ROLE vipd LOGIN IN ROLE pg_signal_backend, pg_read_all_stats";
    admin.batch_execute(roles).await.unwrap();
    let with = Sessions {
        servers: vec![SERVER.parse().unwrap()],
        user: "vipd".to_owned(),
        database: "postgres".to_owned(),
        password_file: None,
        tls: Tls::Verify { ca: Some(dir.path("data/server.pem")) },
    };
    (peer, admin, with)
}

#[test]
fn a_full_server_is_tried_again_and_a_superuser_does_not_protect_other_sessions() {
    in_namespace(|| async {
        let dir = Dir::new("sessions");
        let (peer, admin, with) = server(&dir).await;
        let address: SocketAddr = SERVER.parse().unwrap();
        let mut clients = Vec::new();
        while let Ok(client) = log_in("app").await {
            clients.push(client);
        }
        let (from, mut count) = ([address.ip()], 0);
        let mut end =
            async || sessions::end(address, &with, &from, Duration::ZERO, &mut count).await;
        let mut failed = end().await.unwrap_err();
        assert!(failed.why.contains("(53300)") && !failed.is_final, "{failed:?}");

        clients.truncate(3);
        for _ in 0..600 {
            tokio::time::sleep(Duration::from_millis(50)).await;
            failed = end().await.unwrap_err();
            if failed.is_final {
                break;
            }
        }
        assert!(
            failed.why.contains("kept process") && failed.why.contains("(42501)"),
            "{failed:?}"
        );
        assert!(count >= 3, "{count}");
        for client in clients {
            client.batch_execute("SELECT pg_sleep(30)").await.unwrap_err();
        }
        admin.batch_execute("SELECT 1").await.unwrap();
        peer.end(Signal::SIGINT);
    });
}

#[test]
fn a_check_of_a_server_that_demands_tls_is_refused_and_logged_only_once() {
    in_namespace(|| async {
        let dir = Dir::new("postgresql-tls");
        let (peer, admin, _) = server(&dir).await;
        let keys = format!("postgresql = \"{SERVER}\"\nuser = \"vipd\"");
        for (more, found) in
            [("role = \"primary\"", "is a primary"), ("ca = \"DIR/data/server.pem\"", "is ready")]
        {
            let mut prober = Prober::new(&check(&dir, &format!("{keys}\n{more}")));
            for _ in 0..3 {
                assert_eq!(prober.probe(ANSWER_TIMEOUT).await, Ok(format!("{SERVER} {found}")));
            }
        }
        admin.batch_execute("SELECT last").await.unwrap_err();
        let read = || std::fs::read_to_string(dir.path("data/log/all")).unwrap();
        let logged = async {
            while !read().contains("SELECT last") {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(ANSWER_TIMEOUT, logged).await.unwrap();
        let log = read();
        let (_, log) = log.split_once("ready to accept connections\n").unwrap();
        let lines = log.lines().filter(|line| !line.contains("last"));
        assert_eq!(lines.filter(|line| !line.contains("starting up")).count(), 1, "{log}");
        peer.end(Signal::SIGINT);
    });
}
