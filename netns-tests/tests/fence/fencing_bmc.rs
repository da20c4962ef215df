//! Hosts with baseboard management controllers: fence agents really cut the power, events have the
//! right order, and a fault of a controller is reported.

use netns_tests::cluster::printed;
use netns_tests::config::Safety;
use netns_tests::fenced_cluster::{DEFAULT_WAITS, FAST_DEVICE, FencedCluster, PEERS_KNOWN};
use netns_tests::peer::bmc::{Fault, USER};
use netns_tests::peer::redfish::Redfish;
use netns_tests::peer::vipd::Vipd;
use netns_tests::three_nodes::{DEFAULT_LEASE, Daemon, GROUP};
use netns_tests::{PowerSwitch, Result, Stamp, pause, run, wait_until};
use std::collections::BTreeSet;

use crate::common::{MS, SECOND, SLACK, conditions, wait_condition};

/// The time until a lease ends and the other nodes agree which of them fences.
const LEASE: std::time::Duration =
    DEFAULT_LEASE.saturating_add(std::time::Duration::from_millis(41));
/// How long a node must be silent before it is fenced.
const WAIT: std::time::Duration = SECOND;

#[test]
fn a_lost_holder_is_switched_off_before_another_host_serves_and_on_afterwards() -> Result {
    let (mut rig, holder, monitor) =
        FencedCluster::started("ipmi", 3, Safety::LeaseFence, FAST_DEVICE, "")?;
    let cut = rig.cluster.hosts[holder].cut()?;
    let new = rig.cluster.wait_holder_but(Some(holder), 10 * SECOND)?;
    let name = monitor.wait_single(SECOND / 2, 5 * SECOND)?;
    assert_eq!(rig.number(&name), new);
    rig.wait_power_changes(holder, &[false, true], 10 * SECOND)?;

    // The order of the events, by the times that operators see.
    let others = rig.others(holder);
    let [started, done] = ["fence-started", "fence-done"].map(|kind| rig.events(&others, kind));
    let (started, done) = (started?, done?);
    assert_eq!(
        (started.len(), done.len()),
        (1, 1),
        "only one of the two fences: {started:?} {done:?}"
    );
    let active = rig.events(&[new], "active")?.pop().expect("it became active").at;
    let [off, on] = [0, 1].map(|n| rig.power_history(holder)[n].0);
    let report = monitor.report(cut);
    let served = report.answers_of(&name).first().expect("it answers").at;
    println!(
        "cut to fencing {:.0?}, to off {:.0?}, to verified {:.0?}, to served {:.1?}; on {:.0?} after \
         it was off",
        started[0].at.since(cut),
        off.since(started[0].at),
        done[0].at.since(off),
        served.since(done[0].at),
        on.since(off),
    );
    // An event is written a moment after the fact.
    let order = [cut, started[0].at, off, done[0].at];
    assert!(order.is_sorted() && off < active && off < served, "{order:?} {active:?} {served:?}");
    assert_eq!(report.overlaps(), []);
    assert!(started[0].at.since(cut) > WAIT.saturating_sub(DEFAULT_LEASE), "{order:?}");

    // The host boots and takes part again. The history has the reason, and that the power is on
    // again.
    rig.cluster.hosts[holder].heal()?;
    rig.start_after_boot(holder)?;
    rig.wait_event(&others, "fence-returned", 15 * SECOND)?;
    let fencer = rig.number(&done[0].node);
    let history = printed(&rig.vipd(fencer).ctl(&["fence", "history"])?);
    for words in ["is unreachable and may still serve", "verified off", "is back"] {
        assert!(history.contains(words), "{words}: {history}");
    }
    // The third node was told what was done, why, and how long it took.
    let third = others.iter().copied().find(|n| *n != fencer).expect("there are three");
    let history = printed(&rig.vipd(third).ctl(&["fence", "history"])?);
    for words in ["reports:", "verified off after", "is unreachable and may still serve"] {
        assert!(history.contains(words), "{words}: {history}");
    }
    assert_eq!(rig.power_changes(holder), [false, true]);
    assert_eq!(monitor.report(cut).overlaps(), []);
    Ok(())
}

#[test]
fn a_lost_holder_with_a_dead_controller_is_replaced_after_fence_confirm() -> Result {
    wait_for_an_operator(3)
}

#[test]
fn the_command_that_helps_is_shown_in_each_second_of_two_minutes() -> Result {
    wait_for_an_operator(120)
}

/// The holder is lost, and its controller hangs. Nobody serves until an operator confirms that it is
/// off, after so many `seconds`.
fn wait_for_an_operator(seconds: u32) -> Result {
    let keys = "timeout = \"2s\", attempts = 1";
    let (mut rig, holder, monitor) =
        FencedCluster::started("ipmidead", 3, Safety::LeaseFence, keys, "")?;
    rig.bmcs[holder].process.freeze()?;
    let (victim, others) = (rig.name(holder), rig.others(holder));
    let from = rig.cluster.hosts[holder].cut()?;
    // After this, the old holder has stopped.
    let dark = from + LEASE + SLACK;
    let failed = rig.wait_event(&others, "fence-failed", 10 * SECOND)?;
    assert!(failed.text.contains("took too long"), "{failed:?}");
    let fencer = rig.number(&failed.node);
    let named = conditions(rig.vipd(fencer))?;
    assert!(named.contains(&"fence-failed".to_owned()), "{named:?}");
    // Every remaining host shows this as its first error all the time, with the command that helps.
    for second in 0..seconds {
        for other in &others {
            let status = rig.vipd(*other).status()?;
            let first = &status["conditions"][0];
            assert_eq!(first["name"], "nobody-serves", "{status}");
            let text = first["text"].as_str().unwrap_or_default();
            assert!(text.contains(&format!("vipctl fence confirm {victim}")), "{text}");
            println!("{second} s, {}: {text}", rig.name(*other));
        }
        pause(SECOND);
    }
    let shown = printed(&rig.vipd(fencer).ctl(&["status"])?);
    assert!(shown.contains(&format!("vipctl fence confirm {victim}")), "{shown}");
    pause(SECOND);
    assert_eq!(monitor.report(dark).hosts().len(), 0, "no host serves");

    let out = rig.vipd(others[0]).ctl(&["fence", "confirm", &victim])?;
    assert!(!out.status.success(), "there is no terminal to ask: {}", printed(&out));
    let confirmed = Stamp::now();
    let out = rig.vipd(others[0]).ctl(&["fence", "confirm", &victim, "--yes"])?;
    assert!(out.status.success(), "{}", printed(&out));
    rig.cluster.wait_holder_but(Some(holder), 5 * SECOND)?;
    let name = monitor.wait_single(SECOND / 2, 5 * SECOND)?;
    let report = monitor.report(confirmed);
    let served = report.answers_of(&name).first().expect("it answers").at;
    println!("confirmed to served {:.1?}", served.since(confirmed));
    let confirmations = rig.events(&others, "fence-confirmed")?;
    assert!(confirmations[0].text.contains("an operator confirmed"), "{confirmations:?}");
    // The old holder stopped by itself. It comes back and takes part again.
    assert_eq!(rig.power_history(holder), []);
    rig.cluster.hosts[holder].heal()?;
    pause(2 * SECOND);
    assert_eq!(monitor.report(from).overlaps(), []);
    assert_eq!(monitor.wait_single(SECOND / 2, 5 * SECOND)?, name);
    rig.bmcs[holder].process.thaw()
}

/// Loaded into vipd, this makes `/dev/null` a watchdog.
const WATCHDOG: &str = r#"
#include <stdarg.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>
int ioctl(int fd, unsigned long request, ...) {
    static int timeout;
    struct { unsigned options, firmware; char identity[32]; } info = { 0x8180, 0, "lab" };
    va_list list;
    va_start(list, request);
    void *argument = va_arg(list, void *);
    va_end(list);
    if ((request >> 8 & 0xff) != 'W') return syscall(SYS_ioctl, fd, request, argument);
    switch (request & 0xff) {
    case 0: memcpy(argument, &info, sizeof info); break;
    case 6: timeout = *(int *) argument; break;
    case 7: *(int *) argument = timeout; break;
    default: *(int *) argument = 0;
    }
    return 0;
}
"#;

#[test]
fn a_host_that_loses_power_and_controller_is_replaced_when_its_watchdog_must_have_reset_it()
-> Result {
    // With `reboot`, vipd would reboot this machine.
    let more = format!(
        "{DEFAULT_WAITS}[watchdog]\ndevice = \"/dev/null\"\nreboot = false\nfence = true\n"
    );
    let mut rig = FencedCluster::new("ipmiwatch", 3, Safety::LeaseFence, "attempts = 1", &more)?;
    let library = rig.cluster.lab.dir().join("watchdog.so").to_string_lossy().into_owned();
    let source = format!("{library}.c");
    std::fs::write(&source, WATCHDOG).expect("a file of the lab");
    run::stdout(&["cc", "-shared", "-fPIC", "-o", &library, &source])?;
    for n in 0..3 {
        let env = [("LD_PRELOAD", library.as_str())];
        let vipd = Vipd::start_in(&rig.cluster.hosts[n], &rig.config, &[], &env)?;
        rig.cluster.daemons[n] = Some(Daemon::Vipd(vipd));
    }
    let (holder, monitor) = rig.wait_serving(PEERS_KNOWN)?;
    rig.bmcs[holder].process.freeze()?;
    let from = Stamp::now();
    rig.cluster.power_loss(holder)?;
    rig.wait_event(&rig.others(holder), "fence-reset", 20 * SECOND)?;
    let name = monitor.wait_single(SECOND / 2, 5 * SECOND)?;
    assert_ne!(rig.number(&name), holder);
    let outage = monitor.report(from).longest_outage();
    println!("no host served for {outage:.1?}");
    // The documented time.
    assert!(outage > 10 * SECOND && outage < 13 * SECOND + 2 * SLACK, "{outage:?}");
    rig.bmcs[holder].process.thaw()
}

#[test]
fn redfish_cuts_the_power_of_a_lost_holder() -> Result {
    let mut rig = FencedCluster::new("redfished", 3, Safety::LeaseFence, FAST_DEVICE, "")?;
    let service = Redfish::for_hosts(&rig.rack, "192.168.34.11", &rig.cluster.hosts)?;
    let secret = rig.cluster.lab.dir().join("bmc");
    let names = [0, 1, 2].map(|n| rig.name(n));
    rig.config = rig.cluster.fenced(3, Safety::LeaseFence, |n| {
        service.device(Some(&names[n]), &secret.to_string_lossy())
    }) + "[fencing]\naction = \"off\"\n";
    for n in 0..3 {
        rig.start(n)?;
    }
    let (holder, monitor) = rig.wait_serving(PEERS_KNOWN)?;
    let cut = rig.cluster.hosts[holder].cut()?;
    let new = rig.cluster.wait_holder_but(Some(holder), 30 * SECOND)?;
    let name = monitor.wait_single(SECOND / 2, 5 * SECOND)?;
    assert_eq!(rig.number(&name), new);
    let history = service.history();
    assert!(history.len() == 1 && history[0].1 == names[holder] && !history[0].2, "{history:?}");
    let report = monitor.report(cut);
    let served = report.answers_of(&name).first().expect("it answers").at;
    // The other host may ask the device and take over before the one that switched has its answer.
    let done = rig.wait_event(&rig.others(holder), "fence-done", 30 * SECOND)?.at;
    let off = history[0].0;
    println!("cut to off {:.1?}, off to served {:.1?}", off.since(cut), served.since(off));
    assert!(cut < off && off < done && off < served, "{cut:?} {off:?} {done:?} {served:?}");
    assert_eq!(report.overlaps(), []);
    Ok(())
}

/// An operator fences by command: each fault of the controller is reported, and the command ends.
#[test]
fn the_faults_of_a_controller_are_reported_to_the_operator() -> Result {
    let (mut rig, holder, monitor) =
        FencedCluster::started("faults", 3, Safety::Lease, FAST_DEVICE, "")?;
    let from = Stamp::now();
    let (victim, other) = (rig.others(holder)[0], rig.others(holder)[1]);
    let secret = rig.cluster.lab.dir().join("bmc");
    let write_password = |text: &str| std::fs::write(&secret, text).expect("a file of the lab");
    let order = |rig: &mut FencedCluster, node: usize| -> Result<(bool, String)> {
        let name = rig.name(node);
        let out = rig.vipd(other).ctl(&["fence", &name, "--yes"])?;
        Ok((out.status.success(), printed(&out)))
    };
    let rows = [
        (Fault::StuckOn, USER.1, "Timed out waiting to power OFF"),
        (Fault::Refuses, USER.1, "could not be switched off"),
        (Fault::None, "wrong-one", "could not be switched off"),
    ];
    for (fault, password, words) in rows {
        write_password(password);
        rig.bmcs[victim].set(fault);
        let (done, text) = order(&mut rig, victim)?;
        assert!(!done && text.contains(words) && !text.contains(password), "{fault:?}: {text}");
        assert!(rig.cluster.hosts[victim].has_power(), "{fault:?}");
    }
    assert_eq!(rig.power_history(victim), []);
    write_password(USER.1);

    // A false success is believed. The host is heard all the same, so it counts as returned.
    rig.bmcs[victim].set(Fault::Lies);
    let (done, text) = order(&mut rig, victim)?;
    assert!(done && text.contains("verified off"), "{text}");
    rig.wait_event(&[other], "fence-returned", 5 * SECOND)?;
    assert_eq!(rig.power_history(victim), []);

    // A slow controller is waited for. It is reported if the power does not come on again, but
    // nothing waits for that.
    rig.bmcs[victim].set(Fault::Slow(600 * MS));
    let (done, text) = order(&mut rig, victim)?;
    assert!(done && text.contains("verified off"), "{text}");
    rig.bmcs[victim].set(Fault::StuckOff);
    assert_eq!(rig.power_changes(victim), [false]);
    // After three attempts.
    wait_until("the event that it stays off", 60 * SECOND, || {
        let all = rig.events(&[other], "fence-stays-off")?;
        Ok(all.iter().any(|stays| stays.text.contains("Timed out waiting to power ON")))
    })?;

    // A hanging controller is given up.
    rig.bmcs[holder].set(Fault::Hangs);
    let (done, text) = order(&mut rig, holder)?;
    assert!(!done && text.contains("Connection timed out"), "{text}");
    let report = monitor.report(from);
    assert_eq!((report.overlaps().len(), report.hosts().len()), (0, 1), "the holder still serves");
    Ok(())
}

#[test]
fn the_second_level_cuts_the_power_if_the_first_fails() -> Result {
    let keys = "timeout = \"2s\", attempts = 1";
    let mut rig = FencedCluster::new("levels", 3, Safety::LeaseFence, keys, "")?;
    let socket = PowerSwitch::new(rig.cluster.lab.dir(), rig.cluster.hosts.clone())?;
    for n in 0..3 {
        let name = rig.name(n);
        let (board, plug) = (format!("ip = \"192.168.34.{}\"", 11 + n), socket.device(&name));
        let at = rig.config.find(&board).expect("its controller");
        let from = rig.config[..at].rfind("fence = ").expect("its device") + "fence = ".len();
        let to = from + rig.config[from..].find('\n').expect("the end of the line");
        let both = format!("[{}, {}]", &rig.config[from..to], plug.replace("{ ", "{ level = 2, "));
        rig.config.replace_range(from..to, &both);
        rig.start(n)?;
    }
    let (holder, monitor) = rig.wait_serving(PEERS_KNOWN)?;
    rig.fault(Fault::Hangs);
    let cut = rig.cluster.hosts[holder].cut()?;
    // On a busy machine, a device may take too long and need a second attempt.
    let new = rig.cluster.wait_holder_but(Some(holder), 30 * SECOND)?;
    let name = monitor.wait_single(SECOND / 2, 5 * SECOND)?;
    assert_eq!(rig.number(&name), new);
    assert_eq!(rig.power_history(holder), []);
    let history = socket.history();
    let off = history.first().expect("the socket is off");
    println!("cut to off {:.1?}", off.0.since(cut));
    assert!(off.1 == rig.name(holder) && !off.2 && off.0.since(cut) >= 2 * SECOND, "{history:?}");
    let report = monitor.report(cut);
    assert!(off.0 < report.answers_of(&name).first().expect("it answers").at);
    assert_eq!(report.overlaps(), []);
    wait_until("the socket is on again", 10 * SECOND, || Ok(socket.history().len() == 2))?;
    Ok(())
}

/// The holder of three nodes crashes; `fence_kdump` is the first level, its controller the second.
/// Returns the changes of its power until another host serves.
fn crash_with_kdump_first(label: &str, saves_memory: bool) -> Result<Vec<bool>> {
    let keys = format!("{FAST_DEVICE}, level = 2");
    let mut rig = FencedCluster::new(label, 3, Safety::LeaseFence, &keys, "")?;
    let kdump = "fence = [{ agent = \"fence_kdump\", timeout = \"4s\" }, ";
    rig.config = rig.config.replace("fence = ", kdump).replace("level = 2 }", "level = 2 }]");
    (0..3).try_for_each(|n| rig.start(n))?;
    let (holder, monitor) = rig.wait_serving(PEERS_KNOWN)?;
    let crash = Stamp::now();
    rig.cluster.kill(holder);
    // The kernel that saves the memory runs this program, with the hosts of `fence_kdump_nodes`.
    let send = "/usr/libexec/fence-agents/fence_kdump_send";
    let send = [send, "-i", "1", "192.168.34.132", "192.168.34.133", "192.168.34.134"];
    let _sender =
        saves_memory.then(|| rig.cluster.hosts[holder].spawn("kdump", &send)).transpose()?;
    rig.cluster.wait_holder_but(Some(holder), 20 * SECOND)?;
    monitor.wait_single(SECOND, 5 * SECOND)?;
    let report = monitor.report(crash);
    println!("no host served for {:.1?}", report.longest_outage());
    assert_eq!(report.overlaps(), []);
    Ok(rig.power_changes(holder))
}

#[test]
fn a_crashed_holder_keeps_its_power_only_while_kdump_saves_its_memory() -> Result {
    assert_eq!(crash_with_kdump_first("kdump", true)?, [false; 0]);
    assert_eq!(crash_with_kdump_first("nodump", false)?.first(), Some(&false));
    Ok(())
}

#[test]
fn a_holder_that_one_other_node_hears_keeps_its_power() -> Result {
    let (rig, holder, monitor) =
        FencedCluster::started("heard", 3, Safety::LeaseFence, FAST_DEVICE, "")?;
    for other in rig.others(holder) {
        rig.cluster.hosts[holder].cut_between(&rig.cluster.hosts[other])?;
        pause(8 * WAIT);
        assert_eq!([0, 1, 2].map(|n| rig.power_changes(n)), [[false; 0]; 3]);
        rig.cluster.lab.heal()?;
        pause(PEERS_KNOWN);
        assert_eq!(monitor.wait_single(SECOND, 5 * SECOND)?, rig.name(holder));
    }
    Ok(())
}

#[test]
fn a_lost_node_cannot_be_confirmed_as_off_while_its_controller_says_on() -> Result {
    let (mut rig, holder, _monitor) =
        FencedCluster::started("ison", 2, Safety::LeaseFence, FAST_DEVICE, "")?;
    rig.fault(Fault::StuckOn);
    rig.cluster.hosts[holder].cut()?;
    wait_condition(rig.vipd(1 - holder), "nobody-serves", 10 * SECOND)?;
    let confirm = ["fence", "confirm", &rig.name(holder), "--yes"];
    let answer = rig.vipd(1 - holder).ctl(&confirm)?;
    println!("{}", printed(&answer));
    assert!(!answer.status.success());
    assert!(!rig.cluster.holders()?.contains(&(1 - holder)));
    Ok(())
}

/// The commands that a text recommends and that change something, without `vipctl`.
fn fence_commands(text: &str) -> BTreeSet<String> {
    let quoted = text.split('`').filter_map(|part| part.strip_prefix("vipctl "));
    let orders =
        quoted.filter(|command| command.starts_with("fence ") && !command.ends_with("history"));
    orders.map(str::to_owned).collect()
}

/// The holder is lost, and its controller has this fault. An operator types what the status says.
fn the_advice_ends_the_outage(label: &str, nodes: usize, fault: Fault, option: &str) -> Result {
    let (mut rig, holder, monitor) =
        FencedCluster::started(label, nodes, Safety::LeaseFence, FAST_DEVICE, "")?;
    let (name, others) = (rig.name(holder), rig.others(holder));
    let heard = rig.vipd(others[0]).ctl(&["fence", "confirm", &name, "--overrule", "--yes"])?;
    assert!(printed(&heard).contains("is running"), "{}", printed(&heard));

    rig.fault(fault);
    let lost = rig.cluster.hosts[holder].cut()?;
    rig.cluster.kill(holder);
    rig.wait_event(&others, "fence-failed", 60 * SECOND)?;

    let command = format!("fence confirm {name}{option}");
    for other in &others {
        let status = rig.vipd(*other).status()?;
        assert_eq!(fence_commands(&status["conditions"].to_string()), [command.clone()].into());
    }
    if !option.is_empty() {
        let refusal = rig.vipd(others[0]).ctl(&["fence", "confirm", &name, "--yes"])?;
        assert_eq!(fence_commands(&printed(&refusal)), [command.clone()].into());
    }

    let words: Vec<_> = command.split(' ').chain(["--yes"]).collect();
    let answer = rig.vipd(others[0]).ctl(&words)?;
    assert!(answer.status.success(), "{}", printed(&answer));
    assert_ne!(rig.number(&monitor.wait_single(SECOND, 10 * SECOND)?), holder);
    println!("`vipctl {command}`: no service for {:.1?}", monitor.report(lost).longest_outage());

    let history = printed(&rig.vipd(others[0]).ctl(&["fence", "history"])?);
    assert_eq!(history.contains("overruled its fence device"), !option.is_empty(), "{history}");
    Ok(())
}

#[test]
fn an_operator_overrules_a_controller_that_is_stuck_at_on() -> Result {
    the_advice_ends_the_outage("overrule3", 3, Fault::StuckOn, " --overrule")?;
    the_advice_ends_the_outage("overrule2", 2, Fault::StuckOn, " --overrule")
}

#[test]
fn an_operator_need_not_overrule_a_dead_controller() -> Result {
    the_advice_ends_the_outage("deadbmc", 3, Fault::Hangs, "")
}

/// How a controller takes 4 s to cut the power.
#[derive(Clone, Copy)]
enum Slow {
    LogsIn,
    Switches,
}

fn the_holder_returns_while_its_controller(label: &str, slow: Slow) -> Result {
    let (mut rig, holder, monitor) =
        FencedCluster::started(label, 3, Safety::LeaseFence, "attempts = 1", "")?;
    // The first host has the highest priority, so it would get the group back.
    if holder != 0 {
        assert!(rig.vipd(holder).ctl(&["move", GROUP, "hap1"])?.status.success());
        rig.vipd(0).wait_role(GROUP, "active", 10 * SECOND)?;
    }

    match slow {
        Slow::LogsIn => rig.bmcs[0].process.freeze()?,
        Slow::Switches => rig.fault(Fault::Slow(4 * SECOND)),
    }
    let lost = rig.cluster.hosts[0].cut()?;
    let ordered = match slow {
        Slow::LogsIn => rig.wait_event(&[1, 2], "fence-started", 30 * SECOND)?.at,
        Slow::Switches => rig.bmcs[0].wait_order(false)?,
    };

    rig.cluster.lab.heal()?;
    if let Slow::LogsIn = slow {
        pause(4 * SECOND);
        rig.bmcs[0].process.thaw()?;
        rig.wait_event(&[1, 2], "fence-dropped", 30 * SECOND)?;
        assert_eq!(rig.power_changes(0), [false; 0]);
        assert_eq!(rig.events(&[1, 2], "fence-failed")?, []);
    } else {
        rig.wait_event(&[1, 2], "fence-done", 30 * SECOND)?;
    }

    let successor = monitor.wait_single(SECOND, 10 * SECOND)?;
    if let Slow::Switches = slow {
        assert!(!monitor.report(ordered).hosts().contains("hap1"), "{successor}");
    }
    assert_eq!(monitor.report(lost).overlaps(), []);
    println!("no service for {:.1?}", monitor.report(lost).longest_outage());
    Ok(())
}

#[test]
fn a_holder_that_returns_while_the_agent_logs_in_keeps_its_power() -> Result {
    the_holder_returns_while_its_controller("slowlogin", Slow::LogsIn)
}

#[test]
fn a_holder_that_returns_while_its_power_is_being_cut_does_not_serve_again() -> Result {
    the_holder_returns_while_its_controller("returns", Slow::Switches)
}

#[test]
fn a_controller_that_falsely_says_off_does_not_let_two_hosts_serve() -> Result {
    let mut rig = FencedCluster::new("lies", 3, Safety::LeaseFence, FAST_DEVICE, "")?;
    // The lease outlasts the run of the agent.
    rig.config = rig.config.replace(&format!("\"{}ms\"", DEFAULT_LEASE.as_millis()), "\"8s\"");
    (0..3).try_for_each(|n| rig.start(n))?;
    let (holder, monitor) = rig.wait_serving(PEERS_KNOWN)?;
    rig.fault(Fault::Lies);
    let (from, name, others) = (Stamp::now(), rig.name(holder), rig.others(holder));
    for other in &others {
        rig.cluster.hosts[holder].cut_between(&rig.cluster.hosts[*other])?;
    }
    let answer = rig.vipd(others[0]).ctl(&["fence", &name, "--yes"])?;
    assert!(answer.status.success(), "{}", printed(&answer));
    println!("reported as off after {:.1?}", Stamp::now().since(from));
    rig.cluster.wait_holder_but(Some(holder), 20 * SECOND)?;
    monitor.wait_single(SECOND, 10 * SECOND)?;
    assert_eq!(rig.power_history(holder), []);
    assert_eq!(monitor.report(from).overlaps(), []);
    Ok(())
}
