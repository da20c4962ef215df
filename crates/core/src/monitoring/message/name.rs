//! The names of notes and conditions.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Declares the enum together with its list, so that the list cannot miss a name.
macro_rules! names {
    ($($variant:ident = $name:literal,)*) => {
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
        }
    };
}

names! {
    // The network and the interface
    NoAddress = "no-address",
    NoInterface = "no-interface",
    NoCarrier = "no-carrier",
    NoSource = "no-source",
    Opening = "opening",
    PortFailed = "port-failed",
    PeerUnreachable = "peer-unreachable",
    PeerReturned = "peer-returned",
    PeerStopped = "peer-stopped",
    NeverHeardPeer = "never-heard-peer",
    NoDefaultRoute = "no-default-route",
    Netlink = "netlink",
    // Pairs
    PeerSilent = "peer-silent",
    AdvertsFiltered = "adverts-filtered",
    PlainVrrp = "plain-vrrp",
    // Clouds and BGP
    Attached = "attached",
    NotAttached = "not-attached",
    AttachFailed = "attach-failed",
    NotGated = "not-gated",
    BgpUp = "bgp-up",
    BgpDown = "bgp-down",
    // Other routers
    Rival = "rival",
    PrioritiesDiffer = "priorities-differ",
    ForeignRouter = "foreign-router",
    DuplicateNode = "duplicate-node",
    TwoHolders = "two-holders",
    TwoOwners = "two-owners",
    EqualPriority = "equal-priority",
    AddressListDiffers = "address-list-differs",
    IntervalDiffers = "interval-differs",
    NoLinkLocalFirst = "no-link-local-first",
    AddressNotHeld = "address-not-held",
    AddressAdded = "address-added",
    AddressConflict = "address-conflict",
    // Dropped packets
    PacketsDropped = "packets-dropped",
    VersionMismatch = "version-mismatch",
    AuthMismatch = "auth-mismatch",
    IntervalMismatch = "interval-mismatch",
    Stranger = "stranger",
    TransportMismatch = "transport-mismatch",
    BadPackets = "bad-packets",
    // Addresses
    AddressFailed = "address-failed",
    AddressStuck = "address-stuck",
    AddressRestored = "address-restored",
    AddressContended = "address-contended",
    AddressOnLoopback = "address-on-loopback",
    AddressArrived = "address-arrived",
    Leftover = "leftover",
    // The client probe
    AddressUnanswered = "address-unanswered",
    CutOffFromClients = "cut-off-from-clients",
    PortClosed = "port-closed",
    PreemptionWaits = "preemption-waits",
    // Routes and policy rules
    RouteRefused = "route-refused",
    RouteRestored = "route-restored",
    RouteContended = "route-contended",
    RouteArrived = "route-arrived",
    RouteStuck = "route-stuck",
    // Failing checks
    CheckFailed = "check-failed",
    CheckPassed = "check-passed",
    CheckFailing = "check-failing",
    CheckUnknown = "check-unknown",
    KeptTogether = "kept-together",
    Recovering = "recovering",
    // The proxy
    Unfit = "unfit",
    Fit = "fit",
    PeerUnfit = "peer-unfit",
    HolderFailing = "holder-failing",
    MovesPaused = "moves-paused",
    ProxyFull = "proxy-full",
    ClientsWaiting = "clients-waiting",
    PortGone = "port-gone",
    NoServerUp = "no-server-up",
    BackendDown = "backend-down",
    ProxyDied = "proxy-died",
    ProxyRenewed = "proxy-renewed",
    FailedOften = "failed-often",
    FailuresNotKept = "failures-not-kept",
    ProxyFailed = "proxy-failed",
    ProxyStuck = "proxy-stuck",
    ProxyUnknown = "proxy-unknown",
    ProxyNotice = "proxy-notice",
    ProxyRunning = "proxy-running",
    ProxyStopped = "proxy-stopped",
    ProxyLeftStopped = "proxy-left-stopped",
    ProxyNeeded = "proxy-needed",
    ProxyWaits = "proxy-waits",
    // The daemon
    KernelBusy = "kernel-busy",
    Stalled = "stalled",
    RealtimeRefused = "realtime-refused",
    MemoryNotLocked = "memory-not-locked",
    ClockSource = "clock-source",
    ClockJumped = "clock-jumped",
    DiskFailing = "disk-failing",
    StoredFileDamaged = "stored-file-damaged",
    StoredFileNewer = "stored-file-newer",
    StoredFileCut = "stored-file-cut",
    StoredFileOutdated = "stored-file-outdated",
    JournalHung = "journal-hung",
    EventsNotKept = "events-not-kept",
    ReloadRefused = "reload-refused",
    FileNotLoaded = "file-not-loaded",
    CannotRestart = "cannot-restart",
    NotEnabled = "not-enabled",
    WouldNotServe = "would-not-serve",
    FileNotTaken = "file-not-taken",
    FileTaken = "file-taken",
    HostRenamed = "host-renamed",
    HostRemoved = "host-removed",
    WitnessRemoved = "witness-removed",
    WitnessUnused = "witness-unused",
    FilesPortClosed = "files-port-closed",
    HttpUnavailable = "http-unavailable",
    HookFailed = "hook-failed",
    HookBehind = "hook-behind",
    Verdict = "verdict",
    Alert = "alert",
    AlertUndelivered = "alert-undelivered",
    StopTimedOut = "stop-timed-out",
    // The lease
    NobodyServes = "nobody-serves",
    NoMajority = "no-majority",
    DecidesAlone = "decides-alone",
    VoteLent = "vote-lent",
    VoterSilent = "voter-silent",
    NotHeard = "not-heard",
    VoterNotAdded = "voter-not-added",
    VoterNotVoting = "voter-not-voting",
    VoterFar = "voter-far",
    RenewalsLost = "renewals-lost",
    LeaseRegained = "lease-regained",
    Hiccup = "hiccup",
    ConfigurationDiffers = "configuration-differs",
    VoterRefused = "voter-refused",
    VotersUnknown = "voters-unknown",
    VotersPortClosed = "voters-port-closed",
    VotesNotKept = "votes-not-kept",
    AgreementNotKept = "agreement-not-kept",
    ReloadWaits = "reload-waits",
    SafetyWaits = "safety-waits",
    Unsettled = "unsettled",
    GateMissing = "gate-missing",
    GateReady = "gate-ready",
    ClockDiffers = "clock-differs",
    // No longer raised, but older hosts and stored events have it.
    ClockWrong = "clock-wrong",
    Twin = "twin",
    FileRefused = "file-refused",
    Leaving = "leaving",
    ConnectionsEnded = "connections-ended",
    ClientsTold = "clients-told",
    ClientsNotTold = "clients-not-told",
    SessionsEnded = "sessions-ended",
    SessionsKept = "sessions-kept",
    ConnectionsKept = "connections-kept",
    // Graceful moves
    Draining = "draining",
    Drained = "drained",
    DrainBroken = "drain-broken",
    DrainSkipped = "drain-skipped",
    // Fencing
    FenceStarted = "fence-started",
    FenceRunning = "fence-running",
    FenceDone = "fence-done",
    FenceFailed = "fence-failed",
    FenceDropped = "fence-dropped",
    FenceLimited = "fence-limited",
    FenceConfirmed = "fence-confirmed",
    FenceRefused = "fence-refused",
    FenceReturned = "fence-returned",
    FenceHeard = "fence-heard",
    FenceTold = "fence-told",
    FenceStaysOff = "fence-stays-off",
    FenceSwitchedOn = "fence-switched-on",
    FenceUnfinished = "fence-unfinished",
    FenceFoundOff = "fence-found-off",
    FenceReset = "fence-reset",
    InDoubt = "in-doubt",
    DeviceFailed = "device-failed",
    CannotFence = "cannot-fence",
    DeviceAnswers = "device-answers",
    // The watchdog
    WatchdogArmed = "watchdog-armed",
    WatchdogMissing = "watchdog-missing",
    WatchdogNowayout = "watchdog-nowayout",
    WatchdogDisarmed = "watchdog-disarmed",
    WatchdogReset = "watchdog-reset",
    SelfFencing = "self-fencing",
    SelfFenced = "self-fenced",
    RebootRefused = "reboot-refused",
    // Changes of role
    Init = "init",
    Backup = "backup",
    Active = "active",
    Moved = "moved",
    Releasing = "releasing",
    Reconfigured = "reconfigured",
    // Decisions of operators
    OperatorSays = "operator-says",
    OperatorOver = "operator-over",
    HeldByNobody = "held-by-nobody",
    DecisionsNotKept = "decisions-not-kept",
    DecisionsUnreadable = "decisions-unreadable",
}

impl Name {
    /// The warnings that only one host can find, and that every host shows.
    pub(crate) const SHARED: [Self; 7] = [
        Self::DiskFailing,
        Self::NoDefaultRoute,
        Self::AlertUndelivered,
        Self::WouldNotServe,
        Self::CannotRestart,
        Self::NotEnabled,
        Self::FileNotLoaded,
    ];

    /// Whether some clients would not be served by the host that it is about.
    pub fn is_flaw(&self) -> bool {
        matches!(self, Self::PortClosed | Self::NoDefaultRoute | Self::ClientsWaiting)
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
