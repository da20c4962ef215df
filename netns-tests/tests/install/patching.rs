//! The playbook `patch.yml` reboots a pair whose hosts do not come back as they were. A client judges it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use netns_tests::cluster::printed;
use netns_tests::guide::{self, document};
use netns_tests::nspawn::{Host as Machine, Rootfs};
use netns_tests::{Error, Host, Lab, Result, http, pause, side_by_side, wait_until};

use super::unfriendly;
use crate::common::{MS, VIP};

/// The play begins with this host.
const WEB1: usize = 0;
const WEB2: usize = 1;
const TIMEOUT: Duration = Duration::from_mins(1);
const PLAY_TIMEOUT: Duration = Duration::from_mins(4);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Where the controller writes the exit status of the play.
const PLAY_RESULT: &str = "/root/result";

/// Port 80 stays open only until the firewall is loaded again.
const UNSAVED_RULE: &str = "ufw allow 22/tcp; ufw delete allow 22,80/tcp
    iptables -I ufw-user-input -p tcp --dport 80 -j ACCEPT";

/// HAProxy with Debian's admin socket, and an application that needs 25 s from its second start on.
const SLOW_APPLICATION: &str = "systemctl disable --now nginx
cat >/etc/systemd/system/application.service <<END
[Service]
ExecStart=sh -c 'test ! -e /slow || sleep 25; exec python3 -m http.server -d /var/www/html 8000'
[Install]
WantedBy=multi-user.target
END
systemctl enable --now application
until ss -ltn | grep -q :8000; do sleep 0.1; done; touch /slow
printf 'listen site\n bind :80\n server local 127.0.0.1:8000 check\n' >>/etc/haproxy/haproxy.cfg
systemctl enable --now haproxy";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Preference {
    /// The file of `vipctl init`. web1 is the backup.
    None,
    /// web1 holds the address, and takes it back with `preempt`.
    Web1,
}

/// Two web servers, and the administrator's machine, which is also the client.
struct Pair {
    machines: Vec<Machine>,
    controller: Machine,
    hosts: Vec<Host>,
    client: Host,
    _lab: Lab,
}

/// What has happened during a play.
struct Play {
    is_green: bool,
    output: String,
    /// The hosts that were rebooted, in their order.
    reboots: Vec<usize>,
    failed_requests: Vec<Error>,
}

impl Pair {
    /// Each host first runs its script of `setups`.
    fn start(label: &str, setups: [&str; 2], preference: Preference) -> Result<Self> {
        Self::start_from(&unfriendly::root(), label, setups, preference)
    }

    fn start_from(
        rootfs: &Rootfs,
        label: &str,
        setups: [&str; 2],
        preference: Preference,
    ) -> Result<Self> {
        let lab = Lab::new(label)?;
        let package = guide::package(lab.dir());
        let hosts = vec![
            lab.host("web1", &["192.168.34.132/24"])?,
            lab.host("web2", &["192.168.34.133/24"])?,
        ];
        let client = lab.host("client", &["192.168.34.10/24"])?;

        let machines = side_by_side(hosts.iter().zip(setups), |(host, setup)| {
            let machine = unfriendly::boot(rootfs, host, &package);
            unfriendly::allow_root_ssh(&machine);
            machine.sh("dpkg -i /home/admin/*.deb; ufw allow 8112; ufw allow to 224.0.0.18");
            // The hosts reach no mirror, so their upgrade finds nothing to do.
            machine.sh(": >/etc/apt/sources.list");
            machine.sh(setup);
            machine
        });
        let netns = format!("/run/netns/{}", client.namespace());
        let controller = Machine::boot_from(rootfs, client.name(), Some(&netns)).expect("a host");
        unfriendly::allow_root_ssh(&controller);

        let pair = Self { machines, controller, hosts, client, _lab: lab };
        pair.start_vipd(preference)?;
        Ok(pair)
    }

    fn start_vipd(&self, preference: Preference) -> Result {
        let first = &self.machines[WEB1];
        first.sh(&format!("vipctl init --address {VIP} web2=192.168.34.133"));
        if preference == Preference::Web1 {
            let keys = r"priorities = { web1 = 200 }\npreempt = true";
            first.sh(&format!("sed -i '/^addresses/a{keys}' /etc/vipd/vipd.toml"));
        }
        for (file, mode) in [("/etc/vipd/vipd.toml", 0o644), ("/etc/vipd/secret", 0o600)] {
            self.machines[WEB2].copy_in(&first.path(file), file, mode).expect("a copy of the file");
        }

        for command in ["systemctl enable --now vipd", "vipctl wait"] {
            for machine in &self.machines {
                machine.sh(command);
            }
        }
        match preference {
            Preference::Web1 => self.wait_served_by(WEB1),
            Preference::None => {
                first.sh("vipctl move lb web2");
                self.wait_served_by(WEB2)
            }
        }
    }

    fn wait_served_by(&self, host: usize) -> Result {
        let name = self.hosts[host].name();
        let is_served = || Ok(request(&self.client)? == name);
        wait_until(&format!("an answer by {name}"), TIMEOUT, is_served).map(drop)
    }

    /// Runs a playbook while the client sends requests.
    fn play(&mut self, playbook: &str) -> Result<Play> {
        let (client, has_ended) = (self.client.clone(), AtomicBool::new(false));
        let keep_asking = || {
            let mut failed = Vec::new();
            while !has_ended.load(Ordering::Relaxed) {
                failed.extend(request(&client).err());
                pause(100 * MS);
            }
            failed
        };

        let (reboots, failed_requests) = std::thread::scope(|scope| {
            let asker = scope.spawn(keep_asking);
            let reboots = scope.spawn(|| self.run_playbook(playbook)).join();
            has_ended.store(true, Ordering::Relaxed);
            (reboots, asker.join().expect("the client"))
        });
        let reboots = reboots.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;

        let output = self.controller.sh("cat /root/output");
        println!("{output}");
        let is_green = self.controller.sh(&format!("cat {PLAY_RESULT}")) == "0";
        Ok(Play { is_green, output, reboots, failed_requests })
    }

    /// Boots each host that goes down until the play has ended, and returns those hosts.
    fn run_playbook(&mut self, playbook: &str) -> Result<Vec<usize>> {
        let inventory = document("conf/ansible/inventory.ini");
        for (path, text) in [("/root/patch.yml", playbook), ("/root/inventory.ini", &inventory)] {
            self.controller.write(path, text.as_bytes(), 0o644).expect("a file");
        }
        // ssh tries every second, so the play goes on as early as it can.
        self.controller.sh(&format!(
            "systemd-run --uid root -E LC_ALL=C.UTF-8 --working-directory /root sh -c \
             'ansible-playbook -i inventory.ini patch.yml \
             --ssh-common-args=-oConnectionAttempts=60 >output 2>&1; echo $? >ended; mv ended {PLAY_RESULT}'"
        ));

        let mut reboots = Vec::new();
        wait_until("the end of the play", PLAY_TIMEOUT, || {
            for (n, machine) in self.machines.iter_mut().enumerate() {
                if machine.is_down() {
                    // The network namespace outlives the machine, and would keep its rules.
                    self.hosts[n].flush_firewall()?;
                    machine.power_on().expect("a boot");
                    reboots.push(n);
                }
            }
            Ok(self.controller.path(PLAY_RESULT).exists())
        })?;
        Ok(reboots)
    }
}

impl Play {
    fn assert_all_were_served(&self) {
        let (count, first) = (self.failed_requests.len(), self.failed_requests.first());
        assert_eq!(count, 0, "requests have failed, the first with {first:?}");
    }
}

/// The name of the host that answers.
fn request(client: &Host) -> Result<String> {
    http::get(client, (VIP, 80).into(), REQUEST_TIMEOUT)
}

fn unsaved_rule_stops_the_play(preference: Preference) -> Result {
    let mut pair = Pair::start("unsaved", [UNSAVED_RULE, "true"], preference)?;

    // The play would otherwise take two minutes to give up.
    let impatient = "command: vipctl wait --timeout 40s";
    let playbook = document("conf/ansible/patch.yml").replace("command: vipctl wait", impatient);
    let play = pair.play(&playbook)?;

    assert_eq!(play.reboots, [WEB1], "only the host with the unsaved rule is rebooted");
    play.assert_all_were_served();
    assert!(!play.is_green && play.output.contains("port 80"), "the play names the port");
    assert_eq!(request(&pair.client)?, "web2");

    pair.machines[WEB1].sh("ufw allow 80/tcp");
    let waited = pair.machines[WEB2].run(["vipctl", "wait"]).expect("vipctl");
    assert!(waited.status.success(), "after the repair: {}", printed(&waited));
    Ok(())
}

fn slow_application_delays_the_play(preference: Preference) -> Result {
    let mut pair = Pair::start("slow-app", [SLOW_APPLICATION; 2], preference)?;

    let play = pair.play(&document("conf/ansible/patch.yml"))?;

    play.assert_all_were_served();
    assert!(play.is_green);
    assert_eq!(play.reboots, [WEB1, WEB2]);
    for machine in &pair.machines {
        let is_running = machine.sh("ss -Hltn sport = :8000").contains("LISTEN");
        assert!(is_running, "the play has not waited for the application of {}", machine.name());
    }

    assert_eq!(request(&pair.client)?, "web1");
    Ok(())
}

#[test]
fn an_unsaved_firewall_rule_of_the_backup_stops_the_play() -> Result {
    unsaved_rule_stops_the_play(Preference::None)
}

#[test]
fn an_unsaved_firewall_rule_of_the_preferred_host_stops_the_play() -> Result {
    unsaved_rule_stops_the_play(Preference::Web1)
}

#[test]
fn a_slow_application_only_delays_the_play() -> Result {
    slow_application_delays_the_play(Preference::None)
}

#[test]
fn a_slow_application_of_the_preferred_host_only_delays_the_play() -> Result {
    slow_application_delays_the_play(Preference::Web1)
}

#[test]
fn the_play_works_with_the_ansible_of_debian_13() -> Result {
    let rootfs = unfriendly::root_of_debian_13();
    let mut pair = Pair::start_from(&rootfs, "patch-13", ["true"; 2], Preference::None)?;

    let play = pair.play(&document("conf/ansible/patch.yml"))?;

    play.assert_all_were_served();
    assert!(play.is_green);
    assert_eq!(play.reboots, [WEB1, WEB2]);
    Ok(())
}
