//! A connection to systemd over D-Bus, and its errors.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use futures_util::StreamExt;
use zbus::proxy::{CacheProperties, OwnerChangedStream};
use zbus::{OwnedObjectPath, OwnedVariant};

use super::super::{GRACE, boxed};
use super::jobs::Jobs;
use super::snapshot::{Snapshot, job, text};

/// How to reach systemd.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Bus {
    /// On this host's system bus.
    #[default]
    System,
    /// On another bus, by its D-Bus address. Its process ids are not valid here, so only the bus
    /// reports the end of a process.
    Address(String),
}

/// A connection to systemd with all subscriptions for one unit.
pub(super) struct Session {
    /// The unit's own name, of which the given one may be an alias.
    pub(super) id: String,
    pub(super) manager: ManagerProxy<'static>,
    pub(super) properties: PropertiesProxy<'static>,
    pub(super) jobs: Jobs,
    pub(super) changes: PropertiesChangedStream,
    pub(super) owner: OwnerChangedStream<'static>,
    /// Whether an order got no answer here, but one from the root helper.
    pub(super) prefers_helper: AtomicBool,
}

impl Session {
    pub(super) async fn open(bus: Bus, name: String) -> Result<Self, Box<str>> {
        Self::try_open(bus, &name).await.map_err(|e| no_systemd(&e))
    }

    async fn try_open(bus: Bus, name: &str) -> zbus::Result<Self> {
        let builder = match bus {
            Bus::System => zbus::connection::Builder::system(),
            Bus::Address(address) => zbus::connection::Builder::address(address.as_str()),
        };
        let connection = builder.method_timeout(GRACE).build().await?;
        let manager = ManagerProxy::builder(&connection)
            .cache_properties(CacheProperties::No)
            .build()
            .await?;
        let owner = manager.inner().receive_owner_changed().await?;
        manager.subscribe().await?;
        let path = manager.load_unit(name).await?;
        let properties = PropertiesProxy::builder(&connection)
            .path(path)
            .cache_properties(CacheProperties::No)
            .build()
            .await?;
        let changes = properties.receive_properties_changed().await?;
        // Job signals contain the unit's own name, and `name` may be an alias.
        let id = text(&properties.get_all("").await?, "Id");
        let jobs = Jobs::of_unit(id.clone(), manager.receive_job_removed().await?);
        Ok(Self { id, manager, properties, jobs, changes, owner, prefers_helper: false.into() })
    }

    pub(super) async fn read(&self) -> Result<Snapshot, Box<str>> {
        let read = async || self.properties.get_all("").await.map_err(|e| no_systemd(&e));
        let all = read().await?;
        let mut now = Snapshot::of(&all);
        if let Some(job) = job(&all).filter(|_| now.running().is_none()) {
            match self.job_type(job).await {
                Ok(kind) => now.has_stop_job = kind == "stop",
                // The job has ended meanwhile.
                Err(_) => now = Snapshot::of(&read().await?),
            }
        }
        if now.running().is_none_or(|pid| pid == 0) {
            // If this property cannot be read, assume no shutdown.
            now.shutdown = self.manager.system_state().await.is_ok_and(|s| s == "stopping");
        }
        Ok(now)
    }

    async fn job_type(&self, job: OwnedObjectPath) -> zbus::Result<String> {
        let builder = PropertiesProxy::builder(self.manager.inner().connection());
        let job = builder.path(job).cache_properties(CacheProperties::No).build().await?;
        Ok(text(&job.get_all("").await?, "JobType"))
    }

    /// Reads the state until systemd also knows that process `pid` has ended.
    pub(super) async fn read_after(&mut self, pid: u32) -> Result<Snapshot, Box<str>> {
        loop {
            let now = self.read().await?;
            if now.running() != Some(pid) {
                return Ok(now);
            }
            self.changes.next().await.ok_or("the connection to D-Bus is gone")?;
        }
    }
}

/// Whether systemd refused a request because this process lacks the right.
pub(super) fn is_denied(error: &zbus::Error) -> bool {
    use zbus::fdo::Error as Fdo;
    #[allow(clippy::wildcard_enum_match_arm, reason = "all other errors are unrelated to rights")]
    match error {
        zbus::Error::MethodError(name, ..) => {
            name.ends_with(".AccessDenied") || name.ends_with(".InteractiveAuthorizationRequired")
        }
        zbus::Error::FDO(error) => matches!(
            &**error,
            Fdo::AccessDenied(_) | Fdo::AuthFailed(_) | Fdo::InteractiveAuthorizationRequired(_)
        ),
        _ => false,
    }
}

/// Whether systemd would have sent a signal, but the unit has no process for it.
pub(super) fn has_no_process(error: &zbus::Error) -> bool {
    matches!(error, zbus::Error::MethodError(name, ..) if name.ends_with(".NoSuchProcess"))
}

/// systemd's reason for refusing a request; `None` if it did not answer.
pub(super) fn refusal(error: &zbus::Error) -> Option<Box<str>> {
    use zbus::fdo::Error as Fdo;
    if let zbus::Error::MethodError(_, text, _) = error {
        return Some(boxed(text.as_deref().unwrap_or("refused")));
    }
    let zbus::Error::FDO(error) = error else { return None };
    #[allow(clippy::wildcard_enum_match_arm, reason = "all other errors are answers of systemd")]
    match &**error {
        Fdo::NoReply(_)
        | Fdo::Timeout(_)
        | Fdo::TimedOut(_)
        | Fdo::Disconnected(_)
        | Fdo::ServiceUnknown(_)
        | Fdo::NameHasNoOwner(_) => None,
        answer => Some(boxed(answer.to_string())),
    }
}

pub(super) fn no_systemd(error: &zbus::Error) -> Box<str> {
    boxed(format!("cannot reach systemd over D-Bus: {error}"))
}

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
pub(super) trait Manager {
    fn subscribe(&self) -> zbus::Result<()>;
    fn load_unit(&self, name: &str) -> zbus::Result<OwnedObjectPath>;
    fn reset_failed_unit(&self, name: &str) -> zbus::Result<()>;
    fn start_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn stop_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn kill_unit(&self, name: &str, whom: &str, signal: i32) -> zbus::Result<()>;
    #[zbus(property)]
    fn system_state(&self) -> zbus::Result<String>;
    #[zbus(signal)]
    fn job_removed(
        &self,
        id: u32,
        job: zbus::ObjectPath<'_>,
        unit: &str,
        result: &str,
    ) -> zbus::Result<()>;
}

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Unit",
    default_service = "org.freedesktop.systemd1"
)]
pub(super) trait Unit {
    fn kill(&self, whom: &str, signal: i32) -> zbus::Result<()>;
}

/// With an empty interface name, which `zbus::fdo` does not allow, systemd returns the properties
/// of all interfaces at the same moment.
#[zbus::proxy(
    interface = "org.freedesktop.DBus.Properties",
    default_service = "org.freedesktop.systemd1"
)]
pub(super) trait Properties {
    fn get_all(&self, interface: &str) -> zbus::Result<BTreeMap<String, OwnedVariant>>;
    #[zbus(signal)]
    fn properties_changed(&self) -> zbus::Result<()>;
}
