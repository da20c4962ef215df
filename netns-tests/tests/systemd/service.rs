//! The packaged service on a real systemd: its rights, its start, reload and stop, and its
//! watchdog.
//!
//! Needs root, `debootstrap` and `systemd-nspawn`, and `vipd` built in the profile of the test.

use std::path::Path;

use netns_tests::config::{Config, Group, Node};
use netns_tests::nspawn::{Host, SERVICE};
use nix::sys::signal::{Signal, kill};

/// `CAP_NET_ADMIN`, `CAP_NET_RAW`, `CAP_IPC_LOCK`, `CAP_SYS_NICE` and `CAP_BPF`.
const CAPABILITIES: &str = "0000008000807000";
const VIP: &str = "192.0.2.100";
const SECOND_VIP: &str = "192.0.2.101";

fn config(keys: &str) -> Config {
    Config::new("lb")
        .node(Node::new("hap1", "192.0.2.1"))
        .node(Node::new("hap2", "192.0.2.2"))
        .group(Group::new("postgres", 85).address(format!("{VIP}/24")).keys(keys))
}

/// A host with everything of the package but the programs.
fn packaged() -> Host {
    let host = Host::boot("hap1", None).unwrap_or_else(|e| panic!("{e}"));
    host.install(&SERVICE).unwrap_or_else(|e| panic!("{e}"));
    host.sh("systemctl disable --now haproxy.service; systemd-sysusers; systemctl daemon-reload");
    host.sh("systemctl restart polkit.service");
    host
}

/// A host on which the service can be started.
fn ready(proxy: &str) -> Host {
    let host = packaged();
    host.install_programs().unwrap_or_else(|e| panic!("{e}"));
    host.sh("ip link add eth0 type veth peer name far; ip link set far up; ip link set eth0 up");
    host.sh("ip address add 192.0.2.1/24 dev eth0");
    configure(&host, &config(proxy).text());
    host
}

/// A host on which the service runs and holds its address.
fn serving(proxy: &str) -> Host {
    let host = ready(proxy);
    host.sh("systemctl enable --now vipd.service || { journalctl -u vipd --no-pager; exit 1; }");
    host.wait_until(&has_address());
    host
}

/// Whether a host has the address, as a shell condition.
fn has_address() -> String {
    format!("ip -o address | grep -q ' {VIP}/'")
}

fn configure(host: &Host, text: &str) {
    host.write("/etc/vipd/vipd.toml", text.as_bytes(), 0o644).unwrap_or_else(|e| panic!("{e}"));
}

fn fails(host: &Host, script: &str) -> String {
    let output = host.run(["/bin/sh", "-c", script]).unwrap_or_else(|e| panic!("{e}"));
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success(), "{script} succeeded");
    text
}

fn main_pid(host: &Host) -> String {
    host.sh("systemctl show -P MainPID vipd.service")
}

/// Whether vipd has an address or a part of the gate in the kernel of a host, as a shell condition.
fn has_leftovers() -> String {
    format!("{{ ip -o address | grep -q ' {VIP}/' || ls /run/vipd-bpf | grep -qv debug; }}")
}

#[test]
fn a_stopped_service_leaves_nothing_in_the_kernel() {
    let host = serving("");
    host.sh(&has_leftovers());
    host.sh("systemctl stop vipd.service");
    host.sh(&format!("! {}", has_leftovers()));
}

#[test]
fn the_address_is_removed_when_a_killed_service_cannot_start_again() {
    let host = serving("");
    host.write("/etc/vipd/vipd.toml", b"no configuration", 0o644).unwrap_or_else(|e| panic!("{e}"));
    host.sh("systemctl kill -s KILL vipd.service");
    host.wait_until("systemctl -q is-failed vipd.service");
    host.wait_until(&format!("! {}", has_leftovers()));
    host.sh("ip -o address | grep -q ' 192.0.2.1/'");
}

#[test]
fn a_full_or_read_only_disk_does_not_keep_the_service_from_starting() {
    let host = ready("");
    // No further file or directory fits there.
    host.sh("mount -t tmpfs -o size=4k,nr_inodes=1 full /tmp");
    host.sh("mount -t tmpfs -o ro full /var/tmp");
    host.sh("systemctl enable --now vipd.service || { journalctl -u vipd --no-pager; exit 1; }");
    host.wait_until(&has_address());
}

#[test]
fn a_host_that_gets_its_name_late_serves_without_a_second_start() {
    let host = ready("");
    host.sh("hostname localhost; systemctl start --no-block vipd.service");
    host.wait_until("systemctl show -P StatusText vipd.service | grep -q localhost");
    host.sh("hostname hap1");
    host.wait_until(&has_address());
}

/// Here the program is missing for a while, but any other requirement of systemd may be.
#[test]
fn a_service_that_systemd_gave_up_is_started_again_until_an_operator_stops_it() {
    let host = ready("");
    let drop_in = |unit: &str, text: &str| {
        host.write(&format!("/etc/systemd/system/{unit}.d/soon.conf"), text.as_bytes(), 0o644)
            .unwrap_or_else(|e| panic!("{e}"));
    };
    drop_in("vipd.service", "[Unit]\nStartLimitIntervalSec=5s\nStartLimitBurst=3\n");
    drop_in("vipd-retry@.timer", "[Timer]\nOnActiveSec=\nOnActiveSec=6s\n");
    host.sh("systemctl daemon-reload; mv /usr/bin/vipd /usr/bin/away");
    let fail = "systemctl start vipd.service || true";
    host.sh(fail);
    host.wait_until("systemctl -q is-failed vipd.service");
    host.wait_until("systemctl -q is-active vipd-retry@vipd.timer");
    host.sh("mv /usr/bin/away /usr/bin/vipd");
    host.wait_until(&has_address());

    host.sh("systemctl stop vipd.service; mv /usr/bin/vipd /usr/bin/away");
    host.sh(fail);
    host.wait_until("systemctl -q is-active vipd-retry@vipd.timer");
    host.sh("mv /usr/bin/away /usr/bin/vipd; systemctl stop vipd.service");
    host.sh("! systemctl -q is-active vipd-retry@vipd.timer");
}

/// The stop has not failed, so nothing starts the service again.
fn assert_stays_stopped(host: &Host) {
    let states = host.sh("systemctl is-active vipd.service vipd-retry@vipd.timer || true");
    assert_eq!(states, "inactive\ninactive", "{}", host.sh("journalctl -u vipd --no-pager"));
}

/// A serving host with two hooks for the stop, one in the sandbox and one of root. Together they take
/// longer than the watchdog allows. Their services do not run, as after a while without calls.
fn with_slow_hooks() -> Host {
    let hook = |name: &str| {
        format!("[[hook]]\nname = '{name}'\nrun = ['/etc/vipd/slow']\non = ['stop']\n")
    };
    let host = ready(&format!("{}{}user = 'root'\n", hook("sandboxed"), hook("root")));
    let script = b"#!/bin/sh\nsleep 2; id -un >>/var/lib/vipd-commands/calls\n";
    host.write("/etc/vipd/slow", script, 0o755).unwrap_or_else(|e| panic!("{e}"));
    host.sh("echo 'script root /etc/vipd/slow' >/etc/vipd/allowed; chmod 644 /etc/vipd/allowed");
    host.sh("systemctl start vipd.service");
    host.wait_until(&has_address());
    host.sh("systemctl stop vipd-commands.service vipd-scripts.service");
    host
}

fn assert_slow_hooks_have_ended(host: &Host) {
    let calls = std::fs::read_to_string(host.on_disk("/var/lib/vipd-commands/calls"));
    assert_eq!(calls.unwrap_or_default(), "vipd-commands\nroot\n");
}

#[test]
fn slow_hooks_run_to_their_end_at_a_stop() {
    let host = with_slow_hooks();
    // After this pause a ping is overdue, so it follows the order to stop, as it may on a busy host.
    host.sh(&format!("kill -STOP {}; sleep 0.8; systemctl stop vipd.service", main_pid(&host)));
    assert_stays_stopped(&host);
    assert_slow_hooks_have_ended(&host);
}

#[test]
fn slow_hooks_run_to_their_end_at_a_shutdown_that_logind_announces() {
    let mut host = with_slow_hooks();
    host.wait_until("grep -q WHO=vipd /run/systemd/inhibit/*[0-9]");
    host.begin_reboot().unwrap_or_else(|e| panic!("{e}"));
    assert_slow_hooks_have_ended(&host);
}

#[test]
fn slow_hooks_run_to_their_end_at_a_shutdown_without_logind() {
    let mut host = with_slow_hooks();
    host.sh("systemctl mask --now systemd-logind.service");
    host.begin_reboot().unwrap_or_else(|e| panic!("{e}"));
    assert_slow_hooks_have_ended(&host);
}

#[test]
fn a_service_that_is_stopped_while_it_cannot_start_stays_stopped() {
    let host = serving("");
    host.sh(
        "sed -i '/^ExecStart=/s|$| --record /missing/trace|' /usr/lib/systemd/system/vipd.service",
    );
    host.sh("systemctl daemon-reload; systemctl kill -s KILL vipd.service");
    host.wait_until("journalctl -u vipd | grep -q 'cannot record'");
    host.sh("systemctl stop vipd.service");
    assert_stays_stopped(&host);
    host.sh(&format!("! {}", has_leftovers()));
}

#[test]
fn an_address_that_was_added_by_hand_is_removed_after_a_failed_start() {
    let host = serving("");
    host.sh(&format!("ip address add {VIP}/32 dev lo"));
    configure(&host, "no configuration");
    host.sh("systemctl kill -s KILL vipd.service");
    host.wait_until("systemctl -q is-failed vipd.service");
    host.wait_until("! systemctl -q is-active vipd-cleanup.service");
    host.wait_until(&format!("! ip -o address show eth0 | grep -q ' {VIP}/'"));
    // Another host may have it, so this one must not answer for it.
    host.sh("ip netns add far; ip link set far netns far; ip -n far link set far up");
    host.sh("ip -n far address add 192.0.2.2/24 dev far");
    // No program listens there: a host that answers refuses the connection.
    let answers = |ip: &str| {
        let connect = format!("timeout 1 ip netns exec far bash -c 'exec 3<>/dev/tcp/{ip}/9'");
        format!("{connect} 2>&1 | grep -q refused")
    };
    host.wait_until(&answers("192.0.2.1"));
    fails(&host, &answers(VIP));
    // From now on, it belongs to the administrator.
    host.sh(&format!("ip address add {VIP}/32 dev lo"));
    host.wait_until(&answers(VIP));
}

/// As after a restore of `/etc/passwd`.
#[test]
fn vipd_uses_its_gate_after_its_user_id_has_changed() {
    let host = serving("");
    host.sh("sed -i 's/^vipd:x:[0-9]*/vipd:x:4242/' /etc/passwd; systemctl restart vipd.service");
    host.sh("test \"$(stat -c %u /run/vipd-bpf/slots)\" = 4242");
    host.wait_until(&has_address());
    fails(&host, "vipctl status --all | grep -q gate-missing");
}

#[test]
fn polkit_lets_vipd_manage_proxies_and_nothing_else() {
    let host = packaged();
    let as_vipd = "setpriv --reuid=vipd --regid=vipd --clear-groups";
    host.sh(&format!("{as_vipd} systemctl --no-ask-password start haproxy.service"));
    host.sh(&format!("{as_vipd} systemctl --no-ask-password kill -s HUP haproxy.service"));
    host.sh(&format!("{as_vipd} systemctl --no-ask-password stop haproxy.service"));
    for refused in [
        "systemctl --no-ask-password start systemd-tmpfiles-clean.service",
        "systemctl --no-ask-password stop dbus.service",
        "systemctl --no-ask-password enable haproxy.service",
        "systemctl --no-ask-password set-property haproxy.service CPUWeight=1",
        "systemd-run --no-ask-password /bin/true",
        "systemd-run --no-ask-password --unit=haproxy.service /bin/true",
    ] {
        fails(&host, &format!("{as_vipd} {refused}"));
    }
    fails(
        &host,
        "setpriv --reuid=nobody --clear-groups systemctl --no-ask-password start haproxy.service",
    );
}

#[test]
fn the_unit_is_valid_and_has_few_rights() {
    let host = packaged();
    for program in ["vipd", "vipctl"] {
        let path = format!("/usr/bin/{program}");
        host.write(&path, b"#!/bin/sh\n", 0o755).unwrap_or_else(|e| panic!("{e}"));
    }
    assert_eq!(host.complaints("vipd.service"), "");
    println!("{}", host.sh("systemd-analyze security --no-pager vipd.service | tail -1"));
    host.sh("systemd-analyze security --no-pager --threshold=30 vipd.service");
    assert_eq!(host.complaints("vipd-root@.service"), "");
    let limit = host.sh("systemctl show -P LimitMEMLOCK vipd.service");
    assert_eq!(limit, "infinity", "Linux 5.10 would refuse the maps of the gate");
}

#[test]
fn the_drop_in_for_a_watchdog_is_valid_and_adds_few_rights() {
    let host = packaged();
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("../systemd");
    let drop_in = "/etc/systemd/system/vipd.service.d/watchdog.conf";
    host.sh("mkdir -p /etc/systemd/system/vipd.service.d");
    host.copy_in(&sources.join("vipd-watchdog.conf"), drop_in, 0o644)
        .unwrap_or_else(|e| panic!("{e}"));
    host.install_programs().unwrap_or_else(|e| panic!("{e}"));
    host.sh("systemctl daemon-reload");
    assert_eq!(host.complaints("vipd.service"), "");
    host.sh("systemd-analyze security --no-pager --threshold=35 vipd.service");
    let show = |what: &str| host.sh(&format!("systemctl show -P {what} vipd.service"));
    assert!(show("AmbientCapabilities").contains("cap_sys_boot"));
    assert!(show("AmbientCapabilities").contains("cap_net_admin"), "beside those of the unit");
    assert!(show("SystemCallFilter").split(' ').any(|call| call == "reboot"));
    assert_eq!((show("PrivateDevices"), show("DevicePolicy")), ("no".into(), "closed".into()));

    // On a host without the device, vipd reports that and still serves.
    host.sh("ip link add eth0 type veth peer name far; ip link set far up; ip link set eth0 up");
    host.sh("ip address add 192.0.2.1/24 dev eth0");
    let watchdog = "[watchdog]\ndevice = \"/dev/watchdog0\"\n";
    configure(&host, &config(watchdog).text());
    host.sh("systemctl start vipd.service");
    host.wait_until("vipctl status | grep -q watchdog-missing");
    host.wait_until(&format!("ip -o address | grep -q ' {VIP}/'"));
    host.sh("systemctl stop vipd.service");
}

#[test]
fn the_service_is_not_root_and_leaves_nothing_behind() {
    let host = serving("");
    assert_eq!(host.sh("systemctl is-active vipd.service"), "active");
    let pid = main_pid(&host);
    assert_eq!(host.sh(&format!("stat -c %U /proc/{pid}")), "vipd");
    let status = host.sh(&format!("cat /proc/{pid}/status"));
    for set in ["CapEff", "CapPrm", "CapBnd", "CapAmb"] {
        assert!(status.contains(&format!("{set}:\t{CAPABILITIES}\n")), "{set} in {status}");
    }
    assert!(status.contains("NoNewPrivs:\t1\n"), "{status}");
    let classes = host.sh(&format!("ps -L -o cls= -p {pid}"));
    assert!(classes.contains("RR"), "no thread is real-time: {classes}");
    let locked = status.lines().find(|l| l.starts_with("VmLck:")).unwrap_or_default();
    assert!(!locked.ends_with("\t       0 kB"), "no memory is locked: {locked:?}");
    host.sh("test -S /run/vipd/vipd.sock; vipctl status || test $? -lt 3");
    fails(&host, "journalctl -u vipd | grep gate-missing");

    host.sh("systemctl stop vipd.service");
    assert_eq!(host.sh("systemctl show -P Result vipd.service"), "success");
    fails(&host, &format!("ip -o address | grep ' {VIP}/'"));
    fails(&host, "test -e /run/vipd/vipd.sock");
}

#[test]
fn a_reload_applies_a_good_file_and_a_bad_one_changes_nothing() {
    let host = serving("");
    let pid = main_pid(&host);
    configure(&host, "this is no configuration");
    fails(&host, "systemctl reload vipd.service");
    host.wait_until("systemctl is-active -q vipd.service");
    host.sh(&format!("ip -o address | grep ' {VIP}/'"));

    let two_addresses = config("").map_groups(|group| group.address(format!("{SECOND_VIP}/24")));
    configure(&host, &two_addresses.text());
    host.sh("systemctl reload vipd.service");
    host.wait_until(&format!("ip -o address | grep -q ' {SECOND_VIP}/'"));
    host.sh(&format!("ip -o address | grep ' {VIP}/'"));
    assert_eq!(main_pid(&host), pid, "it is the same process");
}

#[test]
fn systemd_leaves_vipd_alone_in_a_pause_that_the_file_tolerates() {
    let host = serving("");
    let pid = main_pid(&host);
    host.sh(&format!("kill -STOP {pid}; sleep 2; kill -CONT {pid}"));
    configure(&host, &config("interval = '2s'").text());
    host.sh("systemctl reload vipd");
    // The guard learns the new limit with the next sign of life.
    host.sh("sleep 1.5");
    host.sh(&format!("systemctl daemon-reload; kill -STOP {pid}; sleep 4; kill -CONT {pid}"));
    host.wait_until(&has_address());
    assert_eq!(main_pid(&host), pid);
}

/// systemd runs on here, as if it were the first to wake.
#[test]
fn a_long_pause_of_the_whole_service_is_only_a_note() {
    let host = serving("");
    let pid = main_pid(&host);
    host.sh("systemctl kill -s STOP vipd; sleep 6; systemctl kill -s CONT vipd");

    host.wait_until("vipctl status --all | grep -q 'did not run for'");
    assert_eq!(main_pid(&host), pid);
    assert!(!host.sh("journalctl -u vipd -p warning").contains("did not run for"));
}

#[test]
fn systemd_restarts_a_daemon_that_hangs() {
    let host = serving("");
    let pid = main_pid(&host);
    // The guard survives a signal to the whole unit.
    host.wait_until("pgrep -x hang-guard");
    host.sh("systemctl kill -s HUP vipd.service; sleep 1; pgrep -x hang-guard");
    host.sh(&format!("kill -STOP {pid}"));
    host.wait_until("test $(systemctl show -P NRestarts vipd.service) = 1");
    host.wait_until("systemctl is-active -q vipd.service");
    assert_ne!(main_pid(&host), pid);
    host.wait_until(&format!("ip -o address | grep -q ' {VIP}/'"));
}

#[test]
fn the_service_is_not_restarted_with_a_bad_configuration() {
    let host = serving("");
    host.sh("systemctl stop vipd.service");
    configure(&host, "this is no configuration");
    fails(&host, "systemctl start vipd.service");
    assert_eq!(host.sh("systemctl show -P NRestarts vipd.service"), "0");
}

#[test]
fn haproxy_runs_only_on_the_host_with_the_address() {
    let proxy = r#"proxy = { unit = "haproxy.service", run = "active" }"#;
    let host = serving(proxy);
    host.wait_until("systemctl is-active -q haproxy.service");
    let first = host.sh("systemctl show -P MainPID haproxy.service");
    host.sh("systemctl kill -s KILL haproxy.service");
    host.wait_until(&format!("test $(systemctl show -P MainPID haproxy.service) -gt {first}"));
    host.wait_until("systemctl is-active -q haproxy.service");

    host.sh("systemctl stop vipd.service");
    assert_ne!(host.sh("systemctl is-active haproxy.service || true"), "active");
    fails(&host, &format!("ip -o address | grep ' {VIP}/'"));
}

/// They also cannot give orders, or write to the state of vipd.
#[test]
fn hooks_cannot_read_the_secrets_of_vipd_and_are_also_called_at_the_stop() {
    const CALLS: &str = "/var/lib/vipd-commands/calls";
    let script = format!(
        "#!/bin/sh\necho \"$VIPD_KIND $(id -un) $(grep CapEff /proc/self/status | cut -f 2) \
         $(touch /etc/mine 2>&1 | grep -c Read-only) \
         $(cat /etc/vipd/secret 2>&1 | grep -c denied) \
         $(vipctl maintenance on >/dev/null 2>&1 && echo order) $(ls /var/lib/vipd 2>/dev/null)\" >>{CALLS}\n"
    );
    let hook = "[[hook]]\nrun = [\"/etc/vipd/notify\"]\n";
    let host = serving(hook);
    host.write("/etc/vipd/secret", b"secret", 0o600).unwrap_or_else(|e| panic!("{e}"));
    host.sh("chown vipd /etc/vipd/secret");
    // The script is missing: that is reported, and everything else works.
    host.wait_until("vipctl status --json | grep -q '/etc/vipd/notify is not there'");
    host.write("/etc/vipd/notify", script.as_bytes(), 0o755).unwrap_or_else(|e| panic!("{e}"));
    host.sh("vipctl hook notify --state backup");
    host.sh("systemctl restart vipd.service");
    host.wait_until(&format!("grep -q active {CALLS}"));
    host.sh("systemctl stop vipd.service");
    let expected = ["backup", "active", "stop"]
        .map(|kind| format!("{kind} vipd-commands 0000000000000000 1 1"));
    // The group may be Backup for a moment after the restart.
    assert_eq!(host.sh(&format!("sed 's/ *$//' {CALLS} | uniq")), expected.join("\n"));
    let refused = fails(&host, "chmod 777 /etc/vipd/notify; vipctl check >/dev/stderr");
    assert!(
        refused.contains("vipd would refuse to run it: /etc/vipd/notify: everybody"),
        "{refused}"
    );
}

/// polkit would not even start.
#[test]
fn without_polkit_vipd_manages_the_units_on_the_lists_and_no_others() {
    let proxy = |unit: &str| format!("proxy = {{ unit = \"{unit}\", run = \"active\" }}");
    let host = ready(&proxy("haproxy.service"));
    host.sh("systemctl mask --now polkit.service");
    host.sh("vipctl check; systemctl start vipd.service");
    host.wait_until("systemctl is-active -q haproxy.service");
    host.sh("systemctl stop vipd.service; ! systemctl is-active -q haproxy.service");

    // polkit runs again, but its rule does not have this unit.
    host.sh("systemctl unmask polkit.service; systemctl stop vipd-root.socket");
    add_own_unit(&host);
    configure(&host, &config(&proxy("own.service")).text());
    let remedy = "add the line `unit own.service` to /etc/vipd/allowed";
    let refused = fails(&host, "vipctl check >&2");
    assert!(refused.contains(remedy), "before the first start: {refused}");
    host.sh("systemctl start vipd.service");
    host.wait_until("vipctl status | grep -q proxy-failed");
    for command in ["status", "doctor"] {
        let printed = fails(&host, &format!("vipctl {command} >&2"));
        let words: Vec<_> = printed.split_whitespace().collect();
        assert!(words.join(" ").contains(remedy), "{command}: {printed}");
    }

    host.sh("echo 'unit own.service' >/etc/vipd/allowed; chown vipd /etc/vipd/allowed");
    let refused = fails(&host, "vipctl check >&2");
    assert!(refused.contains("chown root"), "{refused}");
    host.sh("! systemctl is-active -q own.service");
    host.sh("chown root /etc/vipd/allowed; vipctl check; vipctl cleanup postgres");
    host.wait_until("systemctl is-active -q own.service");
    host.wait_until(&has_address());
    assert_eq!(host.sh("stat -c '%a %U' /run/vipd-root.sock"), "600 vipd");

    host.sh("systemctl stop vipd-root.socket");
    let refused = fails(&host, "vipctl check >&2");
    assert!(refused.contains("systemctl restart vipd-root.socket"), "{refused}");
}

#[test]
fn check_finds_no_fault_while_systemd_is_slow_or_polkit_hangs() {
    const FAULT: &str = "cannot start or stop";
    let host = ready(r#"proxy = { unit = "haproxy.service" }"#);
    let systemd = host.leader();
    kill(systemd, Signal::SIGSTOP).expect("a frozen systemd");
    let thaw = std::thread::spawn(move || {
        netns_tests::pause(3 * crate::common::SECOND);
        kill(systemd, Signal::SIGCONT).expect("a running systemd");
    });
    let printed = host.sh("vipctl check 2>&1");
    thaw.join().expect("no panic");
    assert!(!printed.contains(FAULT), "{printed}");

    let printed = host.sh("systemctl kill --signal=STOP polkit.service; vipctl check 2>&1");
    assert!(!printed.contains(FAULT), "{printed}");

    // Its patience has an end.
    let printed = host.sh("kill -STOP $(systemctl show -P MainPID dbus); vipctl check 2>&1");
    assert!(printed.contains("D-Bus does not answer"), "{printed}");
}

fn add_own_unit(host: &Host) {
    let unit = b"[Service]\nExecStart=/bin/sleep infinity\n";
    host.write("/etc/systemd/system/own.service", unit, 0o644).unwrap_or_else(|e| panic!("{e}"));
    host.sh("systemctl daemon-reload");
}

#[test]
fn a_unit_that_only_a_rule_of_polkit_allows_is_managed() {
    let host = ready(r#"proxy = { unit = "own.service" }"#);
    add_own_unit(&host);
    host.sh("sed s/varnish/own/ /usr/share/polkit-1/rules.d/50-vipd.rules >/etc/polkit-1/rules.d/50-vipd.rules");
    host.sh("systemctl restart polkit.service; vipctl check; systemctl start vipd.service");
    host.wait_until("systemctl is-active -q own.service");
}

#[test]
fn check_names_a_systemd_that_is_too_old() {
    let host = ready("");
    host.sh("vipctl check");
    let old = b"#!/bin/sh\necho 'systemd 239 (239-82.el8)'\n";
    host.write("/opt/systemctl", old, 0o755).unwrap_or_else(|e| panic!("{e}"));
    let refused = fails(&host, "PATH=/opt:$PATH vipctl check >&2");
    assert!(refused.contains("systemd 239") && refused.contains("fix: upgrade"), "{refused}");
}

#[test]
fn started_by_hand_as_root_vipd_runs_a_script_as_nobody_or_says_why_not() {
    let host = ready("[[hook]]\nrun = [\"/opt/scripts/notify\"]\n");
    let script = b"#!/bin/sh\necho user $(id -un)\n";
    host.write("/opt/scripts/notify", script, 0o755).unwrap_or_else(|e| panic!("{e}"));
    let call = |wrapper: &str| {
        host.sh(&format!("{wrapper} vipd >/tmp/log 2>&1 & echo $! >/tmp/pid"));
        host.wait_until(&has_address());
        let printed = host.sh("vipctl hook notify --state backup 2>&1 || true");
        host.sh("kill $(cat /tmp/pid)");
        host.wait_until("! kill -0 $(cat /tmp/pid)");
        printed.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    let printed = call("");
    assert!(printed.contains("user nobody"), "{printed}");
    // As in a container that has only the capabilities for the network.
    let printed = call("setpriv --bounding-set=-setuid,-setgid");
    assert!(printed.contains("CAP_SETUID") && !printed.contains("user root"), "{printed}");
    host.sh("chmod 700 /opt/scripts");
    let printed = call("");
    assert!(printed.contains("cannot run it as user nobody"), "{printed}");
}

#[test]
fn check_doctor_and_apply_see_a_file_as_the_daemon_will() {
    let host = serving("");
    host.sh("install -m 777 /bin/true /opt/open; install -m 700 /bin/true /opt/closed");
    // The host has no killall, so `kill` prints the denial.
    host.sh("printf '#!/bin/sh\\nkillall -0 systemd || kill -0 1' >/opt/alive");
    host.sh("install /bin/true /home/mine");
    host.sh("chmod 755 /opt/alive; cp /etc/vipd/vipd.toml /opt/good.toml");
    let rows = [
        ("[[hook]]\nrun = ['/opt/open']", "hook open: vipd would refuse to run it"),
        ("[[check]]\nname = 'a'\nrun = ['/opt/open']", "check a: vipd would refuse to run it"),
        ("[[hook]]\nrun = ['/opt/closed']", "vipd-commands, who may not use /opt/closed"),
        ("[[hook]]\nrun = ['/home/mine']", "its sandbox hides /home"),
        ("[[check]]\nfile = '/tmp/down'", "its sandbox hides /tmp"),
        ("[[hook]]\nrun = ['/bin/true']\nuser = 'root'", "root has not allowed it"),
    ];
    // Without a key, only a host that is alone can apply a file.
    let alone = |more: &str| {
        let mut config = config(more);
        config.nodes.truncate(1);
        config.text()
    };
    configure(&host, &alone(""));
    host.sh("vipctl reload --yes; vipctl apply --yes /etc/vipd/vipd.toml");
    let lines = rows.map(|(lines, _)| lines);
    configure(&host, &alone(&lines.join("\n")));
    for command in ["check", "doctor", "apply --yes"] {
        let found = fails(&host, &format!("vipctl {command} /etc/vipd/vipd.toml >&2"));
        for (_, expected) in rows {
            assert!(found.contains(expected), "{command}: {expected}: {found}");
        }
    }
    // vipd starts with these faults, so `check` only warns.
    configure(&host, &alone(&lines[1..].join("\n")));
    host.sh("vipctl check");

    configure(&host, &alone("[[check]]\nrun = ['/opt/alive']"));
    assert!(host.sh("vipctl check").contains("`killall`, which fails in the sandbox"));
    host.sh("vipctl reload");
    host.wait_until("vipctl status --json | grep -q 'in a sandbox; if it needs more rights'");

    // Other failures have nothing to do with rights.
    configure(&host, &alone("[[check]]\nrun = ['/bin/sh', '-c', 'echo it expires; exit 1']"));
    host.sh("vipctl reload");
    host.wait_until("vipctl status --json | grep -q ': it expires'");
    assert!(!host.sh("vipctl status --json || true").contains("more rights"));

    host.sh("systemctl stop vipd; sed -i s/hap1/hap1-sync/ /opt/good.toml /etc/vipd/vipd.toml");
    assert!(host.sh("vipctl check /opt/good.toml").contains("warning: this host is called hap1"));
    assert!(fails(&host, "vipctl check >&2").contains("error: this host is called hap1"));
}

#[test]
fn a_shutdown_waits_for_vipd_again_soon_after_a_restart_of_dbus() {
    let host = serving("");
    let newest = "grep -l WHO=vipd /run/systemd/inhibit/*[0-9] | xargs -r stat -c %y";
    host.wait_until(&format!("{newest} | grep -q ."));
    let before = host.sh(newest);
    host.sh("systemctl restart dbus");
    let is_back = format!("{newest} | grep -qvF '{before}'");
    host.sh(&format!("timeout 20 sh -c \"until {is_back}; do sleep 0.2; done\""));
}
