//! Whether confirmed writes survive, with the address on the primary of a real, asynchronous Patroni cluster.
//! To compare with another release, name the directory of its programs in `VIPD_BIN`.

#![allow(clippy::print_stdout, reason = "the figures are those of the manual")]

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use netns_tests::cluster::printed;
use netns_tests::peer::postgresql::{self, PATRONI};
use netns_tests::three_nodes::{Kind, PATIENT_LEASE, ThreeNodes, VIP};
use netns_tests::{Host, Proc, Result, pause, wait_until};
use nix::sys::signal::Signal;

use crate::common::SECOND;

const TIMEOUT: Duration = Duration::from_mins(2);
const ROUNDS: usize = 5;
const CHECK: &str =
    "[[check]]\nname = 'primary'\npatroni = ['http://127.0.0.1:8008']\neffect = 'require'\n";
/// An old primary must be able to return after it has lost writes.
const REWIND: &str =
    r#"{"postgresql": {"use_pg_rewind": true, "remove_data_directory_on_rewind_failure": true}}"#;

/// Writes about 20 numbered rows a second, and notes each one that was confirmed, with the time.
const WRITER: &str = r#"
import itertools, psycopg2, sys, time
session, confirmed = None, open(sys.argv[2], "a", buffering=1)
for number in itertools.count():
    time.sleep(0.05)
    try:
        if not session:
            session = psycopg2.connect(
                host=sys.argv[1], user="postgres", connect_timeout=2, tcp_user_timeout=1000)
            session.autocommit = True
        session.cursor().execute("insert into written values (%s)", [number])
        print(number, time.monotonic(), file=confirmed)
    except psycopg2.Error:
        session = None
"#;

struct Database {
    _writer: Proc,
    patronis: Vec<Proc>,
    cluster: ThreeNodes,
    /// How many confirmed writes [`Database::harm`] has looked at.
    counted: usize,
}

/// What the writer has met.
#[derive(Debug)]
struct Harm {
    lost_writes: usize,
    longest_outage: Duration,
}

fn address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(192, 168, 34, [132, 133, 134][host])
}

fn start_patroni(cluster: &ThreeNodes, host: usize) -> Result<Proc> {
    let others: Vec<_> = (0..3).filter(|other| *other != host).map(address).collect();
    postgresql::start_member(&cluster.hosts[host], address(host), &others)
}

fn sh(host: &Host, script: &str) -> Result<String> {
    let output = host.run_for(&["sh", "-ec", script], TIMEOUT)?;
    assert!(output.status.success(), "{script}: {output:?}");
    Ok(printed(&output))
}

impl Database {
    fn start(label: &str) -> Result<Self> {
        let mut cluster = ThreeNodes::new(label, Kind::Lease)?.with_lease(Some(PATIENT_LEASE));
        let patronis = (0..3).map(|host| start_patroni(&cluster, host)).collect::<Result<_>>()?;
        cluster.start_all(&(cluster.config() + CHECK))?;

        let primary = &cluster.hosts[cluster.wait_holder(TIMEOUT)?];
        postgresql::sql(primary, "create table written (number int)")?;
        let confirmed = cluster.client.write("confirmed", "")?;
        let argv =
            ["/usr/bin/python3", "-c", WRITER, &VIP.to_string(), &confirmed.to_string_lossy()];
        let writer = cluster.client.spawn("writer", &argv)?;

        let mut database = Self { _writer: writer, patronis, cluster, counted: 0 };
        database.configure(REWIND)?;
        database.settle()?;
        database.harm()?;
        Ok(database)
    }

    fn primary(&self) -> Result<usize> {
        self.cluster.wait_holder(TIMEOUT)
    }

    /// The primary comes last.
    fn hosts(&self) -> Result<[usize; 3]> {
        let primary = self.primary()?;
        Ok([1, 2, 3].map(|step| (primary + step) % 3))
    }

    fn configure(&self, change: &str) -> Result {
        let command = format!("curl -fs -X PATCH -d '{change}' 127.0.0.1:{PATRONI}/config");
        sh(&self.cluster.hosts[self.primary()?], &command).map(drop)
    }

    /// Gives a member a tag, until its next restart.
    fn tag(&self, host: usize, tag: &str) -> Result {
        let host = &self.cluster.hosts[host];
        let script = format!(
            "echo 'tags: {{{tag}}}' >>{}/postgres/patroni.yml
             curl -fs -X POST 127.0.0.1:{PATRONI}/reload
             until curl -s 127.0.0.1:{PATRONI}/patroni | grep -q tags; do sleep 0.2; done",
            host.dir().display()
        );
        sh(host, &script).map(drop)
    }

    fn streams_from(&self, host: usize) -> Option<String> {
        let query = "select sender_host from pg_stat_wal_receiver where status = 'streaming'";
        let sender = postgresql::sql(&self.cluster.hosts[host], query).ok()?;
        Some(sender.trim().to_owned()).filter(|sender| !sender.is_empty())
    }

    /// Waits until both replicas stream, whatever vipd says.
    fn settle(&self) -> Result {
        wait_until("two replicas", TIMEOUT, || {
            pause(SECOND);
            let [first, second, _] = self.hosts()?;
            Ok(self.streams_from(first).is_some() && self.streams_from(second).is_some())
        })?;
        pause(2 * SECOND);
        Ok(())
    }

    /// Returns as `systemctl restart` does: when the new process exists.
    fn restart_patroni(&mut self, host: usize) -> Result {
        self.patronis[host].term()?;
        self.patronis[host].wait(TIMEOUT)?;
        self.patronis[host] = start_patroni(&self.cluster, host)?;
        Ok(())
    }

    /// Runs `vipctl wait` for up to two minutes, and returns what it has said last.
    fn wait(&mut self, host: usize) -> Result<String> {
        let mut said = String::new();
        wait_until("the end of `vipctl wait`", TIMEOUT, || {
            let output = self.cluster.vipd(host).ctl(&["wait", "--timeout", "5s"])?;
            said = printed(&output);
            Ok(output.status.success())
        })?;
        Ok(said)
    }

    fn wait_for_status(&mut self, host: usize, words: &str) -> Result {
        wait_until(words, TIMEOUT, || {
            pause(SECOND);
            let status = self.cluster.ctl(host, &["status"])?;
            Ok(status.split_whitespace().collect::<Vec<_>>().join(" ").contains(words))
        })
        .map(drop)
    }

    fn confirmed(&self) -> Vec<(String, f64)> {
        let text = std::fs::read_to_string(self.cluster.client.dir().join("confirmed"));
        let text = text.expect("a file");
        let lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        let pairs = lines.map(|line| line.split_once(' ').expect("two words"));
        pairs.map(|(number, at)| (number.to_owned(), at.parse().expect("a time"))).collect()
    }

    /// The harm since the last call, once writes work.
    fn harm(&mut self) -> Result<Harm> {
        let before = self.confirmed().len();
        wait_until("writes", TIMEOUT, || Ok(self.confirmed().len() > before + 1))?;

        let confirmed = self.confirmed();
        let rows = postgresql::sql(&self.cluster.hosts[self.primary()?], "table written")?;
        let rows: BTreeSet<_> = rows.lines().collect();

        let new = &confirmed[self.counted.saturating_sub(1)..];
        self.counted = confirmed.len();
        let gaps = new.windows(2).map(|pair| Duration::from_secs_f64(pair[1].1 - pair[0].1));
        Ok(Harm {
            lost_writes: new.iter().filter(|(number, _)| !rows.contains(&**number)).count(),
            longest_outage: gaps.max().expect("two writes"),
        })
    }

    fn changes(&self) -> usize {
        self.cluster.watch.holders(VIP.into()).len()
    }

    /// A replica can no longer reach any other server.
    fn stop_streaming(&self, host: usize) -> Result {
        let host = &self.cluster.hosts[host];
        let rules = "add table inet wall; add chain inet wall out { type filter hook output priority 0; }; \
                     add rule inet wall out oifname eth0 tcp dport 5432 reject with tcp reset";
        assert!(host.run(&["nft", rules])?.status.success());
        postgresql::sql(host, "select pg_terminate_backend(pid) from pg_stat_wal_receiver")
            .map(drop)
    }
}

#[test]
fn five_rounds_of_restarts_with_wait_lose_no_write() -> Result {
    let mut database = Database::start("restarts")?;

    let (mut lost, mut early) = (0, 0);
    for round in 1..=ROUNDS {
        for host in database.hosts()? {
            database.restart_patroni(host)?;
            let said = database.wait(host)?;
            assert!(said.contains("safe to stop"), "{said}");
            early +=
                usize::from(database.primary()? != host && database.streams_from(host).is_none());
        }

        let harm = database.harm()?;
        println!("Round {round}: {harm:.1?}. `wait` has passed too early {early} times so far.");
        lost += harm.lost_writes;
    }
    assert_eq!((lost, early), (0, 0));
    Ok(())
}

#[test]
fn five_hangs_of_patroni_lose_writes_only_in_a_quick_election() -> Result {
    /// The writes of one interval of the check, and of the way of its result to the holder.
    const MOST_LOST: usize = 25;
    let mut database = Database::start("hangs")?;

    let mut rounds_with_loss = 0;
    for round in 1..=ROUNDS {
        let old = database.primary()?;
        database.patronis[old].signal(Signal::SIGSTOP)?;
        database.cluster.wait_holder_but(Some(old), TIMEOUT)?;

        let harm = database.harm()?;
        println!("Hang {round}: {harm:.1?}.");
        assert!(harm.lost_writes <= MOST_LOST);
        rounds_with_loss += usize::from(harm.lost_writes > 0);

        database.patronis[old].signal(Signal::SIGCONT)?;
        database.settle()?;
    }
    assert!(rounds_with_loss <= ROUNDS / 2);
    Ok(())
}

#[test]
fn wait_passes_only_for_a_replica_that_streams_be_it_from_another_one() -> Result {
    let mut database = Database::start("streams")?;
    let [near, far, primary] = database.hosts()?;

    database.restart_patroni(near)?;
    database.wait(near)?;
    assert!(database.streams_from(near).is_some());

    database.tag(far, &format!("replicatefrom: hap{}", near + 1))?;
    wait_until("a cascade", TIMEOUT, || {
        Ok(database.streams_from(far) == Some(address(near).to_string()))
    })?;
    pause(2 * SECOND);
    assert!(database.wait(far)?.contains("safe to stop"));

    // The far one still streams, but gets no write.
    database.stop_streaming(near)?;
    database.wait_for_status(primary, "NOT SAFE")?;
    database.wait_for_status(primary, "does not stream from the primary")?;
    for host in [near, far, primary] {
        assert!(!database.cluster.vipd(host).ctl(&["wait", "--timeout", "1s"])?.status.success());
    }

    sh(&database.cluster.hosts[near], "nft delete table inet wall")?;
    assert!(database.wait(far)?.contains("safe to stop"));
    assert_eq!(database.harm()?.lost_writes, 0);
    Ok(())
}

#[test]
fn a_silent_patroni_cuts_nothing_in_a_pause_and_little_if_nobody_can_be_promoted() -> Result {
    let mut database = Database::start("no-election")?;
    let [first, second, primary] = database.hosts()?;
    let is_unlocked = |database: &Database, is_so| {
        let ask =
            || sh(&database.cluster.hosts[first], &format!("curl -s 127.0.0.1:{PATRONI}/patroni"));
        wait_until("the leader key", TIMEOUT, || Ok(ask()?.contains("cluster_unlocked") == is_so))
    };
    let changes = database.changes();

    database.configure(r#"{"pause": true}"#)?;
    pause(3 * SECOND);
    database.patronis[primary].signal(Signal::SIGSTOP)?;
    is_unlocked(&database, true)?;
    pause(5 * SECOND);
    database.patronis[primary].signal(Signal::SIGCONT)?;
    is_unlocked(&database, false)?;
    database.configure(r#"{"pause": null}"#)?;
    assert_eq!(database.changes(), changes);

    // A Patroni that is killed and restarted finds its key.
    database.patronis[primary].kill()?;
    database.restart_patroni(primary)?;
    database.wait(primary)?;
    assert_eq!(database.changes(), changes);

    database.tag(first, "nofailover: true")?;
    database.tag(second, "nofailover: true")?;
    database.patronis[primary].signal(Signal::SIGSTOP)?;
    wait_until("no holder", TIMEOUT, || Ok(database.cluster.holders()?.is_empty()))?;
    assert_eq!(database.primary()?, primary);

    let harm = database.harm()?;
    println!("Without a promotion: {harm:.1?}.");
    assert!(harm.lost_writes == 0 && harm.longest_outage < 25 * SECOND, "{harm:?}");

    let changes = database.changes();
    pause(20 * SECOND);
    assert_eq!(database.changes(), changes);
    Ok(())
}
