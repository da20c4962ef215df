//! A time service corrects the clocks. Network namespaces share the clock of their kernel, so the
//! three hosts run in an emulated machine, and all are corrected at once.

use netns_tests::config::{Config, Group, Node};
use netns_tests::qemu::{Machine, Release};
use netns_tests::three_nodes::{KEY, VIP};
use netns_tests::{Result, wait_until};

use crate::common::SECOND;

/// chrony corrects a clock by a twelfth of the time that passes, or with one step.
const CORRECTIONS: [(&str, &str); 6] = [
    ("12 ms forward", "adjtimex -q -t 10833 && usleep 144000"),
    ("12 ms back", "adjtimex -q -t 9167 && usleep 144000"),
    ("1 s forward", "adjtimex -q -t 10833 && sleep 13"),
    ("1 s back", "adjtimex -q -t 9167 && sleep 11"),
    ("a step forward", "date -s @$(($(date +%s) + 2))"),
    ("a step back", "date -s @$(($(date +%s) - 1))"),
];

/// Starts three nodes on a bridge. The machine itself is their client.
fn start(machine: &mut Machine) -> Result {
    // Emulation is too slow for the default lease.
    let config = Config::new("lb")
        .secret("/etc/secret")
        .lease(5 * SECOND)
        .nodes([1, 2, 3].map(|n| Node::new(&format!("hap{n}"), &format!("192.168.34.{n}"))))
        .group(Group::new("web", 7).address(format!("{VIP}/24")).interval(10 * SECOND));
    machine.write("/etc/vipd.toml", &config.text())?;
    machine.write("/etc/secret", KEY)?;
    // The `ip` of busybox has no namespaces.
    machine.run("chmod 600 /etc/secret; mkdir /var; ln -s /run /var/run; ip=/usr/bin/ip")?;
    machine.run("$ip link add br0 up type bridge && $ip addr add 192.168.34.200/24 dev br0")?;
    for n in 1..=3 {
        machine.run(&format!(
            "$ip netns add hap{n} && \
             $ip link add port{n} up master br0 type veth peer name eth0 netns hap{n} && \
             $ip -n hap{n} addr add 192.168.34.{n}/24 dev eth0 && $ip -n hap{n} link set eth0 up"
        ))?;
        machine.run(&format!(
            "nsenter -n/run/netns/hap{n} vipd --config /etc/vipd.toml --node hap{n} \
             --runtime-dir /run/hap{n} --state-dir /tmp/hap{n} --gate-dir /sys/fs/bpf/hap{n} \
             >>/run/log 2>&1 &"
        ))?;
    }
    let ping = format!("ping -c 1 -W 1 {VIP}");
    wait_until("a host that serves", 40 * SECOND, || machine.run(&ping).map(|_| true))
        .inspect_err(|_| println!("{}", machine.run("cat /run/log").unwrap_or_default()))
        .map(drop)
}

#[test]
fn clients_do_not_notice_corrections_of_the_clocks() -> Result {
    let mut machine = Machine::with("clocks", Release::Bookworm, "", &["/bin/ip".into()])?;
    start(&mut machine)?;
    for (name, command) in CORRECTIONS {
        machine.run(&format!("ping -q -c 400 -i 0.05 {VIP} >/run/ping & client=$!"))?;
        machine.run(&format!("{command} && adjtimex -q -t 10000"))?;
        let seen = machine.run("wait $client; grep transmitted /run/ping")?;
        print!("{name}: {seen}");
        assert!(seen.contains(" 400 packets received"), "{}", machine.run("cat /run/log")?);
    }
    Ok(())
}
