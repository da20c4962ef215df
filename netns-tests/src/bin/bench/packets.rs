//! What the gate and the packet filter's rules cost each packet.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use netns_tests::netns::run_in;
use netns_tests::peer::haproxy::{self, Mode};
use netns_tests::{Error, Proc, Result, Stamp, pause, wait_until};
use nix::time::ClockId;

use crate::bed::HOLDER;
use crate::files::{host_address, vip};
use crate::idle::START_UP;
use crate::measure::{Measure, Table};
use crate::progress::Progress;
use crate::site::{CLIENT, Program, Site, VIPS};

const RATE: &str = "a second";
/// HAProxy must answer at least this share of the requests that it answers beside keepalived.
/// Runs of one build differ by a few per cent, so only a gross regression misses this target.
const THROUGHPUT: f64 = 0.8;
const SAMPLES: usize = 21;
/// For each sample the sites take this many short turns, so that other load affects them equally.
const TURNS: u32 = 40;
/// The round trips of a turn.
const TRIPS: u32 = 400;
/// The connections to HAProxy, and the requests of each in a turn.
const CONNECTIONS: u32 = 16;
const REQUESTS: u32 = 15;
const HTTP: u16 = 80;
const PATIENCE: Duration = Duration::from_secs(5);
const BACKEND: &str = "global\n nbthread 1\n maxconn 200\nfrontend web\n mode http\n bind :80\n \
                       timeout client 1m\n http-request return status 200\n";

/// Measures each of `builds` beside keepalived.
pub(crate) fn measure(builds: &[Program], progress: &Progress) -> Result<Table> {
    let title =
        format!("Packets through two network stacks and a bridge, {SAMPLES} times in turns");
    if builds.is_empty() {
        return Ok(Table::new(title, Vec::new()));
    }
    progress.show("packets: starting the hosts");
    let programs = [&Program::Keepalived].into_iter().chain(builds);
    let mut sites: Vec<Site> = programs.map(Site::start).collect::<Result<_>>()?;
    pause(START_UP);
    let mut rows = Vec::new();
    let mut add = |what: &str, unit, values: Vec<Vec<f64>>| {
        for (build, ours) in builds.iter().zip(&values[1..]) {
            let row = Measure::new(&build.row(what), unit, ours.clone());
            let mut row = row.against("keepalived", values[0].clone());
            row.more_is_better = unit == RATE;

            let is_judged = unit == RATE && *build == Program::Vipd;
            rows.push(if is_judged { row.floor(THROUGHPUT) } else { row });
        }
    };

    for (family, ip) in VIPS {
        let what = format!("UDP round trip to the {family} address");
        progress.show(&format!("packets: {what}"));
        add(&what, "ns of CPU", round_trips(&sites, ip)?);
    }
    let what = "UDP round trip to the host's own address";
    progress.show(&format!("packets: {what}"));
    let own = host_address(HOLDER).parse().expect("the lab's addresses are valid");
    add(what, "ns of CPU", round_trips(&sites, own)?);

    progress.show("packets: requests through HAProxy");
    add("requests through HAProxy", RATE, request_rates(&sites)?);

    sites.iter_mut().try_for_each(Site::check)?;
    Ok(Table::new(title, rows))
}

/// Returns the samples of each client. `value` makes one from the mean seconds of its turns.
fn in_turns<T>(
    clients: &mut [T],
    turn: fn(&mut T) -> io::Result<Duration>,
    value: fn(f64) -> f64,
) -> io::Result<Vec<Vec<f64>>> {
    let mut samples = vec![Vec::new(); clients.len()];
    for _ in 0..SAMPLES {
        let mut sums = vec![Duration::ZERO; clients.len()];
        for _ in 0..TURNS {
            for (client, sum) in clients.iter_mut().zip(&mut sums) {
                *sum += turn(client)?;
            }
        }
        for (values, sum) in samples.iter_mut().zip(sums) {
            values.push(value((sum / TURNS).as_secs_f64()));
        }
    }
    Ok(samples)
}

fn round_trips(sites: &[Site], ip: IpAddr) -> Result<Vec<Vec<f64>>> {
    let mut pairs = sites.iter().map(|site| udp_pair(site, ip)).collect::<Result<Vec<_>>>()?;
    in_turns(&mut pairs, |pair| bounce(pair), |seconds| seconds * 1e9 / f64::from(TRIPS))
        .map_err(Error::io(format!("exchange packets with {ip}")))
}

/// A socket of the client and one of the holder, connected to each other.
fn udp_pair(site: &Site, ip: IpAddr) -> Result<[UdpSocket; 2]> {
    let bind = || UdpSocket::bind((ip, 0)).map_err(Error::io(format!("bind to {ip}")));
    let server = run_in(site.holder.namespace(), bind)?;
    let connect = || -> io::Result<_> {
        let client = UdpSocket::bind(if ip.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        client.connect(server.local_addr()?)?;
        server.connect(client.local_addr()?)?;
        client.set_read_timeout(Some(PATIENCE))?;
        server.set_read_timeout(Some(PATIENCE))?;
        Ok([client, server])
    };
    run_in(site.client.namespace(), || connect().map_err(Error::io(format!("connect to {ip}"))))
}

/// The kernel delivers a packet within the call that sends it, so this thread's time includes all.
fn bounce([client, server]: &[UdpSocket; 2]) -> io::Result<Duration> {
    let clock = ClockId::CLOCK_THREAD_CPUTIME_ID;
    let (began, mut data) = (clock.now()?, [0; 32]);
    for _ in 0..TRIPS {
        client.send(&data)?;
        server.recv(&mut data)?;
        server.send(&data)?;
        client.recv(&mut data)?;
    }
    Ok((clock.now()? - began).into())
}

fn request_rates(sites: &[Site]) -> Result<Vec<Vec<f64>>> {
    let _proxies = sites.iter().map(start_proxy).collect::<Result<Vec<_>>>()?;
    let open = |site| (0..CONNECTIONS).map(|_| connect(site, (vip(0), HTTP).into())).collect();
    let mut clients: Vec<Vec<_>> = sites.iter().map(open).collect::<Result<_>>()?;
    in_turns(
        &mut clients,
        |all| request(all),
        |seconds| f64::from(CONNECTIONS * REQUESTS) / seconds,
    )
    .map_err(Error::io("send requests to HAProxy"))
}

/// Starts HAProxy on the holder, and its web server on the client's host.
fn start_proxy(site: &Site) -> Result<[Proc; 2]> {
    let command = haproxy::command(&site.client.write("backend.cfg", BACKEND)?);
    let backend = site.client.spawn("backend", &command.each_ref().map(String::as_str))?;
    let wait =
        |at| wait_until(&format!("a server at {at}"), PATIENCE, || Ok(connect(site, at).is_ok()));
    let server = SocketAddr::from((CLIENT, HTTP));
    wait(server)?;
    let proxy = haproxy::start(&site.holder, Mode::Http, HTTP, &[("web", server)])?;
    wait((vip(0), HTTP).into())?;
    Ok([proxy, backend])
}

fn connect(site: &Site, to: SocketAddr) -> Result<BufReader<TcpStream>> {
    run_in(site.client.namespace(), || {
        TcpStream::connect_timeout(&to, PATIENCE)
            .and_then(|tcp| tcp.set_read_timeout(Some(PATIENCE)).map(|()| BufReader::new(tcp)))
            .map_err(Error::io(format!("connect to {to}")))
    })
}

fn request(connections: &mut [BufReader<TcpStream>]) -> io::Result<Duration> {
    let began = Stamp::now();
    for _ in 0..REQUESTS {
        for connection in &mut *connections {
            connection.get_mut().write_all(b"GET / HTTP/1.1\r\nhost: web\r\n\r\n")?;
        }
        for connection in &mut *connections {
            // The answer has no body, so it ends with an empty line.
            let mut answer = String::new();
            while connection.read_line(&mut answer)? > "\r\n".len() {}
            if !answer.starts_with("HTTP/1.1 200") {
                return Err(io::Error::other(format!("the answer is {answer:?}")));
            }
        }
    }
    Ok(Stamp::now().since(began))
}
