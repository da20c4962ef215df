//! Starting, stopping, reloading, killing and pausing vipd, and the commands of `vipctl`.

use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use netns_tests::cluster::{Cluster, events, printed, wait_event};
use netns_tests::config::{Config, Group, Node};
use netns_tests::peer::vipd::{Vipd, binary, ctl};
use netns_tests::{Error, Host, Lab, Proc, Random, Result, Stamp, pause, wait_until};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const GROUP: &str = "postgres";
const VIP: &str = "192.168.34.85";

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// `hap1` alone, holding the address.
fn single_holder(label: &str) -> Result<(Lab, Host, Vipd)> {
    let lab = Lab::new(label)?;
    let host = lab.host("hap1", &["192.168.34.132/24"])?;
    let mut vipd = Vipd::start(&host, &Config::pair(Group::postgres()).text())?;
    vipd.wait_role(GROUP, "active", 5 * SECOND)?;
    Ok((lab, host, vipd))
}

/// The command line of a daemon that needs other directories.
fn command(config: &Path, node: &str, runtime: &Path) -> Result<Vec<String>> {
    let [program, config, runtime] =
        [&binary("vipd")?, config, runtime].map(|path| path.to_string_lossy().into_owned());
    let node = node.to_owned();
    Ok([program, "-c".into(), config, "-n".into(), node, "--runtime-dir".into(), runtime].into())
}

/// Runs a daemon that is expected to end by itself.
fn run(host: &Host, argv: &[String]) -> Result<Output> {
    host.run(&argv.iter().map(String::as_str).collect::<Vec<_>>())
}

// ---- instances ----

#[test]
fn a_second_instance_is_refused_and_the_first_one_still_serves() -> Result {
    let (_lab, host, vipd) = single_holder("second")?;
    let config = host.dir().join("vipd/vipd.toml");
    let same_directory = run(&host, &command(&config, "hap2", vipd.runtime())?)?;
    assert_eq!(same_directory.status.code(), Some(1));
    assert!(printed(&same_directory).contains("another vipd already uses"), "{same_directory:?}");

    let same_node = run(&host, &command(&config, "hap1", &host.dir().join("other"))?)?;
    assert_eq!(same_node.status.code(), Some(1));
    assert!(
        printed(&same_node).contains("another vipd already runs for node \"hap1\""),
        "{same_node:?}"
    );
    assert_eq!(vipd.role(GROUP)?, "active");
    assert!(host.has(ip(VIP))?);
    Ok(())
}

#[test]
fn one_host_can_run_vipd_for_several_clusters() -> Result {
    let (_lab, host, mut vipd) = single_holder("several")?;
    host.ip("addr add 192.168.34.142/24 dev eth0\n")?;
    let config = Config::new("other")
        .node(Node::new("web1", "192.168.34.142"))
        .group(Group::numbered("web", 86));
    let config = host.write("other.toml", &config.text())?;
    let runtime = host.dir().join("other");
    let argv = command(&config, "web1", &runtime)?;
    let mut other = host.spawn("other", &argv.iter().map(String::as_str).collect::<Vec<_>>())?;
    wait_until("the other cluster's address", 3 * SECOND, || host.has(ip("192.168.34.86")))?;
    assert!(host.has(ip(VIP))?);
    let status = ctl(&host, &runtime, &["status", "--all"])?;
    assert!(printed(&status).contains("cluster other, node web1"), "{status:?}");
    other.term()?;
    assert_eq!(other.wait(3 * SECOND)?.code(), Some(0));
    assert!(host.has(ip(VIP))? && !host.has(ip("192.168.34.86"))?);
    vipd.wait_role(GROUP, "active", SECOND)?;
    Ok(())
}

// ---- stop, kill and pause ----

#[test]
fn a_stop_moves_the_address_and_leaves_only_the_lock_file() -> Result {
    let cluster = Cluster::new("sigterm")?;
    let (mut vipd1, mut vipd2) = cluster.start(&Config::pair(Group::postgres()), GROUP)?;
    let at = Stamp::now();
    vipd1.process.term()?;
    assert_eq!(vipd1.process.wait(5 * SECOND)?.code(), Some(0));
    vipd2.wait_role(GROUP, "active", SECOND)?;
    let moved = cluster.watch.wait_holders(ip(VIP), &["hap2"], SECOND)?;
    println!("moved in {:?}", moved.since(at));
    assert_eq!(cluster.watch.two_holders(ip(VIP)), []);
    let left =
        std::fs::read_dir(vipd1.runtime()).map_err(Error::io("list the runtime directory"))?;
    let left: Vec<_> = left.flatten().map(|entry| entry.file_name()).collect();
    // The lock file stays: if it were removed, two daemons could hold a lock.
    assert_eq!(left, ["vipd.lock"]);
    Ok(())
}

#[test]
fn there_is_one_holder_after_vipd_was_killed_and_restarted() -> Result {
    let cluster = Cluster::new("kill-9")?;
    let (mut vipd1, mut vipd2) = cluster.start(&Config::pair(Group::postgres()), GROUP)?;
    let config = Config::pair(Group::postgres()).text();
    let mut random = Random::new(Stamp::now().nanos());
    for _ in 0..4 {
        let holds = vipd1.role(GROUP)? == "active";
        let (vipd, host) =
            if holds { (&mut vipd1, &cluster.hap1) } else { (&mut vipd2, &cluster.hap2) };
        vipd.process.kill()?;
        vipd.process.wait(SECOND)?;
        pause(random.time_below(600 * MS));
        *vipd = Vipd::start(host, &config)?;
        let converged = || {
            let roles = [vipd1.role(GROUP), vipd2.role(GROUP)];
            let roles = roles.map(Result::unwrap_or_default);
            let active = roles.iter().filter(|role| *role == "active").count();
            let backup = roles.iter().filter(|role| *role == "backup").count();
            Ok((active, backup) == (1, 1) && cluster.watch.holders_now(ip(VIP)).len() == 1)
        };
        wait_until("one holder and one Backup", 3 * SECOND, converged)?;
        pause(500 * MS);
        assert!(converged()?, "it lasts");
    }
    Ok(())
}

#[test]
fn a_paused_backup_does_not_take_over_when_it_runs_again() -> Result {
    let cluster = Cluster::new("pause-backup")?;
    let (vipd1, vipd2) = cluster.start(&Config::pair(Group::postgres()), GROUP)?;
    for time in [3 * SECOND, 400 * MS, 500 * MS, 600 * MS] {
        vipd2.process.freeze()?;
        pause(time);
        vipd2.process.thaw()?;
        pause(300 * MS);
        let reported = events(&vipd2)?;
        assert!(!reported.iter().any(|event| event.kind == "active"), "{time:?}: {reported:?}");
    }
    assert_eq!(
        (vipd1.role(GROUP)?, vipd2.role(GROUP)?),
        ("active".to_owned(), "backup".to_owned())
    );
    assert_eq!(cluster.watch.two_holders(ip(VIP)), []);
    Ok(())
}

#[test]
fn a_paused_holder_and_its_successor_agree_at_once_which_of_them_serves() -> Result {
    let cluster = Cluster::new("pause-holder")?;
    let (mut vipd1, mut vipd2) = cluster.start(&Config::pair(Group::postgres()), GROUP)?;
    vipd1.process.freeze()?;
    vipd2.wait_role(GROUP, "active", 3 * SECOND)?;
    pause(SECOND);
    let at = Stamp::now();
    vipd1.process.thaw()?;
    let single = wait_until("a single holder", 2 * SECOND, || {
        Ok(cluster.watch.holders_now(ip(VIP)).len() == 1)
    })?;
    println!("two holders for {:?} after the pause", single.since(at));
    // The paused host has the higher priority. When it hears the other, either of them may yield.
    pause(SECOND);
    let holders = cluster.watch.holders_now(ip(VIP));
    assert_eq!(holders.len(), 1, "{holders:?}");
    let after: Vec<_> =
        cluster.watch.two_holders(ip(VIP)).into_iter().filter(|(_, to)| *to >= at).collect();
    assert!(after.len() <= 1, "it is decided once: {after:?}");
    let (winner, loser) =
        if holders.contains("hap1") { (&mut vipd1, &mut vipd2) } else { (&mut vipd2, &mut vipd1) };
    winner.wait_role(GROUP, "active", SECOND)?;
    loser.wait_role(GROUP, "backup", SECOND)?;
    Ok(())
}

// ---- reload ----

/// Writes another configuration and reloads it.
fn reload(host: &Host, vipd: &Vipd, config: &str) -> Result<Output> {
    host.write("vipd/vipd.toml", config)?;
    vipd.ctl(&["reload"])
}

#[test]
fn a_reload_of_a_bad_file_changes_nothing_and_shows_the_mistake() -> Result {
    let cluster = Cluster::new("reload-bad")?;
    let (vipd1, _two) = cluster.start(&Config::pair(Group::postgres()), GROUP)?;
    let from = Stamp::now();
    let bad = Config::pair(Group::postgres()).text().replace("vrid", "vird");
    let refused = reload(&cluster.hap1, &vipd1, &bad)?;
    assert_eq!(refused.status.code(), Some(1));
    let line = bad.lines().position(|line| line.starts_with("vird")).expect("a bad line") + 1;
    for part in [&format!("vipd.toml:{line}:1"), "unknown key `vird`", "write `vrid`"] {
        assert!(printed(&refused).contains(part), "{part}: {refused:?}");
    }

    vipd1.process.signal(nix::sys::signal::Signal::SIGHUP)?;
    let reported = || Ok(vipd1.process.log().contains(&format!("vipd.toml:{line}:1")));
    wait_until("the mistake in the log", 2 * SECOND, reported)?;
    // A file without this node is refused, too.
    let stranger =
        reload(&cluster.hap1, &vipd1, &Config::with_nodes(2).text().replace("hap1", "hap9"))?;
    assert_eq!(stranger.status.code(), Some(1), "{stranger:?}");
    pause(300 * MS);
    assert_eq!(vipd1.role(GROUP)?, "active");
    let changes: Vec<_> = cluster.watch.events().into_iter().filter(|e| e.at > from).collect();
    assert!(changes.is_empty(), "{changes:?}");
    Ok(())
}

#[test]
fn a_reload_changes_only_what_differs() -> Result {
    let cluster = Cluster::new("reload-good")?;
    let (mut vipd1, mut vipd2) = cluster.start(&Config::pair(Group::postgres()), GROUP)?;
    let everywhere = |config: Config| -> Result<Stamp> {
        let at = Stamp::now();
        for (host, vipd) in [(&cluster.hap1, &vipd1), (&cluster.hap2, &vipd2)] {
            let output = reload(host, vipd, &config.text())?;
            assert!(output.status.success(), "{output:?}");
        }
        Ok(at)
    };
    // Priorities the other way round: without preempt nothing moves.
    let upside_down = Group::postgres().keys("priorities = { hap1 = 100, hap2 = 200 }");
    let from = everywhere(Config::pair(upside_down))?;
    pause(500 * MS);
    assert_eq!(cluster.watch.holders_now(ip(VIP)), ["hap1".to_owned()].into());

    everywhere(Config::pair(Group::postgres().address("192.168.34.86/24")))?;
    cluster.watch.wait_holders(ip("192.168.34.86"), &["hap1"], SECOND)?;
    everywhere(Config::pair(Group::postgres()))?;
    cluster.watch.wait_holders(ip("192.168.34.86"), &[], SECOND)?;

    let web = |vrid: u8| Group::new("web", vrid).address("192.168.34.87/24");
    everywhere(Config::pair(Group::postgres()).group(web(87)))?;
    wait_until("a holder of the new group", 2 * SECOND, || {
        Ok(cluster.watch.holders_now(ip("192.168.34.87")).len() == 1)
    })?;
    let changed = everywhere(Config::pair(Group::postgres()).group(web(88)))?;
    wait_until("the other group to have stopped and started", 3 * SECOND, || {
        let came = cluster
            .watch
            .events()
            .into_iter()
            .any(|e| e.at > changed && e.added && e.ip == ip("192.168.34.87"));
        Ok(came && cluster.watch.holders_now(ip("192.168.34.87")).len() == 1)
    })?;
    everywhere(Config::pair(Group::postgres()))?;
    cluster.watch.wait_holders(ip("192.168.34.87"), &[], SECOND)?;

    // Through all of that the first address was left alone.
    let touched: Vec<_> =
        cluster.watch.events().into_iter().filter(|e| e.at > from && e.ip == ip(VIP)).collect();
    assert!(touched.is_empty(), "{touched:?}");
    let one_active = events(&vipd1)?.into_iter().filter(|e| e.kind == "active").count();
    assert!(one_active <= 3, "postgres once, web at most twice: {:?}", events(&vipd1)?);
    wait_event(&vipd1, "reconfigured", "150 -> 100", SECOND)?;
    vipd1.wait_role(GROUP, "active", SECOND)?;
    vipd2.wait_role(GROUP, "backup", SECOND)?;
    Ok(())
}

// ---- vipctl ----

#[test]
fn vipctl_shows_the_status_and_the_events() -> Result {
    let (_lab, host, vipd) = single_holder("ctl")?;
    let status = vipd.ctl(&["status", "--all"])?;
    let text = printed(&status);
    // It serves. After a while, it warns that no other host was ever heard.
    assert!(status.status.code() < Some(2), "{text}");
    assert!(text.contains("cluster lb, node hap1"), "{text}");
    assert!(text.contains("Active") && text.contains("192.168.34.85/24"), "{text}");
    let detail = printed(&vipd.ctl(&["status", GROUP])?);
    assert!(detail.contains("192.168.34.85/24"), "{detail}");
    let json = vipd.status()?;
    assert_eq!((&json["cluster"], &json["node"]), (&"lb".into(), &"hap1".into()));
    assert_eq!(json["groups"][0]["addresses"][0]["state"], "present");
    assert_eq!(vipd.ctl(&["status", "mysql"])?.status.code(), Some(3));

    let reported = printed(&vipd.ctl(&["events"])?);
    assert!(reported.contains("no other router was heard"), "{reported}");
    assert!(events(&vipd)?.iter().any(|e| e.kind == "active"));

    // `--watch` goes on until it is stopped.
    let vipctl = binary("vipctl")?.display().to_string();
    let runtime = vipd.runtime().display().to_string();
    let watch = [&vipctl, "--runtime-dir", &runtime, "status", "--json", "--watch", "0.2"];
    let from = Stamp::now();
    let mut watching = host.spawn("watch", &watch)?;
    let at = wait_until("four snapshots", 5 * SECOND, || Ok(watching.log().lines().count() >= 4))?;
    assert!(watching.is_running() && at.since(from) > 400 * MS, "{}", watching.log());
    Ok(())
}

#[test]
fn vipctl_says_so_if_vipd_does_not_run() -> Result {
    let (_lab, host, mut vipd) = single_holder("not-running")?;
    vipd.process.kill()?;
    vipd.process.wait(SECOND)?;
    for command in ["status", "events", "reload"] {
        let output = vipd.ctl(&[command])?;
        assert_eq!(output.status.code(), Some(3), "{command}: {output:?}");
        assert!(output.stdout.is_empty() && printed(&output).contains("vipd.sock"), "{output:?}");
    }
    let nowhere = ctl(&host, Path::new("/nonexistent"), &["status"])?;
    assert_eq!(nowhere.status.code(), Some(3), "{nowhere:?}");
    Ok(())
}

// ---- missing rights ----

#[test]
fn a_runtime_directory_that_cannot_be_made_is_reported() -> Result {
    let lab = Lab::new("unwritable")?;
    let host = lab.host("hap1", &["192.168.34.132/24"])?;
    let config = host.write("vipd.toml", &Config::pair(Group::postgres()).text())?;
    let runtime = host.write("file", "")?.join("vipd");
    let output = run(&host, &command(&config, "hap1", &runtime)?)?;
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(printed(&output).contains(&runtime.display().to_string()), "{output:?}");
    Ok(())
}

/// Sets the mode of a file.
fn set_mode(path: &Path, mode: u32) -> Result {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
        .map_err(Error::io(format!("chmod {}", path.display())))
}

/// A copy of the daemon and a runtime directory that every user may use.
fn for_everybody(host: &Host) -> Result<(PathBuf, PathBuf)> {
    let program = host.dir().join("vipd-copy");
    std::fs::copy(binary("vipd")?, &program).map_err(Error::io("copy vipd"))?;
    set_mode(&program, 0o755)?;
    let runtime = host.run_dir()?.join("everybody");
    std::fs::create_dir_all(&runtime).map_err(Error::io("make the runtime directory"))?;
    set_mode(&runtime, 0o777)?;
    Ok((program, runtime))
}

fn nobody() -> Vec<String> {
    ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"].map(str::to_owned).into()
}

#[test]
fn vipd_names_the_capability_that_it_lacks() -> Result {
    let lab = Lab::new("nobody")?;
    let host = lab.host("hap1", &["192.168.34.132/24"])?;
    let config = host.write("vipd.toml", &Config::pair(Group::postgres()).text())?;
    let (program, runtime) = for_everybody(&host)?;
    let mut argv = command(&config, "hap1", &runtime)?;
    argv[0] = program.display().to_string();
    let argv: Vec<String> = nobody().into_iter().chain(argv).collect();
    let output = run(&host, &argv)?;
    println!("{}", printed(&output));
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(printed(&output).contains("CAP_NET_ADMIN"), "{output:?}");
    Ok(())
}

// ---- secrets ----

#[test]
fn a_password_is_never_shown() -> Result {
    let lab = Lab::new("secret")?;
    let host = lab.host("hap1", &["192.168.34.132/24"])?;
    let password = host.write("password", "s3cr3t-x\n")?;
    set_mode(&password, 0o600)?;
    let keys = format!("version = 2\npassword-file = \"{}\"", password.display());
    let text = Config::pair(Group::postgres().interval(SECOND).keys(&keys)).text();
    let config = host.write("vipd.toml", &text)?;
    let runtime = host.run_dir()?.join("vipd");
    let argv = [command(&config, "hap1", &runtime)?, vec!["-l".into(), "trace".into()]].concat();
    let vipd: Proc = host.spawn("vipd", &argv.iter().map(String::as_str).collect::<Vec<_>>())?;
    wait_until("the address", 10 * SECOND, || host.has(ip(VIP)))?;
    // A password in the configuration itself is refused, and hidden where the line is shown.
    let literal = text.replace("password-file = \"", "password = \"s3cr3t-x\" # \"");
    host.write("vipd.toml", &literal)?;
    let refused = ctl(&host, &runtime, &["reload"])?;
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(printed(&refused).contains("password"), "{refused:?}");
    let reported: Vec<String> =
        [&["status", "--json"][..], &["status", GROUP], &["events", "--json"]]
            .iter()
            .map(|arguments| ctl(&host, &runtime, arguments).map(|output| printed(&output)))
            .collect::<Result<_>>()?;
    for text in reported.iter().chain([&printed(&refused), &vipd.log()]) {
        assert!(!text.is_empty() && !text.contains("s3cr3t"), "{text}");
    }
    Ok(())
}
