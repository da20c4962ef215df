//! The names of notes and conditions, and the table of what each condition means.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::monitoring::{
    NOT_TOLD, UNRELIABLE, WITHOUT_DISK, WITHOUT_ROUTE, WITHOUT_SERVICE, WITHOUT_VIPD,
};
use super::row::{About, Alert, Clients, Row, Sharing, Takeover};

/// A row has all five columns, or none if the name is only that of an event.
macro_rules! row {
    () => {
        None
    };
    ($about:ident, $clients:ident, $takeover:ident, $sharing:ident $(($effect:expr))?, $alert:ident) => {
        Some(Row {
            about: About::$about,
            clients: Clients::$clients,
            takeover: Takeover::$takeover,
            sharing: Sharing::$sharing $(($effect))?,
            alert: Alert::$alert,
        })
    };
}

/// Declares the enum together with its list and its table, so that neither can miss a name.
macro_rules! names {
    ($($variant:ident = $name:literal: [$($column:tt)*],)*) => {
        /// The name of a note or a condition. Programs decide by it, and `docs/reference/conditions.md` has a
        /// heading for each.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(with = "String"))]
        #[serde(from = "String", into = "String")]
        pub enum Name {
            $(#[doc = concat!("`", $name, "`")] $variant,)*
            /// A name that another version of vipd has sent or stored.
            Other(String),
        }

        impl Name {
            /// All names of this version.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The name in JSON, in the log and in the manual.
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$variant => $name,)*
                    Self::Other(name) => name,
                }
            }

            /// Its row in the table; `None` for an event, and for a name of another version.
            pub fn row(&self) -> Option<Row> {
                match self {
                    $(Self::$variant => row!($($column)*),)*
                    Self::Other(_) => None,
                }
            }
        }
    };
}

// The columns are those of `Row`: about, clients, takeover, sharing, alert.
names! {
    // The network and the interface
    NoAddress = "no-address": [Network, MayNotice, Unable, Local, Later],
    NoInterface = "no-interface": [Network, MayNotice, Unable, Local, Later],
    NoCarrier = "no-carrier": [Network, MayNotice, Unable, Local, Later],
    NoSource = "no-source": [Network, MayNotice, Unable, Local, Later],
    Opening = "opening": [Network, MayNotice, Unable, Local, Never],
    PortFailed = "port-failed": [Network, MayNotice, Unable, Local, Later],
    PeerUnreachable = "peer-unreachable": [Contact, Unaffected, Unheard, Local, Later],
    PeerReturned = "peer-returned": [],
    PeerStopped = "peer-stopped": [],
    NeverHeardPeer = "never-heard-peer": [Contact, Unaffected, Able, Local, LaterIfNoHostLost],
    NoDefaultRoute = "no-default-route":
        [Network, SomeUnserved, Flawed, Shared(WITHOUT_ROUTE), NowOnHolder],
    Netlink = "netlink": [],
    // Pairs
    PeerSilent = "peer-silent": [Contact, Unaffected, Unable, Local, Later],
    AdvertsFiltered = "adverts-filtered": [Contact, Unaffected, Able, Local, Later],
    PlainVrrp = "plain-vrrp": [Contact, Unaffected, Able, Local, Never],
    // Clouds and BGP
    Attached = "attached": [],
    NotAttached = "not-attached": [Network, MayNotice, Able, Local, Later],
    AttachFailed = "attach-failed": [Network, MayNotice, Able, Local, Later],
    NotGated = "not-gated": [Network, Unaffected, Able, Local, Never],
    BgpUp = "bgp-up": [],
    BgpDown = "bgp-down": [Network, MayNotice, Able, Local, Later],
    // Other routers
    Rival = "rival": [Network, MayNotice, Able, Local, Later],
    PrioritiesDiffer = "priorities-differ": [Network, Unaffected, Able, Local, Later],
    ForeignRouter = "foreign-router": [Network, MayNotice, Able, Local, Later],
    DuplicateNode = "duplicate-node": [Network, MayNotice, Able, Local, Later],
    TwoHolders = "two-holders": [Network, Divided, Able, Local, Later],
    TwoOwners = "two-owners": [Network, MayNotice, Able, Local, Later],
    EqualPriority = "equal-priority": [Network, Unaffected, Able, Local, Later],
    AddressListDiffers = "address-list-differs": [Difference, MayNotice, OtherAddresses, Local, Soon],
    IntervalDiffers = "interval-differs": [Network, Unaffected, Able, Local, Never],
    NoLinkLocalFirst = "no-link-local-first": [Network, Unaffected, Able, Local, Never],
    AddressNotHeld = "address-not-held": [Network, Unanswered, Able, Local, Later],
    AddressAdded = "address-added": [Network, MayNotice, Able, Local, Later],
    AddressConflict = "address-conflict": [Network, Divided, Able, Local, Later],
    // Dropped packets
    PacketsDropped = "packets-dropped": [Network, MayNotice, Able, Local, Later],
    VersionMismatch = "version-mismatch": [Network, MayNotice, Able, Local, Later],
    AuthMismatch = "auth-mismatch": [Network, MayNotice, Able, Local, Later],
    IntervalMismatch = "interval-mismatch": [Network, MayNotice, Able, Local, Later],
    Stranger = "stranger": [Network, MayNotice, Able, Local, Later],
    TransportMismatch = "transport-mismatch": [Network, MayNotice, Able, Local, Later],
    BadPackets = "bad-packets": [Network, Unaffected, Able, Local, Later],
    // Addresses
    AddressFailed = "address-failed": [Network, MayNotice, Unable, Local, Later],
    AddressStuck = "address-stuck": [Network, MayNotice, Unable, Local, Later],
    AddressRestored = "address-restored": [],
    AddressContended = "address-contended": [Network, MayNotice, Unable, Local, Later],
    AddressOnLoopback = "address-on-loopback": [Network, MayNotice, Able, Local, Later],
    AddressArrived = "address-arrived": [],
    Leftover = "leftover": [],
    // The client probe
    AddressUnanswered = "address-unanswered": [Network, Unanswered, Able, Local, NowIfUnanswered],
    CutOffFromClients = "cut-off-from-clients": [Network, MayNotice, Unable, Local, Later],
    PortClosed = "port-closed": [Network, SomeUnserved, Flawed, Local, NowOnHolder],
    AddressInDoubt = "address-in-doubt": [Network, MayNotice, Unable, Local, Soon],
    PreemptionWaits = "preemption-waits": [Network, Unaffected, Able, Local, Never],
    // Routes and policy rules
    RouteRefused = "route-refused": [Network, MayNotice, Unable, Local, Later],
    RouteRestored = "route-restored": [],
    RouteContended = "route-contended": [Network, MayNotice, Unable, Local, Later],
    RouteArrived = "route-arrived": [],
    RouteStuck = "route-stuck": [Network, MayNotice, Able, Local, Later],
    // Failing checks
    CheckFailed = "check-failed": [],
    CheckPassed = "check-passed": [],
    CheckFailing = "check-failing": [Check, MayNotice, Unable, Local, Later],
    CheckUnknown = "check-unknown": [Check, Unaffected, Able, Local, Later],
    CheckRedirected = "check-redirected": [Check, Unaffected, Able, Local, Later],
    KeptTogether = "kept-together": [Proxy, Unaffected, Unable, Local, Never],
    Recovering = "recovering": [Proxy, Unaffected, Able, Local, Never],
    KeepsFailing = "keeps-failing": [Proxy, Unaffected, Unable, Shared(UNRELIABLE), SoonForHost],
    // The proxy
    Unfit = "unfit": [Proxy, MayNotice, Unable, Local, Later],
    Fit = "fit": [],
    PeerUnfit = "peer-unfit": [Proxy, MayNotice, Unable, Local, SoonForHost],
    HolderFailing = "holder-failing": [],
    MovesPaused = "moves-paused": [Load, MayNotice, Able, Local, Now],
    ProxyFull = "proxy-full": [Load, SomeUnserved, Able, Local, Now],
    ClientsWaiting = "clients-waiting": [Load, SomeUnserved, Flawed, Local, Now],
    PortGone = "port-gone": [Proxy, MayNotice, Able, Local, Now],
    NoServerUp = "no-server-up": [Proxy, MayNotice, Unable, Local, Later],
    BackendDown = "backend-down": [Proxy, SomeUnserved, Unable, Local, NowIfLostOnHolder],
    BackupLacks = "backup-lacks": [Proxy, Unaffected, Unable, Local, Later],
    HolderLacks = "holder-lacks": [Proxy, SomeUnserved, Able, Local, Now],
    DatabaseRefuses = "database-refuses": [Check, MayNotice, Able, Local, NowOnHolder],
    NotStreaming = "not-streaming": [Proxy, Unaffected, Unable, Local, Soon],
    ProxyDied = "proxy-died": [],
    ProxyRenewed = "proxy-renewed": [],
    FailedOften = "failed-often": [Proxy, Unaffected, Able, Local, Never],
    FailuresNotKept = "failures-not-kept": [Host, Unaffected, Able, Local, Later],
    ProxyFailed = "proxy-failed": [Proxy, MayNotice, Unable, Local, Later],
    ProxyStuck = "proxy-stuck": [Proxy, MayNotice, Unable, Local, Later],
    ProxyUnknown = "proxy-unknown": [Proxy, Unaffected, Able, Local, Later],
    ProxyNotice = "proxy-notice": [Proxy, Unaffected, Able, Local, Later],
    ProxyRunning = "proxy-running": [],
    ProxyStopped = "proxy-stopped": [],
    ProxyLeftStopped = "proxy-left-stopped": [Proxy, MayNotice, Unable, Local, Later],
    ProxyNeeded = "proxy-needed": [],
    ProxyWaits = "proxy-waits": [Proxy, MayNotice, Able, Local, Never],
    // The daemon
    KernelBusy = "kernel-busy": [Host, MayNotice, Unable, Local, Later],
    Stalled = "stalled": [Host, MayNotice, Able, Local, Never],
    RealtimeRefused = "realtime-refused": [],
    MemoryNotLocked = "memory-not-locked": [],
    ClockSource = "clock-source": [],
    ClockJumped = "clock-jumped": [],
    DiskFailing = "disk-failing": [Host, MayNotice, Able, Shared(WITHOUT_DISK), Soon],
    StoredFileDamaged = "stored-file-damaged": [Host, Unaffected, Able, Local, Later],
    StoredFileNewer = "stored-file-newer": [Host, Unaffected, Able, Local, Later],
    StoredFileCut = "stored-file-cut": [Host, Unaffected, Able, Local, Never],
    StoredFileOutdated = "stored-file-outdated": [Host, Unaffected, Able, Local, Never],
    JournalHung = "journal-hung": [Host, Unaffected, Able, Local, Later],
    EventsNotKept = "events-not-kept": [Host, Unaffected, Able, Local, Later],
    ReloadRefused = "reload-refused": [File, Unaffected, Able, Local, Later],
    FileNotLoaded = "file-not-loaded": [File, Unaffected, UntilReboot, Shared(WITHOUT_VIPD), Later],
    CannotRestart = "cannot-restart": [Host, Unaffected, UntilReboot, Shared(WITHOUT_VIPD), Later],
    NotEnabled = "not-enabled": [Host, Unaffected, UntilReboot, Shared(WITHOUT_VIPD), Later],
    WouldNotServe = "would-not-serve": [Host, MayNotice, NoService, Shared(WITHOUT_SERVICE), Soon],
    FileNotTaken = "file-not-taken": [File, Unaffected, Able, Local, Later],
    FileTaken = "file-taken": [],
    HostRenamed = "host-renamed": [File, Unaffected, Able, Local, Later],
    HostRemoved = "host-removed": [File, Unaffected, Unable, Local, Never],
    WitnessRemoved = "witness-removed": [File, Unaffected, Able, Local, Later],
    WitnessUnused = "witness-unused": [File, Unaffected, Able, Local, Later],
    FilesPortClosed = "files-port-closed": [Contact, Unaffected, Able, Local, Later],
    HttpUnavailable = "http-unavailable": [Host, Unaffected, Able, Local, Later],
    HookFailed = "hook-failed": [Hook, Unaffected, Able, Local, Later],
    HookBehind = "hook-behind": [Host, Unaffected, Able, Local, Later],
    Verdict = "verdict": [],
    Alert = "alert": [],
    AlertUndelivered = "alert-undelivered": [Host, Unaffected, Able, Shared(NOT_TOLD), Never],
    PeerWarns = "peer-warns": [Host, MayNotice, Able, Local, Never],
    StopTimedOut = "stop-timed-out": [],
    // The lease
    NobodyServes = "nobody-serves": [Votes, MayNotice, Unable, Local, Later],
    NoMajority = "no-majority": [Votes, MayNotice, Unheard, Local, Later],
    DecidesAlone = "decides-alone": [Votes, Unaffected, Able, Local, LaterIfNoHostLost],
    VoteLent = "vote-lent": [Votes, Unaffected, Able, Local, LaterIfNoHostLost],
    VoterSilent = "voter-silent": [Contact, Unaffected, Unable, Local, Later],
    NotHeard = "not-heard": [Contact, MayNotice, Unheard, Local, Later],
    VoterNotAdded = "voter-not-added": [Votes, Unaffected, Able, Local, LaterIfNoHostLost],
    VoterNotVoting = "voter-not-voting": [Votes, Unaffected, Able, Local, Later],
    VoterFar = "voter-far": [Contact, Unaffected, Able, Local, Later],
    RenewalsLost = "renewals-lost": [Votes, MayNotice, Able, Local, Never],
    LeaseRegained = "lease-regained": [],
    Hiccup = "hiccup": [Host, MayNotice, Able, Local, Never],
    ConfigurationDiffers = "configuration-differs": [Difference, Unaffected, Able, Local, Later],
    VoterRefused = "voter-refused": [Contact, Unaffected, Unable, Local, Later],
    VotersUnknown = "voters-unknown": [Votes, MayNotice, Unable, Local, Later],
    VotersPortClosed = "voters-port-closed": [Contact, Unaffected, Able, Local, Later],
    VotesNotKept = "votes-not-kept": [Votes, Unaffected, Able, Local, Later],
    AgreementNotKept = "agreement-not-kept": [Votes, Unaffected, Able, Local, Later],
    ReloadWaits = "reload-waits": [Votes, Unaffected, Able, Local, LaterIfNoHostLost],
    SafetyWaits = "safety-waits": [Difference, Unaffected, Able, Local, LaterIfNoHostLost],
    Unsettled = "unsettled": [Votes, MayNotice, Unable, Local, Later],
    GateMissing = "gate-missing": [Votes, MayNotice, Unable, Local, Later],
    GateReady = "gate-ready": [],
    ClockDiffers = "clock-differs": [Contact, Unaffected, Able, Local, Later],
    ReleaseTooOld = "release-too-old": [Contact, Unaffected, Able, Local, Later],
    Twin = "twin": [Votes, MayNotice, Unable, Local, Later],
    FileRefused = "file-refused": [File, Unaffected, Able, Local, Later],
    Leaving = "leaving": [Host, MayNotice, Unable, Local, Later],
    ConnectionsEnded = "connections-ended": [],
    ClientsTold = "clients-told": [],
    ClientsNotTold = "clients-not-told": [],
    SessionsEnded = "sessions-ended": [],
    SessionsKept = "sessions-kept": [],
    ConnectionsKept = "connections-kept": [],
    // Graceful moves
    Draining = "draining": [Proxy, MayNotice, Able, Local, Never],
    Drained = "drained": [Proxy, MayNotice, Able, Local, Never],
    DrainBroken = "drain-broken": [Proxy, MayNotice, Able, Local, Later],
    DrainSkipped = "drain-skipped": [Proxy, MayNotice, Able, Local, Never],
    // Fencing
    FenceStarted = "fence-started": [],
    FenceRunning = "fence-running": [Fencing, MayNotice, Unable, Local, Later],
    FenceDone = "fence-done": [],
    FenceFailed = "fence-failed": [Fencing, MayNotice, Able, Local, Later],
    FenceDropped = "fence-dropped": [],
    FenceLimited = "fence-limited": [Fencing, MayNotice, Able, Local, Later],
    FenceConfirmed = "fence-confirmed": [],
    FenceRefused = "fence-refused": [],
    FenceReturned = "fence-returned": [Fencing, Unaffected, Able, Local, Never],
    FenceHeard = "fence-heard": [],
    FenceTold = "fence-told": [],
    FenceStaysOff = "fence-stays-off": [Fencing, Unaffected, Able, Local, Later],
    FenceSwitchedOn = "fence-switched-on": [],
    FenceUnfinished = "fence-unfinished": [],
    FenceFoundOff = "fence-found-off": [],
    FenceReset = "fence-reset": [],
    InDoubt = "in-doubt": [Fencing, MayNotice, Able, Local, Later],
    DeviceFailed = "device-failed": [Fencing, Unaffected, Able, Local, Later],
    CannotFence = "cannot-fence": [Fencing, Unaffected, Able, Local, SoonIfNeededOff],
    DeviceAnswers = "device-answers": [],
    // The watchdog
    WatchdogArmed = "watchdog-armed": [],
    WatchdogMissing = "watchdog-missing": [Fencing, Unaffected, Able, Local, Later],
    WatchdogNowayout = "watchdog-nowayout": [Fencing, Unaffected, Able, Local, Later],
    WatchdogDisarmed = "watchdog-disarmed": [],
    WatchdogReset = "watchdog-reset": [Fencing, Unaffected, Able, Local, Later],
    SelfFencing = "self-fencing": [Fencing, MayNotice, Unable, Local, Later],
    SelfFenced = "self-fenced": [],
    RebootRefused = "reboot-refused": [],
    // Changes of role
    Init = "init": [],
    Backup = "backup": [],
    Active = "active": [],
    Moved = "moved": [],
    Releasing = "releasing": [],
    Reconfigured = "reconfigured": [],
    // Decisions of operators
    OperatorSays = "operator-says": [],
    OperatorOver = "operator-over": [],
    HeldByNobody = "held-by-nobody": [Host, MayNotice, Able, Local, Later],
    DecisionsNotKept = "decisions-not-kept": [Host, Unaffected, Able, Local, Later],
    DecisionsUnreadable = "decisions-unreadable": [Host, Unaffected, Able, Local, Later],
}

impl Name {
    /// What a condition with this name means.
    pub fn meaning(&self) -> Row {
        self.row().unwrap_or(Row::UNKNOWN)
    }

    /// Whether only one host can find it, and every host shows it.
    pub fn is_shared(&self) -> bool {
        self.meaning().sharing != Sharing::Local
    }

    /// Whether some clients would not be served by the host that it is about.
    pub fn is_flaw(&self) -> bool {
        self.meaning().takeover == Takeover::Flawed
    }

    /// Whether it is about the fencing of a node. This includes names of other versions.
    pub fn is_fencing(&self) -> bool {
        self.as_str().starts_with("fence-")
    }
}

impl From<&str> for Name {
    fn from(name: &str) -> Self {
        let known = Self::ALL.iter().find(|known| known.as_str() == name);
        known.cloned().unwrap_or_else(|| Self::Other(name.to_owned()))
    }
}

impl From<String> for Name {
    fn from(name: String) -> Self {
        name.as_str().into()
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.as_str().to_owned()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_and_unknown_names_survive_json() {
        for name in Name::ALL.iter().chain([&Name::Other("of-a-later-version".to_owned())]) {
            let json = serde_json::to_string(name).unwrap();
            assert_eq!(json, format!("\"{name}\""));
            assert_eq!(&serde_json::from_str::<Name>(&json).unwrap(), name);
        }
    }
}
