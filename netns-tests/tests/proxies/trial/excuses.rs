//! The limits that the manual states. An excuse follows from what was done to the hosts, and never from
//! what vipd says.

use netns_tests::Stamp;
use netns_tests::three_nodes::VIP;

use super::files::first_ports;
use super::judge::{Breach, Kind, NEAR, Record};
use super::story::Disturbance::{
    AddPort, BanHosts, ClosePort, FailCheck, FailedReload, Fill, HangWorkers, HastyReload,
    LoseApplication, OwnReload, Reload, SlowReload, StallLog,
};
use super::story::{Feature, Proxy, Story};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Excuse {
    /// checks.md: an `http` check fails in an overload, and the address moves now and then.
    HttpCheckInOverload,
    /// limits.md: an `http` check fails in its own time while Apache reloads.
    HttpCheckInReload,
    /// checks.md: vipd believes a check of the file, also if clients do not need what it tests.
    CheckFails,
    /// limits.md: a full nginx is noticed up to a minute late.
    FullNginx,
    /// checks.md: only a check through HAProxy sees clients in the queue of a server.
    ServerQueue,
    /// checks.md: the kernel cannot tell this hang from a full proxy, so only the status shows it.
    HangInDoubt,
    /// checks.md: without the key `backend`, the address stays while any server counts as up.
    OtherBackend,
    /// limits.md: the probe cannot judge a port behind a rate limit, or one that it has not reached before.
    PortUnseen,
    /// limits.md: a backup's port is not compared if the holder's does not answer the other hosts either.
    PortNotCompared,
    /// limits.md: vipd does not see that a backup has lost a server that HAProxy does not check.
    ServerUnchecked,
    /// checks.md: a backup may offer more than the holder for ten minutes.
    ChangeUnderWay,
}

pub(super) fn excuse(record: &Record, story: &Story, breach: &Breach) -> Option<Excuse> {
    let at = breach.at;
    let holder = record.holder_at(at);
    let suffers = |any_of: &[_]| record.suffers(at, holder, any_of);

    // The check needs some seconds to pass again.
    let was_under_load = record.is_under_load(at) || record.is_under_load(at.before(NEAR));
    if story.is_web() && story.has(Feature::ApplicationCheck) && was_under_load {
        return Some(Excuse::HttpCheckInOverload).filter(|_| breach.kind != Kind::Miss);
    }

    let has_had = |host, disturbance| {
        let mut episodes = record.episodes.iter().filter(|episode| episode.time.start < at);
        episodes.any(|episode| episode.disturbance == disturbance && episode.hosts.contains(&host))
    };
    let has_failed_check = |host| has_had(host, FailCheck);
    let old_holder = record.holder_at(at.before(NEAR / 100));
    let is_port_unseen = (story.has(Feature::RateLimit) || has_had(holder, BanHosts))
        && suffers(&[ClosePort])
        && record.fails((VIP, first_ports(story)[0]).into(), &(at.before(NEAR)..at));
    let is_application_unwatched =
        suffers(&[LoseApplication]) && !story.has(Feature::ApplicationCheck);

    let is_change_under_way = !has_had(holder, AddPort)
        && (0..record.hosts).any(|host| has_had(host, AddPort))
        && !record.holders.iter().any(|(since, host)| *since < at && has_had(*host, AddPort));

    let excuses = match breach.kind {
        Kind::Harm => {
            let is_reload_too_slow = story.proxy == Proxy::Apache
                && story.has(Feature::ApplicationCheck)
                && record.suffers(at, old_holder, &[SlowReload]);
            vec![
                (Excuse::CheckFails, has_failed_check(old_holder) && !has_failed_check(holder)),
                (Excuse::HttpCheckInReload, is_reload_too_slow),
            ]
        }
        Kind::Miss => {
            let has_old_workers = story.has(Feature::Streams)
                && [Reload, OwnReload, SlowReload, FailedReload, HastyReload]
                    .iter()
                    .any(|d| story.has_step(*d));
            let may_be_full = story.proxy == Proxy::Apache || has_old_workers;
            let has_other_server =
                [Feature::UncheckedServer, Feature::SecondBackend, Feature::StagingServer]
                    .iter()
                    .any(|feature| story.has(*feature));
            let has_readers = story.proxy == Proxy::Pool && story.has(Feature::TwoPorts);
            vec![
                (Excuse::HangInDoubt, may_be_full && suffers(&[StallLog, HangWorkers])),
                (
                    Excuse::OtherBackend,
                    is_application_unwatched && (has_other_server || has_readers),
                ),
                (Excuse::PortUnseen, is_port_unseen),
                (Excuse::PortNotCompared, has_moved_to_uncompared_port(record, story, at)),
                (
                    Excuse::CheckFails,
                    (0..record.hosts).all(|host| host == holder || has_failed_check(host))
                        && !has_failed_check(holder),
                ),
            ]
        }
        Kind::TooGood => {
            // vipd can only compare the hosts, and only by servers that HAProxy checks.
            let is_shared =
                (0..record.hosts).all(|host| record.suffers(at, host, &[LoseApplication]));
            let has_second_backend = story.has(Feature::SecondBackend)
                || (story.proxy == Proxy::Pool && story.has(Feature::TwoPorts));
            let is_loss_unseen =
                (is_shared && has_second_backend) || story.has(Feature::StagingServer);
            let is_queue_unseen =
                story.proxy == Proxy::Pool && !story.has(Feature::ApplicationCheck);
            vec![
                (Excuse::ChangeUnderWay, is_change_under_way),
                (Excuse::FullNginx, story.proxy == Proxy::Nginx && suffers(&[Fill])),
                (Excuse::ServerQueue, is_queue_unseen && suffers(&[Fill])),
                (Excuse::OtherBackend, is_application_unwatched && is_loss_unseen),
                (Excuse::PortUnseen, is_port_unseen),
                (Excuse::PortNotCompared, has_moved_to_uncompared_port(record, story, at)),
            ]
        }
        Kind::TooBad => vec![(Excuse::CheckFails, has_failed_check(holder))],
        Kind::FalseComfort => excuses_of_planned_move(record, story, at),
        Kind::FalseAlarm => Vec::new(),
    };
    excuses.into_iter().find(|(_, applies)| *applies).map(|(excuse, _)| excuse)
}

/// Whether a planned move has gone to a host with a closed port, which was closed between all hosts.
fn has_moved_to_uncompared_port(record: &Record, story: &Story, at: Stamp) -> bool {
    let Some(planned) = record.planned_move_at(at.before(NEAR / 5)) else { return false };
    let was_holder_silent = story.has(Feature::RateLimit)
        || record.suffers(planned.time.start, planned.from, &[BanHosts]);
    was_holder_silent && record.suffers(at, record.holder_at(at), &[ClosePort])
}

fn excuses_of_planned_move(record: &Record, story: &Story, at: Stamp) -> Vec<(Excuse, bool)> {
    let lacks_application = record.suffers(at, record.holder_at(at), &[LoseApplication]);
    let is_unchecked = story.has(Feature::StagingServer) && !story.has(Feature::ApplicationCheck);
    vec![
        (Excuse::PortNotCompared, has_moved_to_uncompared_port(record, story, at)),
        (Excuse::ServerUnchecked, is_unchecked && lacks_application),
    ]
}
