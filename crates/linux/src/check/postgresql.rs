//! Checks that PostgreSQL, or a pooler in front of it, answers a start-up packet. A request for a
//! password proves that whoever sent it works. The probe logs in only to ask for the server's role.

use std::io;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::{NoTls, SimpleQueryMessage};
use vipd_data::progress::{Clues, Sign};
use vipd_formats::config::{Postgresql, ServerRole, TlsClient, Trust};
use vipd_formats::wire::postgresql::{Message, Refusal, message};
use zeroize::Zeroizing;

use crate::client::http::Stream;
use crate::client::sessions::Failed;
use crate::client::tls;
use crate::state::passwords;

use super::{BlockingTask, Kind, Limit, ProbeError, ProbeResult, TlsFiles, tcp};

/// The longest answer before a session begins, in bytes.
const MAX_ANSWER: usize = 64 << 10;
/// The initial buffer, enough for a login without a password.
const FIRST_SIZE: usize = 1 << 10;
pub(super) const LATE: &str = "it accepted the connection and does not answer";

pub(super) struct Server {
    what: Postgresql,
    password: BlockingTask<Result<Zeroizing<String>, String>>,
    tls: TlsFiles,
    /// Without settings for TLS: whether the last login needed it. Trying that way first keeps
    /// refusals out of the server's log.
    needs_tls: bool,
    /// Whether a probe that does not learn the role has no result.
    needs_answer: bool,
    /// Whether the last probe has found that the server takes no client at all. One that is only slow or
    /// full, or that rejects this login, may well serve its clients.
    refuses_clients: bool,
}

/// Why a server did not report its role.
enum NoRole {
    /// It may accept the login with TLS if this one had none, or the reverse.
    Refused(String),
    /// It starts, recovers or shuts down.
    Closed(String),
    Failed(String),
}

impl From<tokio_postgres::Error> for NoRole {
    fn from(error: tokio_postgres::Error) -> Self {
        let refusal = error.as_db_error().map(|answer| Refusal {
            code: answer.code().code().to_owned(),
            text: answer.message().to_owned(),
        });
        let is_closed = error.code() == Some(&SqlState::CANNOT_CONNECT_NOW);

        let why = Failed::from(error).why;
        if is_closed {
            Self::Closed(why)
        } else if refusal.is_some_and(|r| r.may_depend_on_tls()) {
            Self::Refused(why)
        } else {
            Self::Failed(why)
        }
    }
}

impl Server {
    pub(super) const fn new(what: Postgresql) -> Self {
        Self {
            what,
            password: BlockingTask::IDLE,
            tls: TlsFiles::IDLE,
            needs_tls: false,
            needs_answer: false,
            refuses_clients: false,
        }
    }

    pub(super) fn needing_answer(what: Postgresql) -> Self {
        Self { needs_answer: true, ..Self::new(what) }
    }

    async fn login(&mut self, limit: &mut Limit) -> Result<tokio_postgres::Config, String> {
        let mut login = tokio_postgres::Config::new();
        login.user(&self.what.user).dbname(&self.what.database);
        // The stream is already encrypted if that is wanted.
        login.application_name("vipd").ssl_mode(SslMode::Disable);
        if let Some(path) = self.what.password_file.clone() {
            let read = self.password.run(move || passwords::read_file(&path));
            let read = limit.run(read, "the password file was not read").await??;
            login.password(read?.as_bytes());
        }
        Ok(login)
    }

    /// Connects, over TLS if there are `settings`; `None` if the server has no TLS.
    async fn connect(
        &mut self,
        settings: Option<TlsClient>,
        limit: &mut Limit,
    ) -> Result<Option<Box<dyn Stream>>, ProbeError> {
        let Some(settings) = settings else {
            return Ok(Some(Box::new(self.dial(limit).await?)));
        };
        let client = self.tls.read(settings, limit).await?;
        let stream = self.dial(limit).await?;
        let stream = limit.run(Box::pin(client.begin_postgresql(stream)), LATE).await.flatten();
        let stream = stream.map_err(|why| self.failed(&why))?;
        Ok(stream.map(|stream| Box::new(stream) as Box<dyn Stream>))
    }

    async fn dial(&mut self, limit: &mut Limit) -> Result<TcpStream, ProbeError> {
        let stream = tcp::connect(self.what.address, limit).await;
        self.refuses_clients = stream.as_ref().is_err_and(|failure| failure.is_refused);
        Ok(stream?)
    }

    fn failed(&self, why: &str) -> ProbeError {
        ProbeError::Failed(format!("{}: {why}", self.what.address))
    }

    async fn start_up(&mut self, limit: &mut Limit) -> ProbeResult {
        let stream = self.connect(self.what.tls.clone(), limit).await?;
        let mut stream = stream.ok_or_else(|| self.failed(tls::NOT_OFFERED))?;
        let Postgresql { address, user, database, .. } = &self.what;

        let mut startup = BytesMut::new();
        let parameters = [("user", &**user), ("database", database), ("application_name", "vipd")];
        frontend::startup_message(parameters, &mut startup)
            .map_err(|e| self.failed(&e.to_string()))?;

        let exchange = async {
            stream.write_all(&startup).await.map_err(|e| tls::why(&e))?;
            let answer = read_answer(&mut stream).await;
            // The server would log a connection that ends without closing its TLS.
            let _ = stream.shutdown().await;
            answer
        };
        let answer = limit.run(exchange, LATE).await.flatten();
        answer.map(|good| format!("{address} {good}")).map_err(|why| self.failed(&why))
    }

    /// Logs in and asks for the role. Without settings for TLS, a refused login is tried the other
    /// way, too. An unverified connection reveals no more than a plain one.
    async fn role(&mut self, limit: &mut Limit) -> Result<ServerRole, ProbeError> {
        let login = self.login(limit).await.map_err(ProbeError::Unknown)?;
        let mut ways = vec![self.what.tls.clone()];
        if self.what.tls.is_none() {
            let unverified = TlsClient { trust: Trust::Any, identity: None };
            ways.insert(usize::from(!self.needs_tls), Some(unverified));
        }
        let mut refusal = tls::NOT_OFFERED.to_owned();
        for way in ways {
            let is_tls = way.is_some();
            let Some(stream) = self.connect(way, limit).await? else { continue };
            let role = limit.run(Box::pin(ask_role(&login, stream)), LATE).await;
            match role.unwrap_or_else(|late| Err(NoRole::Failed(late))) {
                Ok(role) => {
                    self.needs_tls = is_tls;
                    return Ok(role);
                }
                Err(NoRole::Refused(why)) => refusal = why,
                Err(NoRole::Closed(why)) => {
                    self.refuses_clients = true;
                    return Err(self.failed(&why));
                }
                Err(NoRole::Failed(why)) => return Err(self.failed(&why)),
            }
        }
        Err(self.failed(&refusal))
    }
}

impl Kind for Server {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        self.refuses_clients = false;
        let Some(wanted) = self.what.role else { return self.start_up(limit).await };
        let role = match self.role(limit).await {
            Err(ProbeError::Failed(why)) if self.needs_answer => {
                Err(without_role(why, self.refuses_clients))
            }
            other => other,
        }?;
        let found = format!("{} is a {}", self.what.address, role.name());
        if role == wanted { Ok(found) } else { Err(ProbeError::Failed(found)) }
    }

    fn clues(&self) -> Clues {
        let sign = (self.needs_answer && self.refuses_clients).then_some(Sign::DatabaseRefuses);
        Clues { sign, ..Clues::default() }
    }
}

/// The result of a check that has not learned the role of its database.
pub(super) fn without_role(why: String, refuses_clients: bool) -> ProbeError {
    ProbeError::Unknown(if refuses_clients {
        format!("the database refuses clients: {why}")
    } else {
        why
    })
}

async fn ask_role(
    login: &tokio_postgres::Config,
    stream: Box<dyn Stream>,
) -> Result<ServerRole, NoRole> {
    let (client, connection) = login.connect_raw(stream, NoTls).await?;
    let query = async move { client.simple_query("SELECT pg_catalog.pg_is_in_recovery()").await };
    // The connection has no task of its own, so that the time limit also closes it.
    let (answer, _) = tokio::join!(query, connection);
    let role = answer?.iter().find_map(|message| {
        let SimpleQueryMessage::Row(row) = message else { return None };
        match row.try_get(0).ok()?? {
            "f" => Some(ServerRole::Primary),
            "t" => Some(ServerRole::Replica),
            _ => None,
        }
    });
    role.ok_or_else(|| NoRole::Failed("it does not report its role".to_owned()))
}

async fn read_answer(stream: &mut impl Stream) -> Result<&'static str, String> {
    let mut bytes = Vec::with_capacity(FIRST_SIZE);
    let mut authenticated = false;
    loop {
        while let Some((message, length)) = message(&bytes).map_err(|e| e.to_string())? {
            bytes.drain(..length);
            match message {
                // The server would log any other answer than a password.
                Message::Authentication(_) => return Ok("asks for authentication"),
                Message::Ready => {
                    let mut goodbye = BytesMut::new();
                    frontend::terminate(&mut goodbye);
                    let _ = stream.write_all(&goodbye).await;
                    return Ok("is ready");
                }
                // The server may still refuse the client after this, for lack of connections.
                Message::Welcome => authenticated = true,
                Message::Other(_) => {}
                Message::Refusal(refusal) if refusal.demands_tls() => {
                    return Ok("answers, but demands TLS");
                }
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
            Err(e) => return Err(tls::why(&e)),
        }
    }
}
