//! Random files of keepalived: the real keepalived and the imported vipd each run on a link of their
//! own, and must send the same adverts and make the same addresses, routes and rules.
//!
//! `VIPD_FILES` is the number of files, and `VIPD_FIRST_FILE` the first seed.

#![allow(clippy::format_push_string, reason = "the shorter form reads better")]

use std::collections::BTreeSet;

use netns_tests::peer::vipd::{Vipd, ctl};
use netns_tests::{Capture, Frame, Host, Lab, Proc, Random, Result, wait_until};
use serde_json::Value;

use crate::common::SECOND;

/// How many files run at once.
const BATCH: u64 = 12;

struct Writer {
    random: Random,
    text: String,
}

impl Writer {
    fn pick(&mut self, all: &[&str]) -> String {
        all[self.random.below(all.len())].to_owned()
    }

    /// Adds one of the lines, in one of the ways in which people write it.
    fn line(&mut self, all: &[&str]) {
        let line = self.pick(all);
        let before = self.pick(&["", "  ", "\t", "@^lb3 ", "@lb3 priority 9\n"]);
        let after = self.pick(&["", "", " ", " # why", "\t! not", "\r"]);
        if !line.is_empty() {
            self.text += &format!("{before}{line}{after}\n");
        }
    }

    fn block(&mut self, key: &str, lines: &[&[&str]]) {
        let brace = self.pick(&[" {", "{", "\n{"]);
        self.text += &format!("{key}{brace}\n");
        for choices in lines {
            self.line(choices);
        }
        self.text += "}\n";
    }

    fn instance(&mut self, n: usize) {
        self.text += &format!(
            "vrrp_instance I{n} {{\ninterface eth1\nvirtual_router_id {}\n@lb2 priority 7\n",
            50 + n
        );
        self.line(&["", "state MASTER", "state BACKUP", "state master"]);
        let priority = self.pick(&["1", "2", "100", "$P", "250", "254", "255", "0", "90;"]);
        self.text += &format!("@lb1 priority {priority}\n");
        self.line(&[
            "",
            "advert_int 1",
            "advert_int 0.3",
            "advert_int 1.4",
            "advert_int 1.5",
            "advert_int 0.125",
            "advert_int 1s",
        ]);
        self.line(&["", "", "version 3", "nopreempt", "preempt_delay 1", "garp_master_refresh 5"]);
        let passwords = [
            "auth_pass 1111",
            "auth_pass longerthan8",
            "auth_pass a\\#b#c",
            "auth_pass \"x y\"",
            "auth_pass größe-öl",
            "",
        ];
        self.block(
            "authentication",
            &[&["auth_type PASS", "auth_type PASS", "auth_type pass", ""], &passwords],
        );
        self.block(
            "track_script",
            &[&["", "a", "a weight 9", "a weight -9", "missing"], &["", "b"]],
        );
        if self.random.below(4) == 0 {
            self.ipv6(n);
        } else {
            self.ipv4(n);
        }
        self.text += "}\n";
    }

    fn ipv4(&mut self, n: usize) {
        match self.random.below(5) {
            0 if !self.text.contains("vrrp_strict") => {
                let prefix = self.pick(&["", "/24"]);
                self.text += &format!(
                    "@lb1 unicast_src_ip 10.0.0.1{prefix}\n@lb2 unicast_src_ip 10.0.0.2\n"
                );
                self.text +=
                    &format!("unicast_peer {{\n@lb1 10.0.0.2{prefix}\n@lb2 10.0.0.1\n}}\n");
            }
            1 => self.block("unicast_peer", &[]),
            2 => self.line(&["use_vmac"]),
            _ => {}
        }
        let start = self.text.len();
        let first = [
            "10.0.0.1N0",
            "10.0.0.1N0/24",
            "10.0.0.1N0/24 dev eth1",
            "10.0.0.1N0/24 brd + scope global",
        ];
        let second = [
            "",
            "10.0.0.1N1/32 label eth1:N",
            "10.N.1.5/24",
            "10.N.1.5/24 dev eth2",
            "10.9.0.1N/24",
            "fd00:N::9/64",
        ];
        self.block("virtual_ipaddress", &[&first, &second]);
        self.block(
            "virtual_ipaddress_excluded",
            &[&["", "", "10.N.2.5/25 dev eth2", "~SEQ(K, 2, 4) 10.0.0.1N$K"]],
        );
        let routes = [
            "",
            "10.N.8.0/24 via 10.0.0.9",
            "src 10.0.0.1N0 to 10.N.8.0/24 gw 10.0.0.9 dev eth1 metric 7",
            "10.N.8.0/24 dev eth2 scope link",
            "blackhole 10.N.8.1",
            "default via 10.0.0.9 table 1N",
        ];
        self.block("virtual_routes", &[&routes]);
        self.block(
            "virtual_rules",
            &[&[
                "",
                "from 10.0.0.1N0 table 1N",
                "to 10.N.7.0/24 lookup main priority 10N",
                "fwmark 0x1N table 9",
            ]],
        );
        let part = self.text.split_off(start);
        self.text += &part.replace('N', &n.to_string());
    }

    fn ipv6(&mut self, n: usize) {
        self.line(&["", "use_vmac"]);
        let [first, second, single] =
            [format!("fe80::{n}:1/64"), format!("fd00::{n}:1/64"), format!("fd00:{n}::1")];
        self.block("virtual_ipaddress", &[&[&first], &[&second, &single]]);
        self.block("virtual_routes", &[&["", &format!("fd00:{n}:8::/48 via fd00::9 dev eth1")]]);
    }
}

/// A file for the hosts lb1 and lb2, and the number of its instances.
fn generate(seed: u64) -> (String, usize) {
    let mut writer = Writer { random: Random::new(seed), text: "$P=120\n".to_owned() };
    writer.block(
        "global_defs",
        &[&["", "", "vrrp_version 3", "vrrp_strict"], &["", "router_id a", "vrrp_no_swap"]],
    );
    writer.block(
        "vrrp_script a",
        &[&["script /bin/true"], &["", "weight 20", "weight -20"], &["", "interval 1"]],
    );
    writer.block("vrrp_script b", &[&["script \"/bin/sh -c 'exit 0'\""], &["", "weight 3;"]]);
    let count = 1 + writer.random.below(3);
    (1..=count).for_each(|n| writer.instance(n));
    if count > 1 && writer.random.below(3) == 0 {
        writer.text += "vrrp_sync_group S {\ngroup {\nI1\nI2\n}\n}\n";
    }
    (writer.text, count)
}

/// A host with two links of its own, and the adverts that it sends.
struct Side {
    host: Host,
    adverts: Capture,
}

impl Side {
    fn new(lab: &Lab, name: &str) -> Result<Self> {
        let host = lab.host(name, &[])?;
        host.plug("eth1", &format!("{name}a"), &["10.0.0.1/24", "fd00::1/64"])?;
        host.plug("eth2", &format!("{name}b"), &["10.9.0.1/24"])?;
        host.ip("neigh add 10.0.0.2 lladdr 02:00:00:00:00:02 dev eth1\n")?;
        let adverts = Capture::start(&host, "eth1", |frame| frame.outgoing && frame.is_vrrp())?;
        Ok(Self { host, adverts })
    }

    fn ip(&self, arguments: &str) -> Result<Vec<Value>> {
        let argv: Vec<_> = ["ip", "-j", "-N"].into_iter().chain(arguments.split(' ')).collect();
        Ok(serde_json::from_slice(&self.host.run(&argv)?.stdout).unwrap_or_default())
    }

    /// What others can see. `report` says which differences were named.
    fn facts(&self, report: &str) -> Result<BTreeSet<String>> {
        let (mut facts, mut seen) = (BTreeSet::new(), BTreeSet::new());
        for frame in self.adverts.frames().iter().rev() {
            let vrid = frame.advert().map_or(0, |advert| advert.vrid);
            facts.extend(seen.insert(vrid).then(|| advert(frame, report)));
        }
        // vipd needs no interface for a virtual MAC address.
        let card = |name: &Value| {
            if name.as_str().is_some_and(|n| n.starts_with("vrrp")) {
                "eth1".into()
            } else {
                name.clone()
            }
        };
        for link in self.ip("addr")? {
            for address in link["addr_info"].as_array().into_iter().flatten() {
                let ip = address["local"].as_str().unwrap_or_default();
                // In a network of the host, vipd adds an IPv4 address as /32.
                let is_beside = ip.starts_with("10.0.0.") || ip.starts_with("10.9.0.");
                let length = if is_beside { &Value::Null } else { &address["prefixlen"] };
                let is_own = ip.starts_with("fe80:") && ip.len() > "fe80::1:1".len();
                let (card, label) = (card(&link["ifname"]), card(&address["label"]));
                facts.extend((!is_own).then(|| format!("{ip}/{length} {card} {label}")));
            }
        }
        for list in ["-4 route show table all", "-6 route show table all", "-4 -d rule"] {
            let is_made = |entry: &Value| {
                ["18", "86"].map(Value::from).contains(&entry["protocol"])
                    && entry["metric"] != 4096
            };
            for mut entry in self.ip(list)?.into_iter().filter(is_made) {
                (entry["protocol"], entry["dev"]) = (Value::Null, card(&entry["dev"]));
                facts.insert(entry.to_string());
            }
        }
        Ok(facts)
    }
}

/// An advert without what belongs to its host.
fn advert(frame: &Frame, report: &str) -> String {
    let is_v4 = frame.bytes[12] == 8;
    let (addresses, start) = if is_v4 { (26..34, 34) } else { (38..54, 54) };
    let mut message = frame.bytes[start..].to_vec();
    message[6..8].fill(0);
    if report.contains(&format!("I{}: on lb1, priority is now", message[1] - 50)) {
        message[2] = 0;
    }
    let is_virtual = frame.bytes[6..9] == [0, 0, 0x5e];
    format!("advert {is_virtual} {:?} {message:02x?}", &frame.bytes[addresses])
}

struct Case {
    seed: u64,
    text: String,
    instances: usize,
    report: String,
    _daemons: (Proc, Vipd),
    sides: [Side; 2],
}

fn start(lab: &Lab, seed: u64) -> Result<Case> {
    let (text, instances) = generate(seed);
    let sides = [
        Side::new(lab, &format!("k{}", seed % BATCH))?,
        Side::new(lab, &format!("v{}", seed % BATCH))?,
    ];
    let [old, new] = sides.each_ref().map(|side| &side.host);
    let file = old.write("keepalived.conf", &text)?.display().to_string();
    let [main, child] = ["main", "child"].map(|name| old.dir().join(name).display().to_string());
    let keepalived = old.spawn(
        "keepalived",
        &["keepalived", "-nlP", "-i", "lb1", "-p", &main, "-r", &child, "-f", &file],
    )?;
    let dir = new.dir().join("imported");
    let command = format!(
        "import lb1={file} lb2={file} --address lb1=10.0.0.1 --address lb2=10.0.0.2 --dir {}",
        dir.display()
    );
    let printed = ctl(new, &dir, &command.split(' ').collect::<Vec<_>>())?;
    let report = String::from_utf8_lossy(&printed.stdout).into_owned();
    assert!(printed.status.success(), "seed {seed}:\n{text}\n{report}");
    let config = std::fs::read_to_string(dir.join("vipd.toml")).expect("it was written just now");
    let vipd = Vipd::start(new, &config.replace("lb1", new.name()))?;
    Ok(Case { seed, text, instances, report, _daemons: (keepalived, vipd), sides })
}

/// What differs now, with the file.
fn differences(case: &Case) -> Result<Option<String>> {
    let Case { seed, text, instances, report, sides, .. } = case;
    let (old, new) = (sides[0].facts(report)?, sides[1].facts(report)?);
    let adverts = old.iter().filter(|fact| fact.starts_with("advert")).count();
    Ok((adverts != *instances || old != new).then(|| {
        let (old, new) = (&old - &new, &new - &old);
        format!("{text}\n{report}\nseed {seed}: {adverts} of {instances} routers\nonly keepalived: {old:?}\nonly vipd: {new:?}\n")
    }))
}

#[test]
fn imported_files_do_what_keepalived_does() -> Result {
    let number = |name| std::env::var(name).ok().and_then(|number| number.parse().ok());
    let first = number("VIPD_FIRST_FILE").unwrap_or(0);
    let seeds: Vec<u64> = (first..first + number("VIPD_FILES").unwrap_or(2 * BATCH)).collect();
    for batch in seeds.chunk_by(|a, b| a / BATCH == b / BATCH) {
        let lab = Lab::new("generated")?;
        let cases = batch.iter().map(|seed| start(&lab, *seed)).collect::<Result<Vec<_>>>()?;
        let mut open: Vec<_> = cases.iter().map(|case| (case, String::new())).collect();
        let same = wait_until("the same facts", 8 * SECOND, || {
            // A comparison starts eight programs.
            netns_tests::pause(2 * SECOND);
            let left =
                open.iter().map(|(case, _)| Ok(differences(case)?.map(|text| (*case, text))));
            open = left.filter_map(Result::transpose).collect::<Result<_>>()?;
            Ok(open.is_empty())
        });
        assert!(
            same.is_ok(),
            "{same:?}\n{}",
            open.into_iter().map(|(_, text)| text).collect::<String>()
        );
    }
    Ok(())
}
