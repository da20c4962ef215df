//! PostgreSQL, as it is packaged: alone, under Patroni, and behind `PgBouncer`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use crate::clock::wait_until;
use crate::cluster::printed;
use crate::hosts::host::Host;
use crate::hosts::process::Proc;
use crate::{Error, Result};

/// Port of PostgreSQL.
pub const PORT: u16 = 5432;
/// Port of `PgBouncer`.
pub const POOLER: u16 = 6432;
/// Port of Patroni's REST API.
pub const PATRONI: u16 = 8008;

const BIN: &str = "/usr/lib/postgresql/15/bin";
const RULES: &str = "host all all 0.0.0.0/0 trust\n";
const START_TIMEOUT: Duration = Duration::from_secs(40);

/// Starts it on `host` with an empty cluster that accepts every client, and waits until it answers.
pub fn start(host: &Host) -> Result<Proc> {
    start_with(host, RULES)
}

/// The same with `rules` as its `pg_hba.conf`.
pub fn start_with(host: &Host, rules: &str) -> Result<Proc> {
    let home = home(host)?;
    let data = home.join("data").to_string_lossy().into_owned();
    let initdb = format!("{BIN}/initdb");
    let made =
        host.run_for(&as_postgres(&[&initdb, "-D", &data, "-A", "trust", "-N"]), START_TIMEOUT)?;
    if !made.status.success() {
        let text = String::from_utf8_lossy(&made.stderr).into_owned();
        return Err(Error::Answer { what: "initdb".to_owned(), text });
    }
    write(&home.join("data/pg_hba.conf"), rules)?;
    let (program, sockets) = (format!("{BIN}/postgres"), home.to_string_lossy().into_owned());
    let argv = [&*program, "-D", &data, "-h", "*", "-k", &sockets, "-c", "fsync=off"];
    let server = host.spawn("postgres", &as_postgres(&argv))?;
    wait_answers(host, PORT)?;
    Ok(server)
}

/// Runs a statement as superuser, through the Unix socket of the server on `host`.
///
/// # Errors
/// If the statement fails.
pub fn sql(host: &Host, statement: &str) -> Result<String> {
    let sockets = home(host)?.to_string_lossy().into_owned();
    let argv = ["psql", "-h", &sockets, "-d", "postgres", "-XAtqc", statement];
    let output = host.run(&as_postgres(&argv))?;
    let text = printed(&output);
    let failed = || Error::Answer { what: statement.to_owned(), text: text.clone() };
    output.status.success().then(|| text.clone()).ok_or_else(failed)
}

/// Starts Patroni on `host` with an empty cluster that accepts every client, and waits until
/// PostgreSQL answers.
pub fn start_patroni(host: &Host) -> Result<Proc> {
    let patroni = start_member(host, Ipv4Addr::LOCALHOST, &[])?;
    wait_answers(host, PORT)?;
    Ok(patroni)
}

/// Starts a member of a Patroni cluster, which is named after `host` and has the address `own`.
pub fn start_member(host: &Host, own: Ipv4Addr, others: &[Ipv4Addr]) -> Result<Proc> {
    let partners: Vec<_> = others.iter().map(|other| format!("'{other}:2222'")).collect();
    let home = home(host)?;
    std::fs::create_dir_all(home.join("raft"))
        .map_err(Error::io("make a directory for Patroni"))?;
    chown_to_postgres(host, &home)?;
    let text = format!(
        "scope: lab\nname: {name}\n\
         restapi: {{listen: '0.0.0.0:{PATRONI}', connect_address: '{own}:{PATRONI}'}}\n\
         raft: {{data_dir: {dir}/raft, self_addr: '{own}:2222', partner_addrs: [{partners}]}}\n\
         bootstrap:\n  dcs: {{ttl: 20, loop_wait: 1, retry_timeout: 3}}\n  \
         initdb: [{{encoding: UTF8}}, no-sync]\n  pg_hba: [{rules}, host replication all 0.0.0.0/0 trust]\n\
         postgresql:\n  listen: 0.0.0.0:{PORT}\n  connect_address: {own}:{PORT}\n  \
         data_dir: {dir}/data\n  bin_dir: {BIN}\n  pgpass: {dir}/pgpass\n  \
         authentication: {{superuser: {{username: postgres, password: x}}, \
         replication: {{username: replicator, password: x}}}}\n  \
         parameters: {{unix_socket_directories: {dir}, fsync: 'off'}}\n",
        name = host.name(),
        partners = partners.join(", "),
        dir = home.display(),
        rules = RULES.trim_end(),
    );
    let config = home.join("patroni.yml");
    write(&config, &text)?;
    let config = config.to_string_lossy().into_owned();
    host.spawn("patroni", &as_postgres(&["/usr/bin/patroni", &config]))
}

/// Starts `PgBouncer` on `host`, in front of the PostgreSQL of the same host.
pub fn start_pooler(host: &Host) -> Result<Proc> {
    let home = home(host)?;
    let text = format!(
        "[databases]\n* = host=127.0.0.1 port={PORT} user=postgres\n[pgbouncer]\n\
         listen_addr = *\nlisten_port = {POOLER}\nauth_type = any\nunix_socket_dir = {}\n\
         pool_mode = transaction\n",
        home.display()
    );
    let config = home.join("pgbouncer.ini");
    write(&config, &text)?;
    let config = config.to_string_lossy().into_owned();
    let pooler = host.spawn("pgbouncer", &as_postgres(&["/usr/sbin/pgbouncer", &config]))?;
    wait_answers(host, POOLER)?;
    Ok(pooler)
}

/// Whether PostgreSQL at `at` accepts a client on `host`. Waits for a second at most.
pub fn accepts_clients(host: &Host, at: SocketAddr) -> Result<bool> {
    let (ip, port) = (at.ip().to_string(), at.port().to_string());
    let program = format!("{BIN}/pg_isready");
    let asked = host.run(&[&program, "-q", "-h", &ip, "-p", &port, "-t", "1", "-U", "postgres"])?;
    Ok(asked.status.success())
}

fn wait_answers(host: &Host, port: u16) -> Result {
    let at = SocketAddr::from(([127, 0, 0, 1], port));
    wait_until("an answer to pg_isready", START_TIMEOUT, || accepts_clients(host, at))?;
    Ok(())
}

/// A directory that belongs to the user `postgres`.
fn home(host: &Host) -> Result<std::path::PathBuf> {
    let home = host.dir().join("postgres");
    std::fs::create_dir_all(&home).map_err(Error::io(format!("make {}", home.display())))?;
    chown_to_postgres(host, &home)?;
    Ok(home)
}

fn chown_to_postgres(host: &Host, path: &Path) -> Result {
    let path = path.to_string_lossy();
    host.run(&["chown", "-R", "postgres:postgres", &path]).map(drop)
}

fn write(path: &Path, text: &str) -> Result {
    std::fs::write(path, text).map_err(Error::io(format!("write {}", path.display())))
}

fn as_postgres<'a>(argv: &[&'a str]) -> Vec<&'a str> {
    [&["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups", "--"], argv].concat()
}

/// The first packet of a client that logs in as `user` to `database`.
///
/// # Panics
/// If a name has a NUL.
pub fn startup(user: &str, database: &str) -> Vec<u8> {
    let mut packet = bytes::BytesMut::new();
    let parameters = [("user", user), ("database", database)];
    postgres_protocol::message::frontend::startup_message(parameters, &mut packet)
        .expect("plain names");
    packet.to_vec()
}
