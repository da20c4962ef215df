//! What the package costs with the file of `vipctl init`, beside keepalived with its usual script.

use std::collections::VecDeque;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use netns_tests::netns::run_in;
use netns_tests::three_nodes::VIP;
use netns_tests::usage::Usage;
use netns_tests::{Error, Host, Lab, Result, Stamp, guide, pause};

use crate::bed::{BACKUP, HOLDER};
use crate::idle::{REPETITIONS, ROLES, number, windows};
use crate::installed::{Installed, Software};
use crate::measure::{MEMORY_MIB, Measure, PERCENT, Samples, Table};
use crate::progress::Progress;

/// Some work of vipd comes only every ten seconds, so this part measures longer than the others.
const LONGER: u32 = 5;
/// The announcements, and the first questions of the client probe, are over after this time.
const START_UP: Duration = Duration::from_secs(15);
/// The clients open ten connections a second, and keep each for a second.
const NEW_CONNECTIONS: u32 = 10;
/// The most that an idle vipd may take, in per cent of a core.
const IDLE_CPU: f64 = 1.0;

const KEEPALIVED: &str = "keepalived with script";
/// The clusters of vipd: their number of hosts, and their name.
const SIZES: [(usize, &str); 2] = [(2, "two hosts"), (3, "three hosts")];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cluster {
    Keepalived,
    KeepalivedWithoutScript,
    /// With this number of hosts.
    Vipd(usize),
    /// An earlier vipd. It has no targets.
    Before(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cost {
    /// Of the host with this index.
    Cpu(usize),
    WakeUps,
    Memory,
    Packets,
}

type Costs = Samples<(Cluster, Cost)>;

/// `before` is an earlier vipd, beside which lies its package.
pub(crate) fn measure(
    window: Duration,
    before: Option<&Path>,
    progress: &Progress,
) -> Result<Table> {
    progress.show("cost: starting the hosts");
    let scratch = Lab::new("package")?;
    let vipd = Software::Vipd { package: guide::package(scratch.dir()) };
    let mut wanted = vec![
        (Cluster::Keepalived, Software::Keepalived, 2),
        (Cluster::KeepalivedWithoutScript, Software::KeepalivedWithoutScript, 2),
    ];
    for (hosts, _) in SIZES {
        wanted.push((Cluster::Vipd(hosts), vipd.clone(), hosts));
        if let Some(program) = before {
            let earlier = Software::Vipd { package: program.with_extension("deb") };
            wanted.push((Cluster::Before(hosts), earlier, hosts));
        }
    }

    let mut clusters = Vec::new();
    for (cluster, software, hosts) in wanted {
        clusters.push((cluster, Installed::start(&software, hosts)?));
    }
    pause(START_UP);

    let window = window * LONGER;
    progress.show("cost: idle");
    let idle = costs(&clusters, window)?;
    progress.show("cost: with new connections");
    let with_clients = with_clients(&clusters, || costs(&clusters, window))?;

    let mut rows = Vec::new();
    for (hosts, name) in SIZES {
        rows.extend(rows_of(Cluster::Before(hosts), name, &idle, &with_clients));
        rows.extend(rows_of(Cluster::Vipd(hosts), name, &idle, &with_clients));
    }
    rows.retain(|row| !row.vipd.is_empty());

    let title =
        format!("The package with HAProxy and the file of `vipctl init`, {}", windows(window));
    Ok(Table::new(title, rows))
}

fn rows_of(cluster: Cluster, size: &str, idle: &Costs, with_clients: &Costs) -> Vec<Measure> {
    let is_judged = matches!(cluster, Cluster::Vipd(_));
    let name = |what: &str| format!("{size}: {what}{}", if is_judged { "" } else { ", before" });
    let row = |what: &str, unit, cost| Measure::new(&name(what), unit, idle.of((cluster, cost)));
    let compared = |what: &str, unit, cost| {
        row(what, unit, cost).against(KEEPALIVED, idle.of((Cluster::Keepalived, cost)))
    };

    let mut rows = Vec::new();
    for (index, role) in ROLES {
        let cpu = compared(&format!("CPU, {role}"), PERCENT, Cost::Cpu(index));
        rows.push(if is_judged { cpu.limit(IDLE_CPU) } else { cpu });
    }
    rows.push(compared("wake-ups, holder", "a second", Cost::WakeUps));
    rows.push(compared("packets of all hosts", "a second", Cost::Packets));

    let memory = compared("memory, holder", "MiB RSS", Cost::Memory);
    rows.push(if is_judged { memory.limit(MEMORY_MIB) } else { memory });

    let holder = Cost::Cpu(HOLDER);
    let busy = with_clients.of((cluster, holder));
    let busy = Measure::new(&name("CPU, holder, 10 connections a second"), PERCENT, busy);
    rows.push(busy.against("idle", idle.of((cluster, holder))));

    let bare = idle.of((Cluster::KeepalivedWithoutScript, holder));
    rows.push(row("CPU, holder", PERCENT, holder).against("keepalived without script", bare));
    rows
}

/// The counters of a cluster at one moment.
struct Reading {
    at: Stamp,
    /// Of the holder and a backup.
    usage: [Usage; 2],
    packets: u64,
}

impl Reading {
    fn of(installed: &Installed) -> Result<Self> {
        let usage = [installed.usage(HOLDER)?, installed.usage(BACKUP)?];
        Ok(Self { at: Stamp::now(), usage, packets: installed.packets()? })
    }
}

/// Measures all clusters at the same time, so that other load affects them equally.
fn costs(clusters: &[(Cluster, Installed)], window: Duration) -> Result<Costs> {
    let read = || clusters.iter().map(|(_, one)| Reading::of(one)).collect::<Result<Vec<_>>>();
    let (mut costs, mut before) = (Costs::new(), read()?);
    for _ in 0..REPETITIONS {
        pause(window);
        let after = read()?;

        for ((cluster, _), (old, new)) in clusters.iter().zip(before.iter().zip(&after)) {
            let seconds = new.at.since(old.at).as_secs_f64();
            let mut add = |cost, value| costs.add((*cluster, cost), value);
            for index in [HOLDER, BACKUP] {
                let cpu = new.usage[index].cpu.saturating_sub(old.usage[index].cpu);
                add(Cost::Cpu(index), 100.0 * cpu.as_secs_f64() / seconds);
            }
            let switches = new.usage[HOLDER].switches.saturating_sub(old.usage[HOLDER].switches);
            add(Cost::WakeUps, number(switches) / seconds);
            add(Cost::Memory, number(new.usage[HOLDER].rss_kib) / 1024.0);
            add(Cost::Packets, number(new.packets - old.packets) / seconds);
        }
        before = after;
    }

    // A daemon that has ended, or has lost its address, would look cheap.
    for (cluster, installed) in clusters {
        if !installed.is_served()? {
            return Err(Error::Answer {
                what: format!("{cluster:?}"),
                text: "hap1 does not serve".into(),
            });
        }
    }
    Ok(costs)
}

fn with_clients(
    clusters: &[(Cluster, Installed)],
    work: impl FnOnce() -> Result<Costs>,
) -> Result<Costs> {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let clients = clusters.iter().map(|(_, installed)| &installed.client);
        let clients: Vec<_> =
            clients.map(|client| scope.spawn(|| connect(client, &is_done))).collect();
        let costs = work();

        is_done.store(true, Ordering::Relaxed);
        for client in clients {
            client.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        costs
    })
}

fn connect(client: &Host, is_done: &AtomicBool) -> Result {
    const PATIENCE: Duration = Duration::from_secs(5);
    let request = || -> std::io::Result<TcpStream> {
        let mut stream = TcpStream::connect_timeout(&(VIP, 80).into(), PATIENCE)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(b"GET / HTTP/1.1\r\nhost: web\r\n\r\n")?;
        stream.read_exact(&mut [0; 12])?;
        Ok(stream)
    };

    run_in(client.namespace(), || {
        let mut open = VecDeque::new();
        while !is_done.load(Ordering::Relaxed) {
            open.push_front(request().map_err(Error::io("ask HAProxy"))?);
            open.truncate(NEW_CONNECTIONS as usize);
            pause(Duration::from_secs(1) / NEW_CONNECTIONS);
        }
        Ok(())
    })
}
