//! `vipctl check`, and `vipd --check`, as an operator runs them before a configuration is
//! distributed.

use std::process::Output;

use netns_tests::cluster::printed;
use netns_tests::config::{Config, Group};
use netns_tests::peer::vipd::binary;
use netns_tests::{Host, Lab, Result};

fn good_file() -> String {
    Config::pair(Group::postgres()).text()
}

/// The output of `vipctl check` with `options` for a file with `text`.
fn check(host: &Host, text: &str, options: &[&str]) -> Result<Output> {
    let file = host.write("vipd.toml", text)?.display().to_string();
    let vipctl = binary("vipctl")?.display().to_string();
    host.run(&[&[vipctl.as_str(), "check", &file], options].concat())
}

/// The line of `text` that begins with `word`, counted from one.
fn line(text: &str, word: &str) -> usize {
    text.lines().position(|line| line.starts_with(word)).expect("a line") + 1
}

#[test]
fn a_good_configuration_is_explained() -> Result {
    let lab = Lab::new("check-good")?;
    let host = lab.host("hap1", &[])?;
    let good = check(&host, &good_file(), &[])?;
    assert_eq!(good.status.code(), Some(0), "{good:?}");
    for part in ["hap1", "192.168.34.85"] {
        assert!(printed(&good).contains(part), "{part}: {good:?}");
    }
    for file in ["vipd.toml", "minimal.toml"] {
        let text =
            std::fs::read_to_string(format!("{}/../conf/{file}", env!("CARGO_MANIFEST_DIR")));
        let output = check(&host, &text.expect("the example"), &[])?;
        assert_eq!(output.status.code(), Some(0), "{file}: {output:?}");
    }
    Ok(())
}

#[test]
fn every_mistake_is_shown_with_its_place_and_a_correction() -> Result {
    let lab = Lab::new("check-bad")?;
    let host = lab.host("hap1", &[])?;
    let text = netns_tests::config::without_interval(&good_file())
        .replace("vrid", "vird")
        .replace("192.168.34.85/24", "192.168.34.85")
        + "interval = 100\n";
    let bad = check(&host, &text, &[])?;
    assert_eq!(bad.status.code(), Some(1), "{bad:?}");
    let places = [
        ("vird", 1, "write `vrid`"),
        ("addresses", 14, "192.168.34.85/32"),
        ("interval", 12, "100ms"),
    ];
    for (key, column, suggestion) in places {
        let place = format!("vipd.toml:{}:{column}", line(&text, key));
        assert!(printed(&bad).contains(&place), "{place}: {}", printed(&bad));
        assert!(printed(&bad).contains(suggestion), "{suggestion}: {}", printed(&bad));
    }
    Ok(())
}

#[test]
fn strict_checks_refuse_warnings_and_every_check_refuses_a_missing_file() -> Result {
    let lab = Lab::new("check-strict")?;
    let host = lab.host("hap1", &[])?;
    let with_warning = good_file() + "preempt-delay = \"3s\"\n";
    for (options, status) in [(&[][..], 0), (&["--strict"], 1)] {
        let output = check(&host, &with_warning, options)?;
        assert_eq!(output.status.code(), Some(status), "{options:?}: {output:?}");
        assert!(printed(&output).contains("preempt-delay"), "{output:?}");
    }
    let vipctl = binary("vipctl")?.display().to_string();
    let missing = host.run(&[&vipctl, "check", "/nonexistent/vipd.toml"])?;
    assert_eq!(missing.status.code(), Some(1), "{missing:?}");
    Ok(())
}

#[test]
fn vipd_check_finds_the_same_mistakes_and_changes_no_address() -> Result {
    let lab = Lab::new("check-daemon")?;
    let host = lab.host("hap1", &["192.168.34.132/24"])?;
    let vipd = binary("vipd")?.display().to_string();
    let statuses = [
        (good_file(), "hap1", 0),
        (good_file(), "hap9", 78),
        (good_file().replace("vrid", "vird"), "hap1", 78),
    ];
    for (text, node, status) in statuses {
        let file = host.write("vipd.toml", &text)?.display().to_string();
        let output = host.run(&[&vipd, "--check", "-c", &file, "-n", node])?;
        assert_eq!(output.status.code(), Some(status), "{node}: {output:?}");
        assert_eq!(status != 0, printed(&output).contains("vipd.toml"), "{output:?}");
    }
    assert_eq!(host.addresses()?.iter().filter(|ip| ip.is_ipv4()).count(), 1);
    Ok(())
}

#[test]
fn an_address_is_in_use_only_if_a_machine_outside_the_file_answers() -> Result {
    let lab = Lab::new("check-taken")?;
    let host = lab.host("hap1", &["192.168.34.132/24"])?;
    let _holder = lab.host("hap2", &["192.168.34.133/24", "192.168.34.85/24"])?;
    let text = good_file();
    let found = printed(&check(&host, &text, &["--node", "hap1"])?);
    assert!(!found.contains("answers for"), "{found}");

    let _printer = lab.host("printer", &["192.168.34.85/24"])?;
    let checked = check(&host, &text, &["--node", "hap1"])?;
    assert!(checked.status.success(), "{checked:?}");
    for found in [printed(&checked), run_on_hap1(&host, &[], "doctor", &text)?] {
        assert!(found.contains("192.168.34.85 on eth0, and is none of the nodes"), "{found}");
    }
    Ok(())
}

/// What `vipctl check` or `vipctl doctor` prints for a file with `text`, started by `wrapper`.
fn run_on_hap1(host: &Host, wrapper: &[&str], command: &str, text: &str) -> Result<String> {
    let file = host.write("vipd.toml", text)?.display().to_string();
    let vipctl = binary("vipctl")?.display().to_string();
    Ok(printed(&host.run(&[wrapper, &[&vipctl, command, &file, "--node", "hap1"]].concat())?))
}

#[test]
fn the_limits_of_an_unprivileged_container_and_of_macvlan_are_named() -> Result {
    let lab = Lab::new("check-lxc")?;
    let host = lab.host("hap1", &["192.168.34.132/24"])?;
    let text = good_file();
    for command in ["check", "doctor"] {
        let found = run_on_hap1(&host, &["unshare", "--map-root-user"], command, &text)?;
        assert!(found.contains("unprivileged LXC") && !found.contains("CAP_BPF"), "{found}");
    }
    let text = text + "virtual-mac = true\ninterface = \"up0\"\n";
    for (mode, is_deaf) in [("bridge", true), ("passthru", false)] {
        host.ip(&format!("link add link eth0 name up0 type macvlan mode {mode}\n"))?;
        let found = run_on_hap1(&host, &[], "check", &text)?;
        assert_eq!(found.contains("remove `virtual-mac`"), is_deaf, "{found}");
        host.ip("link del up0\n")?;
    }
    Ok(())
}
