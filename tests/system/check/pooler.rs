//! Checks of PostgreSQL behind `PgBouncer`, which answers many things by itself.

use nix::sys::signal::Signal;
use vipd_formats::config::Probe;

use super::certificates::self_signed;
use super::database::{as_postgres, init_cluster, postgres};
use super::rig::{Dir, Program, assert_found, check, in_namespace, probe_briefly, probe_until};

const LOGIN: &str = "user = \"app\"\nrole = \"primary\"\npassword-file = \"DIR/password\"";

/// A pooler on `port` that knows the user `app`, with more `settings`.
async fn pooler(dir: &Dir, port: u16, settings: &str) -> Program {
    dir.write("users", "\"app\" \"secret\"\n");
    let text = format!(
        "[databases]\n* = host=127.0.0.1 dbname=template1 user=postgres\n\
         [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir = DIR\n\
         auth_file = DIR/users\nauth_type = md5\n{settings}\n"
    );
    let config = dir.write(&format!("{port}.ini"), &text.replace("DIR", dir.0.to_str().unwrap()));
    let peer = Program::run(&as_postgres(&["/usr/sbin/pgbouncer", config.to_str().unwrap()]));
    let accepts = format!("127.0.0.1:{port} accepts connections");
    probe_until(&check(dir, &format!("tcp = \"127.0.0.1:{port}\"")), &Ok(&accepts)).await;
    peer
}

fn at(dir: &Dir, port: u16, keys: &str) -> Probe {
    check(dir, &format!("postgresql = \"127.0.0.1:{port}\"\n{keys}"))
}

#[test]
fn a_pooler_that_refuses_only_this_client_passes_and_only_a_role_shows_a_lost_database() {
    const TLS: &str = "client_tls_cert_file = DIR/own.both\nclient_tls_key_file = DIR/own.both";
    in_namespace(|| async {
        let dir = Dir::new("pooler");
        self_signed(&dir, "own", "127.0.0.1", "");
        dir.write("hba", "hostssl all app 127.0.0.1/32 md5\n");
        let server = postgres(&dir, &init_cluster(&dir), &[]);
        probe_until(&at(&dir, 5432, ""), &Ok("127.0.0.1:5432 asks for authentication")).await;
        let hba = "client_tls_sslmode = allow\nauth_type = hba\nauth_hba_file = DIR/hba";
        let certificates = "client_tls_sslmode = verify-ca\nclient_tls_ca_file = DIR/own.pem";
        let _poolers = [
            pooler(&dir, 6432, "").await,
            pooler(&dir, 6433, &format!("{TLS}\nclient_tls_sslmode = require")).await,
            pooler(&dir, 6434, &format!("{TLS}\n{hba}")).await,
            pooler(&dir, 6435, "auth_type = trust").await,
            pooler(&dir, 6436, "auth_user = postgres").await,
            pooler(&dir, 6437, "max_client_conn = 0").await,
            pooler(&dir, 6438, &format!("{TLS}\n{certificates}")).await,
        ];
        let (asks, stranger) = (Ok("asks for authentication"), Ok("but not to this user"));
        let with_certificate =
            format!("{LOGIN}\nca = \"DIR/own.pem\"\ncert-file = \"DIR/own.both\"");
        for (port, keys, expected) in [
            (6432, LOGIN, Ok("is a primary")),
            (6432, "tls = \"unverified\"", Err("does not support TLS")),
            (6433, "", Ok("answers, but demands TLS")),
            (6433, "tls = \"unverified\"", asks),
            (6433, "ca = \"DIR/own.pem\"", asks),
            (6433, "tls = \"verify\"", Err("its certificate is not trusted")),
            (6433, LOGIN, Ok("is a primary")),
            (6433, &format!("{LOGIN}\ntls = \"verify\""), Err("its certificate is not trusted")),
            (6434, "", stranger),
            (6434, LOGIN, Ok("is a primary")),
            (6434, "role = \"primary\"", Err("(08P01)")),
            (6435, "", stranger),
            (6436, "user = \"nobody\"", stranger),
            (6437, "", Err("no more connections allowed")),
            (6438, "", Ok("answers, but demands TLS")),
            (6438, &with_certificate, Ok("is a primary")),
        ] {
            assert_found(&at(&dir, port, keys), expected).await;
        }
        server.end(Signal::SIGINT);
        assert_found(&at(&dir, 6432, ""), asks).await;
        probe_briefly(&at(&dir, 6432, LOGIN)).await.unwrap_err();
    });
}
