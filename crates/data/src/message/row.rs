//! What a condition means. [`Name`](super::Name) has one [`Row`] for each, and the verdict, the alerts and
//! `vipctl` decide by that row.

/// The meaning of a condition, while it is a warning or an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    /// What it is about.
    pub about: About,
    /// What clients meet if it is about the holder.
    pub clients: Clients,
    /// Whether its host can still take over.
    pub takeover: Takeover,
    /// Which hosts show it.
    pub sharing: Sharing,
    /// When somebody is told.
    pub alert: Alert,
}

impl Row {
    /// The meaning of a name that only another version knows.
    pub(super) const UNKNOWN: Self = Self {
        about: About::Host,
        clients: Clients::MayNotice,
        takeover: Takeover::Able,
        sharing: Sharing::Local,
        alert: Alert::Later,
    };
}

/// What a condition is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum About {
    /// The machine, or vipd on it.
    Host,
    /// An interface, an address, a route or another router.
    Network,
    /// The messages between two hosts.
    Contact,
    /// The lease and its voters.
    Votes,
    /// Fence devices and the watchdog.
    Fencing,
    /// The proxy, or the servers behind it.
    Proxy,
    /// More clients than the proxy serves. That also explains a port that does not answer.
    Load,
    /// One check, which is the condition's subject.
    Check,
    /// One hook, which is the condition's subject.
    Hook,
    /// The configuration of this host.
    File,
    /// Files that differ between the hosts, as they do for a moment in each change.
    Difference,
}

/// What the clients of a holder meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clients {
    /// Nothing.
    Unaffected,
    /// Perhaps errors or delays. The holder's checks and its standing show whether they do.
    MayNotice,
    /// Some of them may not be served, which the first line of the status says.
    SomeUnserved,
    /// As an error, it means that an address gives no answer, so the group is DOWN.
    Unanswered,
    /// They reach either of two machines, so the group is DOWN.
    Divided,
}

/// Whether the host of a condition can still take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takeover {
    /// The condition does not keep it from that.
    Able,
    /// It cannot, or only as the last choice. Its own answer, its rank or its silence tells the others.
    Unable,
    /// It is not ready, because some clients would not be served.
    Flawed,
    /// It is not ready, because the service might not start.
    NoService,
    /// No backup is ready, because the hosts do not agree on the addresses.
    OtherAddresses,
    /// The host that it names does not hear this one. As an error, it means that this host gets no votes.
    Unheard,
    /// It can now, but vipd would not be back after a reboot.
    UntilReboot,
}

/// Which hosts show a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// Each one that finds it.
    Local,
    /// Only one host can find it, and it tells the others. They add this sentence about the clients.
    Shared(&'static str),
}

/// When a condition that lasts is alerted, also if the status shows only its cause. `alerts/concerns.rs` has
/// the times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alert {
    /// Never. It is only a note, ends by itself or with the trouble of another group, or means that this
    /// host sends no alerts.
    Never,
    /// Within seconds, because clients may notice it now.
    Now,
    /// The same if it is about the holder, and otherwise [`Alert::Soon`].
    NowOnHolder,
    /// The same, unless the holder has long had it, and only the comparison with another host is new.
    NowIfLostOnHolder,
    /// Within seconds if no backup gets an answer, and otherwise [`Alert::Later`].
    NowIfUnanswered,
    /// Within a minute, because clients would notice it after a failover.
    Soon,
    /// The same, in one alert with all else that keeps its host from serving.
    SoonForHost,
    /// The same if a failover needs its host to be off, and otherwise [`Alert::Later`].
    SoonIfNeededOff,
    /// After some minutes, because nothing depends on it yet.
    Later,
    /// The same, unless a host is missing. That explains it, and has an alert of its own.
    LaterIfNoHostLost,
}
