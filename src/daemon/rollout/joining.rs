//! New hosts. A token lets one host fetch the configuration and the keys, and join the cluster.
//!
//! The token is a key for an encrypted connection. It is valid until a host has used it, for ten
//! minutes at most, and only while vipd runs. A recorded connection cannot be decrypted with it. The
//! host that has used it gets another one, in case it has to try again. That one fetches no keys.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::timeout;
use vipd_formats::config::edit::Edit;
use vipd_formats::config::{self, Group, Transport};
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::{Keyring, TransferKey};
use vipd_linux::net::transfer::{Connection, HANDSHAKE};
use vipd_linux::net::vrf;
use vipd_linux::system::{clock, random};
use vipd_operations::requests::reloading::check_leaving_voters;
use vipd_operations::rollout::file;
use vipd_operations::rollout::host::{Host as _, NodeHost as _};
use vipd_operations::rollout::plan::costs;
use vipd_operations::rollout::report::{FileOfHost, FileState};
use zeroize::Zeroizing;

use crate::api::{ApplyReport, ApplyRequest, Invitation, ReloadError};
use crate::setup::load::private;

use super::change_lock;
use super::listener::addresses;
use super::node::{NodeRollout, ThisNode};
use crate::setup::waiting::on_disk;

/// How long a token is valid.
const VALID: Duration = Duration::from_mins(10);
/// How many tokens are valid at once.
const TOKENS: usize = 16;
/// How many used or expired tokens are remembered, so that their hosts can be told.
const SPENT_TOKENS: usize = 32;
/// How often a new host tries again, because a busy host may answer too late.
const RETRIES: u32 = 2;
/// The time for the new host to store the files and to start vipd.
const START: Duration = Duration::from_secs(90);
/// The time for other changes to end, and for the cluster to load the file with the new host.
const APPLY: Duration = Duration::from_mins(1);
/// The longest file with a key or password, and the longest message to a new host.
const SECRET: u64 = 64 << 10;
const MESSAGE: usize = 32 << 20;

/// What a new host needs to join. It has no `Debug`, because it is secret.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Token {
    /// The name of the new host.
    pub name: String,
    /// The host that gave the token.
    pub host: SocketAddr,
    /// The key, in hexadecimal.
    secret: String,
}

impl Token {
    fn keys(&self) -> Vec<TransferKey> {
        // It is bound to no cluster: the new host does not know the name.
        Keyring::parse(self.secret.as_bytes())
            .map(|ring| ring.transfer_keys(""))
            .unwrap_or_default()
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}/{}", self.name, self.host, self.secret)
    }
}

impl FromStr for Token {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = || {
            let (name, rest) = text.split_once('@')?;
            let (host, secret) = rest.split_once('/')?;
            let token =
                Self { name: name.to_owned(), host: host.parse().ok()?, secret: secret.to_owned() };
            (token.keys().len() == 1).then_some(token)
        };
        parts().ok_or_else(|| "this is not a token: copy the whole line with the @".into())
    }
}

/// A token that no host has used yet, or the one that a new host has just used.
pub(crate) struct Valid {
    keys: Vec<TransferKey>,
    edit: Edit,
    by: Option<String>,
    until: Instant,
    /// Whether an earlier token of this host has fetched the secret files.
    is_repeat: bool,
}

impl Valid {
    fn new(now: Instant, token: &Token, edit: Edit, by: Option<String>) -> Self {
        Self { keys: token.keys(), edit, by, until: now + VALID, is_repeat: false }
    }

    /// The token for the attempt after this one. Further attempts do not prolong the time.
    fn followed_by(&self, now: Instant, next: &Token) -> Self {
        let until = if self.is_repeat { self.until } else { now + VALID };
        let Self { edit, by, .. } = self;
        Self { keys: next.keys(), edit: edit.clone(), by: by.clone(), until, is_repeat: true }
    }
}

/// Why a token is not valid any more. Its host gets this in place of a [`Welcome`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
enum Spent {
    #[error("the token was already used, and works once")]
    Used,
    #[error("the token has expired, because it is more than 10 minutes old")]
    Expired,
}

/// The tokens that this host has made.
#[derive(Default)]
pub(crate) struct Tokens(Mutex<Known>);

#[derive(Default)]
struct Known {
    valid: Vec<Valid>,
    /// The newest comes first.
    spent: VecDeque<(Vec<TransferKey>, Spent)>,
}

impl Tokens {
    fn known(&self, now: Instant) -> std::sync::MutexGuard<'_, Known> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Known { valid, spent } = &mut *known;
        for token in valid.extract_if(.., |token| now >= token.until) {
            spent.push_front((token.keys, Spent::Expired));
        }
        spent.truncate(SPENT_TOKENS);
        known
    }

    fn add(&self, now: Instant, token: Valid) -> Result<(), String> {
        let all = &mut self.known(now).valid;
        if all.len() >= TOKENS {
            return Err(format!("{TOKENS} tokens are valid already: wait until one has expired"));
        }
        all.push(token);
        Ok(())
    }

    /// The keys of all tokens, valid or not.
    fn keys(&self, now: Instant) -> Vec<TransferKey> {
        let known = self.known(now);
        let spent = known.spent.iter().flat_map(|(keys, _)| keys);
        known.valid.iter().flat_map(|token| &token.keys).chain(spent).cloned().collect()
    }

    /// Takes the token with this key, so that it is used only once.
    fn take(&self, now: Instant, key: &TransferKey) -> Result<Valid, Spent> {
        let mut known = self.known(now);
        let is_meant = |keys: &[TransferKey]| keys.iter().any(|known| known.secret == key.secret);
        let Some(place) = known.valid.iter().position(|token| is_meant(&token.keys)) else {
            let spent = known.spent.iter().find(|(keys, _)| is_meant(keys));
            return Err(spent.map_or(Spent::Expired, |(_, why)| *why));
        };

        let token = known.valid.remove(place);
        known.spent.push_front((token.keys.clone(), Spent::Used));
        Ok(token)
    }
}

/// Accepts a connection from a member of the cluster, which knows one of the keys `members`, or from
/// a new host. The new host has used up its token then.
///
/// # Errors
/// The other end knows no key, or its token is used or expired.
pub(crate) async fn accept(
    stream: TcpStream,
    members: &[TransferKey],
    tokens: &Tokens,
    now: Instant,
) -> io::Result<(Connection, Option<Valid>)> {
    let new = tokens.keys(now);
    let mut connection = Connection::accept(stream, &[members, &new].concat()).await?;
    let Some(place) = connection.key.checked_sub(members.len()) else {
        return Ok((connection, None));
    };
    // It must not count as a member if the token is gone by now.
    match tokens.take(now, new.get(place).ok_or(io::ErrorKind::PermissionDenied)?) {
        Ok(token) => Ok((connection, Some(token))),
        Err(why) => {
            timeout(HANDSHAKE, connection.send(&serde_json::to_vec(&why)?)).await??;
            Err(io::ErrorKind::PermissionDenied.into())
        }
    }
}

/// What a new host gets first. The secret files follow, each in a message of its own.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Welcome {
    /// The configuration with the new host.
    pub file: String,
    /// The paths of the files with keys and passwords.
    pub secrets: Vec<PathBuf>,
    /// Files that the new host also needs, and that vipd may not read here.
    pub missing: Vec<PathBuf>,
    /// Whether vipd starts on the new host only after the others have the file. With plain VRRP by
    /// unicast it hears no adverts before that, and would take the addresses.
    #[serde(default)]
    pub starts_last: bool,
    /// Whether this host got no answer at the TCP port of the new one, which needs it to be added.
    #[serde(default)]
    pub is_port_closed: bool,
    /// The token for another attempt, unless too many are open.
    pub next_token: Option<String>,
}

/// Hides the file and the token, which are secret.
impl fmt::Debug for Welcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Welcome")
    }
}

/// Makes a token for a new host.
pub(crate) async fn invite(
    host: &ThisNode,
    edit: Edit,
    by: Option<String>,
) -> Result<Invitation, ReloadError> {
    let (name, in_force) = (edit.name().to_owned(), host.in_force());
    let is_listed = edit.is_listed_in(&in_force.config);
    let file = if is_listed {
        in_force.text.clone()
    } else {
        edit.apply(&in_force.text).map_err(ReloadError::Refused)?
    };
    let (new, _) = config::parse(&file).map_err(|mistakes| {
        let shown = config::render(&mistakes, "the file with the new host", &file, false);
        let step = "To give the new host further keys, add --set 'KEY = VALUE' to the command";
        ReloadError::Refused(format!("{}\n{step}", shown.trim_end()))
    })?;
    if let Some(voting) = host.status().await?.voting {
        let runs = voting.voters.iter().any(|voter| voter.name == name && voter.alive);
        if is_listed && runs {
            return Err(ReloadError::Refused(format!(
                "the file already has {name}, and vipd runs there. For another machine with this name, \
                 switch that one off, and use `vipctl node replace`"
            )));
        }
        check_leaving_voters(&voting, &new).map_err(ReloadError::Refused)?;
    }
    let (token, now) = (make_token(host, &name).map_err(ReloadError::Refused)?, clock::now());
    host.tokens.add(now, Valid::new(now, &token, edit, by)).map_err(ReloadError::Refused)?;
    let costs = costs(&in_force.config, &new);
    Ok(Invitation { name, token: token.to_string(), costs })
}

fn make_token(host: &ThisNode, name: &str) -> Result<Token, String> {
    let address = addresses(&host.in_force(), host.name()).into_iter().next().ok_or(
        "the cluster has no `secret`, which a new host needs to join. Create one with \
         `vipctl keygen FILE`, copy it to all hosts, and set `secret` under [cluster]",
    )?;
    let secret = random::bits().map_err(|e| e.to_string())?;
    Ok(Token { name: name.to_owned(), host: address, secret: format!("{secret:032x}") })
}

/// Gives a new host the configuration and the keys. When it is ready, all hosts load the file
/// with it.
pub(super) async fn admit(
    rollout: &NodeRollout,
    mut connection: Connection,
    token: Valid,
) -> io::Result<()> {
    tracing::warn!(
        host = token.edit.name(),
        "a new host fetches the configuration and keys with a valid token. If an operator ran \
         `vipctl init` or `vipctl node add`, nothing needs to be done. Otherwise run `vipctl node remove` for \
         it, and change the key with `vipctl keygen`"
    );
    let host = &rollout.host;
    let now = clock::now();
    let next = make_token(host, token.edit.name()).ok();
    let next = next.filter(|next| host.tokens.add(now, token.followed_by(now, next)).is_ok());
    let next_token = next.as_ref().map(Token::to_string);

    let in_force = host.in_force();
    let answer = if token.edit.is_listed_in(&in_force.config) {
        admit_listed(&mut connection, &token, in_force.text.clone(), next_token).await?
    } else {
        admit_new(rollout, &mut connection, &token, next_token).await?
    };

    if answer.is_ok() {
        for key in next.iter().flat_map(Token::keys) {
            let _ = host.tokens.take(clock::now(), &key);
        }
    }
    timeout(START, connection.send(&serde_json::to_vec(&answer)?)).await?
}

/// What became of the file with the new host.
type Admission = Result<ApplyReport, String>;

async fn admit_new(
    rollout: &NodeRollout,
    connection: &mut Connection,
    token: &Valid,
    next_token: Option<String>,
) -> io::Result<Admission> {
    let _permit = timeout(APPLY, change_lock::lock(&rollout.host)).await?;
    rollout.catch_up().await;
    let edited = || token.edit.apply(&rollout.host.in_force().text);
    let file = edited().map_err(io::Error::other)?;
    let known = file::hash(&file).ok_or(io::ErrorKind::InvalidData)?;
    let had_lease = rollout.host.in_force().config.needs_lease();
    let (mut welcome, secrets) =
        on_disk(move || welcome(file, had_lease)).await.ok_or(io::ErrorKind::InvalidData)?;
    welcome.is_port_closed = is_port_closed(&welcome.file, token).await;
    welcome.next_token = next_token;
    timeout(START, hand_out(connection, token, welcome, secrets)).await??;

    let asked = ApplyRequest { by: token.by.clone(), ..ApplyRequest::default() };
    // Somebody may have reloaded another file meanwhile.
    Ok(match edited() {
        Ok(text) => rollout.apply_locked(&asked, text, &[known]).await.map_err(|e| e.to_string()),
        Err(why) => Err(why),
    })
}

/// No vipd listens on the new host yet, so a refusal shows that the way is open.
async fn is_port_closed(file: &str, token: &Valid) -> bool {
    let Ok((config, _)) = config::parse(file) else { return false };
    let Some(node) = config.nodes.iter().find(|node| node.name == token.edit.name()) else {
        return false;
    };

    let to = SocketAddr::new(node.address, config.port);
    let opened = Connection::open_in(vrf::towards(node.address), to, &token.keys).await;
    opened.is_err_and(|e| {
        matches!(e.kind(), io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable)
    })
}

/// The file already names this host, so the others have nothing to load, and need not even run.
async fn admit_listed(
    connection: &mut Connection,
    token: &Valid,
    file: String,
    next_token: Option<String>,
) -> io::Result<Admission> {
    let base = file::hash(&file).unwrap_or_default();
    let (mut welcome, secrets) =
        on_disk(move || welcome(file, false)).await.ok_or(io::ErrorKind::InvalidData)?;
    welcome.starts_last = false;
    welcome.next_token = next_token;
    timeout(START, hand_out(connection, token, welcome, secrets)).await??;

    let host = FileOfHost {
        name: token.edit.name().to_owned(),
        state: FileState::Takes,
        details: Vec::new(),
        text: None,
    };
    Ok(Ok(ApplyReport {
        warnings: Vec::new(),
        base,
        changes: Vec::new(),
        costs: Vec::new(),
        hosts: vec![host],
    }))
}

/// Sends the files, and waits until the new host is ready.
async fn hand_out(
    connection: &mut Connection,
    token: &Valid,
    mut welcome: Welcome,
    mut secrets: Vec<Zeroizing<Vec<u8>>>,
) -> io::Result<()> {
    if token.is_repeat {
        welcome.secrets.clear();
        secrets.clear();
    }

    connection.send(&serde_json::to_vec(&welcome)?).await?;
    for content in &secrets {
        connection.send(content).await?;
    }
    connection.receive(0).await.map(drop)
}

/// Reads what a new host needs for the configuration `file`.
fn welcome(file: String, had_lease: bool) -> io::Result<(Welcome, Vec<Zeroizing<Vec<u8>>>)> {
    let (config, _) = config::parse(&file).map_err(|_| io::ErrorKind::InvalidData)?;
    let is_deaf = |g: &Group| !g.safety.is_leased() && g.transport != Transport::Multicast;
    // A first lease needs the new host.
    let starts_last = config.groups.iter().any(is_deaf) && (had_lease || !config.needs_lease());
    let mut welcome = Welcome {
        file,
        secrets: Vec::new(),
        missing: Vec::new(),
        starts_last,
        is_port_closed: false,
        next_token: None,
    };
    let mut contents = Vec::new();
    for path in config.secret_files() {
        if let Ok(content) = private(path, SECRET) {
            welcome.secrets.push(path.to_owned());
            contents.push(Zeroizing::new(content));
        } else {
            welcome.missing.push(path.to_owned());
        }
    }
    Ok((welcome, contents))
}

/// A new host that has the configuration.
#[derive(Debug)]
pub(crate) struct Joining(Connection);

impl Joining {
    /// Fetches the configuration and the files with keys and passwords.
    ///
    /// # Errors
    /// The other host does not answer, or the token is not valid.
    pub(crate) async fn begin(
        token: &Token,
    ) -> io::Result<(Self, Welcome, Vec<Zeroizing<Vec<u8>>>)> {
        let fetch = async {
            let vrf = vrf::towards(token.host.ip());
            let mut retries = 0..RETRIES;
            let mut connection = loop {
                match Connection::open_in(vrf, token.host, &token.keys()).await {
                    Err(e) if e.kind() == io::ErrorKind::TimedOut && retries.next().is_some() => {}
                    opened => break opened?,
                }
            };

            let first = connection.receive(MESSAGE).await?;
            if let Ok(why) = serde_json::from_slice::<Spent>(&first) {
                return Err(io::Error::other(why));
            }
            let welcome: Welcome = serde_json::from_slice(&first)?;
            let mut secrets = Vec::new();
            for _ in &welcome.secrets {
                secrets.push(connection.receive(MESSAGE).await?);
            }
            io::Result::Ok((Self(connection), welcome, secrets))
        };
        timeout(START, fetch).await?
    }

    /// Reports that this host is ready, and returns what became of the new file on each host.
    ///
    /// # Errors
    /// The connection broke.
    pub(crate) async fn finish(mut self) -> io::Result<Result<ApplyReport, String>> {
        self.0.send(&[]).await?;
        let answer = timeout(APPLY, self.0.receive(MESSAGE)).await??;
        Ok(serde_json::from_slice(&answer)?)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    const TOKEN: &str = "hap4@127.0.0.1:8112/00112233445566778899aabbccddeeff";

    /// Whether a member lets the host in that sends `recorded`, or that knows the token.
    async fn opens(tokens: &Tokens, now: Instant, recorded: Option<&[u8]>) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        let host = async {
            if let Some(recorded) = recorded {
                let mut stream = TcpStream::connect(to).await.unwrap();
                stream.write_all(recorded).await.unwrap();
                // Keep the connection open.
                let _ = stream.read_to_end(&mut Vec::new()).await;
            } else if let Ok(mut connection) = Connection::open(to, &key()).await {
                let _ = connection.receive(0).await;
            }
        };
        let member = async {
            let stream = listener.accept().await.unwrap().0;
            accept(stream, &members(), tokens, now).await.is_ok()
        };
        tokio::join!(host, member).1
    }

    fn key() -> Vec<TransferKey> {
        TOKEN.parse::<Token>().unwrap().keys()
    }

    /// The keys of the cluster.
    fn members() -> Vec<TransferKey> {
        Keyring::parse(b"ffeeddccbbaa99887766554433221100").unwrap().transfer_keys("lb")
    }

    fn valid(now: Instant) -> Tokens {
        let tokens = Tokens::default();
        let edit = Edit::Add {
            name: "hap4".into(),
            address: "192.168.34.135".parse().unwrap(),
            keys: String::new(),
        };
        tokens.add(now, Valid::new(now, &TOKEN.parse().unwrap(), edit, None)).unwrap();
        tokens
    }

    #[tokio::test]
    async fn a_used_or_expired_token_opens_nothing() {
        let now = clock::now();
        let tokens = valid(now);
        assert!(opens(&tokens, now, None).await);
        assert!(!opens(&tokens, now, None).await, "used");
        assert!(!opens(&valid(now), now + VALID, None).await, "expired");
    }

    #[tokio::test]
    async fn the_token_for_another_attempt_fetches_no_key_and_cannot_be_prolonged() {
        let (now, token) = (clock::now(), TOKEN.parse().unwrap());
        let first = valid(now).take(now, &key()[0]).unwrap();
        let second = first.followed_by(now, &token);
        assert_eq!(second.followed_by(now + VALID / 2, &token).until, second.until);

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = Token { host: listener.local_addr().unwrap(), ..token };
        for (valid, count) in [(first, 1), (second, 0)] {
            let member = async {
                let stream = listener.accept().await.unwrap().0;
                let mut connection = Connection::accept(stream, &key()).await.unwrap();
                let welcome = r#"{"file": "", "secrets": ["/etc/vipd/secret"], "missing": []}"#;
                let (welcome, key) = (serde_json::from_str(welcome).unwrap(), vec![7].into());
                let _ = hand_out(&mut connection, &valid, welcome, vec![key]).await;
            };
            let host = async { Joining::begin(&to).await.unwrap().2.len() };
            assert_eq!(tokio::join!(member, host).1, count);
        }
    }

    #[test]
    fn a_used_token_is_told_from_an_expired_one() {
        let (now, key) = (clock::now(), key().remove(0));
        let tokens = valid(now);
        assert!(tokens.take(now, &key).is_ok());
        assert_eq!(tokens.take(now + VALID, &key).err(), Some(Spent::Used));
        assert_eq!(valid(now).take(now + VALID, &key).err(), Some(Spent::Expired));
    }

    /// The second connection was open before the token was used. It must not count as a member.
    #[tokio::test]
    async fn of_two_hosts_that_use_a_token_at_once_only_one_joins() {
        let now = clock::now();
        let (tokens, listener) = (valid(now), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let to = listener.local_addr().unwrap();
        let host = async || Connection::open(to, &key()).await;
        let member = async {
            let (first, second) =
                (listener.accept().await.unwrap(), listener.accept().await.unwrap());
            let members = members();
            let accept = async |stream| accept(stream, &members, &tokens, now).await;
            let (first, second) = tokio::join!(accept(first.0), accept(second.0));
            [first, second].map(|accepted| accepted.map(|(_, token)| token.is_some()).ok())
        };
        let (_first, _second, mut accepted) = tokio::join!(host(), host(), member);
        accepted.sort_unstable();
        assert_eq!(accepted, [None, Some(true)]);
    }

    #[tokio::test]
    async fn a_recorded_connection_opens_nothing_and_uses_up_no_token() {
        let (now, bind) = (clock::now(), || TcpListener::bind("127.0.0.1:0"));
        let (near, far) = (bind().await.unwrap(), bind().await.unwrap());
        let (at_near, at_far) = (near.local_addr().unwrap(), far.local_addr().unwrap());
        let host = async {
            let _ = Connection::open(at_near, &key()).await.unwrap().receive(0).await;
        };
        // Somebody between the new host and the member records the handshake and the first message.
        let attacker = async {
            let (mut host, _) = near.accept().await.unwrap();
            let mut member = TcpStream::connect(at_far).await.unwrap();
            let mut recorded = Vec::new();
            for (length, answer) in [(54, 50), (19, 0)] {
                let (mut bytes, mut back) = (vec![0; length], vec![0; answer]);
                host.read_exact(&mut bytes).await.unwrap();
                member.write_all(&bytes).await.unwrap();
                member.read_exact(&mut back).await.unwrap();
                host.write_all(&back).await.unwrap();
                recorded.extend(bytes);
            }
            recorded
        };
        let tokens = valid(now);
        let member = async {
            let stream = far.accept().await.unwrap().0;
            accept(stream, &members(), &tokens, now).await.is_ok()
        };
        let ((), recorded, is_open) = tokio::join!(host, attacker, member);
        assert!(is_open);
        let again = valid(now);
        assert!(!opens(&again, now, Some(&recorded)).await);
        assert!(opens(&again, now, None).await, "the real host can still join");
    }

    #[test]
    fn a_token_is_one_word() {
        for text in [TOKEN, "a@[fd00::1]:8112/00112233445566778899aabbccddeeff"] {
            let token = text.parse::<Token>().unwrap();
            assert_eq!(token.to_string(), text);
        }
        for bad in ["", "hap4", "hap4@127.0.0.1/00", &TOKEN[..TOKEN.len() - 1], "a@b:1/c"] {
            assert!(bad.parse::<Token>().is_err(), "{bad}");
        }
    }
}
