//! Tests the settings of this host that concern the addresses, and reports the problems of its
//! vipd.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;
use vipd_data::finding::Verdict;
use vipd_data::message::Name;
use vipd_data::status::Status;
use vipd_formats::config::{Config, lint, same_host};
use vipd_linux::process::program;
use vipd_linux::system::{autostart, file};
use vipd_operations::verdict::{Level, Problem, Summary};

use crate::daemon::kernel::gatekeeper;
use crate::preflight::Diagnosis;
use crate::setup::instance;

use super::mentions::{self, Use};
use super::nonlocal_bind::Setting;

/// Problems of vipd for which doctor has tests of its own.
const FOUND_ELSEWHERE: [Name; 12] = [
    Name::CannotRestart,
    Name::NotEnabled,
    Name::VoterRefused,
    Name::VoterSilent,
    Name::NeverHeardPeer,
    Name::ConfigurationDiffers,
    Name::CheckFailing,
    Name::CheckUnknown,
    Name::Unfit,
    Name::NoAddress,
    Name::DeviceFailed,
    Name::ForeignRouter,
];

/// Files and directories in which other programs configure the network.
const NETWORK: [&str; 9] = [
    "/etc/network/interfaces",
    "/etc/network/interfaces.d",
    "/etc/netplan",
    "/etc/systemd/network",
    "/run/systemd/network",
    "/etc/NetworkManager/system-connections",
    "/run/NetworkManager/system-connections",
    "/etc/sysconfig/network-scripts",
    "/etc/sysconfig/network",
];

/// Files and directories with the rules that nftables loads at boot.
const FIREWALL: [&str; 4] =
    ["/etc/nftables.conf", "/etc/nftables", "/etc/nftables.d", "/etc/sysconfig/nftables.conf"];

/// Searches the configuration of other programs for virtual addresses and for packet filters of
/// vipd. Only root can read some of it.
pub(crate) fn network(config: &Config) -> Vec<Diagnosis> {
    let found = texts(&NETWORK).filter_map(|(path, text)| configured(config, &path, &text));
    let saved = texts(&FIREWALL).filter_map(|(path, text)| saved_filter(&path, &text));
    found.chain(saved).chain(left_filter(config)).chain(keepalived(config)).collect()
}

/// Whether keepalived starts at boot with one of the addresses.
fn keepalived(config: &Config) -> Option<Diagnosis> {
    if crate::ctl::is_keepalived_restrained() {
        return None;
    }
    let path = Path::new("/etc/keepalived/keepalived.conf");
    let text = file::read_text(path, file::STATE).ok()?;
    let (found, ip) = worst_use(config, |ip| mentions::in_keepalived_file(ip, &text))
        .filter(|_| autostart::is_enabled("keepalived.service"))?;
    if found == Use::Unclear {
        return Some(unclear(path, ip));
    }

    let text =
        format!("keepalived starts at boot, and also has {ip}: then two hosts may answer clients");
    Some(Diagnosis::bad("network", text).fix("`systemctl disable keepalived`"))
}

/// Whether the vipd of the package does not start at boot.
fn not_enabled() -> Option<Diagnosis> {
    let is_installed = Path::new("/usr/lib/systemd/system/vipd.service").exists();
    let text = "vipd does not start at boot: after a reboot, this host cannot take over".to_owned();
    let result = Diagnosis::new("vipd", Verdict::Warning, text).fix("`systemctl enable vipd`");
    (is_installed && !autostart::is_enabled("vipd.service")).then_some(result)
}

/// The content of these files, and of the files in these directories, including networkd's drop-ins.
fn texts(places: &[&str]) -> impl Iterator<Item = (PathBuf, String)> {
    let entries = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths = Vec::new();
    for place in places.iter().map(PathBuf::from) {
        for path in entries(&place).map(|entry| entry.path()) {
            if path.to_string_lossy().ends_with(".network.d") {
                paths.extend(entries(&path).map(|entry| entry.path()));
            }
            paths.push(path);
        }
        paths.push(place);
    }
    paths.into_iter().map(|path| {
        let text = file::read_text(&path, file::STATE).unwrap_or_default();
        (path, text)
    })
}

/// Whether the tables of vipd were saved together with the rules of this host.
fn saved_filter(path: &Path, text: &str) -> Option<Diagnosis> {
    let mut lines = text.lines().map(str::split_whitespace);
    let table = lines.find_map(|mut words| {
        words.next().filter(|word| *word == "table")?;
        words.find(|word| word.starts_with("vipd-"))
    })?;
    let text = format!(
        "{} has the table {table} of vipd: after a reboot, it drops everything for the virtual \
         addresses until vipd runs",
        path.display()
    );
    let fix = "take all tables `vipd-...` out of that file; vipd adds them by itself";
    Some(Diagnosis::bad("firewall", text).fix(fix))
}

/// Whether a packet filter of vipd drops packets although vipd does not run.
fn left_filter(config: &Config) -> Option<Diagnosis> {
    if !instance::running().is_empty() {
        return None;
    }
    let addresses = config.groups.iter().flat_map(|group| &group.addresses).map(|a| a.ip);
    let addresses: BTreeSet<_> = addresses.collect();
    let found = gatekeeper::filter(Path::new("")).and_then(|mut all| all.others(&addresses));
    let (ip, table) = found.ok()?.pop_first()?;
    let text = format!(
        "vipd does not run, but its nftables table {table} is there and drops everything for {ip}"
    );
    let fix = "start vipd; or run `vipd --cleanup`, if another program needs the address";
    Some(Diagnosis::bad("firewall", text).fix(fix))
}

/// Tests the settings of the kernel and of the proxies, and the problems of vipd.
pub(super) fn run_tests(config: &Config, status: Option<&Status>) -> Vec<Diagnosis> {
    let present = std::fs::read_dir("/proc/sys/net/ipv4/conf").into_iter().flatten().flatten();
    let present: Vec<_> = present.filter_map(|f| f.file_name().into_string().ok()).collect();
    let mut results: Vec<_> = arp(config, &present, &sysctl).into_iter().collect();
    for (path, absent) in config.proxy_files() {
        // A missing file is not a fault here.
        let text = std::fs::read_to_string(path).unwrap_or_default();
        results.extend(binds(path, &text, &absent, &sysctl));
    }
    results.extend(status.into_iter().flat_map(|status| problems(status, Timestamp::now())));
    // A vipd that does not run is reported with the command that also enables it.
    results.extend(status.and_then(|_| not_enabled()));
    results.extend(status.and_then(|status| unlocked_memory(config, status)));
    results
}

/// A note if the kernel or a container has refused to keep vipd in memory.
fn unlocked_memory(config: &Config, status: &Status) -> Option<Diagnosis> {
    let pid = instance::pid(&config.cluster, &status.node)?;
    let about = file::read_text(Path::new(&format!("/proc/{pid}/status")), file::STATE).ok()?;
    let locked = about.lines().find_map(|line| line.strip_prefix("VmLck:"))?;
    if locked.trim() != "0 kB" {
        return None;
    }

    let text = "vipd may not lock its memory. It serves, but may stall if the disk hangs or memory is short";
    let fix = "give it CAP_IPC_LOCK, as the unit of the package does";
    Some(Diagnosis::new("memory", Verdict::Note, text.to_owned()).fix(fix.to_owned()))
}

/// A warning if the own address of the host `name` has a lifetime, as one from DHCP does.
pub(super) async fn leased_address(config: &Config, name: &str) -> Option<Diagnosis> {
    let argv = ["ip", "-oneline", "address", "show", "dynamic"];
    let listed = program::run(&argv, Duration::from_secs(5)).await.ok()?;
    let own = config.voters().find(|host| same_host(host.name, name))?;
    let ip = own.addresses().find(|ip| listed.contains(&format!(" {ip}/")))?;

    let text = format!(
        "{ip}, the address of this host, is a lease, as from DHCP. If it changes, this host cannot \
         serve or vote until you have edited the file on every host"
    );
    let fix = "reserve it in the DHCP server, or make it static. Most clouds never change it";
    Some(Diagnosis::new("address", Verdict::Warning, text).fix(fix))
}

/// A setting of the kernel; `None` if there is none of that name.
pub(super) fn sysctl(name: &str) -> Option<u32> {
    let path = format!("/proc/sys/{}", name.replace('.', "/"));
    std::fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Whether the kernel answers ARP requests for an address that it gets from vipd.
fn arp(
    config: &Config,
    present: &[String],
    sysctl: &dyn Fn(&str) -> Option<u32>,
) -> Option<Diagnosis> {
    let named: Vec<_> = config.groups.iter().filter_map(|g| g.interface.as_deref()).collect();
    let is_used = |name: &&str| !["lo", "default"].contains(name);
    let mut used: Vec<_> = present.iter().map(String::as_str).filter(is_used).collect();
    if config.groups.iter().all(|group| group.interface.is_some()) {
        used.retain(|name| *name == "all" || named.contains(name));
    }
    let setting = |name: &str| format!("net.ipv4.conf.{name}.arp_ignore");
    let with = |value| used.iter().map(|name| setting(name)).find(|key| sysctl(key) == Some(value));

    // With 8, the kernel answers nobody. With 2, it answers only the subnet of the address that is asked
    // for. All other values let it answer.
    let mut addresses = config.groups.iter().flat_map(|group| &group.addresses);
    let lacks_subnet = addresses.any(|address| address.ip.is_ipv4() && address.prefix == 32);
    let (key, value) = [8, 2].into_iter().find_map(|value| Some((with(value)?, value)))?;

    let result = if value == 8 || lacks_subnet {
        let text = format!(
            "{key} is {value}: this host may not answer when clients ask for a virtual address"
        );
        Diagnosis::bad("sysctl", text)
    } else {
        let text = format!(
            "{key} is 2: this host answers ARP for a virtual address only to machines in the subnet of that \
             address. That is enough if the router and all local clients are in it"
        );
        Diagnosis::new("sysctl", Verdict::Note, text)
    };
    Some(result.fix(format!("`sysctl -w {key}=1`; set it in /etc/sysctl.d, too")))
}

/// Whether another program configures a virtual address: then two hosts may answer for it.
fn configured(config: &Config, path: &Path, text: &str) -> Option<Diagnosis> {
    let (how, found) = worst_use(config, |ip| mentions::in_network_file(ip, path, text))?;
    if how == Use::Unclear {
        return Some(unclear(path, found));
    }

    let text = format!(
        "{} adds {found} to this host even if another host serves it: two hosts may answer clients",
        path.display()
    );
    // NetworkManager generates some of its files.
    let fix = if path.components().any(|part| part.as_os_str() == "NetworkManager") {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let family = if found.is_ipv4() { "ipv4" } else { "ipv6" };
        format!(
            "`nmcli connection modify '{name}' -{family}.addresses {found}/PREFIX`, with the PREFIX that \
             `nmcli connection show '{name}'` has; vipd adds the address by itself"
        )
    } else if path.ends_with("ec2net_alias.conf") {
        "refresh-policy-routes@.timer of Amazon Linux writes that file, and interrupts the network \
         after each move. On every host, run `systemctl mask refresh-policy-routes@.service`, and \
         see \"Amazon Linux\" in clouds.md"
            .to_owned()
    } else if path.starts_with("/run") {
        "a program such as netplan or cloud-init writes that file: take the address out of its \
         settings; vipd adds it by itself"
            .to_owned()
    } else {
        "take the address out of that file; vipd adds it by itself".to_owned()
    };
    Some(Diagnosis::bad("network", text).fix(fix))
}

/// The virtual address that a file assigns, or else one that it may assign.
fn worst_use(config: &Config, use_of: impl Fn(IpAddr) -> Option<Use>) -> Option<(Use, IpAddr)> {
    let addresses = config.groups.iter().flat_map(|group| &group.addresses).map(|a| a.ip);
    let uses = addresses.filter_map(|ip| Some((use_of(ip)?, ip)));
    // Of equal ones, this finds the first.
    uses.filter(|(how, _)| *how > Use::Refers).rev().max_by_key(|(how, _)| *how)
}

fn unclear(path: &Path, ip: IpAddr) -> Diagnosis {
    let text = format!(
        "{} mentions {ip}, and doctor cannot tell whether it adds the address to this host. If it \
         does, two hosts may answer clients",
        path.display()
    );
    let fix = "read that file, and take the address out only if it is added there";
    Diagnosis::new("network", Verdict::Note, text).fix(fix)
}

/// Whether a proxy starts on a host that does not have the addresses.
fn binds(
    path: &Path,
    text: &str,
    absent: &[IpAddr],
    sysctl: &dyn Fn(&str) -> Option<u32>,
) -> Option<Diagnosis> {
    let is_bound = |ip: &&IpAddr| !lint::haproxy(text, &[**ip]).is_empty();
    let mut settings = absent.iter().filter(is_bound).map(|ip| Setting::of(*ip));
    let setting = settings.find(|setting| sysctl(&setting.name()) != Some(1))?;

    let text = format!(
        "{} binds to a virtual address: HAProxy does not start on a host without this address",
        path.display()
    );
    let fix = format!(
        "add `transparent` to that `bind`, or leave the address out; or run `{}`",
        setting.command()
    );
    Some(Diagnosis::bad("proxy", text).fix(fix))
}

/// The problems that the vipd of this host reports, one for each cause.
fn problems(status: &Status, now: Timestamp) -> Vec<Diagnosis> {
    let all = Summary::new(status, now, None).map(|summary| summary.problems).unwrap_or_default();
    let new = |problem: &Problem| {
        let name = Name::from(problem.name.as_str());
        problem.severity >= Level::Warn
            && name != Name::PeerWarns
            && !FOUND_ELSEWHERE.contains(&name)
    };
    let result = |problem: Problem| {
        let error = problem.severity == Level::Error;
        let verdict = if error { Verdict::Error } else { Verdict::Warning };
        let result = Diagnosis::new("vipd", verdict, problem.text);
        result.fix(format!("`vipctl explain {}` says more", problem.name))
    };
    all.into_iter().filter(new).map(result).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::condition;
    use vipd_data::status::Severity;
    use vipd_formats::config::parse;

    const FILE: &str = "
        cluster = { name = \"lb\" }
        [[node]]\nname = \"hap1\"\naddress = \"192.168.34.132\"
        [[group]]\nname = \"postgres\"\nvrid = 85\naddresses = [\"192.168.34.85/24\"]\ninterface = \"eth0\"
    ";

    #[test]
    fn a_kernel_that_does_not_answer_arp_is_reported() {
        let (config, _) = parse(FILE).unwrap();
        let with = |value| move |name: &str| Some(if name.contains("eth0") { value } else { 0 });
        let present = ["all", "eth0", "lo"].map(str::to_owned);
        assert_eq!(arp(&config, &present, &with(1)), None);
        assert!(
            arp(&config, &present, &with(2)).is_some_and(|result| result.text.contains("eth0"))
        );

        let (single, _) = parse(&FILE.replace("/24", "/32")).unwrap();
        let verdict =
            |config, value| arp(config, &present, &with(value)).map(|result| result.verdict);
        assert_eq!(verdict(&config, 2), Some(Verdict::Note));
        assert_eq!(verdict(&single, 2), Some(Verdict::Error));
        assert_eq!(verdict(&config, 3), None);
        assert_eq!(verdict(&config, 8), Some(Verdict::Error));
    }

    #[test]
    fn an_address_that_another_program_adds_is_reported() {
        let (config, _) = parse(FILE).unwrap();
        let result = |text: &str| configured(&config, Path::new("/etc/network/interfaces"), text);
        assert!(
            result("[ipv4]\naddress1=192.168.34.132/24\naddress2=192.168.34.85/32\n").is_some()
        );
        assert_eq!(result("address 192.168.34.132/24\n# 192.168.34.85\n"), None);
        assert_eq!(result("address 192.168.34.8\naddress 1.192.168.34.85"), None);
    }

    #[test]
    fn only_an_assignment_of_the_address_is_an_error() {
        let (config, _) = parse(FILE).unwrap();
        let verdict = |text: &str| {
            configured(&config, Path::new("/etc/network/interfaces"), text).map(|r| r.verdict)
        };
        assert_eq!(verdict("address 192.168.34.85/24"), Some(Verdict::Error));
        assert_eq!(verdict("dns-nameservers 192.168.34.85\ngateway 192.168.34.85"), None);
        assert_eq!(verdict("up /etc/prepare 192.168.34.85"), Some(Verdict::Note));
    }

    #[test]
    fn a_saved_packet_filter_of_vipd_is_reported() {
        let result = |text: &str| saved_filter(Path::new("/etc/nftables.conf"), text);
        let saved = "table inet filter {\n}\ntable inet vipd-6a09e667 {\n\tset v4 {\n";
        assert!(result(saved).is_some_and(|result| result.text.contains("vipd-6a09e667")));
        assert_eq!(result("table inet filter {\n\t# table inet vipd-1\n}\n"), None);
    }

    #[test]
    fn a_proxy_that_needs_the_address_to_start_is_reported() {
        let vip = ["192.168.34.85".parse().unwrap()];
        let result = |text: &str, allowed: u32| {
            binds(Path::new("/etc/haproxy/haproxy.cfg"), text, &vip, &|_| Some(allowed))
        };
        assert!(result("listen a\n bind 192.168.34.85:5432\n", 0).is_some());
        assert_eq!(result("listen a\n bind 192.168.34.85:5432\n", 1), None);
        assert_eq!(result("listen a\n bind 192.168.34.85:5432 transparent\n", 0), None);
    }

    #[test]
    fn a_problem_with_a_test_of_its_own_is_not_repeated() {
        let add = |name: &str, severity| condition(name, severity, "");
        let conditions = vec![
            add("gate-missing", Severity::Error),
            add("voter-silent", Severity::Warn),
            add("opening", Severity::Info),
        ];
        let found = problems(&Status { conditions, ..Status::default() }, Timestamp::UNIX_EPOCH);
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(found[0].verdict, Verdict::Error);
    }

    #[test]
    fn the_drop_in_of_amazon_linux_is_found_and_its_timer_is_named() {
        let (config, _) = parse(FILE).unwrap();
        let dir = std::env::temp_dir().join(format!("vipd-networkd-{}", std::process::id()));
        let drop_ins = dir.join("70-ens5.network.d");
        std::fs::create_dir_all(&drop_ins).unwrap();
        std::fs::write(drop_ins.join("ec2net_alias.conf"), "Address=192.168.34.85/32").unwrap();
        std::fs::write(drop_ins.join("ec2net_policy_4.conf"), "From=192.168.34.85").unwrap();
        let fixes: Vec<_> = texts(&[dir.to_str().unwrap()])
            .filter_map(|(path, text)| configured(&config, &path, &text)?.fix)
            .collect();
        std::fs::remove_dir_all(&dir).unwrap();
        assert!(fixes.len() == 1 && fixes[0].contains("refresh-policy-routes@.timer"), "{fixes:?}");
    }
}
