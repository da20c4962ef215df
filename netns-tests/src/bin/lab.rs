//! `make lab`: three load balancers to play with. Commands cause and repair faults, and the bottom
//! of the screen shows each host and what a client gets.

#![allow(clippy::print_stdout, reason = "the output is for a person")]

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use netns_tests::cluster::printed;
use netns_tests::paint::{Paint, Tone};
use netns_tests::peer::vipd::binary;
use netns_tests::three_nodes::VIP;
use netns_tests::web_cluster::{PORT, Safety, Times, WebCluster};
use netns_tests::{Answer, Host, HttpProbe, Stamp};
use tokio::signal::unix::{SignalKind, signal};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Time between two requests of the client.
const EVERY: Duration = Duration::from_millis(10);
/// A longer time without an answer is an outage.
const OUTAGE: Duration = Duration::from_millis(100);
const SECOND: Duration = Duration::from_secs(1);

const HELP: &str = "\
HOST is hap1, hap2, hap3, or holder: the host that answered the client last.
  stop HOST        stop vipd in order     cut HOST       drop all its frames
  kill HOST        kill vipd (-9)         unplug HOST    pull its cable
  freeze HOST      let vipd hang          poweroff HOST  cut its power
  kill-proxy HOST  kill HAProxy once
  stop-proxy HOST  kill HAProxy, and let every start fail
  heal [HOST]      repair the host and start vipd; without HOST, all hosts
  HOST COMMAND     run a shell command there, also on client: hap1 vipctl status
  log HOST         show the end of vipd's log
  status, help, quit (or Ctrl-C)";

/// Starts three load balancers and a client, and causes faults on command
#[derive(Parser)]
#[command(after_help = HELP)]
struct Arguments {
    /// What prevents two hosts from serving at once
    #[arg(long, value_enum, default_value_t = Safety::Lease)]
    safety: Safety,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    if let Err(error) = run(Arguments::parse().safety).await {
        eprintln!("lab: {error}");
        return ExitCode::FAILURE;
    }
    println!("\nEverything is cleaned up.");
    ExitCode::SUCCESS
}

async fn run(safety: Safety) -> Result {
    println!("Starting three load balancers, two web servers and a client ...");
    let mut lab = Lab::start(safety)?;
    // The hosts are removed however this process ends, but only it can restore the screen.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let (sender, mut lines) = tokio::sync::mpsc::channel(1);
    std::thread::spawn(move || {
        std::io::stdin().lines().try_for_each(|line| sender.blocking_send(line))
    });
    println!("The client asks http://{VIP}:{PORT}/ every {} ms.", EVERY.as_millis());
    println!("Files and logs: {}\n\n{HELP}", lab.web.nodes.lab.dir().display());
    let mut screen = Screen { paint: Paint::of_stdout(), size: None };
    loop {
        screen.draw(&lab.status())?;
        let line = tokio::select! {
            line = lines.recv() => line.transpose()?,
            _ = interrupt.recv() => None,
            _ = terminate.recv() => None,
            () = tokio::time::sleep(SECOND / 2) => continue,
        };
        let Some(line) = line.filter(|line| !matches!(line.trim(), "quit" | "exit")) else {
            return Ok(());
        };
        if let Err(error) = lab.command(line.trim()) {
            println!("{}", screen.paint.tone(Tone::Bad, &error.to_string()));
        }
        screen.prompt();
    }
}

/// The hosts and the client. Fields are dropped in this order.
struct Lab {
    client: HttpProbe,
    last_answer: Answer,
    last_outage: Option<String>,
    /// The commands whose faults last on each host.
    faults: [BTreeSet<String>; 3],
    web: WebCluster,
}

impl Lab {
    fn start(safety: Safety) -> Result<Self> {
        let mut web = WebCluster::new("lab", safety, Times::Fast)?;
        // All hosts share one command, so the hardware address selects the file of `stop-proxy`.
        let script = "test ! -e \"$0/$(cat /sys/class/net/eth0/address)\" && exec \"$@\"";
        let dir = web.nodes.lab.dir().to_string_lossy().into_owned();
        // vipd calls a proxy by the name of its program.
        let shell = format!("{dir}/haproxy");
        std::os::unix::fs::symlink("/bin/sh", &shell)?;
        web.proxy.splice(..0, [shell.as_str(), "-c", script, &dir].map(str::to_owned));
        (0..3).try_for_each(|n| web.start(n))?;
        web.settle()?;
        let client = HttpProbe::start(&web.nodes.client, (VIP, PORT).into(), EVERY, SECOND / 2)?;
        let last_answer = client.wait_answer(Stamp::default(), 10 * SECOND)?;
        Ok(Self { client, last_answer, last_outage: None, faults: Default::default(), web })
    }

    fn command(&mut self, line: &str) -> Result {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        let hosts = self.web.nodes.hosts.clone();
        match (verb, rest.trim()) {
            ("", _) => {}
            ("help", _) => println!("{HELP}"),
            ("status", _) => self.status().iter().for_each(|(_, line)| println!("{line}")),
            ("heal", "") => (0..3).try_for_each(|n| self.heal(n))?,
            ("heal", name) => self.heal(self.number(name)?)?,
            ("log", name) => {
                let log =
                    std::fs::read_to_string(hosts[self.number(name)?].dir().join("vipd.log"))?;
                let older = log.lines().count().saturating_sub(10);
                log.lines().skip(older).for_each(|line| println!("{line}"));
            }
            ("client", command) => shell(&self.web.nodes.client, command)?,
            (_, rest) => match self.number(verb) {
                Ok(n) => shell(&hosts[n], rest)?,
                Err(_) => self.fault(verb, rest)?,
            },
        }
        Ok(())
    }

    fn number(&self, name: &str) -> Result<usize> {
        let holder = self.web.name_of(&self.last_answer.host);
        let name = if name == "holder" { &holder } else { name };
        let found = self.web.nodes.hosts.iter().position(|host| host.name() == name);
        Ok(found.ok_or("Name a host: hap1, hap2, hap3 or holder.")?)
    }

    /// The number of a host that has power.
    fn powered(&self, name: &str) -> Result<usize> {
        let n = self.number(name)?;
        require_power(&self.web.nodes.hosts[n]).map(|()| n)
    }

    fn fault(&mut self, verb: &str, name: &str) -> Result {
        let host = self.powered(name);
        let nodes = &mut self.web.nodes;
        match verb {
            "stop" => nodes.process(host?).term()?,
            "kill" => nodes.process(host?).kill()?,
            "freeze" => nodes.process(host?).signal(nix::sys::signal::SIGSTOP)?,
            "cut" => drop(nodes.hosts[host?].cut()?),
            "unplug" => drop(nodes.hosts[host?].carrier_down()?),
            "poweroff" => nodes.power_loss(host?)?,
            "kill-proxy" => return host.map(|n| self.web.kill_proxy(n)),
            "stop-proxy" => {
                let n = host?;
                std::fs::write(self.stop_file(n), "")?;
                self.web.kill_proxy(n);
            }
            _ => return Err(format!("`{verb}` is not a command. `help` lists them.").into()),
        }
        self.faults[self.number(name)?].insert(verb.to_owned());
        Ok(())
    }

    /// HAProxy does not start on a host while this file exists.
    fn stop_file(&self, n: usize) -> PathBuf {
        self.web.nodes.lab.dir().join(self.web.nodes.hosts[n].mac())
    }

    fn heal(&mut self, n: usize) -> Result {
        let faults = std::mem::take(&mut self.faults[n]);
        if faults.contains("stop-proxy") {
            std::fs::remove_file(self.stop_file(n))?;
        }
        let nodes = &mut self.web.nodes;
        if !nodes.hosts[n].has_power() {
            nodes.hosts[n].power_on()?;
        }
        nodes.hosts[n].heal()?;
        nodes.hosts[n].carrier_up()?;
        if nodes.is_running(n) {
            nodes.process(n).thaw()?;
            if !faults.contains("stop") && !faults.contains("kill") {
                return Ok(());
            }
            nodes.vipd(n).process.wait(15 * SECOND)?;
        }
        Ok(self.web.start(n)?)
    }

    /// A heading, a line for each host, and one for the client.
    fn status(&mut self) -> Vec<(Tone, String)> {
        let mut lines = vec![(Tone::Dim, row(["HOST", "VIPD", "PROXY", "FAULTS", "CONDITIONS"]))];
        lines.extend((0..3).map(|n| self.host_status(n)));
        lines.push(self.client_status());
        lines
    }

    /// What vipd on a host says about itself.
    fn host_status(&mut self, n: usize) -> (Tone, String) {
        let nodes = &mut self.web.nodes;
        let runs = nodes.is_running(n);
        let answers = runs && !self.faults[n].contains("freeze");
        let status = answers.then(|| nodes.vipd(n).status().ok()).flatten().unwrap_or_default();
        let group = &status["groups"][0];
        let role = group["role"].as_str().unwrap_or(if runs { "silent" } else { "down" });
        let proxy = group["proxy"]["state"].as_str().unwrap_or("-");
        let conditions = [group, &status].into_iter().filter_map(|of| of["conditions"].as_array());
        let mut names: Vec<_> = conditions.flatten().filter_map(|c| c["name"].as_str()).collect();
        names.dedup();
        let faults: Vec<_> = self.faults[n].iter().map(String::as_str).collect();
        let tone = match role {
            _ if !faults.is_empty() => Tone::Bad,
            "active" => Tone::Good,
            _ => Tone::Strong,
        };
        (tone, row([nodes.hosts[n].name(), role, proxy, &faults.join(","), &names.join(" ")]))
    }

    fn client_status(&mut self) -> (Tone, String) {
        for answer in self.client.take_answers() {
            let gap = answer.at.since(self.last_answer.at);
            if gap > OUTAGE || answer.host != self.last_answer.host {
                let [from, to] = [&self.last_answer, &answer].map(|a| self.web.name_of(&a.host));
                self.last_outage = Some(format!("{} ms, {from} > {to}", gap.as_millis()));
            }
            self.last_answer = answer;
        }
        let silence = Stamp::now().since(self.last_answer.at);
        if silence > OUTAGE {
            return (Tone::Bad, format!("client  no answer for {:.1} s", silence.as_secs_f64()));
        }
        let host = self.web.name_of(&self.last_answer.host);
        let outage = self.last_outage.as_deref().unwrap_or("none");
        (Tone::Good, format!("client  {host} answers (last outage: {outage})"))
    }
}

fn row([host, role, proxy, faults, conditions]: [&str; 5]) -> String {
    format!("{host:7} {role:9} {proxy:9} {faults:11} {conditions}")
}

fn require_power(host: &Host) -> Result {
    let advice = format!("{0} has no power. `heal {0}` switches it on.", host.name());
    if host.has_power() { Ok(()) } else { Err(advice.into()) }
}

/// Runs a command in the directory of a host, where `vipctl` talks to the daemon of that host.
fn shell(host: &Host, command: &str) -> Result {
    require_power(host)?;
    let script = format!(
        "cd \"$1\" && export PATH=\"${{2%/*}}:$PATH\" VIPD_RUNTIME_DIR=\"$1/run/vipd\" \
         VIPD_GATE_DIR=\"$1/run/gate\" VIPD_STATE_DIR=\"$1/state\" COLUMNS=$3\n{command}"
    );
    let (dir, vipctl) = (host.dir().to_string_lossy(), binary("vipctl")?);
    let columns = terminal_size::terminal_size().map_or(80, |(width, _)| width.0).to_string();
    let argv = ["sh", "-c", &script, host.name(), &dir, &vipctl.to_string_lossy(), &columns];
    print!("{}", printed(&host.run(&argv)?));
    Ok(())
}

/// Keeps the status at the bottom of a terminal. Commands and their output scroll above it.
struct Screen {
    paint: Paint,
    /// Columns and rows, once the status is shown.
    size: Option<(usize, usize)>,
}

impl Screen {
    fn prompt(&self) {
        if self.paint.terminal {
            print!("lab> ");
        }
    }

    fn draw(&mut self, status: &[(Tone, String)]) -> std::io::Result<()> {
        let Some((width, height)) = terminal_size::terminal_size_of(std::io::stdout()) else {
            return std::io::stdout().flush();
        };
        let (columns, rows, own) = (usize::from(width.0), usize::from(height.0), status.len() + 1);
        let above = rows.saturating_sub(own);
        if self.size.replace((columns, rows)) != Some((columns, rows)) {
            // Makes room below the cursor, and limits the scrolling to the rows above the status.
            print!("\r\x1b[J{}\x1b[{own}A\x1b7\x1b[1;{above}r\x1b8", "\n".repeat(own));
            self.prompt();
        }
        let lines = status.iter().map(|(tone, line)| {
            self.paint.tone(*tone, &line.chars().take(columns).collect::<String>())
        });
        // Each line restores the cursor, because the terminal may echo a key at any time.
        for (row, line) in (above + 1..).zip([self.paint.rule(columns)].into_iter().chain(lines)) {
            print!("\x1b7\x1b[{row}H\x1b[K{line}\x1b8");
            std::io::stdout().flush()?;
        }
        Ok(())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        if self.size.is_some() {
            print!("\x1b7\x1b[r\x1b8\x1b[J");
        }
    }
}
