//! `vipctl replay` repeats what a daemon recorded on a real kernel, with the same result.

use std::path::{Path, PathBuf};
use std::time::Duration;

use netns_tests::peer::vipd::{Vipd, binary};
use netns_tests::three_nodes::{GROUP, KEY, Kind, ThreeNodes};
use netns_tests::{Host, Result, pause, wait_until};

const SECOND: Duration = Duration::from_secs(1);

fn replay(host: &Host, trace: &Path) -> Result<(Option<i32>, String)> {
    let program = binary("vipctl")?.to_string_lossy().into_owned();
    let output = host.run(&[&program, "replay", &trace.to_string_lossy()])?;
    let printed = [output.stdout, output.stderr].concat();
    Ok((output.status.code(), String::from_utf8_lossy(&printed).into_owned()))
}

#[test]
fn the_replay_of_a_trace_has_the_same_result() -> Result {
    let cluster = ThreeNodes::new("record", Kind::Lease)?;
    let (hosts, text) = (&cluster.hosts, cluster.config());
    let trace: PathBuf = hosts[0].dir().join("trace");
    let one = Vipd::start_with(&hosts[0], &text, &["--record", &trace.to_string_lossy()])?;
    let two = Vipd::start(&hosts[1], &text)?;
    let three = Vipd::start(&hosts[2], &text)?;
    let holder = |all: &[&Vipd]| -> Option<usize> {
        all.iter().position(|v| v.role(GROUP).is_ok_and(|role| role == "active"))
    };
    wait_until("a holder", 5 * SECOND, || Ok(holder(&[&one, &two, &three]).is_some()))?;
    // Only a holder has adverts in its trace.
    wait_until("the address on hap1", 5 * SECOND, || {
        one.ctl(&["move", GROUP, "hap1"])?;
        Ok(holder(&[&one]).is_some())
    })?;
    // Another host fails, the configuration changes, and a cable is unplugged.
    hosts[2].power_loss()?;
    pause(SECOND);
    std::fs::write(hosts[0].dir().join("vipd/vipd.toml"), text + "preempt = true\n").unwrap();
    let reload = one.ctl(&["reload"])?;
    assert!(reload.status.success(), "{reload:?}");
    hosts[0].carrier_down()?;
    pause(SECOND / 2);
    hosts[0].carrier_up()?;
    pause(SECOND);
    drop(one);

    let (code, printed) = replay(&hosts[0], &trace)?;
    println!("{printed}");
    assert_eq!(code, Some(0), "{printed}");
    assert!(printed.contains("acts exactly as the recorded one did"), "{printed}");

    // The trace of a daemon that did something else.
    let lines = std::fs::read_to_string(&trace).unwrap();
    let other = lines.replacen("Advertise { group: GroupId(0", "Advertise { group: GroupId(1", 1);
    assert_ne!(lines, other, "the trace has no advert");
    std::fs::write(&trace, other).unwrap();
    let (code, printed) = replay(&hosts[0], &trace)?;
    assert_eq!(code, Some(1), "{printed}");
    assert!(printed.contains("- Advertise { group: GroupId(1"), "{printed}");
    assert!(!lines.contains(KEY), "a trace holds no secrets");
    Ok(())
}
