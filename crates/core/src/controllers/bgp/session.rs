//! The session with one router (RFC 4271 §8). vipd only connects, so there are no collisions.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::event::bgp::RESTART_TIME;
use vipd_data::event::bgp::Settings;
use vipd_data::event::reach::{BgpConnection, BgpEvent, BgpOrder, BgpStatus};
use vipd_data::message;
use vipd_data::message::duration::format_duration;
use vipd_data::status::Condition;
use vipd_formats::config::Bgp;
use vipd_formats::types::{Family, Instant};
use vipd_formats::wire::bgp::{self, Community, Message, Notification, Open, Path};

/// The MED of each address.
pub(super) type Routes = BTreeMap<IpAddr, u32>;

/// The shortest hold time in seconds. With 0, a dead host would keep its routes for good.
const SHORTEST_HOLD: u16 = 3;
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
const OPEN_LIMIT: Duration = Duration::from_secs(30);
/// Routers refuse connections for a moment after a session, and a restart must not wait much longer.
const FIRST_RETRY: Duration = Duration::from_millis(200);
/// Requests for all routes within this time get one answer.
const REFRESH_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug)]
enum State {
    Idle,
    Connect,
    OpenSent { local: IpAddr },
    OpenConfirm(Agreed),
    Established(Agreed),
}

/// What follows from both OPEN messages.
#[derive(Clone, Debug)]
struct Agreed {
    router: Open,
    hold_time: Duration,
    /// One for each family of the session.
    next_hops: Vec<IpAddr>,
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) settings: Settings,
    state: State,
    connection: BgpConnection,
    /// When the state ends: the time for the next attempt, or the hold timer.
    until: Instant,
    keepalive_at: Option<Instant>,
    refresh_at: Option<Instant>,
    sent: Routes,
    /// Since when it is established, or is not.
    since: Instant,
    losses: u64,
    /// Why it is down. A new session first gets the [`RESTART_TIME`].
    error: Option<String>,
    /// The last notification since then. Routers refuse connections after one, which says less.
    notified: Option<String>,
    /// Whether that was the router's refusal of the hold time.
    refuses_hold_time: bool,
    /// The own address in the last attempt to connect.
    source: Option<IpAddr>,
    communities: Vec<Community>,
}

impl Session {
    pub(super) fn new(now: Instant, settings: Settings) -> Self {
        Self {
            connection: BgpConnection { router: settings.router.address, began: now },
            settings,
            state: State::Idle,
            until: now,
            keepalive_at: None,
            refresh_at: None,
            sent: Routes::new(),
            since: now,
            losses: 0,
            error: None,
            notified: None,
            refuses_hold_time: false,
            source: None,
            communities: Vec::new(),
        }
    }

    /// The session goes on, and the router gets all routes again.
    pub(super) fn set_communities(&mut self, now: Instant, communities: &[Community]) {
        if self.communities != communities {
            self.communities = communities.to_vec();
            self.refresh_at = self.established().map(|_| now);
        }
    }

    /// Whether the router has routes that it would drop as soon as vipd ends.
    pub(super) fn loses_routes_in_restart(&self) -> bool {
        !self.sent.is_empty() && !self.has_graceful_restart()
    }

    fn has_graceful_restart(&self) -> bool {
        self.established().is_some_and(|agreed| agreed.router.restart_time.is_some())
    }

    pub(super) fn uses(&self, connection: BgpConnection) -> bool {
        self.connection == connection && !matches!(self.state, State::Idle)
    }

    fn established(&self) -> Option<&Agreed> {
        if let State::Established(agreed) = &self.state { Some(agreed) } else { None }
    }

    /// The families whose routes the router takes now.
    pub(super) fn families(&self) -> impl Iterator<Item = Family> {
        self.established()
            .into_iter()
            .flat_map(|agreed| &agreed.next_hops)
            .map(|ip| Family::of(*ip))
    }

    pub(super) fn was_heard_after(&self, time: Instant) -> bool {
        self.established().is_some_and(|agreed| self.until > time + agreed.hold_time)
    }

    /// Whether it is too early to say that the session is down.
    pub(super) fn is_starting(&self) -> bool {
        self.established().is_none() && self.error.is_none()
    }

    pub(super) fn deadline(&self) -> Instant {
        self.keepalive_at.into_iter().chain(self.refresh_at).fold(self.until, Instant::min)
    }

    pub(super) fn tick(&mut self, now: Instant, routes: &Routes, out: &mut Vec<Action>) {
        match &self.state {
            _ if now < self.until => {}
            State::Idle => {
                (self.state, self.connection.began) = (State::Connect, now);
                self.until = now + CONNECT_LIMIT;
                let peer = Box::new(self.settings.router.clone());
                out.push(Action::Bgp(self.connection, BgpOrder::Connect(peer)));
            }
            State::Connect => {
                self.close(&Notification::HOLD_TIME_OVER, out);
                let why = "it does not answer, expects another address, or has another password";
                self.ended(now, why.to_owned(), out);
            }
            State::Established(agreed) => {
                let time = format_duration(agreed.hold_time);
                let detail = format!("; the router was silent for the hold time of {time}");
                self.refuse(now, &Notification::HOLD_TIME_OVER, &detail, out);
            }
            State::OpenSent { .. } | State::OpenConfirm(_) => {
                self.refuse(now, &Notification::HOLD_TIME_OVER, "", out);
            }
        }
        if let State::OpenConfirm(agreed) | State::Established(agreed) = &self.state
            && self.keepalive_at.is_none_or(|at| now >= at)
        {
            self.keepalive_at = Some(now + agreed.hold_time / 3);
            self.send(bgp::keepalive(), out);
        }
        if self.refresh_at.take_if(|at| now >= *at).is_some() {
            self.sent.clear();
            self.announce(routes, out);
        }
    }

    /// Takes an event of the connection. [`Session::tick`] must follow.
    pub(super) fn on_event(
        &mut self,
        now: Instant,
        event: BgpEvent,
        routes: &Routes,
        out: &mut Vec<Action>,
    ) {
        match event {
            BgpEvent::Connecting(source) => self.source = Some(source),
            BgpEvent::Connected(local) => {
                (self.state, self.until) = (State::OpenSent { local }, now + OPEN_LIMIT);
                self.send(bgp::open(&self.settings.own, !routes.is_empty()), out);
            }
            BgpEvent::Received(message) => self.receive(now, message, routes, out),
            BgpEvent::Malformed(why) => self.refuse(now, &why, "", out),
            BgpEvent::Closed(why) => {
                let before = self.notified.as_ref().map(|text| format!("; before that, {text}"));
                self.ended(now, format!("{why}{}", before.unwrap_or_default()), out);
            }
        }
    }

    fn receive(&mut self, now: Instant, message: Message, routes: &Routes, out: &mut Vec<Action>) {
        match (&self.state, message) {
            (_, Message::Notification(why)) => {
                out.push(Action::Bgp(self.connection, BgpOrder::Close));
                self.refuses_hold_time = why.code == Notification::BAD_HOLD_TIME.code;
                self.ended_by_notification(now, format!("the router ended it: {why}"), out);
            }
            (State::OpenSent { local }, Message::Open(open)) => match self.agree(*local, open) {
                Ok(agreed) => self.state = State::OpenConfirm(agreed),
                Err((why, detail)) => self.refuse(now, &why, &detail, out),
            },
            (State::OpenConfirm(agreed), Message::Keepalive) => {
                (self.state, self.since) = (State::Established(agreed.clone()), now);
                (self.error, self.notified, self.refuses_hold_time) = (None, None, false);
                out.push(Action::note(now, message::Bgp::Up(self.connection.router.ip())));
                self.announce(routes, out);
                self.send(self.families().flat_map(bgp::end_of_routes).collect(), out);
            }
            (State::Established(_), Message::Refresh) => {
                self.refresh_at.get_or_insert(now + REFRESH_DELAY);
            }
            (State::OpenSent { .. }, _) => self.refuse(now, &Notification::EXPECTED_OPEN, "", out),
            (State::OpenConfirm(_), _) => {
                self.refuse(now, &Notification::EXPECTED_KEEPALIVE, "", out);
            }
            (State::Established(_), Message::Open(_)) => {
                self.refuse(now, &Notification::SECOND_OPEN, "", out);
            }
            (State::Idle | State::Connect | State::Established(_), _) => {}
        }
        if let State::OpenConfirm(agreed) | State::Established(agreed) = &self.state {
            self.until = now + agreed.hold_time;
        }
    }

    fn agree(&self, local: IpAddr, router: Open) -> Result<Agreed, (Notification, String)> {
        let Settings { router: wanted, own, node_addresses } = &self.settings;
        if router.asn != wanted.asn {
            let detail =
                format!("; the router has {}, and the file says {}", router.asn, wanted.asn);
            return Err((Notification::BAD_AS, detail));
        }
        if router.hold_time < SHORTEST_HOLD {
            return Err((
                Notification::BAD_HOLD_TIME,
                format!("; the router offers {} s", router.hold_time),
            ));
        }
        if (router.asn, router.id) == (own.asn, own.id) {
            return Err((Notification::BAD_ID, "; the router has that of this host".to_owned()));
        }
        let next_hop = |family: &Family| {
            let mut all = [&local].into_iter().chain(node_addresses).copied();
            all.find(|ip| Family::of(*ip) == *family && !ip.is_loopback())
        };
        let common = own.families.iter().filter(|family| router.families.contains(family));
        Ok(Agreed {
            next_hops: common.filter_map(next_hop).collect(),
            hold_time: Duration::from_secs(router.hold_time.min(own.hold_time).into()),
            router,
        })
    }

    /// Tells the router how `routes` differ from what it has.
    pub(super) fn announce(&mut self, routes: &Routes, out: &mut Vec<Action>) {
        let Some(Agreed { router, next_hops, .. }) = self.established() else { return };
        let asn = Some(self.settings.own.asn).filter(|own| *own != router.asn);
        let (mut bytes, mut sent) = (Vec::new(), Routes::new());
        for &next_hop in next_hops {
            let family = Family::of(next_hop);
            let is_gone = |ip: &IpAddr| Family::of(*ip) == family && !routes.contains_key(ip);
            let gone: Vec<_> = self.sent.keys().copied().filter(is_gone).collect();
            bytes.extend(bgp::withdraw(family, &gone));
            let mut new: BTreeMap<u32, Vec<IpAddr>> = BTreeMap::new();
            for (ip, med) in routes.iter().filter(|(ip, _)| Family::of(**ip) == family) {
                sent.insert(*ip, *med);
                if self.sent.get(ip) != Some(med) {
                    new.entry(*med).or_default().push(*ip);
                }
            }
            for (med, addresses) in new {
                let path = Path {
                    asn,
                    has_long_as: router.has_long_as,
                    next_hop,
                    med,
                    communities: &self.communities,
                };
                bytes.extend(bgp::announce(&path, &addresses));
            }
        }
        self.sent = sent;
        self.send(bytes, out);
    }

    fn send(&self, bytes: Vec<u8>, out: &mut Vec<Action>) {
        if !bytes.is_empty() {
            out.push(Action::Bgp(self.connection, BgpOrder::Send(bytes)));
        }
    }

    /// Closes the connection. After a notification, the router drops the routes at once.
    pub(super) fn close(&self, why: &Notification, out: &mut Vec<Action>) {
        if !matches!(self.state, State::Idle | State::Connect) {
            self.send(bgp::notification(why), out);
        }
        out.push(Action::Bgp(self.connection, BgpOrder::Close));
    }

    fn refuse(&mut self, now: Instant, why: &Notification, detail: &str, out: &mut Vec<Action>) {
        self.close(why, out);
        self.refuses_hold_time = false;
        self.ended_by_notification(now, format!("vipd ended it: {why}{detail}"), out);
    }

    fn ended_by_notification(&mut self, now: Instant, why: String, out: &mut Vec<Action>) {
        self.notified = Some(why.clone());
        self.ended(now, why, out);
    }

    fn ended(&mut self, now: Instant, why: String, out: &mut Vec<Action>) {
        if self.established().is_some() {
            (self.since, self.losses) = (now, self.losses + 1);
        }
        let down_for = now.since(self.since);
        (self.state, self.keepalive_at, self.refresh_at) = (State::Idle, None, None);
        self.until = now + (down_for / 8).clamp(FIRST_RETRY, Bgp::LONGEST_RETRY);
        self.sent.clear();
        if self.losses > 0 || down_for.as_secs() >= RESTART_TIME.into() {
            if self.error.is_none() {
                out.push(Action::note(now, self.down(&why)));
            }
            self.error = Some(why);
        }
    }

    pub(super) fn condition(&self) -> Option<Condition> {
        Some(Condition::new(self.since, self.down(self.error.as_ref()?)))
    }

    fn down<'a>(&self, why: &'a str) -> message::Bgp<'a> {
        let Self { source, refuses_hold_time, .. } = *self;
        message::Bgp::Down { router: self.connection.router.ip(), source, why, refuses_hold_time }
    }

    pub(super) fn status(&self) -> BgpStatus {
        BgpStatus {
            router: self.connection.router,
            asn: self.settings.router.asn,
            established: self.established().is_some(),
            since: self.since,
            families: self.families().collect(),
            announced: self.sent.len(),
            graceful_restart: self.has_graceful_restart(),
            losses: self.losses,
            error: self.error.clone(),
        }
    }
}
