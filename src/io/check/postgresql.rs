//! Checks that PostgreSQL, or a pooler in front of it, answers a start-up packet. A request for a
//! password proves that the server works. The probe logs in only to ask for the server's role.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_postgres::config::SslMode;
use tokio_postgres::{NoTls, SimpleQueryMessage};
use zeroize::Zeroizing;

use super::super::fence::secrets;
use super::super::http::reason;
use super::super::sessions::Failed;
use super::{BlockingTask, Kind, Limit, ProbeError, ProbeResult, tcp};
use crate::config::{Postgresql, ServerRole};
use crate::wire::postgresql::{Message, Refusal, TERMINATE, message, startup};

/// The longest answer before a session begins, in bytes.
const MAX_ANSWER: usize = 64 << 10;
/// The initial buffer, enough for a login without a password.
const FIRST_SIZE: usize = 1 << 10;
const LATE: &str = "it accepted the connection and does not answer";

pub(super) struct Server {
    what: Postgresql,
    password: BlockingTask<Result<Zeroizing<String>, String>>,
}

impl Server {
    pub(super) const fn new(what: Postgresql) -> Self {
        Self { what, password: BlockingTask::IDLE }
    }

    async fn login(&mut self, limit: &mut Limit) -> Result<tokio_postgres::Config, String> {
        let mut login = tokio_postgres::Config::new();
        login.user(&self.what.user).dbname(&self.what.database);
        login.application_name("vipd").ssl_mode(SslMode::Disable);
        if let Some(path) = self.what.password_file.clone() {
            let read = self.password.run(move || secrets::read_file(&path));
            let read = limit.run(read, "the password file was not read").await??;
            login.password(read?.as_bytes());
        }
        Ok(login)
    }
}

impl Kind for Server {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        let Some(wanted) = self.what.role else { return Ok(start_up(&self.what, limit).await?) };
        let address = self.what.address;
        let login = self.login(limit).await.map_err(ProbeError::Unknown)?;
        let stream = tcp::connect(address, limit).await?;
        let role = limit.run(Box::pin(ask_role(&login, stream)), LATE).await;
        let role = role.and_then(|role| role).map_err(|why| format!("{address}: {why}"))?;
        let found = format!("{address} is a {}", role.name());
        if role == wanted { Ok(found) } else { Err(ProbeError::Failed(found)) }
    }
}

async fn ask_role(login: &tokio_postgres::Config, stream: TcpStream) -> Result<ServerRole, String> {
    let why = |error| Failed::from(error).why;
    let (client, connection) = login.connect_raw(stream, NoTls).await.map_err(why)?;
    let query = async move { client.simple_query("SELECT pg_catalog.pg_is_in_recovery()").await };
    // The connection has no task of its own, so that the time limit also closes it.
    let (answer, _) = tokio::join!(query, connection);
    let role = answer.map_err(why)?.iter().find_map(|message| {
        let SimpleQueryMessage::Row(row) = message else { return None };
        match row.try_get(0).ok()?? {
            "f" => Some(ServerRole::Primary),
            "t" => Some(ServerRole::Replica),
            _ => None,
        }
    });
    role.ok_or_else(|| "it does not report its role".to_owned())
}

async fn start_up(what: &Postgresql, limit: &mut Limit) -> Result<String, String> {
    let Postgresql { address, user, database, .. } = what;
    let mut stream = tcp::connect(*address, limit).await?;
    let exchange = async {
        stream.write_all(&startup(user, database)).await.map_err(|e| reason(&e))?;
        read_answer(&mut stream).await
    };
    let answer = limit.run(exchange, LATE).await.and_then(|answer| answer);
    answer.map(|good| format!("{address} {good}")).map_err(|why| format!("{address}: {why}"))
}

async fn read_answer(stream: &mut TcpStream) -> Result<&'static str, String> {
    let mut bytes = Vec::with_capacity(FIRST_SIZE);
    let mut authenticated = false;
    loop {
        while let Some((message, length)) = message(&bytes).map_err(|e| e.to_string())? {
            bytes.drain(..length);
            match message {
                // The server would log any other answer than a password.
                Message::Authentication(_) => return Ok("asks for authentication"),
                Message::Ready => {
                    let _ = stream.write_all(&TERMINATE).await;
                    return Ok("is ready");
                }
                // The server may still refuse the client after this, for lack of connections.
                Message::Welcome => authenticated = true,
                Message::Other(_) => {}
                Message::Refusal(refusal) if refusal.is_about_the_client() => {
                    return Ok("answers, but not to this user");
                }
                Message::Refusal(Refusal { code, text }) => {
                    let code = if code.is_empty() { code } else { format!(" ({code})") };
                    return Err(format!("{text}{code}"));
                }
            }
        }
        if bytes.len() > MAX_ANSWER {
            return Err("its answer is too long".to_owned());
        }
        match stream.read_buf(&mut bytes).await {
            Ok(0) if authenticated => {
                return Err("it closed the session before it began".to_owned());
            }
            Ok(0) => return Err("it closed the connection without an answer".to_owned()),
            Ok(_) => {}
            Err(e) if e.kind() == io::ErrorKind::ConnectionReset => {
                return Err("it reset the connection without an answer".to_owned());
            }
            Err(e) => return Err(reason(&e)),
        }
    }
}
