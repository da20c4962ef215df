//! The guides for containers, typed on three hosts with real engines.

mod kubeadm;
mod standalone;

use std::path::Path;
use std::time::Duration;

use netns_tests::container::build_image;
use netns_tests::guide::{all_blocks, block, document};
use netns_tests::nspawn::{Host as Machine, Rootfs};
use netns_tests::three_nodes::{Kind, ThreeNodes};
use netns_tests::{HttpProbe, Result, Stamp, http, side_by_side, wait_until};
use vipd::cli::VERSION;

use crate::common::{MS, SECOND, VIP};

const LIMIT: Duration = Duration::from_secs(40);
/// The name under which the tests upgrade to the same image.
const NEXT_IMAGE: &str = "localhost/vipd:next";
/// Prints the process ID of the daemon on its host.
const DAEMON: &str = "pgrep --newest --uid 8112 --exact vipd";

/// Hosts with HAProxy, and with the image and the shipped files in root's home directory.
struct Site {
    machines: Vec<Machine>,
    nodes: ThreeNodes,
}

impl Site {
    fn boot(label: &str) -> Result<Self> {
        let rootfs = Rootfs::ensure_engines().expect("a root file system");
        let nodes = ThreeNodes::new(label, Kind::Lease)?;
        let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../conf/container");
        let mut files = vec![build_image(nodes.lab.dir())?];
        files.extend(["compose.yaml", "pod.yaml", "vipd.container"].map(|name| shipped.join(name)));
        let mut machines = Vec::new();
        for host in &nodes.hosts {
            let netns = format!("/run/netns/{}", host.namespace());
            let machine = Machine::boot_from(&rootfs, host.name(), Some(&netns)).expect("a host");
            for file in &files {
                let copy = format!("/root/{}", file.file_name().unwrap_or_default().display());
                machine.copy_in(file, &copy, 0o644).expect("a copy of the file");
            }
            machine.sh(": >/etc/resolv.conf");
            machine.sh("for n in 1 2 3; do echo 192.168.34.$((131 + n)) hap$n; done >>/etc/hosts");
            machines.push(machine);
        }
        Ok(Self { machines, nodes })
    }

    /// Runs commands on a host, line by line, and returns their output.
    fn run(&self, n: usize, commands: &str) -> String {
        let mut output = String::new();
        for line in commands.lines() {
            let command = line.trim_start_matches(['$', ' ']).replace("sudo ", "");
            let printed = self.machines[n].sh(&as_root(&command));
            println!("{}# {command}\n{printed}", self.machines[n].name());
            output += &printed;
        }
        output
    }

    /// A step of the guide that edits the file, with an editor that appends the lines of that step.
    fn edit_command(&self, n: usize, name: &str) -> String {
        let lines =
            block(&all_blocks(&document("docs/guides/containers.md")), &format!("toml {name}"));
        self.machines[n].write("/etc/vipd/lines", lines.as_bytes(), 0o600).expect("a file");

        let unattended = r#"env EDITOR="sed -i '\$r /etc/vipd/lines'" vipctl edit --yes"#;
        commands("containers.md", name).replace(" -it", "").replace("vipctl edit", unattended)
    }

    fn run_on_each(&self, commands: &str) {
        side_by_side(0..self.machines.len(), |n| self.run(n, commands));
    }

    /// Repeats a command on a host until it succeeds.
    fn wait_for(&self, n: usize, command: &str) {
        println!("{}: waiting for {command}", self.machines[n].name());
        self.machines[n].sh(&as_root(&format!("until {command}; do sleep 1; done")));
    }

    /// Waits until only one host has the address, and both the client and all hosts reach it.
    fn holder(&self) -> Result<usize> {
        let mut holder = 0;
        wait_until("a holder that everybody reaches", LIMIT, || {
            let [only] = self.nodes.holders()?[..] else { return Ok(false) };
            holder = only;
            for client in self.nodes.hosts.iter().chain([&self.nodes.client]) {
                if http::get(client, (VIP, 80).into(), SECOND)? != self.machines[only].name() {
                    return Ok(false);
                }
            }
            Ok(true)
        })?;
        Ok(holder)
    }

    fn probe(&self) -> Result<HttpProbe> {
        HttpProbe::start(&self.nodes.client, (VIP, 80).into(), 20 * MS, SECOND)
    }

    /// Freezes the daemon of a host, and waits until it is killed.
    fn hang(&self, n: usize) {
        let pid = self.run(n, DAEMON);
        self.run(n, &format!("kill -STOP {pid}"));
        self.wait_for(n, &format!("! test -e /proc/{pid}"));
    }

    /// Checks the archive of `vipctl report` on the holder.
    fn assert_report(&self, holder: usize, logged: &str) {
        let machine = &self.machines[holder];
        let read =
            |name| machine.sh(&format!("tar -xOf /var/lib/vipd/*.gz --wildcards '*/{name}'"));
        assert!(read("addresses.txt").contains(&format!(" {VIP}/")));
        assert!(read("rules.txt").contains("lookup main"));
        assert!(read("neighbours.txt").contains("lladdr"));
        assert!(read("sockets.txt").contains(":8112"));
        assert!(read("journal.txt").contains(logged));
        let doctor = read("doctor.txt");
        println!("{doctor}");
        assert!(doctor.contains("ok ") && !doctor.contains("ERROR"));
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let logs = "ip -br address; journalctl --no-pager -n 40; \
                    tail -n 40 /var/lib/docker/containers/*/*.log /var/log/pods/*vipd*/*/*";
        for machine in &self.machines {
            if let Ok(output) = machine.run(["sh", "-c", logs]) {
                println!("--- {}\n{}", machine.name(), String::from_utf8_lossy(&output.stdout));
            }
        }
    }
}

fn as_root(command: &str) -> String {
    format!("exec 2>&1; export HOME=/root KUBECONFIG=/etc/kubernetes/admin.conf; cd; {command}")
}

fn image() -> String {
    format!("localhost/vipd:{VERSION}")
}

/// The commands that a guide has under this name.
fn commands(guide: &str, name: &str) -> String {
    block(&all_blocks(&document(&format!("docs/guides/{guide}"))), &format!("console {name}"))
}

/// Waits for an answer, and prints and returns the longest time without one.
fn gap(what: &str, probe: HttpProbe) -> Result<Duration> {
    probe.wait_answer(Stamp::now(), LIMIT)?;
    let gap = probe.timeline().longest_gap().length();
    drop(probe);
    println!("gap of the client, {what}: {} ms", gap.as_millis());
    Ok(gap)
}
