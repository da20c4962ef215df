//! What keepalived has gained up to 2.4, and its variables.

use std::fs;
use std::time::Duration;

use super::{Imported, instance};

fn with_password(word: &str) -> String {
    instance(&format!("authentication {{\nauth_type PASS\nauth_pass {word}\n}}"))
}

fn with_script(lines: &str) -> String {
    format!("vrrp_script c {{\n{lines}\n}}\n") + &instance("track_script {\nc\n}")
}

#[test]
fn the_signs_of_a_comment_come_from_their_variables() {
    let server = "virtual_server 192.0.2.85 80 {\nvirtualhost a${_HASH}b \"c!\"\n}\n";
    let made = Imported::pair(with_password("a${_BANG}b${_HASH}") + server);
    let password = made.working().groups[0].password_file.clone().unwrap();

    assert_eq!(fs::read(password).unwrap(), b"a!b#");
    assert!(made.file("keepalived-lvs.lb1.conf").contains("virtualhost a${_HASH}b \"c!\"\n"));
}

#[test]
fn a_variable_without_a_known_value_is_refused_and_not_shown() {
    for (word, cause) in [
        ("${_ENV PEAR}", "only the running keepalived knows"),
        ("\"${_ENV PEAR}\"", "only the running keepalived knows"),
        ("${_RANDOM 1 9}", "only the running keepalived knows"),
        ("$_RANDOM", "only the running keepalived knows"),
        ("a${PEAR}", "no line before it defines"),
    ] {
        let made = Imported::pair(with_password(word));
        made.assert_refused(cause);
        assert!(
            made.said("error").starts_with("k.conf:4: ") && !made.json.to_string().contains("PEAR")
        );
    }
}

#[test]
fn a_variable_that_keepalived_leaves_alone_is_no_obstacle() {
    let made = Imported::pair(with_script("script \"/bin/sh -c 'test -d ${HOME}'\""));
    made.working();
    assert!(made.file("vipd.toml").contains("test -d ${HOME}"));

    Imported::pair(instance("# ${_ENV A}\n@lb9 debug ${_RANDOM}\n$UNUSED=${_ENV A}")).working();
}

#[test]
fn no_keyword_of_a_newer_keepalived_is_a_mistake() {
    let globals = "dbus_no_interface_name a\njson_version 2\njson_file_location /a\nstate_file_location /a\n\
        stats_file_location /a\nsnmp_vs_stats_update_interval 2\nsnmp_rs_stats_update_interval 2\n\
        iproute_usr_dir /a\nuse_symlink_paths\nv3_checksum_as_v2\nvrrp_delay_after_boot 20.5";
    let own = "timer_expired_backup 120\nthread_timer_expired\nno_virtual_ipaddress\nowner_ignore_adverts\n\
        use_vmac group 7 name web netlink_notify_msg";
    let made = Imported::pair(format!("global_defs {{\n{globals}\n}}\n{}", instance(own)));

    made.working();
    assert_eq!(made.said("warning"), "");
    made.assert_said("note", "Give each group a `start-delay`");
    made.assert_said("note", "makes no interface web.");
    Imported::pair(instance("timer_expires_backup")).assert_said("warning", "no such keyword");
}

#[test]
fn signed_adverts_are_not_converted() {
    let block = "auth_hmac {\nkey 1 pearpearpearpearpear\nactive_key 1\n}";
    let at_the_end = instance("").replace("}\n}\n", &format!("}}\n{block}\n}}\n"));
    for text in [instance(block), at_the_end] {
        let made = Imported::pair(text);
        made.assert_said("error", "auth_hmac: vipd does not sign its adverts");
        assert!(made.status == 1 && !made.json.to_string().contains("pear"));
        assert_eq!(made.said("warning"), "");
    }
}

#[test]
fn a_script_keeps_fractions_of_a_second_but_gets_a_whole_one_to_run() {
    for (lines, expected, is_named) in [
        ("interval 0.5\ntimeout 1.5", [500, 1500], true),
        ("interval 0.5", [500, 1000], true),
        ("interval 0.01\nfall 2", [100, 1000], true),
        ("interval 2.0\ntimeout 3s", [2000, 3000], false),
    ] {
        let made = Imported::pair(with_script(&format!("script /bin/true\n{lines}")));
        let check = made.working().checks.remove(0);

        assert_eq!([check.interval, check.timeout], expected.map(Duration::from_millis), "{lines}");
        assert_eq!(made.said("note").contains("ignores the fraction"), is_named, "{lines}");
        assert_eq!(made.lists("unchanged", "interval"), !is_named, "{lines}");
    }
}
