//! The commands of the manual, run on three new hosts with a real systemd, which serve an address in
//! the end.
//!
//! Needs root, `debootstrap` and `systemd-nspawn`, and `vipd` built in the profile of
//! the test.

use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use netns_tests::guide::{self, block, blocks, document};
use netns_tests::nspawn::{self, Host as Machine};
use netns_tests::three_nodes::KEY;
use netns_tests::{Host, HttpProbe, Lab, Result, Stamp, Watch, http, wait_until};
use nix::sys::signal::kill;

const VIP: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 85);
const PORT: u16 = 5000;
const SECOND: Duration = Duration::from_secs(1);
/// Long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(40);
const FILE: &str = "/etc/vipd/vipd.toml";

/// Three load balancers with Debian's HAProxy, and a client.
struct Scene {
    machines: Vec<Machine>,
    client: Host,
    watch: Watch,
    package: PathBuf,
    _lab: Lab,
}

impl Scene {
    fn new(label: &str) -> Result<Self> {
        let lab = Lab::new(label)?;
        let watch = Watch::new();
        let mut hosts = Vec::new();
        for n in 1..=3 {
            let host = lab.host(&format!("hap{n}"), &[&format!("192.168.34.{}/24", 131 + n)])?;
            watch.follow(&host)?;
            hosts.push(host);
        }
        let client = lab.host("client", &["192.168.34.10/24"])?;
        // In parallel, because most of a boot is waiting.
        let machines = std::thread::scope(|scope| {
            let boots: Vec<_> = hosts.iter().map(|host| scope.spawn(|| new_host(host))).collect();
            boots.into_iter().map(|boot| boot.join().expect("a host")).collect()
        });
        let package = guide::package(lab.dir());
        Ok(Self { machines, client, watch, package, _lab: lab })
    }

    /// Runs the commands of a block, each of which must succeed. Returns their output.
    fn run_block(&self, n: usize, commands: &str) -> String {
        let lines = commands.lines().map(|line| {
            line.strip_prefix("# ").or_else(|| line.strip_prefix("$ sudo ")).expect("a prompt")
        });
        lines.map(|line| self.run_line(n, line)).collect()
    }

    fn run_line(&self, n: usize, line: &str) -> String {
        let machine = &self.machines[n];
        println!("{}# {line}", machine.name());
        let words: Vec<_> = line.split(' ').collect();
        let printed = match words.as_slice() {
            ["make", "install"] => guide::install(machine),
            // The package was made for this test, and `dpkg` needs no package server.
            ["apt", "install", package] => {
                let package = package.trim_start_matches("./");
                assert_eq!(self.package.file_name().unwrap_or_default(), package);
                let copied = machine.copy_in(&self.package, "/root/vipd.deb", 0o644);
                copied.unwrap_or_else(|e| panic!("{e}"));
                machine.sh("dpkg -i /root/vipd.deb")
            }
            // As scp does it for root.
            ["scp", files @ .., to] => {
                let (name, dir) = to.split_once(':').expect("HOST:DIRECTORY/");
                let other = self.machines.iter().find(|m| m.name() == name).expect("a host");
                for file in files {
                    let (from, (_, name)) =
                        (machine.path(file), file.rsplit_once('/').expect("a path"));
                    let mode = from.metadata().expect("a file").permissions().mode() & 0o755;
                    let copied = other.copy_in(&from, &format!("{dir}{name}"), mode);
                    copied.unwrap_or_else(|e| panic!("{e}"));
                }
                String::new()
            }
            _ => machine.sh(line),
        };
        println!("{printed}");
        printed
    }

    /// Writes the configuration of the hosts `on`.
    fn write(&self, on: &[usize], config: &str) {
        let config = with_web_server(config);
        for n in on {
            let written = self.machines[*n].write(FILE, config.as_bytes(), 0o644);
            written.unwrap_or_else(|e| panic!("{e}"));
        }
    }

    /// Waits until one of `hosts` answers a client through the address, and no other host has it.
    fn served_by(&self, hosts: &[&str]) -> Result<String> {
        let vip = IpAddr::V4(VIP);
        let mut by = String::new();
        wait_until(&format!("an answer by one of {hosts:?}"), TIMEOUT, || {
            by = http::get(&self.client, (vip, PORT).into(), SECOND)?;
            Ok(hosts.contains(&&*by) && self.watch.holders_now(vip).into_iter().eq([by.clone()]))
        })
        .inspect_err(|_| self.print_logs())?;
        Ok(by)
    }

    /// Waits until vipd on a host reports no condition.
    fn wait_well(&self, n: usize) -> Result {
        let count =
            "vipctl status --json | tr -d ' \\n' | grep -o '\"severity\":\"[a-z]*\"' | wc -l";
        wait_until(
            "a status without conditions",
            TIMEOUT,
            || Ok(self.machines[n].sh(count) == "0"),
        )
        .inspect_err(|_| self.print_logs())?;
        Ok(())
    }

    fn print_logs(&self) {
        for machine in &self.machines {
            let printed = machine
                .sh("vipctl status || true; ip -br address; journalctl -u vipd --no-pager | \
                 tail -40");
            println!("--- {}\n{printed}", machine.name());
        }
    }
}

/// The HAProxy of this test answers by itself, as a web server.
fn with_web_server(config: &str) -> String {
    let http = format!("http = \"http://127.0.0.1:{PORT}/\"");
    config.replace("postgresql = \"127.0.0.1:5000\"", &http)
}

/// A host before vipd is installed: HAProxy runs, and answers with the name of the host.
fn new_host(host: &Host) -> Machine {
    let netns = format!("/run/netns/{}", host.namespace());
    let machine = Machine::boot(host.name(), Some(&netns)).unwrap_or_else(|e| panic!("{e}"));
    let frontend = format!(
        "\nfrontend front\n    bind :{PORT}\n    \
         http-request return status 200 hdr x-proxy {}\n",
        host.name()
    );
    machine.write("/tmp/front", frontend.as_bytes(), 0o644).unwrap_or_else(|e| panic!("{e}"));
    machine.sh("cat /tmp/front >>/etc/haproxy/haproxy.cfg; systemctl restart haproxy");
    machine
}

#[test]
fn the_commands_of_the_guide_make_three_new_hosts_serve_an_address() -> Result {
    let scene = Scene::new("readme")?;
    let page = document("docs/guides/hosts.md").replace("web", "hap");
    for (info, text) in blocks(&page, "## Set up a cluster without tokens") {
        let on: Vec<_> = match &*info {
            "console each" => (0..3).collect(),
            "console hap1" => vec![0],
            _ => panic!("on which host? {info}"),
        };
        // The status is good when the page shows it.
        if text.contains("vipctl status") {
            scene.served_by(&["hap1", "hap2", "hap3"])?;
            (0..3).try_for_each(|n| scene.wait_well(n))?;
        }
        for n in on {
            let printed = scene.run_block(n, &text);
            let is_fine = !printed.contains("warning") && !printed.contains("error");
            assert!(is_fine || !text.contains("vipctl check"), "{printed}");
        }
    }
    // A key that only root can read is used, and stays as it is.
    let first = &scene.machines[0];
    first.sh("chown root:root /etc/vipd/secret; systemctl restart vipd");
    // The run that ends can read it, too, and so prepares for the next one.
    wait_until("a restart that keeps the addresses", 10 * SECOND, || {
        Ok(first.sh("journalctl -u vipd").contains("vipd ends for a restart"))
    })?;
    assert!(!first.sh("journalctl -u vipd").contains("instead of keeping them"));
    first.sh("vipctl keygen /etc/vipd/secret --add; systemctl reload vipd");
    first.sh("sed -i 1d /etc/vipd/secret; vipctl reload");
    scene.wait_well(0)?;
    assert_eq!(first.sh("stat -c '%U:%G %a' /etc/vipd/secret"), "root:root 600");
    // A mistake in it is not blamed on its mode.
    first.sh("echo oops >>/etc/vipd/secret");
    for command in ["reload", "check", "doctor"] {
        let text = first.sh(&format!("! vipctl {command} 2>&1"));
        assert!(text.contains(": line ") && !text.contains("chgrp"), "{command}: {text}");
    }
    first.sh("sed -i /oops/d /etc/vipd/secret; vipctl reload");
    // In another directory, it is found before it matters.
    first.sh("install -m 600 /etc/vipd/secret /etc/key");
    first.sh(&format!("sed s,/etc/vipd/secret,/etc/key, {FILE} >/etc/other.toml"));
    for command in ["check", "doctor"] {
        let seen = first.run(["/usr/bin/vipctl", command, "/etc/other.toml"]);
        let seen = seen.unwrap_or_else(|e| panic!("{e}"));
        let text = String::from_utf8_lossy(&seen.stdout);
        assert!(
            !seen.status.success() && text.contains("chgrp vipd /etc/key"),
            "{command}: {text}"
        );
    }
    // vipd may use the admin socket of Debian's HAProxy after the command in the documents.
    first.sh(&format!("grep -x 'haproxy = \"/run/haproxy/admin.sock\"' {FILE}"));
    let second = &scene.machines[1];
    // As if HAProxy had been installed after vipd.
    second.sh("gpasswd --delete vipd haproxy");
    let seen = second.run(["/usr/bin/vipctl", "doctor"]).unwrap_or_else(|e| panic!("{e}"));
    assert!(!seen.status.success(), "{}", String::from_utf8_lossy(&seen.stdout));
    scene.run_block(
        1,
        &block(&blocks(&document("docs/guides/proxies.md"), "## Proxy care"), "console"),
    );
    // A shutdown stops HAProxy together with vipd, which is no failure of HAProxy.
    let _ = first.run(["/usr/bin/systemctl", "poweroff"]);
    let is_off = nspawn::wait_for(|| kill(first.leader(), None).is_err());
    let failures = std::fs::read_to_string(first.on_disk("/var/lib/vipd/failures"));
    assert!(
        is_off && !failures.as_deref().unwrap_or_default().contains("postgres"),
        "{failures:?}"
    );
    Ok(())
}

#[test]
fn reloads_of_haproxy_move_nothing_with_the_documented_check_of_its_socket() -> Result {
    let scene = Scene::new("haproxy")?;
    let care = blocks(&document("docs/guides/proxies.md"), "## Proxy care");
    scene.write(&[0, 1, 2], &(document("conf/minimal.toml") + &block(&care, "toml")));
    for machine in &scene.machines {
        let installed = machine.install(&nspawn::SERVICE).and_then(|()| machine.install_programs());
        installed.unwrap_or_else(|e| panic!("{e}"));
        // After each reload, HAProxy has not checked these servers for a while.
        machine.sh(&format!(
            "printf 'backend back\n server a 127.0.0.1:{PORT} check\n server b 127.0.0.2:{PORT} check\n' \
             >>/etc/haproxy/haproxy.cfg; systemctl restart haproxy
             systemd-sysusers; usermod -a -G haproxy vipd; systemctl daemon-reload
             umask 077; echo {KEY} >/etc/vipd/secret; chown vipd /etc/vipd/secret; systemctl enable --now vipd"
        ));
    }
    (0..3).try_for_each(|n| scene.wait_well(n))?;
    let holder = scene.served_by(&["hap1", "hap2", "hap3"])?;
    let pids = || -> Vec<_> {
        scene.machines.iter().map(|m| m.sh("systemctl show -P MainPID haproxy")).collect()
    };
    let before = pids();
    let probe = HttpProbe::start(&scene.client, (VIP, PORT).into(), SECOND / 40, 2 * SECOND)?;
    // More often than `migration-threshold`.
    for _ in 0..4 {
        (0..3).for_each(|n| drop(scene.run_line(n, "systemctl reload haproxy")));
        probe.wait_answer(Stamp::now() + 3 * SECOND, TIMEOUT)?;
    }
    let seen = probe.timeline();
    println!("{} of {} requests lost", seen.lost(), seen.asked);
    // The last request may still be on its way.
    assert!(seen.lost() <= 1 && seen.holders().len() == 1, "{:?}", seen.holders());
    assert_eq!(pids(), before, "HAProxy was restarted");
    scene.served_by(&[&holder]).map(drop)
}
