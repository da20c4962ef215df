//! `vipctl drill`: silences the holder, and measures the outage with new connections.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use vipd_data::status::Status;
use vipd_formats::types::Instant;
use vipd_linux::system::clock;
use vipd_operations::requests::moving::check_drill;

use crate::api::client::Client;
use crate::api::output::Drill;
use crate::cli::tools::DrillArgs;
use crate::cli::{Common, exit};
use jiff::Timestamp;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::failure::Failure;
use super::terminal::{confirmed, json_line, print};

/// The interval between two connections.
const PACE: Duration = Duration::from_millis(5);
/// A client notices a connection that takes longer.
const PROMPT: Duration = Duration::from_millis(100);
/// How long to measure before the holder is silenced.
const BEFORE: Duration = Duration::from_millis(500);
/// How long the address must answer again before the outage counts as over.
const AFTER: Duration = Duration::from_secs(1);
/// How long to wait for that, once the votes for the holder have ended.
const LIMIT: Duration = Duration::from_secs(15);

pub(super) async fn drill(common: &Common, args: &DrillArgs) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let status = client.status().await?;
    let at = address(&status, args)?;
    if status.groups.iter().any(|group| group.name == args.group && group.draining().is_some()) {
        // The draining host cannot reach the address, which would hide the real reason.
        check_drill(&status, &args.group).map_err(Failure::Other)?;
    }
    let elections = status.groups.iter().filter(|g| g.lease.is_none()).flat_map(|g| &g.elections);
    let interval = elections.map(|election| election.learned_interval_ms).max().unwrap_or(0);
    let limit = LIMIT + status.vote_time() + 4 * Duration::from_millis(interval);
    let question = format!(
        "This silences the holder of {}, as if it had lost its power. Connections break, and \
         clients get no answer until another host has taken over. Continue?",
        args.group
    );
    if !args.yes && !confirmed(&question)? {
        return Err(Failure::Other("cancelled: nothing was done".to_owned()));
    }
    let mut probe = Probe { must_accept: connect(at, true).await.is_some(), ..Probe::default() };
    probe.run(at, BEFORE).await;
    if probe.answered.is_empty() {
        let text = format!(
            "{at} does not answer, so an outage cannot be measured. Add --port with the port that \
             clients use"
        );
        return Err(Failure::Other(text));
    }
    let from = client.drill(&args.group).await?;
    let begin = clock::now();
    let mut gap = None;
    while gap.is_none() && clock::now() < begin + limit {
        probe.run(at, PROMPT).await;
        gap = probe.gap(begin);
    }
    let to = holder(&client.status().await?, &args.group);
    let report = Drill::new(&args.group, (from, to), gap, Timestamp::now());
    if common.json {
        print(json_line(&report).as_bytes())?;
    } else {
        print(report_text(&report, at, limit).as_bytes())?;
    }
    Ok(if gap.is_some() { exit::OK } else { exit::FAILED })
}

/// The address and port that clients connect to.
fn address(status: &Status, args: &DrillArgs) -> Result<SocketAddr, Failure> {
    let group = status.groups.iter().find(|group| group.name == args.group);
    let group = group.ok_or_else(|| {
        Failure::Other(format!(
            "there is no group {}; `vipctl status` lists the groups",
            args.group
        ))
    })?;
    let ip = |text: &str| text.split('/').next()?.parse::<IpAddr>().ok();
    let mut all = group.addresses.iter().filter_map(|address| ip(&address.address));
    // A link-local address would need an interface.
    let ip = all.find(|ip| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()));
    let ip = ip.ok_or_else(|| {
        Failure::Other(format!(
            "{} has no address that a drill can test: it needs one that is not link-local",
            args.group
        ))
    })?;
    // A refused connection is an answer, too.
    let port = args.port.or(group.client_port).unwrap_or(80);
    Ok(SocketAddr::new(ip, port))
}

fn holder(status: &Status, group: &str) -> Option<String> {
    status.groups.iter().find(|g| g.name == group)?.active.clone()
}

fn report_text(report: &Drill, at: SocketAddr, limit: Duration) -> String {
    let Drill { group, from, to, gap_ms, .. } = report;
    match (gap_ms, to) {
        (Some(gap), Some(to)) if to == from => format!(
            "{group}: {from} was silenced, another host took over, and {from} serves again, because \
             it is preferred. New connections to {at} got no answer for {gap} ms\n"
        ),
        (Some(gap), Some(to)) => format!(
            "{group}: {from} was silenced, and {to} has taken over. New connections to {at} got no \
             answer for {gap} ms\n"
        ),
        _ => format!(
            "{group}: {from} was silenced, and {at} still does not answer reliably after {} s. \
             Run `vipctl status` and `vipctl doctor`\n",
            limit.as_secs()
        ),
    }
}

/// Opens new connections, one after the other.
#[derive(Default)]
struct Probe {
    /// Whether the port was open before the drill. Only a closed port answers with a refusal.
    must_accept: bool,
    /// The start times of the connections that were answered promptly, oldest first.
    answered: Vec<Instant>,
    running: JoinSet<Option<Instant>>,
}

impl Probe {
    /// Opens connections for `time`.
    async fn run(&mut self, at: SocketAddr, time: Duration) {
        let end = clock::now() + time;
        let mut pace = tokio::time::interval(PACE);
        while clock::now() < end {
            tokio::select! {
                _ = pace.tick() => drop(self.running.spawn(connect(at, self.must_accept))),
                Some(done) = self.running.join_next() => self.answered.extend(done.ok().flatten()),
            }
        }
        self.answered.sort_unstable();
    }

    /// The longest time between two answered connections since `begin`; `None` until the address
    /// has answered reliably for a while.
    fn gap(&self, begin: Instant) -> Option<Duration> {
        let pairs = self.answered.windows(2).filter(|pair| pair[1] > begin);
        let (gap, end) = pairs.map(|pair| (pair[1].since(pair[0]), pair[1])).max()?;
        let last = *self.answered.last()?;
        // A short delay can occur before the lease has ended, and is no outage.
        (gap > 4 * PACE && last.since(end) >= AFTER).then_some(gap)
    }
}

/// Connects, and returns the start time if the answer was prompt.
async fn connect(at: SocketAddr, must_accept: bool) -> Option<Instant> {
    let begun = clock::now();
    match tokio::time::timeout(PROMPT, TcpStream::connect(at)).await.ok()? {
        Ok(stream) => {
            // Sockets in TIME-WAIT would look like clients on this host, which prevent a drain.
            let _ = stream.set_zero_linger();
            Some(begun)
        }
        Err(error) => {
            (!must_accept && error.kind() == io::ErrorKind::ConnectionRefused).then_some(begun)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probe(answered: impl Iterator<Item = u64>) -> Probe {
        let at = |ms| Instant::from_nanos(ms * 1_000_000);
        Probe { answered: answered.map(at).collect(), ..Probe::default() }
    }

    #[test]
    fn the_port_is_that_of_a_check_on_this_host() {
        let port = |probe: &str| {
            let text = format!(
                "cluster = {{ name = \"lb\" }}\n\
                 [[node]]\nname = \"hap1\"\naddress = \"10.0.0.1\"\n\
                 [[group]]\nname = \"lb\"\nvrid = 1\naddresses = [\"10.0.0.9/24\"]\n\
                 [[check]]\n{probe}"
            );
            vipd_formats::config::parse(&text).unwrap().0.checks[0].what.client_port()
        };
        assert_eq!(port("http = \"http://127.0.0.1/health\""), Some(80));
        assert_eq!(port("postgresql = \"127.0.0.1:5000\""), Some(5000));
        assert_eq!((port("tcp = \"10.0.0.7:53\""), port("unit = \"a.service\"")), (None, None));
    }

    #[tokio::test]
    async fn a_refusal_is_no_answer_of_a_port_that_was_open() {
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let at = closed.local_addr().unwrap();
        assert!(connect(at, false).await.is_some() && connect(at, true).await.is_none());
    }

    #[test]
    fn the_outage_is_the_longest_time_without_an_answer() {
        let begin = Instant::from_nanos(500_000_000);
        let steady = || (0..3000).step_by(5);
        assert_eq!(probe(steady()).gap(begin), None, "no gap yet");
        let gap =
            |until: u64| probe(steady().filter(move |ms| !(600..830).contains(ms) && *ms < until));
        assert_eq!(gap(3000).gap(begin), Some(Duration::from_millis(235)));
        assert_eq!(gap(1500).gap(begin), None, "not steady yet");
        assert_eq!(probe(std::iter::empty()).gap(begin), None);
    }
}
