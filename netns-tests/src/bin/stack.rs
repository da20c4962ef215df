//! `make stack`: builds the PostgreSQL architecture of `conf/reference/README.md` on this machine, and
//! causes faults on command.

#![allow(clippy::print_stdout, reason = "the output is for a person")]

use std::io::{BufRead, BufReader, Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use clap::{Parser, Subcommand, ValueEnum as _};
use netns_tests::stack::{Fault, Stack};
use netns_tests::{Error, Result};

/// Ten hosts on this machine: load balancers with vipd, etcd, PostgreSQL under Patroni, Prometheus
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Order,
}

#[derive(Subcommand)]
enum Order {
    /// Build everything and wait until writes work
    Up,
    /// Remove everything
    Down,
    /// Show the status of vipd and Patroni
    Status,
    /// Cut the power of a host
    Kill { host: String },
    /// Shut a host down
    Stop { host: String },
    /// Freeze all programs of a host; its network still answers
    Freeze { host: String },
    /// Cut a host off from the network; its link stays up
    Cut { host: String },
    /// Undo the faults of a host; a host without power boots
    Heal { host: String },
    /// Open a shell on a host, or run a command there
    Sh { host: String, command: Vec<String> },
    /// Run the process that owns the hosts; `up` starts it
    #[command(hide = true)]
    Keep,
}

fn main() -> ExitCode {
    match run(Arguments::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("stack: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: Order) -> Result {
    match command {
        Order::Up => up(),
        Order::Keep => keep(),
        Order::Down => order("down"),
        Order::Status => order("status"),
        Order::Kill { host } => order(&format!("kill {host}")),
        Order::Stop { host } => order(&format!("stop {host}")),
        Order::Freeze { host } => order(&format!("freeze {host}")),
        Order::Cut { host } => order(&format!("cut {host}")),
        Order::Heal { host } => order(&format!("heal {host}")),
        Order::Sh { host, command } => shell(&ask(&format!("leader {host}"))?, &command),
    }
}

fn socket() -> PathBuf {
    std::env::temp_dir().join("vipd-stack.sock")
}

/// Sends an order, and prints the answer.
fn order(order: &str) -> Result {
    print!("{}", ask(order)?);
    Ok(())
}

/// Sends an order to the process that owns the hosts.
fn ask(order: &str) -> Result<String> {
    let mut stream = UnixStream::connect(socket())
        .map_err(Error::io("reach the hosts (`make stack` builds them)"))?;
    writeln!(stream, "{order}").map_err(Error::io("send the order"))?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).map_err(Error::io("read the answer"))?;
    match answer.strip_prefix("error: ") {
        Some(text) => Err(Error::Answer { what: order.to_owned(), text: text.trim().to_owned() }),
        None => Ok(answer),
    }
}

/// Starts the process that owns the hosts, and shows its output until they are ready.
fn up() -> Result {
    let program = std::env::current_exe().map_err(Error::io("find this program"))?;
    let mut keeper = Command::new(program)
        .arg("keep")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        // Ctrl-C ends this program, not the hosts.
        .process_group(0)
        .spawn()
        .map_err(Error::io("start the hosts"))?;
    let output = keeper.stdout.take().map(BufReader::new);
    for line in output.into_iter().flat_map(BufRead::lines).map_while(std::result::Result::ok) {
        if line == READY {
            println!("\n{}", ask("status")?.trim_end());
            println!("\n{USAGE}");
            return Ok(());
        }
        println!("{line}");
    }
    Err(Error::Answer { what: "the hosts".to_owned(), text: "they could not be built".to_owned() })
}

const READY: &str = "ready";
const USAGE: &str = "\
psql -h 192.168.34.85 -p 5000    from `stack sh mon1`: a write through the address
stack status                     show the status of vipd and Patroni
stack kill|stop|freeze|cut|heal HOST
stack down                       remove everything
(stack is target/debug/stack)";

/// Owns the hosts, and carries out one order after the other.
fn keep() -> Result {
    if UnixStream::connect(socket()).is_ok() {
        return Err(Error::Answer { what: "the hosts".into(), text: "they run already".into() });
    }
    println!("boot ten hosts");
    let mut stack = Stack::boot()?;
    stack.follow_page(|heading| println!("{heading}"))?;
    let _ = std::fs::remove_file(socket());
    let listener = UnixListener::bind(socket()).map_err(Error::io("listen"))?;
    println!("{READY}");
    for mut stream in listener.incoming().flatten() {
        let mut order = String::new();
        if BufReader::new(&stream).read_line(&mut order).is_err() {
            continue;
        }
        let order = order.trim();
        if order == "down" {
            drop(stack);
            let _ = std::fs::remove_file(socket());
            let _ = writeln!(stream, "everything is removed");
            return Ok(());
        }
        let answer = carry_out(&mut stack, order).unwrap_or_else(|e| format!("error: {e}\n"));
        // The client may not wait for the answer.
        let _ = stream.write_all(answer.as_bytes());
    }
    Ok(())
}

fn carry_out(stack: &mut Stack, order: &str) -> Result<String> {
    match order.split_once(' ') {
        None => Ok(stack.status()),
        Some(("leader", host)) => Ok(format!("{}\n", stack.leader(host)?)),
        Some((fault, host)) => {
            let fault = Fault::from_str(fault, true)
                .map_err(|text| Error::Answer { what: order.to_owned(), text })?;
            stack.fault(host, fault).map(|()| String::new())
        }
    }
}

fn shell(leader: &str, command: &[String]) -> Result {
    let mut enter = Command::new("nsenter");
    enter.args(["-a", "-t", leader.trim(), "--"]);
    match command {
        [] => enter.args(["/bin/bash", "-l"]),
        all => enter.args(["/bin/sh", "-c", &format!("cd /root; {}", all.join(" "))]),
    };
    Err(Error::io("enter the host")(enter.exec()))
}
