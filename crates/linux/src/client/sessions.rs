//! Ends sessions on a PostgreSQL server, through the server itself.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, Config, NoTls};
use vipd_formats::config::{Sessions, Tls, TlsClient};

use crate::state::passwords;

use super::tls;

/// The most sessions that one call ends.
const MAX_SESSIONS: i64 = 10_000;

/// The classes of SQLSTATE that can pass by themselves: a broken connection, a conflict with
/// recovery, a lack of connections or memory, a server that starts or stops.
const TEMPORARY: [&str; 4] = ["08", "40", "53", "57"];

/// The missing roles. Without the right to see other users' sessions, there would seem to be none.
const MISSING_ROLES: &str = "SELECT role \
    FROM unnest(ARRAY['pg_read_all_stats', 'pg_signal_backend']) role \
    WHERE NOT pg_has_role(current_user, role, 'USAGE')";
const SESSIONS_FROM: &str = "SELECT pid FROM pg_stat_activity \
    WHERE client_addr = ANY($1::text[]::inet[]) \
    AND backend_start < now() - make_interval(secs => $2) \
    AND pid <> pg_backend_pid() LIMIT $3";
const END: &str = "SELECT pg_terminate_backend($1)";

/// Why sessions were not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failed {
    /// The reason.
    pub why: String,
    /// Whether a retry would fail in the same way.
    pub is_final: bool,
}

fn permanent(why: String) -> Failed {
    Failed { why, is_final: true }
}

impl From<io::Error> for Failed {
    fn from(error: io::Error) -> Self {
        Self { why: error.to_string(), is_final: false }
    }
}

impl From<tokio_postgres::Error> for Failed {
    fn from(error: tokio_postgres::Error) -> Self {
        use std::error::Error as _;

        let answer = error.as_db_error();
        let is_final = answer
            .is_some_and(|e| !TEMPORARY.iter().any(|class| e.code().code().starts_with(class)));
        let cause = answer.map(|e| format!("{} ({})", e.message(), e.code().code()));
        let cause = cause.or_else(|| tls::explain(&error));
        let cause = cause.or_else(|| error.source().map(ToString::to_string));
        Self { why: cause.unwrap_or_else(|| error.to_string()), is_final }
    }
}

/// Ends every session that comes from an address in `from` and is older than `age`. Adds their
/// number to `count`, also if it fails in the end.
///
/// # Errors
/// The server cannot be reached, or refuses. If it refuses some sessions, the others are ended.
pub async fn end(
    server: SocketAddr,
    with: &Sessions,
    from: &[IpAddr],
    age: Duration,
    count: &mut u64,
) -> Result<(), Failed> {
    let client = connect(server, with).await?;
    let from: Vec<_> = from.iter().map(ToString::to_string).collect();
    let rows = client.query(SESSIONS_FROM, &[&from, &age.as_secs_f64(), &MAX_SESSIONS]).await?;
    let (mut kept, mut first) = (0, None);
    for row in rows {
        let pid: i32 = row.get(0);
        match client.query_one(END, &[&pid]).await.map_err(Failed::from) {
            Ok(ended) => *count += u64::from(ended.get::<_, bool>(0)),
            // Only a superuser may end the session of a superuser.
            Err(Failed { why, is_final: true }) => {
                kept += 1;
                first.get_or_insert((pid, why));
            }
            Err(temporary) => return Err(temporary),
        }
    }
    let Some((pid, why)) = first else { return Ok(()) };
    let others = if kept > 1 { format!(" and {} more", kept - 1) } else { String::new() };
    Err(permanent(format!("the server kept process {pid}{others}: {why}")))
}

/// Tests whether sessions could be ended on this server.
///
/// # Errors
/// The reason why not.
pub async fn try_out(server: SocketAddr, with: &Sessions) -> Result<(), Failed> {
    connect(server, with).await.map(drop)
}

/// Connects as the configured user and checks its roles.
async fn connect(server: SocketAddr, with: &Sessions) -> Result<Client, Failed> {
    let mut config = Config::new();
    // The stream is already encrypted if that is wanted.
    config
        .user(&with.user)
        .dbname(&with.database)
        .application_name("vipd")
        .ssl_mode(SslMode::Disable);
    if let Some(path) = with.password_file.clone() {
        let read = tokio::task::spawn_blocking(move || passwords::read_file(&path)).await;
        config.password(read.map_err(io::Error::from)?.map_err(permanent)?.as_bytes());
    }
    let stream = TcpStream::connect(server).await?;
    stream.set_nodelay(true)?;
    let client = match &with.tls {
        Tls::Off => log_in(&config, stream).await?,
        Tls::Verify { ca } => {
            let client =
                tls::Client::read(TlsClient::trusting(ca.clone())).await.map_err(permanent)?;
            let stream = client.begin_postgresql(stream).await.map_err(io::Error::other)?;
            log_in(&config, stream.ok_or_else(|| io::Error::other(tls::NOT_OFFERED))?).await?
        }
    };
    let missing = client.query(MISSING_ROLES, &[]).await?;
    let missing: Vec<&str> = missing.iter().map(|row| row.get(0)).collect();
    if missing.is_empty() {
        Ok(client)
    } else {
        Err(permanent(format!("{} is no member of {}", with.user, missing.join(" and "))))
    }
}

async fn log_in(
    config: &Config,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<Client, Failed> {
    let (client, connection) = config.connect_raw(stream, NoTls).await?;
    // The task ends when the client is dropped.
    tokio::spawn(connection);
    Ok(client)
}
