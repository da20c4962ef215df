//! Plays the steps of a story, and writes down what happens.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use netns_tests::nspawn::Host as Machine;
use netns_tests::three_nodes::VIP;
use netns_tests::{Result, Stamp, pause};

use super::clients::{Crowd, Experience, PACE};
use super::files::{LOG, ProxyFile, TLS_PORT, first_ports};
use super::judge::{Episode, Reading, Record};
use super::stage::{Stage, VIP6, add_rule, first_file, nft, own_address};
use super::story::{Disturbance, Feature, Proxy, Target};

/// How long a disturbance lasts. vipd has 15 s, and a client that still waits at the end is served.
const DISTURBED_FOR: Duration = Duration::from_secs(32);
/// The time before the first step and after each repair.
const CALM_FOR: Duration = Duration::from_secs(8);
const STATUS_INTERVAL: Duration = Duration::from_secs(2);
/// The hierarchy of the processor controller, on a machine with control groups of version 1.
const OLD_CPU_GROUPS: &str = "/sys/fs/cgroup/cpu";

struct Play<'a> {
    stage: &'a Stage,
    files: Vec<ProxyFile>,
    experience: Arc<Mutex<Experience>>,
    /// The clients of each port.
    clients: BTreeMap<u16, Crowd>,
    /// Those that come with a disturbance.
    load: Option<Crowd>,
    /// Those that have left, and may still wait for an answer.
    gone: Vec<Crowd>,
    episodes: Vec<Episode>,
}

pub(super) fn play(stage: &Stage) -> Result<Record> {
    let mut play = Play {
        stage,
        files: (0..stage.story.hosts).map(|n| first_file(&stage.story, n)).collect(),
        experience: Arc::default(),
        clients: BTreeMap::new(),
        load: None,
        gone: Vec::new(),
        episodes: Vec::new(),
    };
    let began = Stamp::now();
    for port in first_ports(&stage.story) {
        play.send_clients(port);
    }

    let has_ended = AtomicBool::new(false);
    let (played, readings) = std::thread::scope(|scope| {
        let reader = scope.spawn(|| read_statuses(stage, &has_ended));
        let steps = scope.spawn(|| play.all_steps()).join();
        has_ended.store(true, Ordering::Relaxed);
        (steps, reader.join().expect("the statuses"))
    });
    played.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;

    let ended = Stamp::now();
    play.clients.values().for_each(Crowd::leave);
    play.clients.clear();
    play.gone.clear();

    let Experience { mut attempts, resets } =
        std::mem::take(&mut *play.experience.lock().expect("no client panics"));
    attempts.sort_by_key(|attempt| attempt.began);

    let taken = stage.watch.events().into_iter().filter(|event| event.added && event.ip == VIP);
    Ok(Record {
        time: began..ended,
        hosts: stage.story.hosts,
        attempts,
        resets,
        readings,
        holders: taken.map(|event| (event.at, stage.number_of(&event.host))).collect(),
        kills: stage.machines.iter().enumerate().flat_map(|(n, host)| kills(n, host)).collect(),
        episodes: play.episodes,
    })
}

fn read_statuses(stage: &Stage, has_ended: &AtomicBool) -> Vec<Reading> {
    let mut readings = Vec::new();
    while !has_ended.load(Ordering::Relaxed) {
        for (host, machine) in stage.machines.iter().enumerate() {
            readings.push(Reading {
                host,
                at: Stamp::now(),
                text: machine.sh("vipctl status || true"),
            });
        }
        pause(STATUS_INTERVAL);
    }
    readings
}

/// When vipd has killed the proxy of a host.
fn kills(host: usize, machine: &Machine) -> Vec<(Stamp, usize)> {
    let log = machine.sh("journalctl -u vipd -o short-unix | grep proxy-renewed || true");
    let time = |line: &str| line.split(' ').next()?.replace('.', "").parse::<u64>().ok();
    log.lines().filter_map(time).map(|micros| (Stamp::from_nanos(micros * 1000), host)).collect()
}

impl Play<'_> {
    fn all_steps(&mut self) -> Result {
        for &(disturbance, target) in &self.stage.story.steps {
            pause(CALM_FOR);
            let hosts = self.hosts_of(disturbance, target);
            let began = Stamp::now();

            // The load comes last: an unlimited proxy would pass it on, and take the whole machine.
            self.change_ports(disturbance, target);
            for &n in &hosts {
                self.disturb(disturbance, n)?;
            }
            self.send_load(disturbance);
            pause(DISTURBED_FOR);

            if let Some(load) = self.load.take() {
                load.leave();
                self.gone.push(load);
            }
            for &n in &hosts {
                self.repair(disturbance, n)?;
            }
            self.episodes.push(Episode { disturbance, hosts, time: began..Stamp::now() });
        }
        Ok(())
    }

    fn hosts_of(&self, disturbance: Disturbance, target: Target) -> Vec<usize> {
        let (holder, count) = (self.stage.holder(), self.stage.story.hosts);
        let backups_first = (1..=count).map(|step| (holder + step) % count);

        match (disturbance, target) {
            (Disturbance::Move | Disturbance::Prefer, _) => vec![(holder + 1) % count],
            (Disturbance::Load | Disturbance::Fill, _) | (_, Target::All) => {
                backups_first.collect()
            }
            (_, Target::Holder) => vec![holder],
            (_, Target::Backup) => vec![(holder + 1) % count],
        }
    }

    fn crowd(&self) -> Crowd {
        Crowd::new(&self.stage.client, &self.stage.protocol, &self.experience)
    }

    fn send_clients(&mut self, port: u16) {
        let story = &self.stage.story;
        let mut floating = vec![IpAddr::V4(VIP)];
        if story.has(Feature::TwoFamilies) {
            floating.push(VIP6.into());
        }

        let mut crowd = self.crowd();
        for ip in floating {
            crowd.keep_opening(SocketAddr::new(ip, port));
            for n in 0..story.hosts {
                crowd.keep_opening(SocketAddr::new(own_address(n, ip), port));
            }
        }
        crowd.keep_connections(3, (VIP, port).into(), "page", PACE);
        if story.is_web() {
            crowd.keep_connections(1, (VIP, port).into(), "slow", PACE / 50);
        }
        self.clients.insert(port, crowd);
    }

    fn send_load(&mut self, disturbance: Disturbance) {
        let story = &self.stage.story;
        let (count, page, gap) = if disturbance == Disturbance::Load {
            (300, "page", PACE / 50)
        } else if disturbance == Disturbance::Fill && story.is_web() {
            (50, "slow", PACE / 50)
        } else if disturbance == Disturbance::Fill {
            (40, "page", 4 * PACE)
        } else {
            (0, "", PACE)
        };
        let port = *self.clients.keys().next().expect("a port");
        let mut load = self.crowd();
        load.keep_connections(count, (VIP, port).into(), page, gap);
        self.load = Some(load);
    }

    fn change_ports(&mut self, disturbance: Disturbance, target: Target) {
        let port = first_ports(&self.stage.story)[0];

        // A site gives up a port that nobody uses any more.
        if (disturbance, target) == (Disturbance::GiveUpPort, Target::All) {
            let crowd = self.clients.remove(&port).expect("its clients");
            crowd.leave();
            self.gone.push(crowd);
        }
        if disturbance == Disturbance::AddPort {
            self.send_clients(self.added_port());
        }
    }

    fn added_port(&self) -> u16 {
        if self.stage.story.has(Feature::TlsOnly) { 80 } else { TLS_PORT }
    }

    fn disturb(&mut self, disturbance: Disturbance, n: usize) -> Result {
        let Stage { story, machines, hosts, backend, .. } = self.stage;
        let (unit, first_port) = (story.proxy.unit(), first_ports(story)[0]);
        let is_nginx = story.proxy == Proxy::Nginx;

        // The proxy may still suffer from the step before, so its commands may fail.
        let run = |command: &str| drop(machines[n].sh(&format!("({command}) || true")));
        match disturbance {
            Disturbance::Load => self.limit_processor(n),
            Disturbance::Fill => {}
            Disturbance::Reload => self.reload(n),
            Disturbance::SlowReload => {
                add_rule(backend, &format!("dns{n}"), "udp dport 53 drop")?;
                self.files[n].extra = if is_nginx {
                    "upstream other { server other.test; }"
                } else {
                    "<VirtualHost other.test:81>\n</VirtualHost>\n<VirtualHost third.test:81>\n</VirtualHost>"
                };
                self.reload(n);
            }
            Disturbance::Restart => run(&format!("systemctl restart --no-block {unit}")),
            Disturbance::OwnReload => {
                run(if is_nginx { "nginx -s reload" } else { "apachectl -k graceful" });
            }
            Disturbance::StallLog => {
                run(&format!("systemctl kill -s STOP log; timeout 0.2 cat /dev/zero >{LOG}"));
            }
            Disturbance::Crash => run(&format!("systemctl kill -s KILL {unit}")),
            Disturbance::CrashWithBrokenFile => {
                self.files[n].extra = "no such directive;";
                self.write_file(n);
                run(&format!("systemctl kill -s KILL {unit}"));
            }
            Disturbance::Hang => run(&format!("systemctl kill -s STOP {unit}")),
            Disturbance::HangWorkers => {
                let workers = if is_nginx { "-f 'worker process'" } else { "" };
                run(&format!("pkill -STOP -P $(systemctl show -P MainPID {unit}) {workers}"));
            }
            Disturbance::LoseApplication => {
                let rule = format!("ip saddr {} tcp dport 8000 drop", own_address(n, VIP.into()));
                add_rule(backend, &format!("lost{n}"), &rule)?;
            }
            Disturbance::AddPort => {
                let port = self.added_port();
                self.files[n].ports.push(port);
                self.reload(n);
            }
            Disturbance::ClosePort => {
                let rule = format!("iifname eth0 tcp dport {first_port} ct state new drop");
                add_rule(&hosts[n], "closed", &rule)?;
            }
            Disturbance::GiveUpPort => {
                self.files[n].ports.retain(|port| *port != first_port);
                self.reload(n);
            }
            Disturbance::GiveUpFamily => {
                self.files[n].has_ipv6 = false;
                self.reload(n);
            }
            Disturbance::Move => {
                run(&format!("vipctl move lb {} >/dev/null 2>&1 &", hosts[n].name()));
            }
            Disturbance::Prefer => {
                let keys = format!("priorities = {{ {} = 200 }}\\npreempt = true", hosts[n].name());
                machines[n].sh(&format!(
                    "sed '/^addresses/a{keys}' /etc/vipd/vipd.toml >/root/new.toml
                     vipctl apply --yes /root/new.toml"
                ));
            }
        }
        Ok(())
    }

    /// Ends a disturbance. Those of ports, and the administrator's decisions, last.
    #[allow(clippy::wildcard_enum_match_arm, reason = "the others need no repair")]
    fn repair(&mut self, disturbance: Disturbance, n: usize) -> Result {
        let Stage { story, machines, hosts, backend, .. } = self.stage;
        let unit = story.proxy.unit();

        match disturbance {
            Disturbance::Load => self.free_processor(n),
            Disturbance::SlowReload | Disturbance::CrashWithBrokenFile => {
                self.files[n].extra = "";
                self.write_file(n);
            }
            Disturbance::StallLog => drop(machines[n].sh("systemctl kill -s CONT log")),
            Disturbance::Hang | Disturbance::HangWorkers => {
                machines[n].sh(&format!("systemctl kill -s CONT {unit} || true"));
            }
            Disturbance::LoseApplication => nft(backend, &format!("delete table inet lost{n}"))?,
            Disturbance::ClosePort => nft(&hosts[n], "delete table inet closed")?,
            Disturbance::GiveUpFamily => {
                self.files[n].has_ipv6 = true;
                self.reload(n);
            }
            _ => {}
        }
        Ok(())
    }

    fn write_file(&self, n: usize) {
        let Stage { story, machines, .. } = self.stage;
        let text = self.files[n].text(story);
        machines[n].write(story.proxy.path(), text.as_bytes(), 0o644).expect("the proxy's file");
    }

    fn reload(&self, n: usize) {
        self.write_file(n);
        let unit = self.stage.story.proxy.unit();
        self.stage.machines[n].sh(&format!("systemctl reload --no-block {unit} || true"));
    }

    /// Leaves the proxy a hundredth of a processor.
    fn limit_processor(&self, n: usize) {
        let (machine, unit) = (&self.stage.machines[n], self.stage.story.proxy.unit());
        if !Path::new(OLD_CPU_GROUPS).exists() {
            machine.sh(&format!("systemctl set-property --runtime {unit} CPUQuota=1%"));
            return;
        }

        // The systemd of a container gets no controller of version 1.
        let group = self.cpu_group(n);
        fs::create_dir(&group).expect("a control group");
        fs::write(group.join("cpu.cfs_quota_us"), "1000").expect("a quota");
        let of_unit = format!("/sys/fs/cgroup/unified/system.slice/{unit}.service");
        move_processes(&machine.path(&of_unit), &group);
    }

    fn free_processor(&self, n: usize) {
        let (machine, unit) = (&self.stage.machines[n], self.stage.story.proxy.unit());
        if !Path::new(OLD_CPU_GROUPS).exists() {
            machine.sh(&format!("systemctl set-property --runtime {unit} CPUQuota="));
            return;
        }

        let group = self.cpu_group(n);
        fs::write(group.join("cpu.cfs_quota_us"), "-1").expect("no quota");
        move_processes(&group, Path::new(OLD_CPU_GROUPS));
        let _ = fs::remove_dir(group);
    }

    fn cpu_group(&self, n: usize) -> PathBuf {
        Path::new(OLD_CPU_GROUPS).join(format!("{}-{n}", self.stage.lab.prefix()))
    }
}

fn move_processes(from: &Path, to: &Path) {
    for pid in fs::read_to_string(from.join("cgroup.procs")).unwrap_or_default().lines() {
        // The process may have ended.
        let _ = fs::write(to.join("cgroup.procs"), pid);
    }
}
