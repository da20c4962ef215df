//! `vipctl migrate` with the package, on unfriendly hosts with keepalived, while a client watches.

mod afterwards;
mod hang;
mod scripts;

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Duration;

use netns_tests::guide::{self, block, blocks, document};
use netns_tests::nspawn::Host as Machine;
use netns_tests::{
    Host, Lab, Result, ServiceMonitor, Stamp, Watch, http, side_by_side, wait_until,
};

use super::unfriendly;

const VIP: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 85);
const ECHO: u16 = 7;
const ROUND: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(40);

const NOTIFY: &str = "#!/bin/sh\necho \"$(id -un) $3\" >>/root/calls\nexit 1\n";
const READER: &str = "#!/bin/sh\nexec cat \"$1\" >>/root/lines\n";
/// As in many tutorials, it gives up the address by stopping keepalived.
const WATCH_NGINX: &str = "#!/bin/sh\npidof nginx >/dev/null || systemctl stop keepalived\n";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Proxy {
    Nginx,
    Haproxy,
}

/// Hosts on which keepalived serves, and a client. The first host is preferred.
struct Scene {
    machines: Vec<Machine>,
    hosts: Vec<Host>,
    client: Host,
    monitor: ServiceMonitor,
    watch: Watch,
    lab: Lab,
}

impl Scene {
    fn boot(label: &str, count: usize, proxy: Proxy) -> Result<Self> {
        let (rootfs, lab, watch) = (unfriendly::root(), Lab::new(label)?, Watch::new());
        let package = guide::package(lab.dir());
        let mut hosts = Vec::new();
        for n in 1..=count {
            let host = lab.host(&format!("hap{n}"), &[&format!("192.168.34.{}/24", 131 + n)])?;
            watch.follow(&host)?;
            host.echo(ECHO)?;
            hosts.push(host);
        }
        let machines = side_by_side(hosts.iter().zip([150, 140, 130]), |(host, priority)| {
            let machine = unfriendly::boot(&rootfs, host, &package);
            machine.sh("ufw allow to 224.0.0.18; ufw allow 8112");
            add_proxy(&machine, proxy);
            add_keepalived(&machine, priority, proxy);
            machine
        });
        machines[0].sh("systemctl start keepalived");
        watch.wait_holders(VIP.into(), &["hap1"], TIMEOUT)?;
        for machine in &machines[1..] {
            machine.sh("systemctl start keepalived");
        }
        let client = lab.host("client", &["192.168.34.10/24"])?;
        let monitor = ServiceMonitor::start(&client, &hosts, (VIP, ECHO), ROUND)?;
        let scene = Self { machines, hosts, client, monitor, watch, lab };
        scene.wait_served_by("hap1")?;
        for n in 0..count {
            scene.type_block(n, "console each");
        }
        Ok(scene)
    }

    /// Migrates both hosts of a pair, up to the last step.
    fn migrate_pair(&self) -> Result {
        self.type_block(1, "console first");
        self.type_block(0, "console next");
        self.wait_served_by("hap2")
    }

    /// Boots hap3, and lets it join. Returns what `vipctl node add` and `join` have printed.
    fn join_third_host(&mut self) -> Result<String> {
        let host = self.lab.host("hap3", &["192.168.34.134/24"])?;
        self.watch.follow(&host)?;
        let machine = unfriendly::boot(&unfriendly::root(), &host, &guide::package(self.lab.dir()));
        machine
            .sh("ufw allow from 192.168.34.128/29; ufw allow to 224.0.0.18; mkdir /etc/keepalived");
        self.machines.push(machine);
        self.hosts.push(host);

        self.type_block(2, "console each");
        let (first, third) = (&self.machines[0], &self.machines[2]);
        third.sh("mkdir /etc/vipd/scripts");
        let scripts = first.sh("find /etc/keepalived /etc/vipd -type f -perm -u+x");
        for (path, mode) in
            scripts.lines().map(|path| (path, 0o700)).chain([("/etc/vipd/allowed", 0o644)])
        {
            third.copy_in(&first.path(path), path, mode).expect("a file");
        }

        let printed = self.type_line(0, "vipctl node add hap3 192.168.34.134");
        let token = printed.split_whitespace().find(|word| word.starts_with("hap3@"));
        let join = format!("echo {} | vipctl join", token.expect("a token"));
        Ok(printed.clone() + &self.type_line(2, &join))
    }

    /// Cuts hap2 off, which must then give the address up.
    fn demand_one_holder_in_a_partition(&self) -> Result {
        self.machines.iter().for_each(|machine| drop(machine.sh("vipctl wait")));
        self.hosts[1].cut()?;
        self.wait_served_by("hap1")
    }

    fn type_line(&self, n: usize, line: &str) -> String {
        let (machine, from) = (&self.machines[n], Stamp::now());
        // The test has no terminal for the answer.
        let line = line.replace("vipctl migrate", "vipctl migrate --yes");
        let printed = unfriendly::type_line(machine, &format!("sudo sh -ec '{line}'"));
        let gap = self.monitor.report(from).longest_outage();
        println!("(longest gap: {gap:.2?})");
        printed
    }

    /// Types a block of the guide.
    fn type_block(&self, n: usize, info: &str) -> String {
        let guide = blocks(&document("docs/guides/migrate.md"), "## Moving from keepalived");
        let mut line = block(&guide, info).trim_start_matches("$ sudo ").trim_end().to_owned();
        if self.machines.len() == 2 {
            line = line.replace(" admin@hap2", "");
        }
        self.type_line(n, &line)
    }

    fn wait_served_by(&self, name: &str) -> Result {
        self.wait_address_served_by(VIP.into(), name)
    }

    fn wait_address_served_by(&self, ip: IpAddr, name: &str) -> Result {
        wait_until(&format!("an answer at {ip} by {name} alone"), TIMEOUT, || {
            let by = http::get(&self.client, (ip, 80).into(), Duration::from_secs(1))?;
            Ok(by == name && self.watch.holders_now(ip).into_iter().eq([by]))
        })
        .map(drop)
    }

    /// Which of the two programs are enabled, and which run.
    fn programs(&self, n: usize) -> [String; 2] {
        ["is-enabled", "is-active"].map(|verb| {
            let each =
                format!("for u in keepalived vipd; do ! systemctl -q {verb} $u || echo $u; done");
            self.machines[n].sh(&each)
        })
    }

    fn calls(&self) -> Vec<String> {
        self.machines.iter().map(|machine| machine.sh("cat /root/calls")).collect()
    }

    fn keepalived_files(&self) -> Vec<String> {
        let hashes = "sha256sum /etc/keepalived/* /usr/local/bin/*";
        self.machines.iter().map(|machine| machine.sh(hashes)).collect()
    }

    fn assert_one_holder(&self) {
        let report = self.monitor.report(Stamp::default());
        println!("{} rounds; calls: {:?}", report.asked(), self.calls());
        assert_eq!(report.overlaps(), []);
    }
}

/// The proxy answers with the name of its host.
fn add_proxy(machine: &Machine, proxy: Proxy) {
    let name = machine.name();
    machine.sh(
        "printf '192.168.34.132 hap1\n192.168.34.133 hap2\n192.168.34.134 hap3\n' >>/etc/hosts",
    );
    if proxy == Proxy::Haproxy {
        machine.sh(&format!(
            "printf 'frontend front\\n bind :80\\n http-request return status 200 hdr x-proxy {name}\\n' \
             >>/etc/haproxy/haproxy.cfg; systemctl disable --now nginx; systemctl enable --now haproxy"
        ));
    }
}

/// Installs the keepalived package of this machine, with a usual configuration.
fn add_keepalived(machine: &Machine, priority: u8, proxy: Proxy) {
    let copy =
        |path: &str, mode: u32| machine.copy_in(Path::new(path), path, mode).expect("a copy");
    copy("/usr/sbin/keepalived", 0o755);
    copy("/lib/systemd/system/keepalived.service", 0o644);
    let needs = netns_tests::run::stdout(&["ldd", "/usr/sbin/keepalived"]).expect("ldd");
    let libraries = needs.split_whitespace().filter(|word| word.starts_with("/lib/"));
    libraries.filter(|path| !machine.path(path).exists()).for_each(|path| copy(path, 0o644));
    let (check, preemption) = match proxy {
        Proxy::Nginx => ("script /usr/local/bin/watch-nginx\nweight 2", "nopreempt"),
        Proxy::Haproxy => ("script \"/usr/bin/pgrep -x haproxy\"", ""),
    };
    let main = "global_defs {\nnotify_fifo /tmp/states nobody\nnotify_fifo_script /etc/keepalived/reader\n}\n\
                include /etc/keepalived/*.part\n";
    let part = format!(
        "vrrp_script proxy {{\n{check}\ninterval 2\n}}\n\
         vrrp_instance web {{\nstate BACKUP\ninterface eth0\nvirtual_router_id 85\npriority {priority}\n\
         {preemption}\nauthentication {{\nauth_type PASS\nauth_pass pear\n}}\n\
         virtual_ipaddress {{\n{VIP}/24\n}}\ntrack_script {{\nproxy\n}}\nnotify /etc/keepalived/notify\n}}\n"
    );
    for (path, text, mode) in [
        ("/etc/keepalived/keepalived.conf", main, 0o644),
        ("/etc/keepalived/web.part", &part, 0o644),
        ("/etc/keepalived/notify", NOTIFY, 0o755),
        ("/etc/keepalived/reader", READER, 0o755),
        ("/usr/local/bin/watch-nginx", WATCH_NGINX, 0o755),
    ] {
        machine.write(path, text.as_bytes(), mode).expect("a file");
    }
    machine.sh("systemctl daemon-reload; systemctl enable keepalived");
}

#[test]
fn a_pair_with_nginx_and_a_script_that_stops_keepalived() -> Result {
    let scene = Scene::boot("pair", 2, Proxy::Nginx)?;
    let (files, from) = (scene.keepalived_files(), Stamp::now());
    let printed = scene.type_block(1, "console first");
    assert!(
        printed.contains("script root /etc/keepalived/notify INSTANCE web")
            && !printed.contains("pear")
    );
    assert_eq!(
        scene.monitor.report(from).hosts().len(),
        1,
        "the backup's migration moved the address"
    );
    assert!(
        scene.type_line(1, "! vipctl migrate --finish").contains("vipd does not answer on hap1")
    );
    scene.type_block(0, "console next");
    scene.wait_served_by("hap2")?;
    let calls = scene.calls();
    assert!(scene.type_block(0, "console finish").contains("rules for two hosts"));
    assert_eq!(scene.calls(), calls);
    // systemd may end keepalived's last script before it has run.
    assert_eq!(calls[1].replacen("root STOP\n", "", 1), "root BACKUP\nroot BACKUP\nroot MASTER");
    for (n, machine) in scene.machines.iter().enumerate() {
        assert_eq!(scene.programs(n), ["vipd", "vipd"]);
        machine.wait_until("vipctl status");
    }
    // As the next run of a configuration manager does.
    scene.machines[0].sh("systemctl enable --now keepalived");
    assert_eq!(scene.programs(0)[1], "vipd");
    scene.machines[1].wait_until("tail -1 /root/lines | grep -qx 'INSTANCE \"web\" MASTER 142'");

    scene.machines[1].sh("systemctl stop nginx");
    scene.wait_served_by("hap1")?;
    scene.machines[1].sh("systemctl start nginx");
    for n in [1, 0] {
        scene.type_block(n, "console undo");
        assert_eq!(scene.programs(n), ["keepalived", "keepalived"]);
        scene.machines[n].wait_until("[ $(pgrep -cf '^cat /tmp/states') = 1 ]");
    }
    scene.wait_served_by("hap2")?;
    assert_eq!(scene.keepalived_files(), files);
    scene.assert_one_holder();
    Ok(())
}

#[test]
fn a_pair_migrates_from_copied_files_and_goes_back_before_the_last_step() -> Result {
    let scene = Scene::boot("copies", 2, Proxy::Haproxy)?;
    let guide = blocks(&document("docs/guides/migrate.md"), "### Without ssh between the hosts");
    let backup = &scene.machines[1];

    unfriendly::type_line(backup, "scp -rq hap1:/etc/keepalived hap1; sudo mv hap1 /root/");
    let migrate = block(&guide, "console copies").replace(" hap2=/root/hap2", " --yes");
    unfriendly::type_line(backup, &migrate.replace("$ ", ""));
    unfriendly::type_line(backup, &block(&guide, "console record").replace("$ ", ""));
    scene.type_block(0, "console next");

    for n in [0, 1] {
        scene.type_block(n, "console undo");
        scene.wait_served_by("hap1")?;
    }
    scene.assert_one_holder();
    Ok(())
}

const ADD_WITNESS: &str = "cp /etc/vipd/vipd.toml new.toml
    printf \"[[witness]]\\nname = \\\"hap3\\\"\\naddress = \\\"192.168.34.134\\\"\\n\" >>new.toml";

#[test]
fn a_migrated_pair_is_protected_by_a_witness() -> Result {
    let mut scene = Scene::boot("witness", 2, Proxy::Nginx)?;
    scene.migrate_pair()?;
    let from = Stamp::now();

    let refusal = scene.type_line(0, &format!("{ADD_WITNESS}; ! vipctl apply --yes new.toml"));
    assert!(refusal.contains("vipctl migrate --finish"));
    let advice = scene.machines[1].sh("vipctl migrate --finish </dev/null");
    assert!(advice.contains("proxy = ") && advice.contains("/etc/keepalived/notify"), "{advice}");

    scene.type_line(0, &format!("{ADD_WITNESS}; vipctl apply --yes new.toml"));
    scene.join_third_host()?;
    scene.machines[0]
        .sh("vipctl wait | grep -q 'now safe'; ! grep -q 'has no lease' /etc/vipd/vipd.toml");
    scene.monitor.assert_undisturbed("the way to the lease", "hap2", from);
    scene.demand_one_holder_in_a_partition()
}

#[test]
fn the_last_undo_raises_no_alarm_and_names_the_witness() -> Result {
    const ALERTS: &str = "/var/lib/vipd-commands/alerts";
    let mut scene = Scene::boot("undo-last", 2, Proxy::Nginx)?;
    scene.migrate_pair()?;
    scene.type_block(0, "console finish");
    scene.type_line(0, &format!("{ADD_WITNESS}; vipctl apply --yes new.toml"));
    scene.join_third_host()?;

    let hook = format!("[[hook]]\nrun = ['/usr/bin/tee', '-a', '{ALERTS}']\non = ['alert']\n");
    scene.machines[0].write("/root/hook", hook.as_bytes(), 0o600).expect("a file");
    scene.machines[0].sh("vipctl wait; cat /etc/vipd/vipd.toml /root/hook >/root/new.toml");
    scene.machines[0].sh("vipctl apply --yes /root/new.toml");
    scene.machines[1].sh("vipctl hook tee");

    // hap2 holds the address, and goes last.
    scene.type_block(0, "console undo");
    scene.wait_served_by("hap2")?;
    let printed = scene.type_block(1, "console undo");
    let alerts = scene.machines[1].sh(&format!("cat {ALERTS}"));
    assert!(!alerts.contains("DOWN"), "{alerts}");

    let advice = "systemctl disable --now vipd-witness";
    assert!(printed.contains("the witness hap3") && printed.contains(advice), "{printed}");
    scene.machines[2].sh(&format!("{advice}; ! pgrep -x vipd"));
    Ok(())
}

/// Earlier releases left the file of a pair like this.
#[test]
fn a_third_node_without_a_lease_names_the_command_that_brings_one() -> Result {
    let mut scene = Scene::boot("third", 2, Proxy::Nginx)?;
    scene.migrate_pair()?;
    let from = Stamp::now();

    assert!(scene.join_third_host()?.contains("no lease begins"));
    scene.type_block(0, "console finish");
    scene.monitor.assert_undisturbed("the way to the lease", "hap2", from);
    scene.demand_one_holder_in_a_partition()
}

/// Earlier releases accepted such a witness.
#[test]
fn a_witness_without_a_lease_is_a_warning_until_the_migration_is_finished() -> Result {
    let mut scene = Scene::boot("unused", 2, Proxy::Nginx)?;
    scene.migrate_pair()?;
    let from = Stamp::now();

    for n in 0..2 {
        scene.type_line(
            n,
            &format!("{ADD_WITNESS}; cp new.toml /etc/vipd/vipd.toml; vipctl reload"),
        );
    }
    scene.join_third_host()?;
    for n in 0..3 {
        assert!(scene.type_line(n, "! vipctl status").contains("witness-unused"));
    }

    scene.type_block(0, "console finish");
    scene.monitor.assert_undisturbed("the way to the lease", "hap2", from);
    scene.demand_one_holder_in_a_partition()
}

#[test]
fn three_hosts_with_haproxy_get_the_lease_and_go_back() -> Result {
    let scene = Scene::boot("three", 3, Proxy::Haproxy)?;
    scene.type_block(2, "console first");
    scene.type_block(1, "console next");
    scene.type_block(0, "console next");
    scene.wait_served_by("hap1")?;
    scene.machines[0].wait_until("tail -1 /root/calls | grep -q MASTER");

    let (calls, from) = (scene.calls(), Stamp::now());
    scene.type_block(1, "console finish");
    for machine in &scene.machines {
        machine.wait_until("vipctl status");
        machine.sh("vipctl status --json | grep -q '\"epoch\": [0-9]'");
    }
    assert_eq!(scene.calls(), calls);
    scene.monitor.assert_undisturbed("the change to the lease", "hap1", from);
    // Neither command harms a finished cluster.
    scene.type_block(2, "console finish");
    assert!(scene.type_block(2, "console next").contains("complete"));

    for n in 0..3 {
        scene.type_block(n, "console undo");
        assert_eq!(scene.programs(n), ["keepalived", "keepalived"]);
        scene.wait_served_by("hap1")?;
    }
    scene.assert_one_holder();
    Ok(())
}

#[test]
fn a_check_with_a_weight_stops_the_migration_unless_it_fails_under_keepalived_too() -> Result {
    let scene = Scene::boot("weighted", 2, Proxy::Haproxy)?;
    let backup = &scene.machines[1];
    let has_logged = |result: &str| {
        backup.wait_until(&format!("journalctl -u keepalived | grep -q 'Script(proxy) {result}'"));
    };

    // keepalived runs it only once, while it passes.
    backup.sh("sed -i 's|^script.*|script \"/usr/bin/test -e /run/up\"\\nweight 20|
                       s/^interval 2/interval 3000/' /etc/keepalived/web.part
               touch /run/up; journalctl --rotate --vacuum-time=1ms; systemctl restart keepalived");
    has_logged("succeeded");
    backup.sh("rm /run/up");
    let printed = scene.type_line(1, "! vipctl migrate admin@hap1");
    assert!(printed.contains("fails under vipd"), "{printed}");
    assert_eq!(scene.programs(1), ["keepalived", "keepalived"]);

    backup.sh("sed -i 's/^interval 3000/interval 2/' /etc/keepalived/web.part");
    backup.sh("systemctl restart keepalived");
    has_logged("failed");
    assert!(scene.type_line(1, "vipctl migrate admin@hap1").contains("fails on this host already"));
    Ok(())
}

#[test]
fn what_would_harm_clients_or_root_is_refused_and_a_boot_is_no_fault() -> Result {
    let mut scene = Scene::boot("refused", 2, Proxy::Nginx)?;
    let [holder, backup] = &*scene.machines else { panic!("two hosts") };
    let refused = |cause: &str| {
        assert!(scene.type_line(1, "! vipctl migrate admin@hap1").contains(cause), "{cause}");
        assert_eq!(scene.programs(1), ["keepalived", "keepalived"]);
    };

    for (unit, lines, cause) in [
        ("nginx", "[Unit]\nRequires=keepalived.service", "the migration would stop it"),
        ("keepalived", "[Unit]\nBindsTo=nginx.service", "when nginx.service stops"),
    ] {
        let path = format!("/etc/systemd/system/{unit}.service.d/tie.conf");
        backup.write(&path, lines.as_bytes(), 0o644).expect("a file");
        backup.sh("systemctl daemon-reload");
        refused(cause);
        backup.sh(&format!("rm {path}; systemctl daemon-reload"));
    }
    backup.sh("chown admin /usr/local/bin/watch-nginx");
    refused("a copy of this script as root");
    backup.sh("chown root /usr/local/bin/watch-nginx");
    holder.sh("hostname hap2");
    refused("calls itself hap2");
    holder.sh("hostname hap1; ufw delete allow 8112");
    assert_eq!(backup.sh("stat -c %a /run/vipd-migrate.lock"), "600");
    assert!(scene.type_block(1, "console first").contains("8112 of hap1 cannot be reached"));

    scene.machines[1].begin_reboot().and_then(|()| scene.machines[1].power_on()).expect("a reboot");
    scene.machines[1].wait_until("tail -1 /root/calls | grep -q BACKUP");
    assert!(!scene.calls()[1].contains("FAULT"), "{:?}", scene.calls());

    scene.machines[1].sh("dpkg --remove vipd; systemctl start keepalived");
    assert_eq!(scene.programs(1)[1], "keepalived");
    scene.assert_one_holder();
    Ok(())
}

#[test]
fn keepalived_comes_back_if_a_port_is_lost() -> Result {
    let scene = Scene::boot("port", 2, Proxy::Haproxy)?;
    for machine in &scene.machines {
        machine.sh("ufw allow 81; systemd-run --unit=extra python3 -m http.server -d /var/www 81");
        machine.wait_until("ss -ltn | grep -q ':81 '");
    }
    let hidden_tie = b"[Service]\nExecStopPost=systemctl --no-block stop extra\n";
    scene.machines[1]
        .write("/etc/systemd/system/keepalived.service.d/tie.conf", hidden_tie, 0o644)
        .expect("a file");

    let printed = scene.type_line(1, "systemctl daemon-reload; ! vipctl migrate admin@hap1");
    assert!(printed.contains("no longer listens on port 81"));
    assert_eq!(scene.programs(1), ["keepalived", "keepalived"]);
    Ok(())
}

/// A notify script that runs the proxy only on the holder.
const FOLLOW: &str =
    "#!/bin/sh\n[ $3 = MASTER ] && exec systemctl start haproxy\nsystemctl stop haproxy\n";

#[test]
fn a_service_only_on_the_holder_migrates_and_ipv6_prevents_a_half_undo() -> Result {
    let scene = Scene::boot("holder", 2, Proxy::Haproxy)?;
    for (machine, priority) in scene.machines.iter().zip([150, 140]) {
        let ipv6 = format!(
            "vrrp_instance six {{\ninterface eth0\nvirtual_router_id 86\npriority {priority}\n\
             virtual_ipaddress {{\nfd00::85/64\n}}\n}}\n"
        );
        machine.write("/etc/keepalived/x.part", ipv6.as_bytes(), 0o644).expect("a file");
        machine.write("/etc/keepalived/notify", FOLLOW.as_bytes(), 0o755).expect("a file");
        machine
            .sh("ufw allow to ff02::12; sed -i '/^interval/a weight 20' /etc/keepalived/web.part");
        machine.sh("systemctl stop keepalived haproxy");
    }
    for machine in &scene.machines {
        machine.sh("systemctl start keepalived");
        scene.wait_served_by("hap1")?;
    }

    scene.type_block(1, "console first");
    scene.type_block(0, "console next");
    assert_eq!(scene.programs(0), ["vipd", "vipd"]);
    scene.wait_served_by("hap2")?;
    assert!(scene.type_line(0, "! vipctl migrate --undo").contains("IPv6 adverts"));
    Ok(())
}

#[test]
fn an_undo_waits_for_a_proxy_that_a_script_starts_slowly() -> Result {
    let scene = Scene::boot("undo-slow", 2, Proxy::Haproxy)?;
    for machine in &scene.machines {
        machine.write("/etc/keepalived/notify", FOLLOW.as_bytes(), 0o755).expect("a file");
        machine.sh("sed -i '/^interval/a weight 20' /etc/keepalived/web.part");
        machine.sh("systemctl stop keepalived haproxy");
    }
    for machine in &scene.machines {
        machine.sh("systemctl start keepalived");
        scene.wait_served_by("hap1")?;
    }
    scene.type_block(1, "console first");
    scene.type_block(0, "console next");
    scene.wait_served_by("hap2")?;

    scene.type_block(0, "console undo");
    let slow = b"[Service]\nExecStartPre=/bin/sleep 28\n";
    for machine in &scene.machines {
        machine
            .write("/etc/systemd/system/haproxy.service.d/slow.conf", slow, 0o644)
            .expect("a file");
        machine.sh("systemctl daemon-reload");
    }
    assert!(scene.type_block(1, "console undo").contains("runs keepalived again"));
    Ok(())
}

#[test]
fn keepalived_comes_back_if_vipd_cannot_start() -> Result {
    let scene = Scene::boot("broken", 2, Proxy::Haproxy)?;
    scene.machines.iter().for_each(unfriendly::allow_root_ssh);
    let holder = &scene.machines[0];
    holder.sh("scp -rq hap2:/etc/keepalived /root/hap2");
    let migrate = "vipctl migrate hap2=/root/hap2";

    holder.sh("echo '}' >>/root/hap2/web.part");
    assert!(scene.type_line(0, &format!("! {migrate}")).contains("hap2:/etc/keepalived/web.part:"));
    holder.sh("sed -i '$d' /root/hap2/web.part; chmod 777 /etc/keepalived/notify");
    assert!(scene.type_line(0, &format!("! {migrate}")).contains("chmod"));
    holder.sh("chmod 755 /etc/keepalived/notify; [ \"$(ls /etc/vipd)\" = allowed ]");

    let drop_in = "/etc/systemd/system/vipd.service.d/broken.conf";
    holder.write(drop_in, b"[Service]\nExecStart=\nExecStart=/bin/false\n", 0o644).expect("a file");
    let printed = scene.type_line(0, &format!("systemctl daemon-reload; ! {migrate}"));
    assert!(printed.contains("vipd does not start") && printed.contains("keepalived runs again"));
    assert_eq!(scene.programs(0), ["keepalived", "keepalived"]);
    holder.sh("! systemctl is-active vipd-retry@vipd.timer");
    scene.wait_served_by("hap1")?;

    // A host that is a peer in the files must not be forgotten.
    holder.sh("cp -r /root/hap2 /root/more");
    let unicast = "/^virtual_router_id/a unicast_src_ip 192.168.34.133\\nunicast_peer {\\n192.168.34.132\\n192.168.34.134\\n}";
    let own = unicast.replace(".133", ".X").replace(".132", ".133").replace(".X", ".132");
    holder.sh(&format!(
        "sed -i '{unicast}' /root/more/web.part; sed -i.old '{own}' /etc/keepalived/web.part"
    ));
    let printed = scene.type_line(0, "! vipctl migrate hap2=/root/more");
    assert!(printed.contains("192.168.34.134, which you have not named"));
    holder.sh("mv /etc/keepalived/web.part.old /etc/keepalived/web.part");

    // The second host notices that it is not what the first one has converted.
    holder.sh("scp -p /etc/vipd/migration hap2:/etc/vipd/");
    scene.machines[1].sh("sed -i 's/priority 140/priority 120/' /etc/keepalived/web.part");
    assert!(
        scene
            .type_line(1, "! vipctl migrate")
            .contains("`priority = 120` instead of `priority = 140`")
    );
    scene.assert_one_holder();
    Ok(())
}

#[test]
fn keepalived_comes_back_if_vipd_fails_while_it_stops() -> Result {
    let scene = Scene::boot("failing", 2, Proxy::Haproxy)?;
    scene.machines.iter().for_each(unfriendly::allow_root_ssh);
    scene.type_line(1, "vipctl migrate hap1");
    let drop_in = "/etc/systemd/system/vipd.service.d/failing.conf";
    let failing = b"[Service]\nExecStopPost=/bin/sh -c 'sleep 1; exit 1'\n";
    scene.machines[1].write(drop_in, failing, 0o644).expect("a file");
    scene.type_line(1, "systemctl daemon-reload; vipctl migrate --undo");
    assert_eq!(scene.programs(1), ["keepalived", "keepalived"]);
    scene.machines[1].sh("! systemctl is-active vipd-retry@vipd.timer");
    Ok(())
}

#[test]
fn a_host_with_the_record_of_an_earlier_migration_goes_back() -> Result {
    let scene = Scene::boot("stale", 2, Proxy::Haproxy)?;
    scene.machines.iter().for_each(unfriendly::allow_root_ssh);
    scene.type_line(1, "vipctl migrate hap1 && vipctl migrate --undo && rm /etc/vipd/migration");
    scene.type_line(1, "scp -rq hap1:/etc/keepalived hap1 && vipctl migrate hap1=hap1");
    assert!(scene.type_line(0, "! vipctl migrate").contains("part of another migration"));
    assert_eq!(scene.programs(0), ["keepalived", "keepalived"]);
    scene.type_line(0, "scp -p hap2:/etc/vipd/migration /etc/vipd/ && vipctl migrate");
    scene.assert_one_holder();
    Ok(())
}

#[test]
fn a_migration_that_is_killed_at_any_step_can_be_repeated_or_undone() -> Result {
    /// Kills `vipctl` when it runs `systemctl` with this verb, before or after the call.
    const SYSTEMCTL: &str = "#!/bin/sh\n\
        [ before-$2 != \"$KILL\" ] || { kill -9 $PPID; exit; }\n\
        /usr/bin/systemctl \"$@\"; status=$?\n\
        [ after-$2 != \"$KILL\" ] || kill -9 $PPID\n\
        exit $status\n";
    let scene = Scene::boot("killed", 2, Proxy::Haproxy)?;
    scene.machines.iter().for_each(unfriendly::allow_root_ssh);
    scene.machines[1].write("/root/bin/systemctl", SYSTEMCTL.as_bytes(), 0o755).expect("a file");
    let kill = |when: &str, command: &str| {
        scene.type_line(1, &format!("! KILL={when} PATH=/root/bin:$PATH vipctl migrate {command}"));
        let [enabled, _] = scene.programs(1);
        assert!(["keepalived", "vipd"].contains(&&*enabled), "{when}: {enabled:?}");
    };
    for when in ["before-preset", "after-preset", "after-stop", "after-restart"] {
        kill(when, "hap1");
        scene.type_line(1, "vipctl migrate --undo");
        assert_eq!(scene.programs(1), ["keepalived", "keepalived"], "{when}");
    }
    for when in ["after-preset", "after-stop"] {
        kill(when, "hap1");
    }
    scene.type_line(1, "vipctl migrate hap1");
    assert_eq!(scene.programs(1), ["vipd", "vipd"]);
    for when in ["after-preset", "after-stop"] {
        kill(when, "--undo");
    }
    scene.type_line(1, "vipctl migrate --undo");
    assert_eq!(scene.programs(1), ["keepalived", "keepalived"]);
    assert_eq!(scene.monitor.report(Stamp::default()).hosts().len(), 1, "the address has moved");
    Ok(())
}
