//! Checks, notify scripts and mail.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use vipd_formats::config::{Check, Effect, HookKind, Probe};
use vipd_import::REQUIRED_FOR_NOW;

use super::{Imported, PAIR, instance};
use crate::scratch::Dir;

fn with_script(lines: &str, more: &str) -> String {
    format!("vrrp_script c {{\n{lines}\n}}\n")
        + &instance(&format!("track_script {{\nc\n}}\n{more}"))
}

fn check(lines: &str, more: &str) -> Check {
    Imported::pair(with_script(lines, more)).working().checks.remove(0)
}

#[test]
fn a_check_keeps_its_command_and_its_user() {
    let what = |command: &str| {
        let what = check(&format!("script \"{command}\""), "").what;
        let Probe::Run { argv, user, .. } = what else { return what.describe() };
        // A program that this machine lacks is looked for at each run.
        let argv = argv.strip_prefix(&["/usr/bin/env".to_owned()]).unwrap_or(&argv);
        let program = argv[0].rsplit('/').next().unwrap();
        format!("{}: {program} {}", user.unwrap_or_default(), argv[1..].join(","))
    };
    for (command, expected) in [
        ("killall -0 haproxy", "root: killall -0,haproxy"),
        ("/usr/bin/pgrep -f 'worker.py [a]'", "root: pgrep -f,worker.py [a]"),
        ("systemctl is-active --quiet pgbouncer", "root: systemctl is-active,--quiet,pgbouncer"),
        ("curl -sf http://localhost/health", "root: curl -sf,http://localhost/health"),
        ("nc -z 127.0.0.1 80", "root: nc -z,127.0.0.1,80"),
        ("</dev/tcp/127.0.0.1/80", "root: bash -c,</dev/tcp/127.0.0.1/80"),
        ("/root/check-token-service a", "root: check-token-service a"),
        ("pidof a || exit 1", "root: bash -c,pidof a || exit 1"),
    ] {
        assert_eq!(what(command), expected);
    }
}

#[test]
fn the_group_of_a_command_is_named() {
    for text in [
        with_script("script /bin/true\nuser daemon adm", ""),
        instance("notify_master \"/bin/true\" daemon adm"),
        format!("global_defs {{\nscript_user daemon adm\n}}\n{}", instance("")),
    ] {
        Imported::pair(text).assert_said("error", "cannot choose the group adm");
    }
    check("script /bin/true\nuser root root", "");
}

#[test]
fn a_check_that_looks_for_keepalived_is_left_out() {
    let made = Imported::pair(with_script("script \"killall -0 keepalived\"", ""));
    made.assert_said("error", "The check is left out");
    assert_eq!(made.config().checks, []);
}

#[test]
fn a_check_keeps_its_times() {
    let check = check("script \"killall -0 a\"\ninterval 3\nfall 4\nrise 6", "");
    let seconds = [check.interval, check.fast_interval, check.timeout].map(|time| time.as_secs());
    assert_eq!((seconds, check.fall, check.rise), ([3; 3], 4, 6));
}

#[test]
fn a_weight_means_what_it_did() {
    for (weight, more, effect) in [
        (-60, "", Effect::Score(60)),
        (-5, "", Effect::Disqualify),
        (-60, "nopreempt", Effect::Disqualify),
    ] {
        assert_eq!(check(&format!("script /bin/true\nweight {weight}"), more).effect, effect);
    }
    let owner = Imported::pair(with_script(
        "script /bin/true\nweight 3",
        "@lb1 priority 255\n@lb2 priority 200",
    ));
    assert_eq!(owner.working().on_node(0).checks, []);
    let late =
        Imported::pair(instance("track_script {\nc\n}") + "vrrp_script c {\nscript /bin/true\n}\n");
    late.assert_said("warning", "defined only after it is used");
    assert_eq!(late.working().checks, []);
}

#[test]
fn the_list_has_each_command_with_its_user() {
    let made = Imported::pair(with_script(
        "script \"/opt/probe 'a b'\"\nuser daemon",
        "notify \"/opt/notify -v\" root\n@lb2 notify_stop /opt/stop",
    ));
    let config = made.working();
    let argv = ["/opt/notify", "-v"].map(String::from).to_vec();
    assert_eq!(config.on_node(0).hooks[0].what, HookKind::Run { argv, user: Some("root".into()) });
    let lines =
        |host: &str| made.file(&format!("allowed.{host}")).split_once('\n').unwrap().1.to_owned();
    let both =
        "script daemon /opt/probe 'a b'\nscript root /opt/notify -v INSTANCE A @STATE @PRIORITY\n";
    assert_eq!(
        [lines("lb1"), lines("lb2")],
        [both.to_owned(), format!("{both}script root /opt/stop\n")]
    );
    assert!(
        made.json["steps"][0]["commands"][0].as_str().unwrap().ends_with(">>/etc/vipd/allowed")
    );
    Imported::pair(instance("notify_master /opt/notify no-such-user"))
        .assert_said("error", "in quotes");
}

#[test]
fn a_command_with_a_password_is_converted_into_a_private_file() {
    let command = "\"/usr/bin/mysql -u me -ppear\"";
    for text in [
        with_script(&format!("script {command}"), ""),
        instance(&format!("notify_master {command}")),
    ] {
        let made = Imported::pair(text);
        assert!(made.file("vipd.toml").contains("-ppear"));
        assert!(!made.json.to_string().contains("pear"), "{}", made.json);
    }
}

/// Imports a pair whose check runs this script.
fn with_probe(lines: &str, script: &[u8]) -> Imported {
    let text = with_script(&format!("script /etc/keepalived/probe\n{lines}"), "");
    Imported::run(&[("k.conf", text.as_bytes()), ("probe", script)], &PAIR)
}

#[test]
fn a_check_that_stops_keepalived_works_without_an_edit() {
    let script =
        "#!/bin/bash\npidof a ||\n  systemctl stop keepalived\npidof b || killall keepalived\n";
    let made = with_probe("", script.as_bytes());
    // If an ordinary user runs this test, the copy belongs to that user, and root must not run it.
    let errors = made.said("error");
    assert!(errors.lines().all(|line| line.contains("`chown root`")), "{errors}");
    let check = made.config().checks.remove(0);
    let copy = made.dir.path("new/scripts/probe").display().to_string();
    assert_eq!(
        check.what,
        Probe::Run { argv: vec![copy.clone()], user: Some("root".into()), role: None }
    );
    assert_eq!(check.effect, Effect::Require);
    assert_eq!(
        made.file("script.probe.lb2"),
        "#!/bin/bash\npidof a ||\n  exit 1\npidof b || exit 1\n"
    );
    assert!(made.json["steps"].to_string().contains(&format!("script.probe.lb2 {copy}")));
    made.assert_said("note", "probe stops keepalived in lines 3, 4");
    assert_eq!(made.said("warning"), "", "the address did move");
    assert_eq!(std::fs::read_to_string(made.dir.path("probe")).unwrap(), script);

    let inline = check_of("script \"/bin/sh -c 'pidof a || service keepalived stop'\"");
    assert!(matches!(inline, Probe::Run { argv, .. } if argv[2] == "pidof a || exit 1"));
}

#[test]
fn the_copy_of_a_script_with_a_weight_fails_only_where_it_stopped_keepalived() {
    for end in ["", "exit 1"] {
        let script = format!("#!/bin/sh\n[ $1 = broken ] && systemctl stop keepalived\n{end}");
        let made = with_probe("weight 2", script.as_bytes());
        let copy = made.dir.path("new/script.probe.lb1");
        let passes = |state| Command::new("sh").arg(&copy).arg(state).status().unwrap().success();
        assert!(passes("well") && !passes("broken"), "{script}");
        assert_eq!(made.said("warning"), "", "the address did move");
    }
    with_probe("weight 2", b"#!/bin/sh\ntrap 'rm a' EXIT\npidof a || killall keepalived\n")
        .assert_said("error", "in line 3");
}

#[test]
fn a_script_with_a_weight_that_stops_keepalived_leaves_the_address_with_one_host() {
    const SCRIPT: &[u8] = b"#!/bin/sh\ncurl -sf http://127.0.0.1/ || systemctl stop keepalived\n";
    for (lines, effect) in [("weight 2", Effect::Disqualify), ("", Effect::Require)] {
        let made = with_probe(lines, SCRIPT);
        assert_eq!(made.config().checks[0].effect, effect);
        assert_eq!(made.said("note").contains("one still serves"), effect == Effect::Disqualify);
    }

    // A keepalived that does not preempt would never replace a holder that only gives way.
    for (more, effect) in [
        ("nopreempt", Effect::Require),
        ("preempt_delay 30", Effect::Require),
        ("", Effect::Disqualify),
    ] {
        let text = with_script("script /etc/keepalived/probe\nweight 2", more);
        let arguments = [&PAIR[..], &["--keep", "lb2"]].concat();
        let made = Imported::run(&[("k.conf", text.as_bytes()), ("probe", SCRIPT)], &arguments);
        assert_eq!(made.config().checks[0].effect, effect, "{more}");
        assert!(!made.file("vipd.toml").contains(REQUIRED_FOR_NOW), "{more}");
    }

    // Nor would one that has yet to be migrated.
    for more in ["nopreempt", "preempt_delay 30"] {
        let text = with_script("script /etc/keepalived/probe\nweight 2", more);
        let made = Imported::run(&[("k.conf", text.as_bytes()), ("probe", SCRIPT)], &PAIR);
        assert_eq!(made.config().checks[0].effect, Effect::Require, "{more}");
        assert!(made.file("vipd.toml").contains(REQUIRED_FOR_NOW), "{more}");
    }
}

#[test]
fn a_director_gives_up_the_address_when_its_keepalived_stops() {
    let lvs = "global_defs {\nlvs_sync_daemon eth0 A\n}\nvirtual_server 192.0.2.100 3306 {\n\
               real_server 127.0.0.1 3306 {\nnotify_down /opt/give-up\n}\n}\n";
    let made = Imported::pair(instance("") + lvs);
    let config = made.working();
    assert_eq!(config.checks[0].what.describe(), "keepalived.service is active");
    made.assert_said("note", "still runs /opt/give-up");

    let sync = format!("lvs_sync_daemon eth0 id {}\n", config.groups[0].vrid);
    assert!(made.file("keepalived-lvs.lb1.conf").contains(&sync));
}

fn check_of(lines: &str) -> Probe {
    check(lines, "").what
}

#[test]
fn any_other_control_of_keepalived_is_named_with_all_its_lines() {
    let made =
        with_probe("", b"#!/bin/sh\npidof keepalived || exit\n\nsystemctl stop keepalived\n");
    made.assert_said("error", "probe stops, starts or tests keepalived in lines 2, 4");
    made.assert_said("error", "only when that host changes to vipd");
    let text = instance("notify_fault \"/bin/systemctl stop keepalived\"");
    Imported::pair(text).assert_said("error", "`vipctl standby --yes`");
    with_probe("", b"#!/bin/sh\nstate=/var/lib/keepalived\npgrep a >$state/a\n").working();
}

#[test]
fn a_script_that_was_not_read_is_named() {
    for command in
        ["/srv/probe -v", "/bin/bash -e /srv/probe", "/usr/bin/docker exec a /srv/probe.sh"]
    {
        let made = Imported::pair(with_script(&format!("script \"{command}\""), ""));
        made.assert_said("note", "of lb2 was not read");
        made.assert_said("note", ": /srv/probe");
    }
    Imported::pair(instance("notify /srv/tell"))
        .assert_said("note", "/srv/tell of lb1 was not read");
    let plain = Imported::pair(with_script("script \"/usr/bin/test -e /run/missing\"", ""));
    assert!(!plain.said("note").contains("not read"));
}

#[test]
fn a_script_that_keepalived_cannot_start_moves_nothing() {
    for (script, flaw) in [
        ("!/bin/bash\n[[ -e /a ]]\n", "does not begin with #!"),
        ("\u{feff}#!/bin/sh\n", "does not begin with #!"),
        ("#!/bin/sh\r\ntrue\r\n", "has the line ends of Windows"),
    ] {
        let made = with_probe("", script.as_bytes());
        made.assert_said("warning", flaw);
        assert_eq!(made.working().checks, []);
    }
}

#[test]
fn a_check_without_a_weight_forbids_serving_and_a_recovery_counts_at_once() {
    let made = Imported::pair(with_script("script \"/bin/pidof a\"\ninterval 5\nrise 9", ""));
    let config = made.working();
    assert_eq!(config.checks[0].effect, Effect::Require);
    assert_eq!(config.groups[0].recovery_delay, Some(std::time::Duration::ZERO));
}

#[test]
fn weights_that_choose_another_host_than_with_keepalived_are_named_with_an_example() {
    let note = "weigh least";
    assert!(
        !Imported::pair(with_script("script /bin/true\nweight -60", ""))
            .said("note")
            .contains(note)
    );
    let two = "vrrp_script d {\nscript /bin/false\nweight -30\n}\n".to_owned()
        + &with_script("script /bin/true\nweight -30", "track_script {\nd\n}");
    let made = Imported::pair(two);
    made.assert_said("note", note);
    made.assert_said(
        "note",
        "lb2 now takes the address from lb1 while c fails on lb1 and no check fails on lb2",
    );
}

#[test]
fn notify_scripts_wait_for_nothing() {
    let hooks =
        Imported::pair(instance("notify_backup /bin/true\nnotify /bin/false")).working().hooks;
    assert_eq!(hooks.iter().map(|hook| hook.background).collect::<Vec<_>>(), [true, true]);
}

#[test]
fn a_fifo_becomes_a_hook() {
    let globals = "global_defs {\nscript_user daemon\nvrrp_notify_fifo /run/states root\n\
                   vrrp_notify_fifo_script \"/bin/cat -u\"\n}\n";
    let made = Imported::pair(globals.to_owned() + &instance(""));
    made.working();
    let line = "script root /usr/lib/vipd/fifo '--path=/run/states' '--owner=root' '--user=daemon' \
                /bin/cat -u INSTANCE A @STATE @PRIORITY\n";
    assert!(made.file("allowed.lb1").ends_with(line), "{}", made.file("allowed.lb1"));
}

#[test]
fn smtp_alert_becomes_a_hook_that_calls_sendmail() {
    let globals = "global_defs {\nnotification_email {\na@example.org\nb@example.org\n}\n\
                   notification_email_from lb@example.org\nsmtp_server 192.0.2.25\n}\n";
    assert_eq!(Imported::pair(globals.to_owned() + &instance("")).working().hooks, []);
    let hook =
        Imported::pair(globals.to_owned() + &instance("smtp_alert")).working().hooks.remove(0);
    let HookKind::Run { argv, .. } = hook.what else { panic!("{hook:?}") };
    assert_eq!(argv[0], "/usr/lib/vipd/mail");

    let dir = Dir::new("mail");
    let sendmail = dir.write("sendmail", "#!/bin/sh\necho \"$*\"; cat\n");
    std::fs::set_permissions(sendmail, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut mail = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/mail"));
    mail.args(&argv[1..]).env("PATH", format!("{}:/usr/bin:/bin", dir.0.display()));
    mail.envs(
        ["NODE", "GROUP", "KIND", "REASON", "TIME"].map(|name| (format!("VIPD_{name}"), name)),
    );
    let sent = String::from_utf8(mail.output().unwrap().stdout).unwrap();
    let head = "-i -f lb@example.org -- a@example.org b@example.org\nFrom: lb@example.org\n\
                To: a@example.org,b@example.org\nSubject: [NODE] GROUP: KIND\n";
    assert!(sent.starts_with(head) && sent.contains("\n\nREASON\n"), "{sent}");
}

#[test]
fn a_command_with_the_url_of_a_chat_is_converted_into_closed_files() {
    let url = "https://chat.example.org/hooks/QUINCEQUINCEQUINCEQUINCE";
    let made =
        Imported::pair(instance(&format!("notify_master \"/usr/bin/curl -d text=up {url}\"")));

    assert!(made.file("vipd.toml").contains(url));
    for file in std::fs::read_dir(made.dir.path("new")).unwrap().map(Result::unwrap) {
        let permissions = std::os::unix::fs::MetadataExt::mode(&file.metadata().unwrap());
        let has_url = std::fs::read_to_string(file.path()).is_ok_and(|text| text.contains(url));
        assert!(!has_url || permissions.trailing_zeros() >= 3, "{file:?}: {permissions:o}");
    }
}

#[test]
fn a_timeout_that_now_counts_later_is_named() {
    let said = |lines| Imported::pair(with_script(lines, "")).said("note");
    assert!(said("script /bin/true\ninterval 1\ntimeout 1").contains("a script that hangs"));
    assert!(!said("script /bin/true\ninterval 2\nfall 2").contains("a script that hangs"));
}

#[test]
fn a_check_with_a_long_word_in_its_url_is_converted() {
    let script = |path| format!("script \"/usr/bin/env curl -kf https://192.0.2.9/{path}\"");
    check(&script("Microsoft-Server-ActiveSync/healthcheck.htm"), "");
    check(&script("x7Kq2mPzR9vLw4TnB8cY1dHs"), "");
}
