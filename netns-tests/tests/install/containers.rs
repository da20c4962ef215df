//! The image on three hosts, with a read-only root and five capabilities.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::PathBuf;
use std::time::Duration;

use netns_tests::cluster::printed;
use netns_tests::container::{Container, unpack_image};
use netns_tests::qemu::Machine;
use netns_tests::three_nodes::{KEY, Kind, ThreeNodes};
use netns_tests::{Result, Stamp, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::common::{MS, SECOND, VIP};

const LIMIT: Duration = Duration::from_secs(30);

/// It passes only without the key, and leaves an orphan each time.
const CHECK: &str = "[[check]]\ninterval = '500ms'\ntimeout = '20s'\nrun = ['/bin/sh', '-c', \
                     'sleep 9 & ! cat /etc/vipd/secret /run/vipd/keys/* | grep .']\n";

fn sh(container: &Container, command: &str) -> String {
    let output = container.run(command, "").unwrap();
    assert!(output.status.success(), "{command}: {}", printed(&output));
    printed(&output)
}

fn wait_status(container: &Container, words: &str) -> String {
    let mut text = String::new();
    let found = wait_until(words, LIMIT, || {
        text = sh(container, "COLUMNS=999 vipctl status || true");
        Ok(text.contains(words))
    });
    assert!(found.is_ok(), "{words}: {text}");
    text
}

fn wait_safe(all: &[Container]) {
    for container in all {
        wait_status(container, "Safe if 1 more host fails");
    }
}

/// Gives all hosts the key, and a configuration that ends with `more`. Returns its text.
fn configure(cluster: &ThreeNodes, more: &str) -> Result<String> {
    let config = cluster.config().replace(cluster.lab.dir().to_str().unwrap(), "/etc/vipd") + more;
    for host in &cluster.hosts {
        host.write("etc/vipd.toml", &config)?;
        fs::set_permissions(host.write("etc/secret", KEY)?, Permissions::from_mode(0o600)).unwrap();
    }
    Ok(config)
}

/// This line of `/proc/PID/status` for each process.
fn field(container: &Container, name: &str) -> Vec<String> {
    let read = |pid| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        Some(status.lines().find_map(|line| line.strip_prefix(name))?.trim().to_owned())
    };
    container.processes().into_iter().filter_map(read).collect()
}

#[test]
fn three_containers_serve_with_few_rights_through_an_upgrade_and_a_kill() -> Result {
    let cluster = ThreeNodes::new("image", Kind::Lease)?.with_lease(Some(5 * SECOND));
    let image = unpack_image(cluster.lab.dir())?;
    configure(&cluster, CHECK)?;
    let start = |n: usize| Container::start(&cluster.hosts[n], &image, "ro");
    let mut all = (0..3).map(start).collect::<Result<Vec<_>>>()?;
    wait_safe(&all);
    let (monitor, holder) = (cluster.monitor(5 * MS)?, cluster.wait_holder(LIMIT)?);
    let (name, from) = (monitor.wait_single(SECOND, LIMIT)?, Stamp::now());

    let mut of_root = field(&all[0], "Uid:");
    of_root.retain(|ids| ids.split('\t').any(|id| id == "0"));
    assert_eq!(of_root.len(), 1, "only the process that stores the file");
    let mut capable = field(&all[0], "CapPrm:");
    capable.retain(|set| set != "0000000000000000");
    assert_eq!(capable, ["0000008000003000"], "only the daemon, with NET_ADMIN, NET_RAW and BPF");
    wait_until("no zombie", LIMIT, || {
        Ok(field(&all[0], "State:").iter().all(|state| !state.starts_with('Z')))
    })?;
    let applied = all[0].run(
        "sed s/500ms/600ms/ /etc/vipd/vipd.toml >/dev/new && vipctl apply --yes /dev/new",
        "",
    )?;
    assert!(
        !applied.status.success() && printed(&applied).contains("Mount its"),
        "{}",
        printed(&applied)
    );

    for n in 0..3 {
        assert_eq!(all[n].end(Signal::SIGQUIT)?, Some(0));
        all[n] = start(n)?;
        wait_safe(&all);
    }
    monitor.assert_undisturbed("the upgrade", &name, from);

    all[holder].end(Signal::SIGKILL)?;
    let next = cluster.wait_holder_but(Some(holder), LIMIT)?;
    assert_ne!(monitor.wait_single(SECOND, LIMIT)?, name);
    let advice = wait_status(&all[next], "Check that vipd runs there");
    assert!(!advice.contains("systemctl"), "{advice}");
    all[holder] = start(holder)?;
    wait_safe(&all);
    assert_eq!(all[next].end(Signal::SIGTERM)?, Some(0));
    assert_ne!(cluster.wait_holder(LIMIT)?, next);
    assert_eq!(monitor.report(from).overlaps(), []);
    Ok(())
}

#[test]
fn one_container_grows_to_three_as_kubeadm_needs() -> Result {
    let cluster = ThreeNodes::new("grow", Kind::Lease)?;
    let image = unpack_image(cluster.lab.dir())?;
    let all = cluster.hosts.iter().map(|host| Container::start(host, &image, "rw"));
    let mut all = all.collect::<Result<Vec<_>>>()?;
    assert!(!sh(&all[0], "vipctl init --address 192.168.34.85 hap1").contains("systemctl"));
    let monitor = cluster.monitor(5 * MS)?;
    assert_eq!(monitor.wait_single(SECOND, LIMIT)?, "hap1");
    for n in [1, 2] {
        let token = sh(
            &all[0],
            &format!("vipctl node add hap{} 192.168.34.{} --json | jq -r .token", n + 1, 132 + n),
        );
        let joined = all[n].run("vipctl join", &token)?;
        assert!(joined.status.success(), "{}", printed(&joined));
        wait_status(&all[n], "is served by");
    }
    wait_safe(&all);
    let holder = cluster.wait_holder(LIMIT)?;
    all[holder].end(Signal::SIGKILL)?;
    cluster.wait_holder_but(Some(holder), LIMIT)?;
    assert_ne!(monitor.wait_single(SECOND, LIMIT)?, cluster.hosts[holder].name());
    assert_eq!(monitor.report(Stamp::default()).overlaps(), []);
    Ok(())
}

/// One container that serves with the file of `vipctl init`.
struct Single {
    container: Container,
    image: PathBuf,
    cluster: ThreeNodes,
}

impl Single {
    fn start(label: &str) -> Result<Self> {
        let cluster = ThreeNodes::new(label, Kind::Lease)?;
        let image = unpack_image(cluster.lab.dir())?;
        let container = Container::start(&cluster.hosts[0], &image, "rw")?;
        sh(&container, "vipctl init --address 192.168.34.85 hap1");
        wait_status(&container, "is served by");
        Ok(Self { container, image, cluster })
    }
}

#[test]
fn a_hung_daemon_ends_its_container_and_its_address_goes_away() -> Result {
    let mut single = Single::start("hung")?;
    let container = &mut single.container;
    sh(container, "/usr/lib/vipd/health");
    let is_daemon = |pid: &i32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        status.contains("CapPrm:\t0000008000003000")
    };
    let daemon = container.processes().into_iter().find(is_daemon).unwrap();
    kill(Pid::from_raw(daemon), Signal::SIGSTOP).unwrap();
    assert_eq!(container.process.wait(LIMIT)?.code(), Some(137));
    wait_until("no address", LIMIT, || Ok(!single.cluster.hosts[0].has(VIP.into())?))?;
    Ok(())
}

#[test]
fn checks_scripts_and_agents_that_cannot_work_are_named_before_they_move_anything() -> Result {
    let cluster = ThreeNodes::new("blind", Kind::Lease)?.with_lease(Some(5 * SECOND));
    let (image, file) = (unpack_image(cluster.lab.dir())?, configure(&cluster, "")?);
    let mut all = Vec::new();
    for host in &cluster.hosts {
        for (name, program) in [("a", "/bin/bash"), ("b", "/usr/bin/env python3"), ("c", "/bin/sh")]
        {
            let script = host.write(&format!("etc/{name}"), &format!("#!{program}\n"))?;
            fs::set_permissions(script, Permissions::from_mode(0o755)).unwrap();
        }
        all.push(Container::start(host, &image, "rw")?);
    }
    wait_safe(&all);
    let run = |command: &str, more: &str| {
        let output = all[0].run(&format!("vipctl {command} /dev/stdin"), &(file.clone() + more));
        output.map(|output| (output.status.success(), printed(&output)))
    };
    let check = |keys: &str| format!("[[check]]\n{keys}\n");
    let cloud = |keys: &str| {
        let group = "name = 'c'\naddresses = ['192.0.2.85/32']";
        let mocks = "metadata = 'http://127.0.0.1:9', endpoint = 'http://127.0.0.1:9'";
        format!("[[group]]\n{group}\nattach = {{ agent = 'aws', {mocks}, {keys} }}\n")
    };
    for (more, words) in [
        (check("unit = 'haproxy.service'"), "cannot run a `unit` check"),
        (check("process = '/run/haproxy.pid'"), "only its own processes"),
        (check("haproxy = '/run/haproxy/admin.sock'"), "does not see its host's"),
        (check("run = ['/etc/vipd/a']"), "needs /bin/bash"),
        (check("run = ['/etc/vipd/b']"), "needs python3"),
        (cloud("https-proxy = 'http://gw'"), "no parameter https_proxy"),
        (cloud("mode = 'route'"), "route-table is missing"),
        (cloud("proxy = 'me:s3cret@gw'"), "must not contain a login"),
        (cloud("proxy = 'gw', proxy-user = 'me:s3cret'"), "must not contain a password"),
    ] {
        for command in ["check --strict", "apply --yes"] {
            let (is_accepted, text) = run(command, &more)?;
            assert!(!is_accepted && text.contains(words) && !text.contains("s3cret"), "{text}");
        }
    }
    assert!(run("check", &check("file = '/run/offline'"))?.1.contains("does not see"));
    let good = check("file = '/etc/vipd/offline'")
        + &check("run = ['/etc/vipd/c']")
        + &cloud("proxy = 'gw'");
    assert!(!run("check", &good)?.1.contains("does not see"));
    let (is_accepted, text) = run("apply --dry-run", &good)?;
    assert!(is_accepted, "{text}");
    Ok(())
}

/// With `fs.protected_regular=2`, root cannot write to the file of another user in a sticky directory.
#[test]
fn the_file_belongs_to_root_also_after_an_upgrade_from_0_2_0() -> Result {
    let mut single = Single::start("owner")?;
    // A shutdown signals all processes, and may begin with the helpers.
    for pid in single.container.processes().into_iter().skip(1) {
        // The container may have ended already.
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
    }
    assert_eq!(single.container.process.wait(LIMIT)?.code(), Some(0));

    let host = &single.cluster.hosts[0];
    let (dir, file) = (host.dir().join("etc"), host.dir().join("etc/vipd.toml"));
    let before = fs::read_to_string(&file).unwrap();
    chown(&file, Some(8112), Some(8112)).unwrap();
    fs::set_permissions(&dir, Permissions::from_mode(0o1775)).unwrap();
    let container = Container::start(host, &single.image, "rw")?;
    wait_status(&container, "is served by");
    assert_eq!(fs::read_to_string(&file).unwrap(), before);

    let after = before + "[[check]]\ninterface = 'lo'\n";
    let applied = container.run("vipctl apply --yes /dev/stdin", &after)?;
    assert!(applied.status.success(), "{}", printed(&applied));
    assert_eq!(fs::read_to_string(&file).unwrap(), after);
    assert_eq!(fs::metadata(file).unwrap().uid(), 0);
    assert_eq!(fs::metadata(dir).unwrap().mode() & 0o7777, 0o755);
    Ok(())
}

/// That setting applies to a whole machine. An emulated one gets the marker and the users of the image.
#[test]
fn root_can_append_to_the_file_with_the_sysctls_of_debian() -> Result {
    let mut machine = Machine::boot("protected", "")?;
    for command in [
        "grep 2 /proc/sys/fs/protected_regular",
        "mkdir -p /usr/lib/vipd /run/vipd /var/lib/vipd /etc/vipd && touch /usr/lib/vipd/image",
        "echo vipd:x:8112:8112::/:/bin/false >>/etc/passwd && echo vipd:x:8112: >>/etc/group",
        "vipctl init --address 192.0.2.85 hap1 </dev/null",
        "vipd >/run/log 2>&1 </dev/null &",
    ] {
        machine.run(command)?;
    }
    wait_until("the daemon", LIMIT, || Ok(machine.run("cat /run/log")?.contains("is starting")))?;
    machine.run("echo '# edited' >>/etc/vipd/vipd.toml").map(drop)
}
