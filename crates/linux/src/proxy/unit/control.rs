//! Gives systemd an order for a unit: directly if systemd accepts that, as from root or with a rule
//! of polkit, and otherwise through the [root helper](root).

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use zbus::proxy::CacheProperties;

use crate::process::root::list::{List, OWN_FILE};
use crate::process::root::{self, Answer, Request, SOCKET_UNIT, Verb};
use crate::proxy::{GRACE, boxed};
use crate::system::clock;

use super::bus::{Bus, Session, UnitProxy, has_no_process, is_denied, no_systemd, refusal};
use super::snapshot::LoadState;

/// The unit of the packaged daemon, which starts [`SOCKET_UNIT`].
const DAEMON_UNIT: &str = "vipd.service";
/// For how long a test is repeated while systemd is too busy to answer.
const PATIENCE: Duration = Duration::from_secs(10);

/// Why vipd cannot start and stop a unit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unmanageable {
    /// The host does not have it.
    #[error("there is no such unit on this host")]
    Missing,
    /// systemd starts it for nobody.
    #[error("it is masked")]
    Masked,
    /// Neither the list nor polkit allows it. These are the flaws of the list.
    #[error("it is not on the list of allowed units{}", in_brackets(.0))]
    NotListed(Vec<String>),
    /// polkit does not allow it, and the root helper cannot be asked.
    #[error("the root helper does not answer ({0})")]
    NoHelper(Box<str>),
    /// systemd refuses for a reason of its own.
    #[error("{0}")]
    Refused(Box<str>),
    /// systemd does not answer.
    #[error("{0}")]
    NoAnswer(Box<str>),
}

impl Unmanageable {
    /// What an administrator can do.
    pub fn remedy(&self, unit: &str) -> String {
        match self {
            _ if crate::system::image::is_inside() => {
                "a container has no units: remove `[group.proxy]`, and add a check".to_owned()
            }
            Self::Missing => format!("install {unit}, or correct its name in the file"),
            Self::Masked => format!("run `systemctl unmask {unit}`"),
            Self::NotListed(_) => format!("as root, add the line `unit {unit}` to {OWN_FILE}"),
            Self::NoHelper(_) => format!(
                "run `systemctl unmask {SOCKET_UNIT}; systemctl restart {SOCKET_UNIT}`, and see \
                 `journalctl -u 'vipd-root*'`"
            ),
            Self::Refused(_) => format!("see `systemctl status {unit}`"),
            Self::NoAnswer(_) => "install D-Bus, or see `systemctl status dbus`".to_owned(),
        }
    }
}

fn in_brackets(flaws: &[String]) -> String {
    if flaws.is_empty() { String::new() } else { format!(" ({})", flaws.join("; ")) }
}

/// The path of systemd's job, if the order made one; or why it was refused.
type Ordered = Result<Option<String>, Box<str>>;

/// Gives an order of the daemon.
///
/// # Errors
/// systemd did not answer, so the order may be given again.
pub(super) async fn order(
    bus: &Bus,
    session: &Session,
    name: &str,
    verb: Verb,
) -> Result<Ordered, Box<str>> {
    if session.prefers_helper.load(Relaxed)
        && let Ok(Ok(job)) = ask_helper(name, verb).await
    {
        return Ok(Ok(job));
    }
    let error = match call(session, name, verb).await {
        Ok(job) => return Ok(Ok(job)),
        Err(error) => error,
    };
    let refused = refusal(&error).ok_or_else(|| no_systemd(&error));
    if *bus != Bus::System {
        return refused.map(Err);
    }
    // Not only after a denial: if polkit cannot start, systemd passes that error on, and if polkit
    // hangs, systemd does not answer.
    let answer = ask_helper(name, verb).await.unwrap_or_else(|error| Err(no_helper(&error)));
    if refused.is_err()
        && let Ok(job) = answer
    {
        session.prefers_helper.store(true, Relaxed);
        return Ok(Ok(job));
    }
    let refused = refused?;
    match answer {
        Ok(job) => Ok(Ok(job)),
        Err(Unmanageable::NoAnswer(why)) => Err(why),
        Err(Unmanageable::Refused(why)) => Ok(Err(why)),
        Err(why) if is_denied(&error) => {
            Ok(Err(boxed(format!("not authorised to manage {name}: {why}; {}", why.remedy(name)))))
        }
        Err(_) => Ok(Err(refused)),
    }
}

/// Tests whether this process may manage a unit, also before the first start of vipd.
///
/// # Errors
/// The reason why not.
pub async fn may_manage(name: &str) -> Result<(), Unmanageable> {
    let end = clock::now() + PATIENCE;
    loop {
        let began = clock::now();
        let result = test_access(name).await;
        let now = clock::now();
        // On a host without D-Bus, the error comes at once.
        let is_busy = matches!(result, Err(Unmanageable::NoAnswer(_))) && now >= began + GRACE;
        if !is_busy || now >= end {
            return result;
        }
    }
}

/// Why vipd could not start a unit, if that is certain. Unlike [`may_manage`], it sends no order if the
/// `list` has the unit.
pub async fn why_not_startable(name: &str, list: &List) -> Option<Unmanageable> {
    let session = open(name).await.ok()?;
    let load = session.read().await.ok()?.load;
    if load.as_str() == "masked" {
        return Some(Unmanageable::Masked);
    }
    if load != LoadState::NotFound && is_listed(list, &session, name) {
        return None;
    }

    let why = test_access(name).await.err()?;
    matches!(why, Unmanageable::Missing | Unmanageable::NotListed(_)).then_some(why)
}

/// The services that are part of a unit, if that is active without any process of its own. `None` if it
/// has one, or if that is not known.
pub async fn without_process(name: &str) -> Option<Vec<String>> {
    let session = open(name).await.ok()?;
    session.read().await.ok()?.stand_ins(&session.id)
}

/// Tries both ways of [`order`] once.
async fn test_access(name: &str) -> Result<(), Unmanageable> {
    let session = open(name).await?;
    if session.read().await.map_err(Unmanageable::NoAnswer)?.load == LoadState::NotFound {
        return Err(Unmanageable::Missing);
    }
    let Err(error) = call(&session, name, Verb::Test).await else { return Ok(()) };
    let by_helper = test_helper(&session, name).await;
    if by_helper.is_err() && refusal(&error).is_none() {
        // polkit is starting or hangs, and may have a rule for this unit.
        return Err(Unmanageable::NoAnswer(no_systemd(&error)));
    }
    by_helper
}

async fn test_helper(session: &Session, name: &str) -> Result<(), Unmanageable> {
    match ask_helper(name, Verb::Test).await {
        Ok(answer) => answer.map(drop),
        Err(error) if error.kind() == io::ErrorKind::NotFound && helper_starts_later().await? => {
            let list = List::read();
            let flaws = || Unmanageable::NotListed(list.flaws().to_vec());
            is_listed(&list, session, name).then_some(()).ok_or_else(flaws)
        }
        Err(error) => Err(no_helper(&error)),
    }
}

/// Whether the socket of the helper is missing only because vipd does not run.
async fn helper_starts_later() -> Result<bool, Unmanageable> {
    let state = async |unit| open(unit).await?.read().await.map_err(Unmanageable::NoAnswer);
    Ok(state(SOCKET_UNIT).await?.load == LoadState::Loaded
        && state(DAEMON_UNIT).await?.running().is_none())
}

/// Gives an order in the root helper, if `list` allows it.
pub(crate) async fn for_daemon(list: &List, name: &str, verb: Verb) -> Answer {
    let session = match Session::open(Bus::System, name.to_owned()).await {
        Ok(session) => session,
        Err(why) => return Answer::Unreachable { why: why.into() },
    };
    if !is_listed(list, &session, name) {
        return Answer::NotListed { flaws: list.flaws().to_vec() };
    }
    match call(&session, name, verb).await {
        Ok(job) => Answer::Done { job },
        Err(error) => match refusal(&error) {
            Some(why) => Answer::Refused { why: why.into() },
            None => Answer::Unreachable { why: no_systemd(&error).into() },
        },
    }
}

/// `name` may be an alias of a unit on the list.
fn is_listed(list: &List, session: &Session, name: &str) -> bool {
    list.has_unit(name) || list.has_unit(&session.id)
}

async fn open(name: &str) -> Result<Session, Unmanageable> {
    // Calls have their own limit, but the login to the bus has none.
    let opened = tokio::time::timeout(PATIENCE, Session::open(Bus::System, name.to_owned())).await;
    opened.unwrap_or_else(|_| Err(boxed("D-Bus does not answer"))).map_err(Unmanageable::NoAnswer)
}

async fn ask_helper(name: &str, verb: Verb) -> io::Result<Result<Option<String>, Unmanageable>> {
    Ok(match root::ask(&Request::Unit { name: name.to_owned(), verb }).await? {
        Answer::Done { job } => Ok(job),
        Answer::NotListed { flaws } => Err(Unmanageable::NotListed(flaws)),
        Answer::Refused { why } => Err(Unmanageable::Refused(why.into())),
        Answer::Unreachable { why } => Err(Unmanageable::NoAnswer(why.into())),
    })
}

fn no_helper(error: &io::Error) -> Unmanageable {
    Unmanageable::NoHelper(boxed(format!("{SOCKET_UNIT}: {error}")))
}

/// Gives an order with the rights of this process. Returns the path of the job, if there is one.
async fn call(session: &Session, name: &str, verb: Verb) -> zbus::Result<Option<String>> {
    let manager = &session.manager;
    let path = |job: zbus::OwnedObjectPath| Some(job.as_str().to_owned());
    match verb {
        Verb::Start => manager.start_unit(name, "replace").await.map(path),
        Verb::Stop => manager.stop_unit(name, "replace").await.map(path),
        Verb::Kill => manager.kill_unit(name, "all", libc::SIGKILL).await.map(|()| None),
        Verb::ResetFailed => manager.reset_failed_unit(name).await.map(|()| None),
        Verb::Test => {
            // For a unit that is stopped and disabled, the manager would answer "not loaded" before
            // it looks at the rights.
            let unit = UnitProxy::builder(manager.inner().connection())
                .path(manager.load_unit(name).await?)
                .cache_properties(CacheProperties::No)
                .build()
                .await?;
            match unit.kill("main", libc::SIGCONT).await {
                Err(error) if !has_no_process(&error) => Err(error),
                Ok(()) | Err(_) => Ok(None),
            }
        }
    }
}
