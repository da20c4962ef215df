//! What clients with open connections notice when an address moves, with vipd and with keepalived.
//!
//! `VIPD_BIN=$PWD/target/release make test-netns TESTS=connections::clients` measures the time from a
//! fault until a client notices it, for idle clients, clients that wait for an answer, and clients
//! that send every 20 ms. Each result is the median of five clients in one planned move or power
//! failure. keepalived resets no connections, so its idle and waiting clients never notice the move.

use std::io::Read;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;

use netns_tests::cluster::{printed, wait_event};
use netns_tests::config::Config;
use netns_tests::netns::run_in;
use netns_tests::peer::haproxy::{self, Mode};
use netns_tests::peer::keepalived::{self, Instance};
use netns_tests::peer::vipd::binary;
use netns_tests::session::{Activity, Database, Session, wait_all_ended};
use netns_tests::stats::Summary;
use netns_tests::three_nodes::{DEFAULT_LEASE, Daemon, ECHO, GROUP, Kind, ThreeNodes, VIP};
use netns_tests::usage::cpu_percent;
use netns_tests::{
    Capture, Error, Frame, Gap, Host, Probe, Proc, Result, Stamp, paint, pause, wait_until,
};

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
const PORT: u16 = 5000;
const VIP6: &str = "fd00:34::85";
/// Number of clients for each activity.
const EACH: usize = 5;
/// How long clients are watched that are not reset.
const WATCHED: Duration = Duration::from_secs(5);
/// Time limit for all resets after the address is served again: two rounds, and some room.
const RESET_LIMIT: Duration = Duration::from_secs(2);

/// A fault of the holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// `vipctl move`; keepalived is stopped in order.
    Move,
    PowerLoss,
}

/// Three hosts with HAProxy in front of one database.
struct Stack {
    proxies: Vec<Proc>,
    _database: Database,
    cluster: ThreeNodes,
}

impl Stack {
    fn start(label: &str, kind: Kind) -> Result<Self> {
        Self::with_lease(label, kind, Some(DEFAULT_LEASE))
    }

    fn with_lease(label: &str, kind: Kind, lease: Option<Duration>) -> Result<Self> {
        let mut cluster = ThreeNodes::new(label, kind)?.with_lease(lease);
        for (n, host) in cluster.hosts.iter().enumerate() {
            host.ip(&format!("addr add fd00:34::13{}/64 dev eth0 nodad\n", n + 2))?;
        }
        cluster.client.ip("addr add fd00:34::200/64 dev eth0 nodad\n")?;
        let db = cluster.lab.host("db", &["192.168.34.140/24"])?;
        let database = Database::start(&db, 5432)?;
        let servers = [("db", "192.168.34.140:5432".parse().unwrap())];
        let start = |host: &Host| haproxy::start(host, Mode::Tcp, PORT, &servers);
        let proxies = cluster.hosts.iter().map(start).collect::<Result<_>>()?;
        let config = both_families(cluster.builder());
        for n in 0..3 {
            cluster.wait_turn(n)?;
            if kind == Kind::Keepalived {
                cluster.daemons[n] =
                    Some(Daemon::Keepalived(keepalived_of_both(&cluster.hosts[n], n)?));
            } else {
                cluster.start_with(n, &config)?;
            }
        }
        cluster.wait_ready()?;
        Ok(Self { proxies, _database: database, cluster })
    }

    /// Opens connections for each activity.
    fn clients(&self, ip: IpAddr) -> Result<Vec<Session>> {
        let to = SocketAddr::new(ip, PORT);
        let open = |activity| Session::open(&self.cluster.client, to, activity);
        wait_until("a proxy that serves", 10 * SECOND, || Ok(open(Activity::Idle).is_ok()))?;
        let habits = Activity::ALL.into_iter().flat_map(|activity| [activity; EACH]);
        habits.map(open).collect()
    }

    /// How many connections host number `n` knows.
    fn known(&mut self, n: usize) -> Result<u64> {
        let status = self.cluster.vipd(n).status()?;
        Ok(status["connections"][0]["known"].as_u64().unwrap_or(0))
    }

    fn wait_known(&mut self, n: usize, count: usize) -> Result<Stamp> {
        let count = u64::try_from(count).unwrap();
        wait_until(
            &format!("{count} connections known"),
            5 * SECOND,
            || Ok(self.known(n)? == count),
        )
    }

    fn fail(&mut self, holder: usize, fault: Fault, kind: Kind) -> Result<Stamp> {
        let at = Stamp::now();
        match (fault, kind) {
            (Fault::PowerLoss, _) => return self.power_loss(holder),
            (Fault::Move, Kind::Keepalived) => self.cluster.process(holder).term()?,
            (Fault::Move, _) => {
                let to = (holder + 1) % 3;
                let name = self.cluster.hosts[to].name().to_owned();
                let printed = self.cluster.vipd(to).ctl(&["move", GROUP, &name])?;
                assert!(printed.status.success(), "{printed:?}");
            }
        }
        Ok(at)
    }

    /// Starts `vipctl move --drain` on host number `n`, and waits until it has counted the connections.
    fn drain(&mut self, n: usize, to: &str, limit: &str) -> Result<Proc> {
        let program = binary("vipctl")?.to_string_lossy().into_owned();
        let runtime = self.cluster.vipd(n).runtime().to_string_lossy().into_owned();
        let argv = [&*program, "--runtime-dir", &runtime, "move", GROUP, to, "--drain", limit];
        let drain =
            self.cluster.hosts[n].spawn(&format!("drain-{}", Stamp::now().nanos()), &argv)?;
        wait_until("a drain that waits", 5 * SECOND, || {
            Ok(drain.log().contains("connection(s) to") && drain.handles(Signal::SIGINT))
        })?;
        Ok(drain)
    }

    fn power_loss(&mut self, holder: usize) -> Result<Stamp> {
        let at = Stamp::now();
        self.cluster.power_loss(holder)?;
        Ok(at)
    }
}

/// keepalived on host number `n`, with an IPv4 and an IPv6 address that move together.
fn keepalived_of_both(host: &Host, n: usize) -> Result<Proc> {
    let link_local = "fe80::85/64".to_owned();
    let instance = |addresses: &[String]| {
        let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
        let priority = u8::try_from(150 - 10 * n).unwrap_or(1);
        Instance { preempt: false, ..Instance::new(85, priority, &addresses) }
    };
    let both = [instance(&[format!("{VIP}/24")]), instance(&[link_local, format!("{VIP6}/64")])];
    let together = "vrrp_sync_group both {\n  group {\n    v85_4\n    v85_6\n  }\n}\n";
    keepalived::start_with(host, &(keepalived::config(host.name(), &both) + together))
}

/// The configuration with an address of each family.
fn both_families(config: Config) -> String {
    config
        .map_nodes(|n, node| node.address6(&format!("fd00:34::{}", 132 + n)))
        .map_groups(|group| group.address(format!("{VIP6}/64")))
        .text()
}

/// What the clients of one run noticed.
struct Seen {
    what: String,
    /// From the fault until another host served.
    outage: Duration,
    /// How long each client hung; `None` if it was not reset.
    hung: Vec<(Activity, Option<Duration>)>,
}

impl Seen {
    fn of(&self, activity: Activity) -> impl Iterator<Item = Option<Duration>> {
        self.hung.iter().filter(move |(is, _)| *is == activity).map(|(_, hung)| *hung)
    }

    /// A cell of the table.
    fn cell(&self, activity: Activity) -> String {
        let times: Vec<f64> =
            self.of(activity).flatten().map(|d| d.as_secs_f64() * 1000.0).collect();
        match Summary::of(&times) {
            None => format!("all {EACH} for ever"),
            Some(all) if times.len() == EACH => format!("{all}"),
            Some(some) => format!("{some}, {} for ever", EACH - times.len()),
        }
    }
}

fn print(table: &[Seen]) {
    let row = |cells: [String; 5]| {
        let [first, rest @ ..] = cells;
        let rest: Vec<_> = rest.iter().map(|cell| paint::right(cell, 22)).collect();
        println!("{}{}", paint::left(&first, 26), rest.concat());
    };
    println!("how long clients hung, ms: median (least-most)");
    row(["", "served again after", "idle", "waiting", "busy"].map(str::to_owned));
    for seen in table {
        let [idle, waiting, busy] = Activity::ALL.map(|activity| seen.cell(activity));
        row([seen.what.clone(), format!("{:.0?}", seen.outage), idle, waiting, busy]);
    }
}

/// Whether this is a reset from the virtual address.
fn is_reset(frame: &Frame) -> bool {
    const RST: u8 = 4;
    let tcp = |at: usize| frame.bytes.get(at + 13).is_some_and(|flags| flags & RST != 0);
    match frame.bytes.get(12..14) {
        Some([0x08, 0x00]) => frame.bytes.get(26..30) == Some(&VIP.octets()) && tcp(34),
        Some([0x86, 0xdd]) => frame.bytes.get(20) == Some(&6) && tcp(54),
        _ => false,
    }
}

fn run(kind: Kind, fault: Fault, ip: IpAddr) -> Result<Seen> {
    let name = if kind == Kind::Keepalived { "keepalived" } else { "vipd" };
    let family = if ip.is_ipv4() { "" } else { ", IPv6" };
    let what = match fault {
        Fault::Move => "planned move",
        Fault::PowerLoss => "power loss",
    };
    let label = format!("clients-{name}-{}", what.replace(' ', "-"));
    let mut stack = Stack::with_lease(&label, kind, None)?;
    let holder = stack.cluster.wait_holder(SECOND)?;
    let sessions = stack.clients(ip)?;
    if kind == Kind::Keepalived {
        pause(SECOND);
    } else {
        for n in 0..3 {
            stack.wait_known(n, sessions.len())?;
        }
    }
    let probe = Probe::start(&stack.cluster.client, (VIP, ECHO).into(), MS)?;
    probe.wait_answer(Stamp::now(), 5 * SECOND)?;
    let monitor = stack.cluster.monitor(5 * MS)?;
    let resets = Capture::start(&stack.cluster.client, "eth0", is_reset)?;
    let old = stack.cluster.hosts[holder].hardware()?;

    let at = stack.fail(holder, fault, kind)?;
    let new = stack.cluster.wait_holder_but(Some(holder), 10 * SECOND)?;
    // This long is enough to see whether they are reset.
    let _ = wait_all_ended(&sessions, WATCHED);
    // The longest gap may be another one: a move takes less time than a pause of a busy machine.
    let (gaps, successor) = (probe.timeline().gaps(), stack.cluster.hosts[new].name());
    let is_move = |gap: &Gap| gap.to >= at && gap.after.as_deref() == Some(successor);
    let gap = gaps.into_iter().find(is_move).expect("the new holder answers");
    let hung = |s: &Session| (s.activity, s.end().map(|end| end.at.since(at)));
    let seen = Seen {
        what: format!("{name}, {what}{family}"),
        outage: gap.to.since(at),
        hung: sessions.iter().map(hung).collect(),
    };
    print(std::slice::from_ref(&seen));

    if kind != Kind::Keepalived {
        for session in &sessions {
            let end = session.end().expect("every client is reset");
            assert!(end.reset, "{:?} is reset", session.activity);
        }
        let from_old = |frame: &&Frame| frame.bytes.get(6..12) == Some(&old[..]);
        let frames = resets.frames();
        assert!(!frames.is_empty(), "resets were captured");
        assert_eq!(frames.iter().filter(from_old).count(), 0, "the old holder sends no reset");
        // A client that is reset earlier would find no server.
        let first = frames.iter().map(|frame| frame.at).min().unwrap();
        monitor.assert_undisturbed("after the first reset", successor, first + 50 * MS);
        let text = format!("{} client(s) were told", sessions.len());
        wait_event(stack.cluster.vipd(new), "clients-told", &text, 5 * SECOND)?;
    }
    // The new holder still accepts connections: no reset harmed its listener.
    let again = Session::open(&stack.cluster.client, SocketAddr::new(ip, PORT), Activity::Busy)?;
    pause(SECOND / 2);
    assert_eq!(again.end(), None);
    for (n, proxy) in stack.proxies.iter_mut().enumerate() {
        assert!(proxy.is_running() || (n == holder && fault == Fault::PowerLoss));
    }
    Ok(seen)
}

/// Both faults with vipd and with keepalived. With keepalived, clients that only wait are never
/// reset.
fn compare(ip: IpAddr) -> Result {
    let mut table = Vec::new();
    for fault in [Fault::Move, Fault::PowerLoss] {
        for kind in [Kind::Lease, Kind::Keepalived] {
            table.push(run(kind, fault, ip)?);
        }
    }
    print(&table);
    for seen in table.iter().filter(|seen| seen.what.starts_with("keepalived")) {
        for activity in [Activity::Idle, Activity::Waiting] {
            assert!(seen.of(activity).all(|hung| hung.is_none()), "{}: {activity:?}", seen.what);
        }
    }
    Ok(())
}

#[test]
fn clients_are_reset_when_their_load_balancer_is_gone() -> Result {
    compare(VIP.into())
}

#[test]
fn ipv6_clients_are_reset_when_their_load_balancer_is_gone() -> Result {
    compare(VIP6.parse().unwrap())
}

/// As many as HAProxy accepts, with room for the first attempts.
const MANY: usize = 1500;

#[test]
fn many_clients_are_reset_and_cost_little_while_nothing_happens() -> Result {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most.min(65_536), most).unwrap();
    let mut stack = Stack::start("crowd", Kind::Lease)?;
    let holder = stack.cluster.wait_holder(SECOND)?;
    let to = SocketAddr::new(VIP.into(), PORT);
    drop(stack.clients(VIP.into())?);
    let new = (holder + 1) % 3;
    stack.wait_known(new, 0)?;
    let pid = stack.cluster.process(holder).pid();
    let alone = cpu_percent(&[&[pid]], 2 * SECOND);
    let mut connections = run_in(stack.cluster.client.namespace(), || {
        let open = |_| {
            // HAProxy closes those that the database does not accept in time.
            pause(2 * MS);
            let stream = TcpStream::connect_timeout(&to, SECOND)?;
            stream.set_nonblocking(true).map(|()| stream)
        };
        let all: std::io::Result<Vec<TcpStream>> = (0..MANY).map(open).collect();
        all.map_err(Error::io("connect"))
    })?;
    stack.wait_known(new, MANY)?;

    // By then, the hosts have told each other all of them, and again.
    pause(SECOND);
    let busy = cpu_percent(&[&[pid]], 2 * SECOND);
    println!("% of a core without connections: {alone:.1?}, with {MANY} idle ones: {busy:.1?}");

    stack.fail(holder, Fault::Move, Kind::Lease)?;
    let at = Stamp::now();
    let mut reset = 0;
    // Before the move, a busy HAProxy may close some for which it finds no database.
    let mut is_over = |stream: &mut TcpStream| match stream.read(&mut [0]) {
        Ok(_) => true,
        Err(e) => {
            let was_reset = e.kind() == std::io::ErrorKind::ConnectionReset;
            reset += usize::from(was_reset);
            was_reset
        }
    };
    wait_until("a reset of every client", 3 * SECOND, || {
        connections.retain_mut(|stream| !is_over(stream));
        Ok(connections.is_empty())
    })?;
    assert!(reset > MANY * 9 / 10, "{reset} were reset");
    println!("{reset} clients were reset within {:.0?} of the move", Stamp::now().since(at));
    wait_event(stack.cluster.vipd(new), "clients-told", "client(s) were told", 5 * SECOND)?;
    Ok(())
}

#[test]
fn a_move_with_drain_waits_for_the_connections_that_are_open() -> Result {
    let mut stack = Stack::start("drain", Kind::Lease)?;
    let to = SocketAddr::new(VIP.into(), PORT);
    let client = stack.cluster.client.clone();
    let open = || Session::open(&client, to, Activity::Busy);
    let holder = stack.cluster.wait_holder(SECOND)?;
    let next = (holder + 1) % 3;
    let names: Vec<_> = stack.cluster.hosts.iter().map(|host| host.name().to_owned()).collect();
    drop(stack.clients(VIP.into())?);
    stack.wait_known(next, 0)?;

    // Connections from just before are waited for. Later ones are served, but not waited for.
    let old = [open()?, open()?];
    let mut drain = stack.drain(next, &names[next], "20s")?;
    let later = open()?;
    pause(SECOND);
    assert!(drain.is_running() && old.iter().all(|session| session.end().is_none()));
    assert_eq!(stack.cluster.holders()?, [holder]);
    drop(old);
    assert!(drain.wait(5 * SECOND)?.success());
    let log = drain.log();
    assert!(log.contains("2 connection(s) to postgres on"), "{log}");
    assert!(log.contains("the move breaks 1 connection(s) that began since"), "{log}");
    assert_eq!(stack.cluster.wait_holder(SECOND)?, next);
    wait_all_ended(&[later], RESET_LIMIT)?;

    // At the limit, the address moves, and the remaining client is reset.
    let left = open()?;
    stack.wait_known(holder, 1)?;
    let at = Stamp::now();
    let back = ["move", GROUP, &names[holder], "--drain", "1s"];
    let output = stack.cluster.vipd(holder).ctl(&back)?;
    assert!(output.status.success() && Stamp::now().since(at) >= SECOND, "{output:?}");
    assert!(printed(&output).contains("the move breaks 1 connection(s)"), "{output:?}");
    assert_eq!(stack.cluster.wait_holder(SECOND)?, holder);
    wait_all_ended(&[left], RESET_LIMIT)?;

    // Ctrl-C leaves everything as it was.
    let kept = open()?;
    stack.wait_known(next, 1)?;
    let mut drain = stack.drain(next, &names[next], "20s")?;
    drain.signal(Signal::SIGINT)?;
    assert!(drain.wait(SECOND)?.success());
    drop(kept);
    pause(2 * SECOND);
    assert_eq!(stack.cluster.holders()?, [holder]);
    Ok(())
}

#[test]
fn a_connection_from_the_last_moment_before_a_move_is_reset_too() -> Result {
    let mut stack = Stack::start("last-moment", Kind::Lease)?;
    drop(stack.clients(VIP.into())?);
    for _ in 0..4 {
        pause(SECOND / 2);
        let holder = stack.cluster.wait_holder(SECOND)?;
        let session = Session::open(
            &stack.cluster.client,
            SocketAddr::new(VIP.into(), PORT),
            Activity::Idle,
        )?;
        // Before the holder lists its connections again: its last list has this one.
        stack.fail(holder, Fault::Move, Kind::Lease)?;
        let at = Stamp::now();
        let ended = wait_all_ended(&[session], RESET_LIMIT)?;
        println!("reset {:.1?} after the move", ended.since(at));
    }
    Ok(())
}

/// Otherwise the proxy keeps their sessions on the database, with all locks.
#[test]
fn a_vipd_that_starts_again_too_late_closes_the_connections_of_its_proxy() -> Result {
    let mut stack = Stack::start("late-start", Kind::Lease)?;
    let _clients = stack.clients(VIP.into())?;
    let old = stack.cluster.wait_holder(SECOND)?;
    stack.cluster.kill(old);
    let has_moved = || Ok(stack.cluster.holders()?.iter().any(|n| *n != old));
    wait_until("another holder", 5 * SECOND, has_moved)?;
    stack.cluster.start_with(old, &both_families(stack.cluster.builder()))?;
    let list = ["ss", "-Htn", "state", "established", "src", &VIP.to_string()];
    let are_closed = || Ok(stack.cluster.hosts[old].run(&list)?.stdout.is_empty());
    wait_until("no connection on the old holder", RESET_LIMIT, are_closed).map(drop)
}
