//! Every load balancer is rebooted in turn while clients keep connections open: with the package and
//! the file of `vipctl init`, and with keepalived.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use netns_tests::cluster::printed;
use netns_tests::netns::run_in;
use netns_tests::nspawn::Host as Machine;
use netns_tests::peer::keepalived::{self, Instance};
use netns_tests::peer::postgresql;
use netns_tests::three_nodes::{Kind, ThreeNodes};
use netns_tests::{Error, Host, Proc, Result, Stamp, guide, pause, wait_until};

use crate::common::{MS, SECOND, VIP, VIP_NET, VRID};

/// Appended to Debian's configuration of HAProxy.
const PROXY: &str = "
frontend web
    bind :80
    no log
    http-request return status 200
listen downloads
    bind :81
    server files 192.168.34.140:81
listen postgres
    bind :5432
    mode tcp
    option tcplog
    server db 192.168.34.140:5432
";
/// How long a web client and a database client keep a connection.
const SESSION: Duration = Duration::from_secs(10);
/// A download has ten blocks a second, for 20 seconds.
const BLOCK: usize = 100_000;
const BLOCKS: usize = 200;
/// A client that gets nothing for this long gives up.
const TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Client {
    Short,
    KeepAlive,
    Download,
    Database,
}

impl Client {
    /// Each kind, and how many of them run at once.
    const ALL: [(Self, u32); 4] =
        [(Self::Short, 5), (Self::KeepAlive, 20), (Self::Download, 1), (Self::Database, 5)];

    /// Uses one connection to its end. A failed request is never repeated.
    fn run(self, host: &Host) -> Result {
        let talk = match self {
            Self::Short => send_one_request,
            Self::KeepAlive => send_requests,
            Self::Download => download,
            Self::Database => return send_queries(host),
        };
        run_in(host.namespace(), || talk().map_err(Error::io("HTTP")))
    }
}

fn connect(port: u16) -> io::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect_timeout(&(VIP, port).into(), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(BufReader::new(stream))
}

fn read_head(stream: &mut impl BufRead) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}

fn request(stream: &mut BufReader<TcpStream>) -> io::Result<()> {
    stream.get_mut().write_all(b"GET / HTTP/1.1\r\nHost: vip\r\n\r\n")?;
    let head = read_head(stream)?;
    if head.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(io::Error::other(head)) }
}

fn send_one_request() -> io::Result<()> {
    pause(50 * MS);
    request(&mut connect(80)?)
}

fn send_requests() -> io::Result<()> {
    let (mut stream, end) = (connect(80)?, Stamp::now() + SESSION);
    while Stamp::now() < end {
        request(&mut stream)?;
        pause(200 * MS);
    }
    Ok(())
}

fn download() -> io::Result<()> {
    let (mut stream, mut block) = (connect(81)?, vec![0; BLOCK]);
    request(&mut stream)?;
    (0..BLOCKS).try_for_each(|_| stream.read_exact(&mut block))
}

fn send_file(mut stream: &TcpStream) -> io::Result<()> {
    read_head(&mut BufReader::new(stream))?;
    let length = BLOCK * BLOCKS;
    write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n")?;
    for _ in 0..BLOCKS {
        pause(100 * MS);
        stream.write_all(&vec![0; BLOCK])?;
    }
    Ok(())
}

fn send_queries(host: &Host) -> Result {
    let server = format!("postgresql://postgres@{VIP}");
    let mut argv = vec!["psql", "-XAtq", "--single-transaction", "-vON_ERROR_STOP=1", &server];
    argv.extend((0..SESSION.as_secs()).map(|_| "--command=select pg_sleep(1)"));
    let output = host.run_for(&argv, SESSION + TIMEOUT)?;
    let failed = || Error::Answer { what: "psql".into(), text: printed(&output) };
    output.status.success().then_some(()).ok_or_else(failed)
}

/// All clients. Each opens its next connection when the last one has ended.
struct Load {
    is_done: Arc<AtomicBool>,
    threads: Vec<(Client, JoinHandle<Vec<Result>>)>,
}

impl Load {
    fn start(host: &Host) -> Self {
        let mut load = Self { is_done: Arc::default(), threads: Vec::new() };
        for (client, count) in Client::ALL {
            for n in 0..count {
                let (host, is_done) = (host.clone(), Arc::clone(&load.is_done));
                let thread = std::thread::spawn(move || {
                    pause(SESSION * n / count);
                    let mut results = Vec::new();
                    while !is_done.load(Ordering::Relaxed) {
                        results.push(client.run(&host).inspect_err(|_| pause(SECOND)));
                    }
                    results
                });
                load.threads.push((client, thread));
            }
        }
        pause(SESSION);
        load
    }

    /// Lets the clients finish, prints their counts, and returns their errors.
    fn finish(mut self, what: &str) -> Vec<Error> {
        self.is_done.store(true, Ordering::Relaxed);
        let mut errors = Vec::new();
        for (client, _) in Client::ALL {
            let threads = self.threads.extract_if(.., |(kind, _)| *kind == client);
            let results: Vec<_> =
                threads.flat_map(|(_, thread)| thread.join().expect("no client panics")).collect();
            let failed = results.iter().filter(|result| result.is_err()).count();
            println!("{what}, {client:?}: {failed} of {} connections failed", results.len());
            errors.extend(results.into_iter().filter_map(Result::err));
        }
        errors
    }
}

/// Hosts with systemd and HAProxy, in front of a host with PostgreSQL and a file server.
struct Site {
    machines: Vec<Machine>,
    _database: Proc,
    nodes: ThreeNodes,
}

impl Site {
    fn boot(count: usize) -> Result<Self> {
        let mut nodes = ThreeNodes::new("reboots", Kind::Vrrp)?;
        nodes.hosts.truncate(count);
        let db = nodes.lab.host("db", &["192.168.34.140/24"])?;
        let files = run_in(db.namespace(), || {
            TcpListener::bind("0.0.0.0:81").map_err(Error::io("listen"))
        })?;
        std::thread::spawn(move || {
            for stream in files.incoming().flatten() {
                std::thread::spawn(move || send_file(&stream));
            }
        });
        let boot = |host: &Host| {
            let netns = format!("/run/netns/{}", host.namespace());
            let machine = Machine::boot(host.name(), Some(&netns)).expect("a host");
            machine.sh(&format!(
                "echo '{PROXY}' >>/etc/haproxy/haproxy.cfg; systemctl restart haproxy"
            ));
            machine
        };
        let machines = nodes.hosts.iter().map(boot).collect();
        Ok(Self { machines, _database: postgresql::start(&db)?, nodes })
    }

    fn install_vipd(&self, preempts: bool) {
        let package = guide::package(self.nodes.lab.dir());
        for machine in &self.machines {
            machine.copy_in(&package, "/root/vipd.deb", 0o644).expect("a copy of the package");
            machine.sh("dpkg -i /root/vipd.deb");
        }
        let (first, others) = self.machines.split_first().expect("a host");
        let names = ["hap2=192.168.34.133", "hap3=192.168.34.134"][..others.len()].join(" ");
        first.sh(&format!("vipctl init --address {VIP} {names}"));
        first.sh(&format!("sed -i '/^vrid/a preempt = {preempts}' /etc/vipd/vipd.toml"));
        for machine in others {
            for (file, mode) in [("/etc/vipd/vipd.toml", 0o644), ("/etc/vipd/secret", 0o600)] {
                machine.copy_in(&first.path(file), file, mode).expect("a copy of the file");
            }
        }
        for command in ["systemctl enable --now vipd", "vipctl wait"] {
            for machine in &self.machines {
                machine.sh(command);
            }
        }
    }

    /// With the interval that keepalived has by default, and without preemption.
    fn start_keepalived(&self, n: usize) -> Result<Proc> {
        let instance = Instance::new(VRID, [150, 140, 130][n], &[VIP_NET]);
        let instance = Instance { interval: SECOND, preempt: false, ..instance };
        keepalived::start(&self.nodes.hosts[n], &[instance])
    }

    fn start_load(&self) -> Result<Load> {
        wait_until("a proxy that serves", TIMEOUT, || {
            postgresql::accepts_clients(&self.nodes.client, (VIP, postgresql::PORT).into())
        })?;
        Ok(Load::start(&self.nodes.client))
    }

    /// All hosts. The holder is first, so the address moves at least twice.
    fn turns(&self) -> Result<Vec<usize>> {
        let first = self.nodes.wait_holder(TIMEOUT)?;
        Ok((first..self.machines.len()).chain(0..first).collect())
    }

    fn reboot(&mut self, n: usize) {
        self.machines[n].begin_reboot().expect("a shutdown");
        self.machines[n].power_on().expect("a boot");
    }
}

fn reboot_with_vipd(count: usize, preempts: bool) -> Result {
    let mut site = Site::boot(count)?;
    site.install_vipd(preempts);
    let load = site.start_load()?;
    let (monitor, began) = (site.nodes.monitor(10 * MS)?, Stamp::now());
    for n in site.turns()? {
        site.reboot(n);
        let machine = &site.machines[n];
        machine.wait_until("systemctl is-active -q vipd");
        machine.sh("vipctl wait");
    }
    let errors = load.finish(&format!("vipd on {count} hosts, preempt = {preempts}"));
    assert!(errors.is_empty(), "{errors:?}");
    assert_eq!(monitor.report(began).overlaps(), []);
    Ok(())
}

fn reboot_with_keepalived(count: usize) -> Result {
    let mut site = Site::boot(count)?;
    let mut daemons: Vec<_> =
        (0..count).map(|n| site.start_keepalived(n)).collect::<Result<_>>()?;
    let load = site.start_load()?;
    for n in site.turns()? {
        let daemon = &mut daemons[n];
        daemon.term()?;
        daemon.wait(TIMEOUT)?;
        site.reboot(n);
        *daemon = site.start_keepalived(n)?;
        // Clients that hang have given up by then, and are connected again.
        pause(SESSION + TIMEOUT);
    }
    let errors = load.finish(&format!("keepalived on {count} hosts"));
    assert!(!errors.is_empty(), "the clients notice a cut");
    Ok(())
}

#[test]
fn three_hosts_reboot_in_turn_without_a_cut() -> Result {
    reboot_with_vipd(3, false)
}

#[test]
fn three_hosts_with_preemption_reboot_in_turn_without_a_cut() -> Result {
    reboot_with_vipd(3, true)
}

#[test]
fn three_hosts_with_keepalived_cut_connections() -> Result {
    reboot_with_keepalived(3)
}

#[test]
fn two_hosts_reboot_in_turn_without_a_cut() -> Result {
    reboot_with_vipd(2, false)
}

#[test]
fn two_hosts_with_preemption_reboot_in_turn_without_a_cut() -> Result {
    reboot_with_vipd(2, true)
}

#[test]
fn the_job_of_the_manual_reboots_a_host_only_while_the_other_one_is_there() -> Result {
    let manual = guide::document("docs/guides/operations.md");
    let line = guide::block(&guide::blocks(&manual, "## Automatic reboots"), "text");
    let (_, command) = line.split_once(" root ").expect("a line for cron");
    let command = command.replace("systemctl reboot", "echo would reboot");
    let reboots = |machine: &Machine| {
        let as_cron = ["env", "-i", "PATH=/usr/bin:/bin", "sh", "-c", &command];
        printed(&machine.run(as_cron).expect("the job")).contains("would reboot")
    };

    let mut site = Site::boot(2)?;
    site.install_vipd(false);
    assert!(!reboots(&site.machines[0]), "no update asks for it");

    site.machines[0].sh("touch /run/reboot-required");
    site.machines[1].begin_reboot().expect("a shutdown");
    assert!(!reboots(&site.machines[0]), "the other host has not come back");

    site.machines[1].power_on().expect("a boot");
    assert!(reboots(&site.machines[0]));
    Ok(())
}

#[test]
fn a_shutdown_without_logind_drains_and_a_stop_of_its_unit_does_not() -> Result {
    let mut site = Site::boot(2)?;
    site.install_vipd(false);
    let holder = site.nodes.wait_holder(TIMEOUT)?;
    site.machines[holder]
        .sh("systemctl mask --now systemd-logind; systemctl restart vipd-shutdown");
    let load = site.start_load()?;
    assert_eq!(site.nodes.holders()?, [holder]);

    site.reboot(holder);
    let errors = load.finish("without logind");
    assert!(errors.is_empty(), "{errors:?}");
    Ok(())
}

#[test]
fn two_hosts_with_keepalived_cut_connections() -> Result {
    reboot_with_keepalived(2)
}
