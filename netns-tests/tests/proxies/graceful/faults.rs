//! One of the two hosts fails during a drain.

use netns_tests::cluster::wait_event;
use netns_tests::{Answer, HttpProbe, Result, Stamp, wait_until};

use super::{
    Layout, SILENCE, Site, TIMEOUT, WEB, assert_exit, assert_open, assert_work, wait_reset,
};
use crate::common::{MS, SECOND, VIP};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Only the daemon; the servers run on.
    Killed,
    /// Likewise.
    Frozen,
    /// From the other hosts, but not from the clients.
    CutOff,
    PowerLoss,
}

impl Fault {
    fn cause(self, site: &mut Site, n: usize) -> Result {
        match self {
            Self::Killed => site.nodes.kill(n),
            Self::Frozen => site.nodes.process(n).freeze()?,
            Self::CutOff => {
                let host = &site.nodes.hosts[n];
                for other in site.nodes.hosts.iter().filter(|other| other.name() != host.name()) {
                    host.cut_between(other)?;
                }
            }
            Self::PowerLoss => site.nodes.power_loss(n)?,
        }
        Ok(())
    }

    /// A host without power stays off.
    fn repair(self, site: &mut Site, n: usize) -> Result {
        match self {
            Self::Killed => site.nodes.start_with(n, &site.config),
            Self::Frozen => site.nodes.process(n).thaw(),
            Self::CutOff => site.nodes.lab.heal(),
            Self::PowerLoss => Ok(()),
        }
    }
}

/// A client for each host that keeps connecting to that host's MAC address, whoever is the holder.
struct PinnedClients(Vec<HttpProbe>);

impl PinnedClients {
    fn start(site: &Site) -> Result<Self> {
        let mut probes = Vec::new();
        for (n, host) in site.nodes.hosts.iter().enumerate() {
            let client =
                site.nodes.lab.host(&format!("to{n}"), &[&format!("192.168.34.21{n}/24")])?;
            client.ip(&format!("neigh add {VIP} lladdr {} dev eth0\n", host.mac()))?;
            probes.push(HttpProbe::start(&client, (VIP, WEB).into(), 50 * MS, SECOND / 2)?);
        }
        probes[site.new].wait_answer(Stamp::now(), TIMEOUT)?;
        Ok(Self(probes))
    }

    fn answers(&self, n: usize) -> Vec<Answer> {
        self.0[n].timeline().answers
    }

    /// The hosts that have accepted a connection.
    fn accepting(&self) -> Vec<usize> {
        (0..self.0.len()).filter(|n| !self.answers(*n).is_empty()).collect()
    }
}

fn old_host_fails(layout: Layout, fault: Fault) -> Result {
    let mut site = Site::start("old-fails", layout, "")?;
    let (old, new) = (site.old, site.new);
    let sessions = site.sessions()?;
    let command = site.begin_move(new)?;
    site.wait_left(sessions.len())?;
    let (pinned, after) = (PinnedClients::start(&site)?, site.connect()?);
    let (monitor, began) = (site.nodes.monitor(10 * MS)?, Stamp::now());
    assert_open(&sessions);

    fault.cause(&mut site, old)?;
    netns_tests::pause(SILENCE / 2);
    let reset = wait_reset(&sessions)?.since(began);
    println!("{layout:?}, old host {fault:?}: its clients were reset after {reset:.1?}");
    assert_exit(command, 1, "could not finish")?;
    wait_event(site.nodes.vipd(new), "drain-broken", "could not finish", TIMEOUT)?;

    fault.repair(&mut site, old)?;
    site.wait_only_holder(new)?;
    assert_work(&after);
    assert_eq!(pinned.accepting(), [new]);
    monitor.assert_undisturbed("the new holder", &site.name(new), began);
    Ok(())
}

fn new_holder_fails(layout: Layout, fault: Fault) -> Result {
    let mut site = Site::start("new-fails", layout, "")?;
    let (old, new) = (site.old, site.new);
    let (sessions, before) = (site.sessions()?, site.connect()?);
    let mut command = site.begin_move(old)?;
    site.wait_left(sessions.len() + before.len())?;
    let pinned = PinnedClients::start(&site)?;
    let (monitor, began) = (site.nodes.monitor(10 * MS)?, Stamp::now());
    assert_open(&sessions);

    fault.cause(&mut site, new)?;
    wait_until("another host that accepts", TIMEOUT, || Ok(pinned.accepting() != [new]))?;
    let next = pinned.accepting().into_iter().find(|n| *n != new).expect("a successor");
    let first = pinned.answers(next)[0].at;
    assert_eq!(command.wait(SILENCE + TIMEOUT)?.code(), Some(1), "{}", command.log());
    assert_eq!(command.log().contains("keeps its connections"), next == old);
    let outcome = if next == old {
        assert_work(&before);
        assert_open(&sessions);
        "went on".to_owned()
    } else {
        format!("were reset after {:.1?}", wait_reset(&sessions)?.since(began))
    };
    println!(
        "{layout:?}, new holder {fault:?}: the {} host served after {:.1?}; old clients {outcome}",
        if next == old { "old" } else { "third" },
        first.since(began)
    );

    fault.repair(&mut site, new)?;
    site.wait_only_holder(next)?;
    site.wait_served_by(next)?;
    assert_eq!(pinned.accepting().len(), 2);
    assert!(pinned.answers(new).iter().all(|answer| answer.sent < first), "two hosts accepted");
    assert_eq!(monitor.report(began).overlaps(), []);
    Ok(())
}

#[test]
fn connections_go_on_if_the_new_holder_stops_and_the_group_returns() -> Result {
    let mut site = Site::start("returns", Layout::Pair, "")?;
    let before = site.connect()?;
    let command = site.begin_move(site.old)?;
    site.wait_served_by(site.new)?;
    let after = site.sessions()?;
    site.nodes.process(site.new).term()?;
    assert_exit(command, 1, "keeps its connections")?;
    site.wait_served_by(site.old)?;
    wait_reset(&after)?;
    assert_work(&before);
    Ok(())
}

#[test]
fn no_client_hangs_if_the_old_host_is_killed() -> Result {
    old_host_fails(Layout::Lease, Fault::Killed)
}

#[test]
fn no_client_hangs_if_the_old_host_freezes() -> Result {
    old_host_fails(Layout::Lease, Fault::Frozen)
}

#[test]
fn no_client_hangs_if_the_old_host_is_cut_off() -> Result {
    old_host_fails(Layout::Lease, Fault::CutOff)
}

#[test]
fn no_client_hangs_if_the_old_host_loses_power() -> Result {
    old_host_fails(Layout::Lease, Fault::PowerLoss)
}

#[test]
fn no_client_hangs_if_the_old_host_of_a_pair_loses_power() -> Result {
    old_host_fails(Layout::Pair, Fault::PowerLoss)
}

#[test]
fn no_client_hangs_if_the_new_holder_is_killed() -> Result {
    new_holder_fails(Layout::Lease, Fault::Killed)
}

#[test]
fn no_client_hangs_if_the_new_holder_freezes() -> Result {
    new_holder_fails(Layout::Lease, Fault::Frozen)
}

#[test]
fn no_client_hangs_if_the_new_holder_is_cut_off() -> Result {
    new_holder_fails(Layout::Lease, Fault::CutOff)
}

#[test]
fn no_client_hangs_if_the_new_holder_loses_power() -> Result {
    new_holder_fails(Layout::Lease, Fault::PowerLoss)
}

#[test]
fn no_client_hangs_if_the_new_holder_of_a_pair_loses_power() -> Result {
    new_holder_fails(Layout::Pair, Fault::PowerLoss)
}
