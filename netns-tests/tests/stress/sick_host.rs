//! Something on the host is slow or hangs, and vipd does not wait for it.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;

use netns_tests::peer::vipd::{Vipd, binary};
use netns_tests::three_nodes::GROUP;
use netns_tests::{Host, Lab, Result, Stamp, pause, wait_until};

use crate::common::{File, SECOND, VIP_NET, host};

fn file(keys: &str) -> String {
    File { nodes: &[("hap1", 132, 150)], routers: &[], addresses: &[VIP_NET], keys: keys.into() }
        .text()
}

fn serving(host: &Host, keys: &str) -> Result<Vipd> {
    let mut vipd = Vipd::start(host, &file(keys))?;
    vipd.wait_role(GROUP, "active", 30 * SECOND)?;
    Ok(vipd)
}

/// The mapped files of which a page would have to be read from the disk.
fn files_on_disk(pid: i32) -> Vec<String> {
    let all = fs::read_to_string(format!("/proc/{pid}/smaps")).expect("the mappings");

    let mut found = Vec::new();
    let (mut path, mut size) = (None, "");
    for line in all.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["Size:", kilobytes, _] => size = kilobytes,
            ["Rss:", kilobytes, _] if kilobytes != size => found.extend(path.map(str::to_owned)),
            [range, rights, .., last] if range.contains('-') => {
                path = Some(last).filter(|last| rights.starts_with('r') && last.starts_with('/'));
            }
            _ => {}
        }
    }
    found
}

#[test]
fn the_program_and_its_libraries_stay_in_memory() -> Result {
    let lab = Lab::new("resident")?;
    let vipd = serving(&host(&lab, "hap1", 132)?, "")?;

    let pid = vipd.process.pid();
    wait_until("no page on the disk", 30 * SECOND, || Ok(files_on_disk(pid).is_empty()))
        .inspect_err(|_| println!("{:?}", files_on_disk(pid)))?;
    Ok(())
}

#[test]
fn a_systemd_that_reads_no_messages_delays_nothing() -> Result {
    let lab = Lab::new("deaf-systemd")?;
    let host = host(&lab, "hap1", 132)?;
    let path = host.dir().join("notify");
    let _systemd = UnixDatagram::bind(&path).expect("a socket");

    // Its queue is full before vipd sends anything.
    loop {
        let other = UnixDatagram::unbound().expect("a socket");
        other.set_nonblocking(true).expect("a flag");
        if other.send_to(b"STATUS=", &path).is_err() {
            break;
        }
    }

    let env = [("NOTIFY_SOCKET", path.to_str().expect("a plain path"))];
    let mut vipd = Vipd::start_program(&binary("vipd")?, &host, &file(""), &[], &env)?;
    vipd.wait_role(GROUP, "active", 30 * SECOND)?;
    Ok(())
}

#[test]
fn systemd_hears_that_vipd_is_ready_also_after_a_slow_start() -> Result {
    let lab = Lab::new("slow-start")?;
    let host = host(&lab, "hap1", 132)?;
    let path = host.dir().join("notify");
    let systemd = UnixDatagram::bind(&path).expect("a socket");
    systemd.set_read_timeout(Some(30 * SECOND)).expect("a time limit");

    // Only the core thread makes this call.
    let slow = "strace -D -f -o /dev/null -e trace=mlockall -e inject=mlockall:delay_enter=3s";
    let script = format!("#!/bin/sh\nexec {slow} {} \"$@\"\n", binary("vipd")?.display());
    let program = host.write("slow-vipd", &script)?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("a program");

    let env = [("NOTIFY_SOCKET", path.to_str().expect("a plain path"))];
    let began = Stamp::now();
    let _vipd = Vipd::start_program(&program, &host, &file(""), &[], &env)?;

    let mut message = [0; 256];
    let length = systemd.recv(&mut message).expect("a message");
    let first = String::from_utf8_lossy(&message[..length]);
    assert!(first.starts_with("READY=1"), "{first}");
    assert!(Stamp::now() >= began + 3 * SECOND, "vipd was ready before its core thread");
    Ok(())
}

#[test]
fn a_holder_survives_300_000_routes_that_keep_changing() -> Result {
    let lab = Lab::new("full-table")?;
    let host = host(&lab, "hap1", 132)?;
    let routes = |verb: &str, count: u32, gateway: u32| {
        let mut all = String::new();
        for n in 0..count {
            let to = std::net::Ipv4Addr::from(0x0a00_0000 + n);
            let _ = writeln!(all, "route {verb} {to}/32 via 192.168.34.{gateway}");
        }
        all
    };
    host.ip(&routes("add", 300_000, 1))?;
    let mut vipd =
        serving(&host, "routes = [{ to = \"172.16.0.0/16\", via = \"192.168.34.1\" }]\n")?;

    let end = Stamp::now() + 20 * SECOND;
    for gateway in (2..4).cycle().take_while(|_| Stamp::now() < end) {
        host.ip(&routes("replace", 20, gateway))?;
        pause(SECOND / 10);
    }
    assert!(vipd.process.is_running(), "{}", vipd.process.log());

    // A slower machine needs so long for the routes that the kernel would kill a real-time thread.
    let pid = vipd.process.pid().to_string();
    let threads = host.run(&["ps", "-L", "-o", "comm=,cls=", "-p", &pid])?.stdout;
    let threads = String::from_utf8_lossy(&threads);
    let routing = threads.lines().find(|thread| thread.starts_with("vipd-routing"));
    assert!(routing.is_some_and(|thread| thread.ends_with("TS")), "{threads}");

    host.ip("route del 172.16.0.0/16\n")?;
    let is_back = || Ok(!host.run(&["ip", "route", "show", "172.16.0.0/16"])?.stdout.is_empty());
    wait_until("the restored route", 60 * SECOND, is_back).map(drop)
}
