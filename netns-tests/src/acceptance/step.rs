//! What happens to the load balancers: faults, and the work of an operator.

use std::time::Duration;

use super::run::Manager;
use crate::stack::{Fault, Stack};
use crate::{Error, Result, wait_until};

/// The load balancers, with their addresses.
pub(super) const BALANCERS: [(&str, &str); 3] =
    [("hap1", "192.168.34.132"), ("hap2", "192.168.34.133"), ("hap3", "192.168.34.134")];
/// The databases.
pub(super) const DATABASES: [&str; 3] = ["psql1", "psql2", "psql3"];

/// An event during the run. `holder` is the load balancer that serves the address before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    PowerLoss,
    NetworkCut,
    DatabasesCut,
    ProxyHangs,
    ProxyKilled,
    ManagerHangs,
    ManagerKilled,
    PrimaryLoss,
    ProxyReload,
    ProxyRestart,
    ManagerReload,
    ManagerRestart,
    NewAddress,
    Upgrade,
    Move,
    Standby,
    Shutdown,
    Replacement,
}

impl Step {
    /// The faults.
    pub(super) const FAULTS: [Self; 7] = [
        Self::PowerLoss,
        Self::NetworkCut,
        Self::DatabasesCut,
        Self::ProxyHangs,
        Self::ProxyKilled,
        Self::ManagerHangs,
        Self::ManagerKilled,
    ];
    /// The work of an operator.
    pub(super) const WORK: [Self; 10] = [
        Self::ProxyReload,
        Self::ProxyRestart,
        Self::ManagerReload,
        Self::ManagerRestart,
        Self::NewAddress,
        Self::Upgrade,
        Self::Move,
        Self::Standby,
        Self::Shutdown,
        Self::Replacement,
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::PowerLoss => "power loss",
            Self::NetworkCut => "network cut",
            Self::DatabasesCut => "cut off from the databases",
            Self::ProxyHangs => "HAProxy hangs",
            Self::ProxyKilled => "HAProxy killed",
            Self::ManagerHangs => "vipd or keepalived hangs",
            Self::ManagerKilled => "vipd or keepalived killed",
            Self::PrimaryLoss => "power loss of the primary",
            Self::ManagerReload => "vipd or keepalived reloaded",
            Self::ProxyReload => "HAProxy reloaded",
            Self::ProxyRestart => "HAProxy restarted",
            Self::ManagerRestart => "vipd or keepalived restarted",
            Self::NewAddress => "an address added to the file",
            Self::Upgrade => "upgrade of all hosts",
            Self::Move => "address moved to another host",
            Self::Standby => "host taken out of service",
            Self::Shutdown => "host shut down",
            Self::Replacement => "a host replaced",
        }
    }

    /// Whether the program has a command for it.
    pub(super) const fn is_possible(self, manager: Manager) -> bool {
        let is_command = matches!(self, Self::Move | Self::Standby | Self::Replacement);
        !is_command || manager.is_vipd()
    }

    /// How long clients are watched at most, before the fault is repaired.
    pub(super) fn patience(self) -> Duration {
        Duration::from_secs(if self == Self::PrimaryLoss { 60 } else { 10 })
    }

    pub(super) fn begin(self, stack: &mut Stack, manager: Manager, holder: &str) -> Result {
        let unit = manager.unit();
        match self {
            Self::PowerLoss => stack.fault(holder, Fault::Kill),
            Self::NetworkCut => stack.fault(holder, Fault::Cut),
            Self::DatabasesCut => DATABASES.iter().try_for_each(|database| {
                stack.network(holder)?.cut_between(stack.network(database)?).map(drop)
            }),
            Self::ProxyHangs => stack.run(holder, "systemctl kill -s STOP haproxy"),
            Self::ProxyKilled => stack.run(holder, "systemctl kill -s KILL haproxy"),
            Self::ManagerHangs => stack.run(holder, &format!("systemctl kill -s STOP {unit}")),
            Self::ManagerKilled => stack.run(holder, &format!("systemctl kill -s KILL {unit}")),
            Self::PrimaryLoss => stack.fault(primary(stack)?, Fault::Kill),
            Self::ManagerReload => stack.run(holder, &format!("systemctl reload {unit}")),
            Self::ProxyReload => stack.run(holder, "systemctl reload haproxy"),
            Self::ProxyRestart => stack.run(holder, "systemctl restart haproxy"),
            Self::ManagerRestart => stack.run(holder, &format!("systemctl restart {unit}")),
            Self::NewAddress => manager.change_addresses(
                stack,
                holder,
                "s|192.168.34.85/24|192.168.34.85/24\\\", \\\"192.168.34.86/24|",
                "s|^ *192.168.34.85/24|&\\n    192.168.34.86/24|",
            ),
            Self::Upgrade => BALANCERS.iter().try_for_each(|(name, _)| {
                manager.upgrade(stack, name)?;
                manager.wait_well(stack, name)
            }),
            Self::Move => stack.run(holder, &format!("vipctl move postgres {}", other(holder).0)),
            Self::Standby => stack.run(holder, "vipctl standby"),
            Self::Shutdown => stack.fault(holder, Fault::Stop),
            Self::Replacement => replace(stack, holder, other(holder)),
        }
    }

    /// Ends what [`Self::begin`] began, as an operator would.
    pub(super) fn end(self, stack: &mut Stack, manager: Manager, holder: &str) -> Result {
        match self {
            Self::PowerLoss | Self::NetworkCut | Self::DatabasesCut | Self::Shutdown => {
                stack.fault(holder, Fault::Heal)
            }
            // vipd or systemd may have killed the hanging process already.
            Self::ProxyHangs => {
                let _ = stack.run(holder, "systemctl kill -s CONT haproxy");
                start_proxy(stack, holder)
            }
            Self::ManagerHangs => {
                let _ = stack.run(holder, &format!("systemctl kill -s CONT {}", manager.unit()));
                Ok(())
            }
            Self::ProxyKilled => start_proxy(stack, holder),
            Self::ManagerKilled => {
                stack.run(holder, &format!("systemctl start {}", manager.unit()))
            }
            Self::NewAddress => manager.change_addresses(
                stack,
                holder,
                "s|, \\\"192.168.34.86/24\\\"||",
                "/192.168.34.86/d",
            ),
            Self::Standby => stack.run(holder, "vipctl resume"),
            Self::ProxyReload
            | Self::ProxyRestart
            | Self::ManagerReload
            | Self::PrimaryLoss
            | Self::ManagerRestart
            | Self::Upgrade
            | Self::Move
            | Self::Replacement => Ok(()),
        }
    }
}

/// The database host that is the primary.
pub(super) fn primary(stack: &Stack) -> Result<&'static str> {
    let is_primary =
        |name: &&str| stack.run(name, &format!("curl -fsS http://{name}:8008/primary")).is_ok();
    DATABASES.into_iter().find(is_primary).ok_or_else(|| Error::Answer {
        what: "Patroni".to_owned(),
        text: "there is no primary".to_owned(),
    })
}

/// A load balancer that does not serve.
fn other(holder: &str) -> (&'static str, &'static str) {
    BALANCERS.into_iter().find(|(name, _)| *name != holder).unwrap_or(BALANCERS[0])
}

/// A new machine takes the place of `old`: it has the package, but no file, key or state.
fn replace(stack: &Stack, holder: &str, (old, address): (&str, &str)) -> Result {
    stack.run(old, "systemctl stop vipd && rm -r /etc/vipd /var/lib/vipd")?;
    let command = format!("vipctl node replace {old} {old} {address} >token");
    stack.run(holder, &command)?;
    let printed = std::fs::read_to_string(stack.file(holder, "/root/token")?)
        .map_err(Error::io("read the token"))?;
    let token = printed.lines().find(|line| line.contains('@')).unwrap_or_default().trim();
    std::fs::write(stack.file(old, "/root/token")?, token).map_err(Error::io("write the token"))?;
    stack.run(old, "vipctl join <token")?;
    wait_until("the new host", Duration::from_secs(20), || {
        stack.run(old, "vipctl config").map(|()| true)
    })
    .map(drop)
}

/// A start fails if vipd is just restarting the proxy itself.
fn start_proxy(stack: &Stack, host: &str) -> Result {
    let start = || stack.run(host, "systemctl start haproxy").map(|()| true);
    wait_until("the start of HAProxy", Duration::from_secs(10), start).map(drop)
}
