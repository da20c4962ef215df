//! Checks of PostgreSQL, `PgBouncer` and Patroni, as Debian packages them.

use std::fs;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use vipd_formats::config::{Http, Postgresql, Probe, ServerRole};
use vipd_linux::check::Prober;

use super::certificates::{self_signed, signed};
use super::proxy::haproxy;
use super::rig::{
    Dir, Program, assert_found, check, in_namespace, probe, probe_briefly, probe_until,
};

const BIN: &str = "/usr/lib/postgresql/15/bin";

fn postgresql_check(port: u16, user: &str, database: &str) -> Probe {
    let address = format!("127.0.0.1:{port}").parse().unwrap();
    Probe::Postgresql(Postgresql::without_login(address, user, database))
}

pub(super) fn as_postgres<'a>(argv: &[&'a str]) -> Vec<&'a str> {
    [&["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups", "--"], argv].concat()
}

pub(super) fn chown_to_postgres(path: &Path) {
    let done = Command::new("chown").args(["-R", "postgres:postgres"]).arg(path).status().unwrap();
    assert!(done.success());
}

/// Creates a database cluster that asks for passwords, except for two databases.
pub(super) fn init_cluster(dir: &Dir) -> String {
    chown_to_postgres(&dir.0);
    let data = dir.path("data").to_str().unwrap().to_owned();
    let initdb = format!("{BIN}/initdb");
    let argv = as_postgres(&[&initdb, "-D", &data, "-A", "scram-sha-256", "--no-sync", "-N"]);
    let pwfile = dir.write("password", "secret\n");
    let argv = [&argv[..], &["--pwfile", pwfile.to_str().unwrap()]].concat();
    let done = Command::new(argv[0]).args(&argv[1..]).current_dir("/").output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    let rules = "host template1,nowhere postgres 127.0.0.1/32 trust\n\
                 host all postgres 127.0.0.1/32 scram-sha-256\n";
    fs::write(dir.path("data/pg_hba.conf"), rules).unwrap();
    data
}

pub(super) fn postgres(dir: &Dir, data: &str, extra: &[&str]) -> Program {
    let program = format!("{BIN}/postgres");
    let socket = dir.0.to_str().unwrap();
    let argv = [&program, "-D", data, "-p", "5432", "-k", socket, "-c", "fsync=off"];
    Program::run(&as_postgres(&[&argv[..], extra].concat()))
}

#[test]
fn the_postgresql_check_needs_an_answer_of_postgresql() {
    in_namespace(|| async {
        let dir = Dir::new("postgresql");
        let password = postgresql_check(5432, "postgres", "postgres");
        let none = probe(&password).await.unwrap_err();
        assert_eq!(none, "cannot connect to 127.0.0.1:5432: refused");
        let data = init_cluster(&dir);
        let peer = postgres(&dir, &data, &[]);
        probe_until(&password, &Ok("127.0.0.1:5432 asks for authentication")).await;
        probe_until(
            &postgresql_check(5432, "postgres", "template1"),
            &Ok("127.0.0.1:5432 is ready"),
        )
        .await;
        let stranger = Ok("127.0.0.1:5432 answers, but not to this user");
        probe_until(&postgresql_check(5432, "vipd", "postgres"), &stranger).await;
        let absent = Err("127.0.0.1:5432: database \"nowhere\" does not exist (3D000)");
        probe_until(&postgresql_check(5432, "postgres", "nowhere"), &absent).await;

        // Through the proxy, as clients connect.
        let _proxy = haproxy(&dir, "127.0.0.1:5432".parse().unwrap());
        probe_until(
            &postgresql_check(5000, "postgres", "postgres"),
            &Ok("127.0.0.1:5000 asks for authentication"),
        )
        .await;
        peer.signal(Signal::SIGSTOP);
        let hung = probe_briefly(&password).await.unwrap_err();
        let expected =
            "127.0.0.1:5432: it accepted the connection and does not answer within 300ms";
        assert_eq!(hung, expected);
        peer.signal(Signal::SIGCONT);
        probe_until(&password, &Ok("127.0.0.1:5432 asks for authentication")).await;
        peer.end(Signal::SIGINT);
        let closed = Err("127.0.0.1:5000: it closed the connection without an answer");
        probe_until(&postgresql_check(5000, "postgres", "postgres"), &closed).await;

        // A standby that refuses connections, like a server that is still starting.
        dir.write("data/standby.signal", "");
        let extra = ["-c", "hot_standby=off", "-c", "restore_command=/bin/false"];
        let peer = postgres(&dir, &data, &extra);
        let starting = async {
            loop {
                match probe(&password).await {
                    Err(error) if error.ends_with("(57P03)") => return error,
                    _ => tokio::time::sleep(std::time::Duration::from_millis(50)).await,
                }
            }
        };
        let error =
            tokio::time::timeout(std::time::Duration::from_secs(30), starting).await.unwrap();
        println!("{error}");
        peer.end(Signal::SIGINT);
    });
}

#[test]
fn the_postgresql_check_tells_a_primary_from_a_replica() {
    in_namespace(|| async {
        let dir = Dir::new("postgresql-role");
        let data = init_cluster(&dir);
        let check = |role, password| {
            let address = "127.0.0.1:5432".parse().unwrap();
            Probe::Postgresql(Postgresql {
                role: Some(role),
                password_file: Some(dir.path(password)),
                ..Postgresql::without_login(address, "postgres", "postgres")
            })
        };
        let primary = check(ServerRole::Primary, "password");
        let replica = check(ServerRole::Replica, "password");
        let peer = postgres(&dir, &data, &[]);
        probe_until(&primary, &Ok("127.0.0.1:5432 is a primary")).await;
        probe(&replica).await.unwrap_err();
        dir.write("wrong", "guess\n");
        assert!(probe(&check(ServerRole::Primary, "wrong")).await.unwrap_err().contains("28P01"));
        peer.signal(Signal::SIGSTOP);
        probe_briefly(&primary).await.unwrap_err();
        peer.signal(Signal::SIGCONT);
        peer.end(Signal::SIGINT);

        dir.write("data/standby.signal", "");
        let peer = postgres(&dir, &data, &[]);
        probe_until(&replica, &Ok("127.0.0.1:5432 is a replica")).await;
        probe(&primary).await.unwrap_err();
        peer.end(Signal::SIGINT);
    });
}

#[test]
fn a_check_leaves_no_lines_in_the_log_of_postgresql() {
    in_namespace(|| async {
        let dir = Dir::new("postgresql-log");
        let data = init_cluster(&dir);
        let directory = format!("log_directory={}", dir.path("log").display());
        let log = ["-c", "logging_collector=on", "-c", &directory, "-c", "log_filename=all"];
        let peer = postgres(&dir, &data, &log);
        let password = postgresql_check(5432, "postgres", "postgres");
        probe_until(&password, &Ok("127.0.0.1:5432 asks for authentication")).await;
        let read = || fs::read_to_string(dir.path("log/all")).unwrap_or_default();
        let before = read().len();
        for _ in 0..3 {
            probe(&password).await.unwrap();
            probe(&postgresql_check(5432, "postgres", "template1")).await.unwrap();
            probe(&Probe::Tcp("127.0.0.1:5432".parse().unwrap())).await.unwrap();
        }
        // PostgreSQL logs this one. Everything before it would stand before it in the log.
        probe(&postgresql_check(5432, "vipd", "postgres")).await.unwrap();
        let logged = async {
            while !read()[before..].contains("no pg_hba.conf entry") {
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(30), logged).await.unwrap();
        assert_eq!(read()[before..].lines().count(), 1, "{}", &read()[before..]);
        peer.end(Signal::SIGINT);
    });
}

#[test]
fn a_check_through_pgbouncer_fails_if_the_database_is_gone() {
    in_namespace(|| async {
        let dir = Dir::new("pgbouncer");
        let data = init_cluster(&dir);
        let server = postgres(&dir, &data, &[]);
        probe_until(
            &postgresql_check(5432, "postgres", "template1"),
            &Ok("127.0.0.1:5432 is ready"),
        )
        .await;
        let text = format!(
            "[databases]\napp = host=127.0.0.1 port=5432 dbname=template1 user=postgres\n\
             gone = host=127.0.0.1 port=5439 dbname=template1 user=postgres\n\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = 6432\nauth_type = any\n\
             unix_socket_dir = {}\nserver_login_retry = 0.1\n",
            dir.0.display()
        );
        let config = dir.write("pgbouncer.ini", &text);
        let peer = Program::run(&as_postgres(&["/usr/sbin/pgbouncer", config.to_str().unwrap()]));
        probe_until(&postgresql_check(6432, "postgres", "app"), &Ok("127.0.0.1:6432 is ready"))
            .await;
        let unknown = probe(&postgresql_check(6432, "postgres", "nowhere")).await.unwrap_err();
        assert!(unknown.ends_with("(08P01)"), "{unknown}");
        // PgBouncer accepts a client only after it has reached a server. Until then it sends
        // nothing.
        let gone = probe_briefly(&postgresql_check(6432, "postgres", "gone")).await.unwrap_err();
        println!("{gone}");
        peer.signal(Signal::SIGSTOP);
        let hung = probe_briefly(&postgresql_check(6432, "postgres", "app")).await.unwrap_err();
        assert!(hung.contains("accepted the connection and does not answer"), "{hung}");
        peer.signal(Signal::SIGCONT);
        peer.end(Signal::SIGKILL);
        let dead = probe(&postgresql_check(6432, "postgres", "app")).await.unwrap_err();
        assert!(dead.ends_with("refused"), "{dead}");
        server.end(Signal::SIGINT);
    });
}

/// Patroni with `more` keys for its REST interface. It logs to `patroni.log`.
fn patroni(dir: &Dir, more: &str) -> Program {
    fs::create_dir(dir.path("raft")).unwrap();
    chown_to_postgres(&dir.0);
    let text = format!(
        "scope: vipd\nname: one\n\
             restapi: {{listen: '127.0.0.1:8008', connect_address: '127.0.0.1:8008'{more}}}\n\
             raft: {{data_dir: {dir}/raft, self_addr: '127.0.0.1:2222'}}\n\
             bootstrap:\n  dcs: {{ttl: 20, loop_wait: 1, retry_timeout: 3}}\n  \
             initdb: [{{encoding: UTF8}}, no-sync]\n  pg_hba: [host all all 127.0.0.1/32 trust]\n\
             postgresql:\n  listen: 127.0.0.1:5432\n  connect_address: 127.0.0.1:5432\n  \
             data_dir: {dir}/data\n  bin_dir: {BIN}\n  pgpass: {dir}/pgpass\n  \
             authentication: {{superuser: {{username: postgres, password: x}}, \
             replication: {{username: replicator, password: x}}}}\n  \
             parameters: {{unix_socket_directories: {dir}, fsync: 'off'}}\n",
        dir = dir.0.display()
    );
    let (config, log) = (dir.write("patroni.yml", &text), dir.path("patroni.log"));
    let script = format!("exec /usr/bin/patroni {} >{} 2>&1", config.display(), log.display());
    Program::run(&as_postgres(&["/bin/sh", "-c", &script]))
}

#[test]
fn the_patroni_check_works_with_a_member_that_demands_a_client_certificate() {
    in_namespace(|| async {
        let dir = Dir::new("patroni-tls");
        self_signed(&dir, "own", "127.0.0.1", "");
        signed(&dir, "client", "vipd", "own", 2, "");
        let own = dir.path("own.both").display().to_string();
        let peer =
            patroni(&dir, &format!(", certfile: {own}, cafile: {own}, verify_client: required"));
        let keys = "patroni = [\"https://127.0.0.1:8008?lag=1MB\"]\nca = \"DIR/own.pem\"";
        let known = check(&dir, &format!("{keys}\ncert-file = \"DIR/client.both\""));
        probe_until(&known, &Ok("127.0.0.1:8008 answered 200 OK")).await;
        let log = fs::read_to_string(dir.path("patroni.log")).unwrap();
        assert!(!log.contains("Traceback"), "{log}");
        assert_found(&check(&dir, keys), Err("it demands a client certificate")).await;
        peer.end(Signal::SIGTERM);
    });
}

#[test]
fn the_patroni_check_finds_the_role_of_a_member() {
    in_namespace(|| async {
        let dir = Dir::new("patroni");
        let role = |path: &str| {
            let urls = vec![
                "http://127.0.0.1:8009/primary".to_owned(),
                format!("http://127.0.0.1:8008/{path}"),
            ];
            Probe::Patroni(Http { urls, status: vec![200], ..Http::default() })
        };
        let log = dir.path("patroni.log");
        let peer = patroni(&dir, "");
        probe_until(&role("primary"), &Ok("127.0.0.1:8008 answered 200 OK")).await;
        assert!(probe(&role("health")).await.is_ok());
        assert!(probe(&role("liveness")).await.is_ok());
        // Patroni logs an error if the client disconnects before the answer is written.
        for _ in 0..50 {
            probe(&role("primary")).await.unwrap();
        }
        let logged = fs::read_to_string(&log).unwrap();
        assert!(!logged.contains("Traceback"), "{logged}");
        let replica = probe(&role("replica")).await.unwrap_err();
        let refused = "cannot connect to 127.0.0.1:8009: refused";
        assert_eq!(replica, format!("{refused}; 127.0.0.1:8008 answered 503 Service Unavailable"));
        peer.signal(Signal::SIGSTOP);
        let hung = probe_briefly(&role("primary")).await.unwrap_err();
        assert!(hung.ends_with("127.0.0.1:8008: no answer within 300ms"), "{hung}");
        peer.signal(Signal::SIGCONT);
        // Patroni stops its PostgreSQL, which is not its child process.
        peer.end(Signal::SIGTERM);
    });
}

#[test]
fn a_role_check_tells_a_database_that_refuses_clients_from_one_that_is_only_silent() {
    in_namespace(|| async {
        let dir = Dir::new("refusing");
        let required = |keys: &str| {
            let file = format!(
                "cluster = {{ name = 'c' }}\nnode = [{{ name = 'a', address = '192.0.2.1' }}]
                 group = [{{ name = 'g', vrid = 1, addresses = ['192.0.2.9/24'] }}]
                 [[check]]\neffect = 'require'\n{keys}"
            );
            Prober::for_check(&vipd_formats::config::parse(&file).unwrap().0.checks[0])
        };
        let mut by_patroni = required("patroni = ['http://127.0.0.1:8008']");
        let mut by_server =
            required("postgresql = '127.0.0.1:5432'\nuser = 'postgres'\nrole = 'primary'");
        let limit = std::time::Duration::from_secs(1);
        let finds_refusal = async |prober: &mut Prober| {
            let outcome = prober.probe(limit).await;
            outcome.is_err_and(|why| why.to_string().contains("the database refuses clients"))
        };

        let peer = patroni(&dir, "");
        let is_primary = async {
            while by_patroni.probe(limit).await.is_err() {
                tokio::time::sleep(limit / 10).await;
            }
        };
        tokio::time::timeout(60 * limit, is_primary).await.unwrap();

        peer.signal(Signal::SIGSTOP);
        assert!(!finds_refusal(&mut by_patroni).await && !finds_refusal(&mut by_server).await);
        peer.signal(Signal::SIGCONT);

        peer.end(Signal::SIGTERM);
        assert!(finds_refusal(&mut by_patroni).await && finds_refusal(&mut by_server).await);
    });
}
