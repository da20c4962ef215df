//! The demo: three load balancers with HAProxy, two web servers and a client, in network
//! namespaces. The holder fails in several ways, and the demo shows what the client noticed.

#![allow(clippy::print_stdout, reason = "the output is for a person")]

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use netns_tests::netns::run_in;
use netns_tests::paint::{Paint, Tone, left, right};
use netns_tests::service_monitor::ServiceMonitor;
use netns_tests::three_nodes::{GROUP, VIP};
use netns_tests::web_cluster::{PORT, Safety, Times, WebCluster};
use netns_tests::{
    Error, Gap, HttpProbe, Random, Result, Stamp, pause, side_by_side, stats, wait_until,
};

const INTERVAL: Duration = Duration::from_millis(100);
/// Time between two requests of the client.
const EVERY: Duration = Duration::from_millis(2);
const SECOND: Duration = Duration::from_secs(1);

/// Shows what a client notices when a load balancer fails in seven ways, when it only pauses, and in a planned move
#[derive(Parser)]
struct Arguments {
    /// What prevents two hosts from serving at once
    #[arg(long, value_enum, default_value_t = Safety::Lease)]
    safety: Safety,
    /// Use the times of `vipctl init --fast`
    #[arg(long)]
    fast: bool,
}

fn main() -> ExitCode {
    let Arguments { safety, fast } = Arguments::parse();
    let times = if fast { Times::Fast } else { Times::Patient };
    let paint = Paint::of_stdout();
    match show(paint, safety, times) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!();
            eprintln!("{} {error}", paint.tone(Tone::Bad, "demo:"));
            ExitCode::FAILURE
        }
    }
}

/// A fault of the holder.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Stop,
    PowerLoss,
    Cable,
    Network,
    Proxy,
    Address,
    Kill,
    Pause,
}

const FAULTS: [Fault; 8] = [
    Fault::Stop,
    Fault::PowerLoss,
    Fault::Cable,
    Fault::Network,
    Fault::Proxy,
    Fault::Address,
    Fault::Kill,
    Fault::Pause,
];

impl Fault {
    fn name(self) -> &'static str {
        match self {
            Self::Stop => "vipd stopped (systemctl stop)",
            Self::PowerLoss => "power loss",
            Self::Cable => "cable pulled",
            Self::Network => "network lost, link still up",
            Self::Proxy => "HAProxy killed",
            Self::Address => "address deleted by hand",
            Self::Kill => "vipd and its HAProxy killed (-9)",
            Self::Pause => "vipd and HAProxy paused for 2 s",
        }
    }
}

/// The result of a fault.
struct Outcome {
    fault: Fault,
    before: String,
    after: String,
    outage: Gap,
    /// How long two hosts served at once.
    overlap: Duration,
}

fn show(paint: Paint, safety: Safety, times: Times) -> Result {
    let what = "three load balancers, two web servers, a client";
    let mut demo = progress(paint, what, || Demo::set(safety, times))?;
    progress(paint, "vipd on each of them; one takes the address", || demo.start_all())?;
    let holder = demo.holder()?;
    let title = format!("$ vipctl status     (on {})", demo.name(holder));
    println!("\n{}", paint.tone(Tone::Strong, &title));
    println!("{}", demo.web.nodes.ctl(holder, &["status"])?.trim_end());
    println!(
        "\nA client asks http://{VIP}:{PORT}/ on a new connection every {} ms.\n\
         The hosts have the times that `{}` writes.\n",
        EVERY.as_millis(),
        if times == Times::Fast { "vipctl init --fast" } else { "vipctl init" }
    );
    let mut outcomes = Vec::new();
    for fault in FAULTS {
        let what = format!("{}: {}", demo.name(demo.holder()?), fault.name());
        outcomes.push(progress(paint, &what, || demo.fail(fault))?);
    }
    print_table(paint, &outcomes);
    if safety == Safety::Lease {
        show_planned_move(paint, &mut demo)?;
    }
    drop(demo);
    if times == Times::Patient {
        println!(
            "\nvipd waits about 3 s for a silent host, so that a pause moves nothing and cuts no\n\
             connection. To see shorter times and their price, run: {}",
            paint.tone(Tone::Strong, "make demo DEMO=--fast")
        );
    }
    println!("{}", paint.tone(Tone::Dim, "Everything is cleaned up."));
    Ok(())
}

/// Moves the address while slow requests are under way.
fn show_planned_move(paint: Paint, demo: &mut Demo) -> Result {
    const REQUESTS: usize = 20;
    let old = demo.holder()?;
    let new = demo.name((old + 1) % 3).to_owned();
    println!(
        "\nA planned move, while {REQUESTS} slow requests are under way. A reboot does the same."
    );
    println!("{}", paint.tone(Tone::Strong, &format!("$ vipctl move {GROUP} {new}")));

    let streams: Vec<_> = run_in(demo.web.nodes.client.namespace(), || {
        (0..REQUESTS)
            .map(|_| TcpStream::connect((VIP, PORT)).map_err(Error::io("connect")))
            .collect()
    })?;
    let (output, answers) = std::thread::scope(|scope| {
        let clients = scope.spawn(|| side_by_side(streams, ask_slowly));
        (demo.web.nodes.ctl(old, &["move", GROUP, &new]), clients.join().unwrap_or_default())
    });
    println!("{}", output?.trim_end());

    let answered = answers.iter().flatten().filter(|answer| answer.contains(" 200 ")).count();
    let tone = if answered == REQUESTS { Tone::Good } else { Tone::Bad };
    println!(
        "requests cut: {}",
        paint.tone(tone, &format!("{} of {REQUESTS}", REQUESTS - answered))
    );
    Ok(())
}

/// Takes about three seconds to send a request.
fn ask_slowly(mut stream: TcpStream) -> io::Result<String> {
    for byte in b"GET / HTTP/1.0\r\nHost: demo\r\n\r\n" {
        stream.write_all(&[*byte])?;
        pause(INTERVAL);
    }

    let mut answer = String::new();
    stream.set_read_timeout(Some(5 * SECOND))?;
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

/// Shows `what` while `work` runs, and a check mark when it is done.
fn progress<T>(paint: Paint, what: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    if paint.terminal {
        print!("  {what} ...");
        // An error of the terminal does not stop the demo.
        let _ = io::stdout().flush();
    }
    let done = work()?;
    let mark = paint.tone(Tone::Good, if paint.unicode { "✓" } else { "+" });
    println!(
        "{}{mark} {what}{}",
        if paint.terminal { "\r" } else { "" },
        if paint.terminal { "    " } else { "" }
    );
    Ok(done)
}

fn print_table(paint: Paint, outcomes: &[Outcome]) {
    let ms = |d: Duration| d.as_secs_f64() * 1000.0;
    let longest = outcomes.iter().map(|o| ms(o.outage.length())).fold(1.0, f64::max);
    println!(
        "\n{}",
        paint.tone(
            Tone::Strong,
            &format!("{} {}  {}  served by", left("fault", 32), right("outage", 9), left("", 24))
        )
    );
    println!("{}", paint.rule(86));
    for Outcome { fault, before, after, outage, overlap } in outcomes {
        let length = ms(outage.length());
        let tone = if length < 50.0 { Tone::Good } else { Tone::Note };
        let host =
            if before == after { format!("still {after}") } else { format!("{before} > {after}") };
        let overlap = if overlap.is_zero() {
            String::new()
        } else {
            paint.tone(Tone::Note, &format!("  (two served for {} ms)", overlap.as_millis()))
        };
        println!(
            "{} {} ms  {}  {host}{overlap}",
            left(fault.name(), 32),
            right(&stats::short(length), 6),
            paint.tone(tone, &left(&paint.bar(length, longest, 24), 24)),
        );
    }
    println!("{}", paint.rule(86));
    let note = format!(
        "outage: the longest time without an answer; {} ms or less is none",
        EVERY.as_millis() + 1
    );
    println!("{}", paint.tone(Tone::Dim, &note));
    if outcomes.iter().all(|o| o.overlap.is_zero()) {
        println!("two hosts served at once: {}", paint.tone(Tone::Good, "never"));
    }
}

/// All parts of the demo.
struct Demo {
    // Fields are dropped in this order: the clients end before the hosts.
    probe: Option<HttpProbe>,
    monitor: ServiceMonitor,
    random: Random,
    web: WebCluster,
}

impl Demo {
    fn set(safety: Safety, times: Times) -> Result<Self> {
        let web = WebCluster::new("demo", safety, times)?;
        let monitor = web.nodes.monitor(Duration::from_millis(1))?;
        Ok(Self { probe: None, monitor, random: Random::new(Stamp::now().nanos()), web })
    }

    fn start_all(&mut self) -> Result {
        for n in 0..3 {
            self.web.start(n)?;
        }
        let begin = Stamp::now();
        let probe = HttpProbe::start(&self.web.nodes.client, (VIP, PORT).into(), EVERY, SECOND)?;
        probe.wait_answer(begin, 10 * SECOND)?;
        self.probe = Some(probe);
        self.web.settle()?;

        // The holder warns about the backups until their next reports arrive.
        let holder = self.holder()?;
        wait_until("a status without warnings", 10 * SECOND, || {
            Ok(self.web.nodes.vipd(holder).ctl(&["status"])?.status.success())
        })?;
        Ok(())
    }

    fn holder(&self) -> Result<usize> {
        self.web
            .nodes
            .holders()?
            .first()
            .copied()
            .ok_or_else(|| unexpected("no host has the address"))
    }

    fn name(&self, n: usize) -> &str {
        self.web.nodes.hosts[n].name()
    }

    /// Applies the fault to the holder at a random moment, measures what the
    /// client noticed, and repairs the holder.
    fn fail(&mut self, fault: Fault) -> Result<Outcome> {
        pause(2 * INTERVAL + self.random.time_below(INTERVAL));
        let before = self.holder()?;
        let at = Stamp::now();
        self.apply_fault(fault, before)?;
        // By then the fault has taken effect. The timeline has the exact times.
        pause(5 * INTERVAL);
        let answer = self.probe()?.wait_answer(Stamp::now(), 10 * SECOND)?;
        let outage = self.probe()?.timeline().outage_after(at);
        self.repair(fault, before)?;
        self.web.settle()?;
        let overlap = self.monitor.report(at).overlaps().iter().map(|both| both.lasted).sum();
        let before = self.name(before).to_owned();
        Ok(Outcome { fault, before, after: self.web.name_of(&answer.host), outage, overlap })
    }

    fn apply_fault(&mut self, fault: Fault, n: usize) -> Result {
        let host = &self.web.nodes.hosts[n];
        match fault {
            Fault::Stop => self.web.nodes.process(n).term(),
            Fault::PowerLoss => host.power_loss().map(drop),
            Fault::Cable => host.carrier_down().map(drop),
            Fault::Network => host.cut().map(drop),
            Fault::Proxy => {
                self.web.kill_proxy(n);
                Ok(())
            }
            Fault::Address => host.ip(&format!("addr del {VIP} dev eth0\n")),
            Fault::Kill => {
                self.web.nodes.kill(n);
                // systemd waits this long by default before it restarts a service.
                pause(INTERVAL);
                self.web.start(n)
            }
            Fault::Pause => {
                self.web.nodes.process(n).freeze()?;
                pause(2 * SECOND);
                self.web.nodes.process(n).thaw()
            }
        }
    }

    fn repair(&mut self, fault: Fault, n: usize) -> Result {
        match fault {
            Fault::Stop => {
                self.web.nodes.vipd(n).process.wait(10 * SECOND)?;
                self.web.start(n)
            }
            Fault::PowerLoss => {
                self.web.nodes.hosts[n].power_on()?;
                self.web.nodes.watch.follow(&self.web.nodes.hosts[n])?;
                self.web.start(n)
            }
            Fault::Cable => self.web.nodes.hosts[n].carrier_up().map(drop),
            Fault::Network => self.web.nodes.hosts[n].heal().map(drop),
            Fault::Proxy | Fault::Address | Fault::Kill | Fault::Pause => Ok(()),
        }
    }

    fn probe(&self) -> Result<&HttpProbe> {
        self.probe.as_ref().ok_or_else(|| unexpected("no client"))
    }
}

fn unexpected(what: &str) -> Error {
    Error::Answer { what: "the demo".to_owned(), text: format!("unexpected: {what}") }
}
