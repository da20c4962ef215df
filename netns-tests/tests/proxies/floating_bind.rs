//! Proxies that bind the floating address, and the setting `ip_nonlocal_bind`.

use netns_tests::Result;
use netns_tests::nspawn::Host as Machine;

use super::site::{NGINX, Site};

/// Neither can start yet.
const BOUND_HAPROXY: &str = "
printf 'frontend web\\n bind 192.168.34.85:80\\n http-request return status 204\\n' >>/etc/haproxy/haproxy.cfg
systemctl enable haproxy; systemctl start haproxy || true
until systemctl -q is-failed haproxy; do sleep 0.1; done";
const BOUND_NGINX: &str = "
echo 'server { listen 192.168.34.85:80; return 204; }' >/etc/nginx/sites-enabled/default
systemctl enable nginx; ! systemctl start nginx";

const INIT: &str = "vipctl init --address 192.168.34.85 hap2=192.168.34.133";
const IS_ON: &str = "grep -q 1 /proc/sys/net/ipv4/ip_nonlocal_bind";
const TURN_OFF: &str = "echo 0 >/proc/sys/net/ipv4/ip_nonlocal_bind";

#[track_caller]
fn assert_says(printed: &str, text: &str) {
    assert!(printed.contains(text), "no {text:?} in:\n{printed}");
}

fn assert_untouched(machine: &Machine) {
    machine.sh(&format!("! {IS_ON} && ! ls /etc/sysctl.d | grep vipd"));
}

fn join(printed: &str) -> String {
    let token = printed.split_whitespace().find(|word| word.starts_with("hap2@")).expect("a token");
    format!("echo {token} | vipctl join")
}

fn runs_on_every_host(unit: &str, setup: &str) -> Result {
    let site = Site::tunable("bound", 2, setup)?;
    let first = site.machines[0].sh(&format!("{INIT} --start"));
    let second = site.machines[1].sh(&join(&first));
    for printed in [&first, &second] {
        assert_says(printed, "net.ipv4.ip_nonlocal_bind is now 1");
    }

    let (holder, backup) = site.settle();
    for machine in &site.machines {
        machine
            .sh(&format!("systemctl is-active {unit} && vipctl status && vipctl check --strict"));
        machine.sh("grep -q 0 /proc/sys/net/ipv6/ip_nonlocal_bind");
    }

    // A boot restores the setting, and `check` names it while it is off.
    let machine = &site.machines[backup];
    machine.sh(TURN_OFF);
    assert_says(&machine.sh("! vipctl check --strict"), "net.ipv4.ip_nonlocal_bind");
    assert_says(&machine.sh("vipctl doctor || true"), "net.ipv4.ip_nonlocal_bind");
    machine.sh(&format!("/lib/systemd/systemd-sysctl --prefix net.ipv4.ip_nonlocal_bind; {IS_ON}"));

    // A mistake in the backup's files shows before the clients get there.
    machine.sh(&format!(
        "echo mistake >>/etc/{unit}/$(ls /etc/{unit} | grep '^{unit}.c'); systemctl restart {unit} || true"
    ));
    site.machines[holder].wait_until("vipctl status | grep -q 'NOT SAFE'");
    machine.sh(&format!(
        "sed -i /^mistake/d /etc/{unit}/{unit}.c*; systemctl reset-failed; systemctl restart {unit}; vipctl cleanup"
    ));

    site.settle();
    site.machines[holder].sh("systemctl stop vipd");
    site.wait_holder(backup)?;
    site.wait_for_connection().map(drop)
}

#[test]
fn an_haproxy_that_also_connects_from_that_address_runs_only_on_the_holder() -> Result {
    let server = "default_backend app\\nbackend app\\n source 192.168.34.85\\n server a 192.168.34.10:80 check";
    let setup = BOUND_HAPROXY.replace("http-request return status 204", server);
    let site = Site::tunable("source", 1, &setup)?;

    assert_says(&site.machines[0].sh(INIT), "only on the holder");
    assert_untouched(&site.machines[0]);
    assert!(!site.machines[0].sh("vipctl check 2>&1 || true").contains("ip_nonlocal_bind"));
    Ok(())
}

#[test]
fn an_haproxy_that_binds_the_floating_address_runs_on_every_host() -> Result {
    runs_on_every_host("haproxy", BOUND_HAPROXY)
}

#[test]
fn an_nginx_that_binds_the_floating_address_runs_on_every_host() -> Result {
    runs_on_every_host("nginx", BOUND_NGINX)
}

#[test]
fn init_changes_the_kernel_only_where_that_is_needed_and_possible() -> Result {
    let site = Site::tunable("unbound", 1, BOUND_NGINX)?;
    let machine = &site.machines[0];
    let init = |start: &str| {
        machine.sh(&format!("rm -f /etc/vipd/vipd.toml; {start} {INIT}; cat /etc/vipd/vipd.toml"))
    };

    assert_says(&machine.sh(&format!("{INIT} --dir /root/trial")), "sysctl -p");
    assert_untouched(machine);

    let read_only =
        "unshare -m sh -c 'mount -o bind,ro /proc/sys/net /proc/sys/net; exec \"$@\"' sh";
    let printed = init(read_only);
    assert_says(&printed, "run = \"active\"");
    assert_says(&printed, "does not let vipctl set that");
    assert_says(&machine.sh("vipctl check --strict"), "net.ipv4.ip_nonlocal_bind is off");
    assert_untouched(machine);

    // nginx then opens one socket for all addresses.
    machine
        .sh("echo 'server { listen 80; }' >/etc/nginx/sites-enabled/all; systemctl restart nginx");
    let printed = init("");
    assert!(!printed.contains("nonlocal") && !printed.contains("\"active\""), "{printed}");
    assert_untouched(machine);

    // The reload fails, and the old workers stay.
    machine.sh("rm /etc/nginx/sites-enabled/all; systemctl reload nginx");
    assert_says(&init(""), "systemctl restart nginx.service");
    machine.sh(&format!("systemctl restart nginx; {IS_ON}"));
    Ok(())
}

#[test]
fn a_wrong_address_of_a_host_is_refused_although_it_could_be_bound() -> Result {
    let setup = format!("{NGINX}; echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind");
    let site = Site::tunable("wrong-own", 2, &setup)?;
    let [first, second] = &*site.machines else { panic!("two hosts") };
    first.sh("vipctl init --start --address 192.168.34.85 hap1");

    let wrong = join(&first.sh("vipctl node add hap2 192.168.34.143"));
    assert_says(&second.sh(&format!("! {wrong} 2>&1")), "does not have 192.168.34.143");
    second.sh(&join(&first.sh("vipctl node add hap2 192.168.34.133")));
    site.settle();

    first.sh("sed s/34.133/34.143/ /etc/vipd/vipd.toml >/root/new");
    let refusal = first.sh("! vipctl apply --yes /root/new 2>&1");
    assert_says(&refusal, "does not have its address 192.168.34.143");
    Ok(())
}
