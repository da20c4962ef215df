//! Database sessions and locks that a load balancer without power leaves on PostgreSQL.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use netns_tests::cluster::{events, printed};
use netns_tests::peer::postgresql::{self, PORT, sql};
use netns_tests::run::stdout;
use netns_tests::three_nodes::{GROUP, Kind, ThreeNodes};
use netns_tests::{Host, Proc, Result, Stamp, pause, wait_until};

use super::site::{Plan, Site};
use crate::common::SECOND;

const DATABASE_OF_SITE: &str = "192.168.34.20";
const DATABASE: &str = "192.168.34.10";
/// The superuser needs no password on the Unix socket, clients do.
const RULES: &str = "local all all trust\nhost all all 0.0.0.0/0 scram-sha-256\n";

/// Three hosts whose daemons know the database, and what runs there.
fn scene(label: &str, sessions: Option<&str>) -> Result<(ThreeNodes, Host, Proc)> {
    let mut cluster = ThreeNodes::new(label, Kind::Lease)?;
    let database = cluster.lab.host("pg1", &[&format!("{DATABASE}/24")])?;
    let server = postgresql::start_with(&database, RULES)?;
    for role in ["app", "vipd"] {
        sql(&database, &format!("CREATE ROLE {role} LOGIN PASSWORD 'open sesame'"))?;
    }
    let password = cluster.lab.dir().join("password");
    fs::write(&password, "open sesame\n").unwrap();
    fs::set_permissions(&password, PermissionsExt::from_mode(0o600)).unwrap();
    let config = sessions.map_or_else(|| cluster.config(), |keys| with_sessions(&cluster, keys));
    cluster.start_all(&config)?;
    cluster.wait_ready()?;
    Ok((cluster, database, server))
}

/// The configuration with further `keys`, in which DIR is the directory of the lab.
fn with_sessions(cluster: &ThreeNodes, keys: &str) -> String {
    let text = format!(
        "\n[sessions]\nservers = [\"{DATABASE}:{PORT}\"]\npassword-file = \"DIR/password\"\n{keys}"
    );
    cluster.config() + &text.replace("DIR", &cluster.lab.dir().display().to_string())
}

/// A client on `host` that keeps a lock.
fn client(host: &Host, lock: u32) -> Result<Proc> {
    client_of(DATABASE, host, lock)
}

fn client_of(database: &str, host: &Host, lock: u32) -> Result<Proc> {
    let wait = format!("SELECT pg_advisory_lock({lock}), pg_sleep(600)");
    let argv = ["psql", "-h", database, "-U", "app", "-d", "postgres", "-Xc", &wait];
    host.spawn_with(&format!("psql-{lock}"), &argv, &[("PGPASSWORD", "open sesame")])
}

/// The locks that clients have.
fn locks(database: &Host) -> Result<Vec<String>> {
    let text = sql(database, "SELECT objid FROM pg_locks WHERE locktype = 'advisory' ORDER BY 1")?;
    Ok(text.lines().map(str::to_owned).collect())
}

/// Cuts the power of the holder, which has two sessions; another host has one.
fn lose_power(cluster: &mut ThreeNodes, database: &Host) -> Result<(usize, Vec<Proc>, Stamp)> {
    let holder = cluster.wait_holder(10 * SECOND)?;
    let clients = vec![
        client(&cluster.hosts[holder], 1)?,
        client(&cluster.hosts[holder], 2)?,
        client(&cluster.hosts[(holder + 1) % 3], 3)?,
    ];
    wait_until("three locks", 10 * SECOND, || Ok(locks(database)?.len() == 3))?;
    let at = Stamp::now();
    cluster.power_loss(holder)?;
    Ok((cluster.wait_holder_but(Some(holder), 5 * SECOND)?, clients, at))
}

#[test]
fn without_a_sessions_section_the_locks_of_a_dead_load_balancer_stay() -> Result {
    let (mut cluster, database, _server) = scene("stale", None)?;
    let _clients = lose_power(&mut cluster, &database)?;
    pause(5 * SECOND);
    assert_eq!(locks(&database)?, ["1", "2", "3"]);
    Ok(())
}

#[test]
fn sessions_of_a_dead_load_balancer_are_ended_and_no_others() -> Result {
    let (mut cluster, database, _server) = scene("sessions", Some(""))?;
    sql(&database, "GRANT pg_signal_backend, pg_read_all_stats TO vipd")?;
    // A planned move ends none.
    let holder = cluster.wait_holder(10 * SECOND)?;
    let _client = client(&cluster.hosts[holder], 4)?;
    wait_until("a lock", 10 * SECOND, || Ok(locks(&database)? == ["4"]))?;
    let next = cluster.hosts[(holder + 1) % 3].name().to_owned();
    cluster.ctl(holder, &["move", GROUP, &next])?;
    pause(4 * SECOND);
    assert_eq!(locks(&database)?, ["4"]);
    sql(&database, "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE objid = 4")?;

    let (new, _clients, at) = lose_power(&mut cluster, &database)?;
    let freed = wait_until("the locks", 20 * SECOND, || Ok(locks(&database)? == ["3"]))
        .inspect_err(|_| eprintln!("{:#?}", events(cluster.vipd(new))))?;
    println!("power loss to locks free: {:.0?}", freed.since(at));
    let printed = format!("left were ended: 2 on {DATABASE}:{PORT}");
    wait_until("what was done", 5 * SECOND, || {
        let all = events(cluster.vipd(new))?;
        Ok(all.iter().any(|e| e.kind == "sessions-ended" && e.text.ends_with(&printed)))
    })?;
    Ok(())
}

#[test]
fn the_session_of_a_superuser_stays_and_is_reported_and_the_others_are_ended() -> Result {
    let (mut cluster, database, _server) = scene("superuser", Some(""))?;
    sql(&database, "GRANT pg_signal_backend, pg_read_all_stats TO vipd")?;
    sql(&database, "CREATE ROLE admin LOGIN SUPERUSER PASSWORD 'open sesame'")?;
    let holder = cluster.wait_holder(10 * SECOND)?;
    let argv = ["psql", "-h", DATABASE, "-U", "admin", "postgres", "-Xc", "SELECT pg_sleep(600)"];
    let _admin =
        cluster.hosts[holder].spawn_with("admin", &argv, &[("PGPASSWORD", "open sesame")])?;
    wait_until("a superuser's session", 10 * SECOND, || {
        Ok(!sql(&database, "SELECT 1 FROM pg_stat_activity WHERE usename = 'admin'")?.is_empty())
    })?;
    let (new, _clients, _) = lose_power(&mut cluster, &database)?;
    wait_until("the locks", 20 * SECOND, || Ok(locks(&database)? == ["3"]))?;
    let ended = format!("it ended 2 on {DATABASE}:{PORT}, ");
    wait_until("what was done", 5 * SECOND, || {
        let all = events(cluster.vipd(new))?;
        let mut kept = all.iter().filter(|e| e.kind == "sessions-kept");
        Ok(kept.any(|e| e.text.contains(&ended) && e.text.contains("the server kept process")))
    })?;
    Ok(())
}

/// It still runs and votes, but it cannot end its sessions itself.
#[test]
fn sessions_of_a_load_balancer_that_cannot_reach_the_database_are_ended() -> Result {
    let check = format!("\n[[check]]\npostgresql = \"{DATABASE}:{PORT}\"\ntimeout = \"1s\"\n");
    let (mut cluster, database, _server) = scene("cut-off", Some(&check))?;
    sql(&database, "GRANT pg_signal_backend, pg_read_all_stats TO vipd")?;
    let holder = cluster.wait_holder(10 * SECOND)?;
    let _clients =
        [client(&cluster.hosts[holder], 1)?, client(&cluster.hosts[(holder + 1) % 3], 2)?];
    wait_until("two locks", 10 * SECOND, || Ok(locks(&database)?.len() == 2))?;
    for n in 0..3 {
        wait_until("a check that passes", 10 * SECOND, || {
            Ok(cluster.vipd(n).status()?["groups"][0]["checks"][0]["verdict"] == true)
        })?;
    }
    cluster.hosts[holder].cut_between(&database)?;
    let new = cluster.wait_holder_but(Some(holder), 10 * SECOND)?;
    wait_until("the locks", 20 * SECOND, || Ok(locks(&database)? == ["2"]))
        .inspect_err(|_| eprintln!("{:#?}", events(cluster.vipd(new))))?;
    Ok(())
}

/// Three hosts with the package, whose check asks the database through HAProxy. A job on the holder has a
/// session of its own. Returns whether that survives the `fault`, after which the address moves.
fn job_survives(label: &str, fault: impl FnOnce(&Site, usize, &Host) -> Result) -> Result<bool> {
    let setup = format!(
        "printf 'listen db\\n mode tcp\\n option tcpka\\n bind :5000\\n server pg {DATABASE_OF_SITE}:{PORT} check inter 500ms\\n' \
         >>/etc/haproxy/haproxy.cfg; systemctl enable --now haproxy
         echo 'open sesame' | install -m 640 -g vipd /dev/stdin /etc/vipd/password"
    );
    let site = Site::start(&Plan { count: 3, is_awaited: false, ..Plan::pair(label, &setup) })?;
    let database = site.lab.host("pg1", &[&format!("{DATABASE_OF_SITE}/24")])?;
    let _server = postgresql::start_with(&database, RULES)?;
    for role in ["app", "vipd"] {
        sql(&database, &format!("CREATE ROLE {role} LOGIN PASSWORD 'open sesame'"))?;
    }
    sql(&database, "GRANT pg_signal_backend, pg_read_all_stats TO vipd")?;
    site.settle();
    site.append(&format!(
        "[[check]]\npostgresql = '127.0.0.1:5000'
         [sessions]\nservers = ['{DATABASE_OF_SITE}:{PORT}']\npassword-file = '/etc/vipd/password'"
    ));

    let (holder, _) = site.settle();
    let _job = client_of(DATABASE_OF_SITE, &site.hosts[holder], 1)?;
    wait_until("a lock", 10 * SECOND, || Ok(locks(&database)?.len() == 1))?;

    fault(&site, holder, &database)?;
    wait_until("a move", 60 * SECOND, || Ok(site.holder().is_some_and(|new| new != holder)))?;
    pause(8 * SECOND);
    Ok(!locks(&database)?.is_empty())
}

#[test]
fn a_host_that_has_only_stopped_its_proxy_keeps_its_other_sessions() -> Result {
    let stop = |site: &Site, holder: usize, _: &Host| {
        site.machines[holder].sh("systemctl stop haproxy; sleep 2; systemctl start haproxy");
        Ok(())
    };
    assert!(job_survives("stopped", stop)?);
    Ok(())
}

#[test]
fn a_host_whose_proxy_is_cut_off_from_the_database_loses_its_sessions() -> Result {
    assert!(!job_survives("proxy-cut", |site, holder, database| site.hosts[holder]
        .cut_between(database)
        .map(drop))?);
    Ok(())
}

#[test]
fn the_stopped_proxy_of_another_group_saves_no_session_of_a_host_that_is_cut_off() -> Result {
    let stop_and_cut = |site: &Site, holder: usize, database: &Host| {
        site.machines[0].sh(
            r#"cd /root; sed '/^\[\[check\]\]/a groups = ["lb"]' /etc/vipd/vipd.toml >new
            printf '[[group]]\nname = "web"\nvrid = 86\naddresses = ["192.168.34.86/24"]\n' >>new
            echo 'proxy = { unit = "nginx.service" }' >>new; vipctl apply --yes new"#,
        );
        assert_eq!(site.settle().0, holder);

        site.machines[holder].sh("systemctl stop nginx; sleep 3");
        site.hosts[holder].cut_between(database).map(drop)
    };
    assert!(!job_survives("other-proxy", stop_and_cut)?);
    Ok(())
}

#[test]
fn a_database_role_without_the_right_to_end_sessions_is_reported() -> Result {
    let (mut cluster, database, _server) = scene("may-not", Some(""))?;
    let why =
        format!("{DATABASE}:{PORT}: vipd is no member of pg_read_all_stats and pg_signal_backend");
    let file = cluster.lab.dir().join("vipd.toml").display().to_string();
    fs::write(&file, with_sessions(&cluster, "")).unwrap();
    let doctor = cluster.vipd(0).ctl(&["doctor", &file, "--node", "hap1"])?;
    assert!(!doctor.status.success() && printed(&doctor).contains(&why), "{}", printed(&doctor));
    let (new, ..) = lose_power(&mut cluster, &database)?;
    wait_until("what was not done", 20 * SECOND, || {
        let all = events(cluster.vipd(new))?;
        Ok(all.iter().any(|e| e.kind == "sessions-kept" && e.text.contains(&why)))
    })?;
    assert_eq!(locks(&database)?, ["1", "2", "3"]);

    sql(&database, "GRANT pg_signal_backend, pg_read_all_stats TO vipd")?;
    let doctor = printed(&cluster.vipd(new).ctl(&["doctor", &file, "--node", "hap1"])?);
    assert!(doctor.contains(&format!("vipd may end sessions on {DATABASE}:{PORT}")), "{doctor}");
    Ok(())
}

/// A certificate for the address of the server, and two authorities, of which only the first has
/// signed it. Returns the beginning of the names of the server's files.
fn certificates(cluster: &ThreeNodes, database: &Host) -> Result<String> {
    let dir = cluster.lab.dir().display().to_string();
    let server = database.dir().join("postgres/server").display().to_string();
    fs::write(format!("{dir}/ext"), format!("subjectAltName=IP:{DATABASE}\n")).unwrap();
    for line in [
        "req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=ca -keyout DIR/ca.key -out DIR/ca.pem",
        "req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=no -keyout DIR/no.key -out DIR/no.pem",
        "req -newkey rsa:2048 -nodes -subj /CN=pg1 -keyout SERVER.key -out DIR/csr",
        "x509 -req -in DIR/csr -CA DIR/ca.pem -CAkey DIR/ca.key -CAcreateserial -days 2 \
         -extfile DIR/ext -out SERVER.pem",
    ] {
        let words = line.split_whitespace();
        let words = words.map(|word| word.replace("DIR", &dir).replace("SERVER", &server));
        let argv: Vec<_> = std::iter::once("openssl".to_owned()).chain(words).collect();
        stdout(&argv.iter().map(String::as_str).collect::<Vec<_>>())?;
    }
    let key = format!("{server}.key");
    stdout(&["chown", "postgres:postgres", &key, &format!("{server}.pem")])?;
    fs::set_permissions(&key, PermissionsExt::from_mode(0o600)).unwrap();
    Ok(format!("{server}."))
}

/// Turns on TLS on the server.
fn encrypt(database: &Host, server: &str) -> Result {
    for setting in [
        format!("ssl_cert_file = '{server}pem'"),
        format!("ssl_key_file = '{server}key'"),
        "ssl = on".to_owned(),
    ] {
        sql(database, &format!("ALTER SYSTEM SET {setting}"))?;
    }
    sql(database, "SELECT pg_reload_conf()").map(drop)
}

/// A server without TLS, or with a certificate of an unknown authority, does not even learn the
/// name of the user. With the right certificate, sessions are ended as usual.
#[test]
fn with_tls_only_a_trusted_server_learns_anything() -> Result {
    const TLS: &str = "tls = \"verify\"\nca = \"DIR/ca.pem\"\n";
    let (mut cluster, database, server) = scene("tls", Some(TLS))?;
    sql(&database, "GRANT pg_signal_backend, pg_read_all_stats TO vipd")?;
    let files = certificates(&cluster, &database)?;
    sql(&database, "ALTER SYSTEM SET log_connections = on")?;
    sql(&database, "SELECT pg_reload_conf()")?;
    wait_until("a log of the connections", 5 * SECOND, || {
        sql(&database, "SELECT 1")?;
        Ok(server.log().contains("user=postgres"))
    })?;
    let text = doctor(&mut cluster, TLS)?;
    assert!(text.contains("server does not support TLS"), "{text}");
    encrypt(&database, &files)?;
    wait_until("a server with TLS", 5 * SECOND, || Ok(sql(&database, "SHOW ssl")?.trim() == "on"))
        .inspect_err(|_| eprintln!("{}", server.log()))?;
    let text = doctor(&mut cluster, &TLS.replace("ca.pem", "no.pem"))?;
    assert!(text.contains("UnknownIssuer"), "{text}");
    assert!(!server.log().contains("user=vipd"), "{}", server.log());

    let text = doctor(&mut cluster, TLS)?;
    assert!(text.contains(&format!("vipd may end sessions on {DATABASE}:{PORT}")), "{text}");
    let (new, ..) = lose_power(&mut cluster, &database)?;
    wait_until("the locks", 20 * SECOND, || Ok(locks(&database)? == ["3"]))
        .inspect_err(|_| eprintln!("{:#?}", events(cluster.vipd(new))))?;
    let log = server.log();
    let of_vipd = log.lines().filter(|line| line.contains("authorized: user=vipd"));
    let (over, clear): (Vec<_>, Vec<_>) = of_vipd.partition(|line| line.contains("SSL enabled"));
    assert!(!over.is_empty() && clear.is_empty(), "{over:?} {clear:?}");
    Ok(())
}

/// The output of `vipctl doctor` for a configuration with these keys.
fn doctor(cluster: &mut ThreeNodes, keys: &str) -> Result<String> {
    let file = cluster.lab.dir().join("vipd.toml").display().to_string();
    fs::write(&file, with_sessions(cluster, keys)).unwrap();
    Ok(printed(&cluster.vipd(0).ctl(&["doctor", &file, "--node", "hap1"])?))
}
