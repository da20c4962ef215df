//! Random files of keepalived with what decides who serves, and the stories that are played to them.

#![allow(clippy::format_push_string, reason = "the shorter form reads better")]

use std::collections::BTreeSet;

use netns_tests::Random;

pub(super) const CHECKS: [&str; 2] = ["a", "b"];
/// The steps of a story after all hosts have started.
const LENGTH: usize = 8;

/// How far the migration to vipd has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The file of `vipctl import`.
    Imported,
    /// With a cluster key, as `vipctl migrate` installs it.
    WithKey,
    /// The same, and the story changes to the lease.
    Finished,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Start(usize),
    Stop(usize),
    Crash(usize),
    Fail(usize, usize),
    Hang(usize, usize),
    Recover(usize, usize),
    /// vipd changes to the lease; keepalived does nothing.
    Finish,
}

#[derive(Clone, Debug)]
pub(super) struct Check {
    pub(super) weight: i32,
    pub(super) rise: u32,
    pub(super) fall: u32,
}

#[derive(Debug)]
pub(super) struct Setup {
    /// The file of each host. `DIR` stands for the directory of the scripts.
    pub(super) files: Vec<String>,
    /// The priority of each host, without weights.
    pub(super) priorities: Vec<u8>,
    pub(super) checks: Vec<Check>,
    pub(super) instances: usize,
    pub(super) stage: Stage,
    pub(super) story: Vec<Step>,
}

fn pick<T: Clone>(random: &mut Random, all: &[T]) -> T {
    all[random.below(all.len())].clone()
}

impl Setup {
    pub(super) fn generate(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let hosts = 2 + random.below(2);
        let check = |random: &mut Random| Check {
            weight: pick(random, &[0, 0, 0, -60, -60, 60, -15, 2]),
            rise: pick(random, &[1, 1, 2]),
            fall: pick(random, &[1, 1, 2, 3]),
        };
        let checks: Vec<_> =
            (0..pick(random, &[0, 1, 1, 1, 2, 2])).map(|_| check(random)).collect();
        // 0 is a missing priority.
        let written = pick(
            random,
            &[
                [150, 100, 50],
                [150, 140, 130],
                [101, 100, 99],
                [100; 3],
                [0; 3],
                [101, 100, 100],
                [100, 0, 90],
                [90, 120, 110],
            ],
        );
        let first_is_master = random.below(3) == 0;
        let nopreempt =
            pick(random, &[[false; 3], [false; 3], [false; 3], [true; 3], [true, false, false]]);
        let instances = pick(random, &[1, 1, 2]);
        let shared = Shared::generate(random, &checks, instances);
        let (mut files, mut priorities) = (Vec::new(), Vec::new());
        for host in 0..hosts {
            let is_master = first_is_master && host == 0;
            let mut own = format!("state {}\n", if is_master { "MASTER" } else { "BACKUP" });
            if written[host] > 0 {
                own += &format!("priority {}\n", written[host]);
            }
            if nopreempt[host] {
                own += "nopreempt\n";
            }
            files.push(shared.file(host, hosts, &own));
            let default = if is_master { 255 } else { 100 };
            priorities.push(if written[host] > 0 { written[host] } else { default });
        }
        let stages = [
            Stage::Imported,
            Stage::WithKey,
            if hosts > 2 { Stage::Finished } else { Stage::WithKey },
        ];
        let stage = pick(random, &stages);
        let story = story(random, hosts, checks.len(), stage);
        Self { files, priorities, checks, instances, stage, story }
    }
}

/// The parts that the files of all hosts have.
struct Shared {
    globals: String,
    /// The scripts and the sync group.
    blocks: String,
    instances: Vec<String>,
    is_unicast: bool,
}

impl Shared {
    fn generate(random: &mut Random, checks: &[Check], instances: usize) -> Self {
        let fifo = pick(random, &["", "", "notify_fifo", "vrrp_notify_fifo"]);
        let mut globals =
            "vrrp_version 3\nscript_user root\nvrrp_rt_priority 50\nvrrp_rlimit_rttime 2000000\n"
                .to_owned();
        if !fifo.is_empty() {
            globals += &format!("{fifo} DIR/fifo.HOST\n{fifo}_script DIR/reader\n");
        }
        let mut blocks = String::new();
        for (name, Check { weight, rise, fall }) in CHECKS.iter().zip(checks) {
            let weight = if *weight == 0 { String::new() } else { format!("weight {weight}\n") };
            blocks += &format!(
                "vrrp_script {name} {{\nscript \"DIR/check {name}\"\ninterval 1\ntimeout 1\n{weight}rise {rise}\nfall {fall}\n}}\n"
            );
        }
        if instances > 1 && random.below(3) > 0 {
            blocks += &format!(
                "vrrp_sync_group S {{\ngroup {{\nI0\nI1\n}}\n{}}}\n",
                notifies(random, "S")
            );
        }
        let instance = |(n, random): (usize, &mut Random)| {
            // The second instance tracks only some checks.
            let tracked =
                CHECKS.iter().take(checks.len()).filter(|_| n == 0 || random.below(2) == 0);
            let tracked: String = tracked.flat_map(|name| [name, "\n"]).collect();
            format!("track_script {{\n{tracked}}}\n{}", notifies(random, &format!("I{n}")))
        };
        let instances = (0..instances).map(|n| instance((n, random))).collect();
        Self { globals, blocks, instances, is_unicast: random.below(3) == 0 }
    }

    fn file(&self, host: usize, hosts: usize, own: &str) -> String {
        let mut text = format!("global_defs {{\n{}}}\n{}", self.globals, self.blocks);
        for (n, shared) in self.instances.iter().enumerate() {
            text += &format!(
                "vrrp_instance I{n} {{\ninterface eth{n}\nvirtual_router_id 5{n}\nadvert_int 0.3\n{own}{shared}\
                 virtual_ipaddress {{\n10.{n}.0.100/24\n}}\n"
            );
            if self.is_unicast {
                let peers = (0..hosts).filter(|other| *other != host);
                let peers: Vec<_> = peers.map(|other| format!("10.{n}.0.{}", other + 1)).collect();
                text += &format!(
                    "unicast_src_ip 10.{n}.0.{}\nunicast_peer {{\n{}\n}}\n",
                    host + 1,
                    peers.join("\n")
                );
            }
            text += "}\n";
        }
        text.replace("HOST", &host.to_string())
    }
}

/// Some of the notify scripts of an instance or a sync group.
fn notifies(random: &mut Random, of: &str) -> String {
    let mut text = String::new();
    for key in ["notify", "notify_master", "notify_backup", "notify_fault", "notify_stop"] {
        if random.below(3) > 0 {
            text += &format!("{key} \"DIR/notify {of}.{key}\"\n");
        }
    }
    text
}

fn story(random: &mut Random, hosts: usize, checks: usize, stage: Stage) -> Vec<Step> {
    let (mut steps, mut running, mut failing) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    while running.len() < hosts {
        let host = random.below(hosts);
        steps.extend(running.insert(host).then_some(Step::Start(host)));
    }
    steps.extend((stage == Stage::Finished).then_some(Step::Finish));
    for _ in 0..LENGTH {
        let host = random.below(hosts);
        let step = if checks > 0 && random.below(5) < 3 {
            let check = random.below(checks);
            if failing.insert((host, check)) {
                pick(
                    random,
                    &[Step::Fail(host, check), Step::Fail(host, check), Step::Hang(host, check)],
                )
            } else {
                failing.remove(&(host, check));
                Step::Recover(host, check)
            }
        } else if running.insert(host) {
            Step::Start(host)
        } else {
            running.remove(&host);
            pick(random, &[Step::Stop(host), Step::Crash(host)])
        };
        steps.push(step);
    }
    steps
}
