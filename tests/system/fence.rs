//! Runs of fence agents: small scripts that fail in every way, and the agents of Debian.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use vipd_formats::config::{Device, Secret, SecretSource};
use vipd_linux::fence::{Agents, Outcome, Verb, check, metadata};

const SECRET: &str = "correct horse $(battery) staple";
/// Set in the process that plays the daemon and is killed.
const ROLE: &str = "VIPD_TEST_FENCE_ROLE";

/// The directory of one test, with its agents.
struct AgentDir(PathBuf);

impl Drop for AgentDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl AgentDir {
    fn new(name: &str) -> Self {
        // Under sudo, the build directory belongs to another user, so vipd would refuse agents there.
        let dir = std::env::temp_dir().join(format!("vipd-agents-{}-{name}", std::process::id()));
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(&dir).unwrap();
        Self(dir)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// An agent that runs `script`, with its input in `$input`, the action in `$verb` and this
    /// directory in `$dir`.
    fn agent(&self, name: &str, script: &str) -> Device {
        let path = self.path(name);
        let dir = self.0.display();
        let head =
            "#!/bin/sh\ninput=$(cat)\nverb=$(printf '%s\\n' \"$input\" | sed -n 's/^action=//p')\n";
        let no_metadata =
            if script.contains("metadata") { "" } else { "[ $verb = metadata ] && exit 1\n" };
        fs::write(&path, format!("{head}dir={dir}\n{no_metadata}{script}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        Device {
            agent: path.display().to_string(),
            level: 1,
            timeout: Duration::from_secs(10),
            attempts: 1,
            delay: Duration::ZERO,
            parameters: Vec::new(),
            secrets: Vec::new(),
        }
    }

    fn secret(&self) -> Secret {
        let file = self.path("secret");
        fs::write(&file, format!("{SECRET}\n")).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        Secret { parameter: "password".to_owned(), source: SecretSource::File(file) }
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn agents(&self) -> Agents {
        Agents::new(&self.0)
    }

    /// The number of running processes that agents in this directory started.
    fn process_count(&self) -> usize {
        let mark = format!("VIPD_FENCE={}#", self.0.display());
        let marked = |path: PathBuf| {
            let environ = fs::read(path.join("environ")).unwrap_or_default();
            environ.split(|b| *b == 0).any(|v| v.starts_with(mark.as_bytes()))
        };
        let all = fs::read_dir("/proc").unwrap().flatten();
        all.filter(|e| e.file_name().to_str().is_some_and(|n| n.parse::<u32>().is_ok()))
            .filter(|e| marked(e.path()))
            .count()
    }

    async fn wait(&self, event: &str, done: impl Fn(&Self) -> bool) {
        for _ in 0..500 {
            if done(self) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("{event}: not within 5 s; {} processes", self.process_count());
    }
}

fn failed(outcome: &Outcome) -> &str {
    match outcome {
        Outcome::Failed { why } | Outcome::NotStarted { why } => why,
        Outcome::Done | Outcome::On | Outcome::Off | Outcome::TimedOut => panic!("{outcome:?}"),
    }
}

#[tokio::test]
async fn every_exit_status_has_its_outcome() {
    let dir = AgentDir::new("ends");
    let agents = dir.agents();
    let device = dir.agent("exit", "exit $(cat $dir/code)");
    for (code, verb, expected) in [
        (0, Verb::Off, Outcome::Done),
        (0, Verb::On, Outcome::Done),
        (0, Verb::Status, Outcome::On),
        (2, Verb::Status, Outcome::Off),
        (0, Verb::Monitor, Outcome::Done),
        (2, Verb::Monitor, Outcome::Done),
        (2, Verb::Off, Outcome::Failed { why: "exit status 2".to_owned() }),
        (1, Verb::Status, Outcome::Failed { why: "exit status 1".to_owned() }),
    ] {
        fs::write(dir.path("code"), code.to_string()).unwrap();
        assert_eq!(agents.run(&device, verb, "hap1").await.outcome, expected, "{code} {verb:?}");
    }
    let script = "echo 'Executing' >&2\n\
                  echo '2026-11-24 18:00:00,123 ERROR: Unable to connect/login' >&2; echo bye; exit 1";
    let run = agents.run(&dir.agent("words", script), Verb::Off, "hap1").await;
    assert_eq!(failed(&run.outcome), "Unable to connect/login");
    assert!(run.output.contains("Executing\n") && run.output.ends_with("bye\n"), "{run:?}");
    let run = agents.run(&dir.agent("signal", "kill -9 $$"), Verb::Off, "hap1").await;
    assert_eq!(failed(&run.outcome), "killed by signal 9");
}

#[tokio::test]
async fn an_unsafe_or_missing_agent_is_not_run() {
    let dir = AgentDir::new("refused");
    let agents = dir.agents();
    let device = dir.agent("agent", "exit 0");
    let run = async || agents.run(&device, Verb::Off, "hap1").await.outcome;
    let mode =
        |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    let path = dir.path("agent");
    mode(&path, 0o644);
    assert!(failed(&run().await).contains("is not executable"));
    mode(&path, 0o757);
    assert!(failed(&run().await).contains("it can be changed by everybody"));
    mode(&path, 0o755);
    mode(&dir.0, 0o777);
    assert!(failed(&run().await).contains("a directory above it can be changed by another user"));
    mode(&dir.0, 0o755);
    assert_eq!(run().await, Outcome::Done);
    fs::remove_file(&path).unwrap();
    assert!(failed(&run().await).contains("No such file"));
    let mut device = dir.agent("agent", "exit 0");
    device.secrets = vec![dir.secret()];
    fs::remove_file(dir.path("secret")).unwrap();
    assert!(
        failed(&agents.run(&device, Verb::Off, "hap1").await.outcome).contains("secret: No such")
    );
    fs::write(dir.path("secret"), "a\nb\n").unwrap();
    assert!(
        failed(&agents.run(&device, Verb::Off, "hap1").await.outcome)
            .contains("more than one line")
    );
    device.secrets.clear();
    device.parameters = vec![("x".to_owned(), "a\naction=on".to_owned())];
    assert!(
        failed(&agents.run(&device, Verb::Off, "hap1").await.outcome)
            .contains("more than one line")
    );
}

/// The action is the first line of the input. The agent has no arguments, few environment variables
/// and no capabilities. The secret is in none of them, nor in the output that people see.
#[tokio::test]
async fn an_agent_gets_its_parameters_only_on_its_input() {
    let dir = AgentDir::new("input");
    let script = "printf '%s\\n' \"$input\" >$dir/input; echo \"$#\" >$dir/count\n\
                  cat /proc/$$/environ | tr '\\0' '\\n' >$dir/environ; pwd >$dir/cwd\n\
                  tr '\\0' ' ' </proc/$$/cmdline >$dir/cmdline; cut -d' ' -f5,6,7 /proc/$$/stat >$dir/ids\n\
                  grep Cap /proc/$$/status >$dir/caps; ls /proc/$$/fd >$dir/fds; echo $$ >$dir/pid\n\
                  printf '%s\\n' \"$input\" >&2; exit 1";
    let mut device = dir.agent("agent", script);
    device.parameters =
        vec![("ip".to_owned(), "10.0.0.1".to_owned()), ("note".to_owned(), "\"a\"".to_owned())];
    device.secrets = vec![dir.secret()];
    let run = dir.agents().run(&device, Verb::Off, "hap1").await;
    let expected =
        format!("action=off\nnodename=hap1\nip=10.0.0.1\nnote=\"\"a\"\"\npassword={SECRET}\n");
    assert_eq!(dir.read("input"), expected);
    assert_eq!((dir.read("count").as_str(), dir.read("cwd").as_str()), ("0\n", "/\n"));
    assert!(!dir.read("environ").contains("horse") && !dir.read("cmdline").contains("horse"));
    let names: Vec<_> =
        dir.read("environ").lines().map(|l| l.split('=').next().unwrap().to_owned()).collect();
    let mut names: Vec<_> = names.into_iter().filter(|n| n != "PWD").collect();
    names.sort();
    assert_eq!(names, ["HOME", "LC_ALL", "PATH", "PYTHONWARNINGS", "VIPD_FENCE"]);
    let pid = dir.read("pid").trim().to_owned();
    assert_eq!(
        dir.read("ids").trim(),
        format!("{pid} {pid} 0"),
        "its own process group and session, without a terminal"
    );
    for line in dir.read("caps").lines() {
        assert!(line.ends_with("\t0000000000000000"), "{line}");
    }
    assert!(!run.output.contains("horse"), "{}", run.output);
    assert!(run.output.contains("password=****"), "{}", run.output);
}

/// That includes processes that left the session or ignore signals.
#[tokio::test]
async fn an_agent_that_exceeds_its_timeout_is_killed_with_all_it_started() {
    let dir = AgentDir::new("limit");
    let script = "trap '' TERM HUP\nsleep 1000 & setsid sleep 1000 & echo x >$dir/started\n\
                  echo half a line >&2\nsleep 1000";
    let mut device = dir.agent("agent", script);
    device.timeout = Duration::from_millis(800);
    let run = dir.agents().run(&device, Verb::Off, "hap1").await;
    assert_eq!(run.outcome, Outcome::TimedOut);
    assert_eq!(run.output, "half a line\n");
    assert!(run.took >= device.timeout && run.took < Duration::from_secs(3), "{run:?}");
    assert_eq!(dir.read("started"), "x\n");
    dir.wait("the end", |p| p.process_count() == 0).await;
    // The same for processes left behind by an agent that succeeded.
    let run = dir
        .agents()
        .run(&dir.agent("daemon", "setsid sleep 1000 >/dev/null 2>&1 &\nexit 0"), Verb::Off, "hap1")
        .await;
    assert_eq!(run.outcome, Outcome::Done);
    dir.wait("the end", |p| p.process_count() == 0).await;
}

#[tokio::test]
async fn an_agent_is_killed_when_its_run_is_cancelled() {
    let dir = AgentDir::new("dropped");
    let device = dir.agent("agent", "echo x >$dir/started\nsleep 1000 & sleep 1000");
    let agents = dir.agents();
    tokio::select! {
        run = agents.run(&device, Verb::Off, "hap1") => panic!("{run:?}"),
        () = dir.wait("the start", |p| !p.read("started").is_empty()) => {}
    }
    assert!(
        dir.process_count() == 0 || {
            dir.wait("the end", |p| p.process_count() == 0).await;
            true
        }
    );
}

#[tokio::test]
async fn the_output_of_an_agent_is_limited_to_its_end() {
    let dir = AgentDir::new("flood");
    let script =
        "yes 'many words' | head -c 3000000 >&2\necho >&2\necho 'ERROR: the last' >&2\nexit 1";
    let run = dir.agents().run(&dir.agent("agent", script), Verb::Off, "hap1").await;
    assert_eq!(failed(&run.outcome), "the last");
    assert!(run.output.len() <= 4096 && run.output.len() > 3000, "{}", run.output.len());
}

#[tokio::test]
async fn a_host_counts_as_off_only_if_the_device_confirms_it() {
    let dir = AgentDir::new("verified");
    let agents = dir.agents();
    let off = "[ $verb = status ] || exit 0\n";
    let honest = "[ $verb = off ] && touch $dir/off\n[ $verb = status ] && [ -e $dir/off ] && exit 2\n\
                  exit 0";
    let honest = dir.agent("honest", honest);
    let (run, switched) = agents.off_verified(&honest, "hap1", async || false).await;
    assert_eq!(failed(&run.outcome), "hap1 is heard again, so its power was not cut");
    assert!(!switched && !dir.path("off").exists());
    let (run, switched) = agents.off_verified(&honest, "hap1", async || true).await;
    assert_eq!((run.outcome, switched), (Outcome::Off, true));
    let (run, switched) = agents.off_verified(&honest, "hap1", async || true).await;
    assert_eq!((run.outcome, switched), (Outcome::Off, false), "the host was already off");
    let mut unchanged = dir.agent("unchanged", &format!("{off}exit 0"));
    unchanged.timeout = Duration::from_millis(1500);
    let (run, _) = agents.off_verified(&unchanged, "hap1", async || true).await;
    assert_eq!(failed(&run.outcome), "the agent turned it off, and then says that it is on");
    assert!(run.took < Duration::from_secs(3), "{run:?}");
    let silent = dir.agent("silent", &format!("{off}echo 'no answer' >&2; exit 1"));
    let (run, _) = agents.off_verified(&silent, "hap1", async || true).await;
    assert_eq!(failed(&run.outcome), "no answer");
    let slow = format!(
        "{off}[ -e $dir/twice ] && exit 2\n[ -e $dir/once ] && touch $dir/twice\ntouch $dir/once\nexit 0"
    );
    let (run, _) = agents.off_verified(&dir.agent("slow", &slow), "hap1", async || true).await;
    assert_eq!(run.outcome, Outcome::Off);
    let metadata = "<resource-agent><parameters><parameter name=\"port\"/></parameters>\
                    <actions><action name=\"off\"/></actions></resource-agent>";
    let blind = format!(
        "[ $verb = metadata ] && echo '{metadata}' && exit 0\n[ $verb = off ] || exit 1\n\
         printf '%s\\n' \"$input\" >$dir/input; exit 0"
    );
    let (run, _) = agents.off_verified(&dir.agent("blind", &blind), "hap1", async || true).await;
    assert_eq!(run.outcome, Outcome::Off);
    assert_eq!(dir.read("input"), "action=off\nnodename=hap1\nport=hap1\n");
    let blind = blind.replace("= off ]", "= monitor ]");
    let run = agents.probe(&dir.agent("blind", &blind), "hap1").await;
    assert_eq!(run.outcome, Outcome::Done);
}

/// The process that plays the daemon in the next test.
#[tokio::test]
#[ignore = "only run by the tests, in a process of its own"]
async fn daemon_process_to_be_killed() {
    let dir = std::env::var_os(ROLE).expect("the directory of the agents");
    let dir = AgentDir(PathBuf::from(dir));
    let script = "echo x >$dir/started\nsleep 1000 & setsid sleep 1000 & sleep 1000";
    let device = dir.agent("agent", script);
    dir.agents().run(&device, Verb::Off, "hap1").await;
}

#[tokio::test]
async fn agents_of_a_killed_daemon_are_ended_at_the_next_start() {
    let (dir, other) = (AgentDir::new("killed"), AgentDir::new("killed-not"));
    let mut daemon = Command::new(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", "fence::daemon_process_to_be_killed", "--nocapture"])
        .env(ROLE, &dir.0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    // At its start, the agent has other children for a moment.
    dir.wait("the start", |p| !p.read("started").is_empty() && p.process_count() >= 4).await;
    daemon.kill().unwrap();
    daemon.wait().unwrap();
    // The agent is killed together with the daemon, but the processes that it started live on.
    dir.wait("the agent's end", |p| p.process_count() == 3).await;
    assert_eq!(other.agents().reap(), 0);
    assert_eq!(
        Agents::new(Path::new(
            &dir.0.display().to_string()[..dir.0.display().to_string().len() - 1]
        ))
        .reap(),
        0
    );
    assert_eq!(dir.process_count(), 3);
    assert_eq!(dir.agents().reap(), 3);
    dir.wait("the end", |p| p.process_count() == 0).await;
    assert_eq!(dir.agents().reap(), 0);
}

#[tokio::test]
async fn agents_of_a_daemon_in_a_container_are_left_alone() {
    let dir = AgentDir::new("container");
    let mut container = Command::new("unshare")
        .args(["--net", "--pid", "--kill-child"])
        .arg(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", "fence::daemon_process_to_be_killed"])
        .env(ROLE, &dir.0)
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    dir.wait("the start", |p| !p.read("started").is_empty() && p.process_count() >= 4).await;
    let killed = dir.agents().reap();
    container.kill().unwrap();
    container.wait().unwrap();
    assert_eq!(killed, 0);
}

/// A device that uses one of Debian's agents.
fn debian(agent: &str, parameters: &[(&str, &str)]) -> Device {
    let pair = |(a, b): &(&str, &str)| ((*a).to_owned(), (*b).to_owned());
    Device {
        agent: agent.to_owned(),
        level: 1,
        timeout: Duration::from_secs(30),
        attempts: 1,
        delay: Duration::ZERO,
        parameters: parameters.iter().map(pair).collect(),
        secrets: Vec::new(),
    }
}

#[tokio::test]
async fn an_agent_that_requires_a_plug_gets_the_name_of_the_node() {
    let dir = AgentDir::new("plug");
    let agents = dir.agents();
    for agent in ["fence_virsh", "fence_apc"] {
        let device = debian(agent, &[("ip", "192.0.2.9")]);
        let metadata = agents.metadata(&device).await.unwrap();
        assert!(metadata.parameter("plug").unwrap().required, "{agent}");
        let found = check::check_device(&device, &metadata);
        let texts: Vec<_> = found.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!(texts, ["needs `username`"], "{agent}");
    }
}

#[tokio::test]
async fn the_dummy_agent_switches_off_and_on() {
    let dir = AgentDir::new("dummy");
    let agents = dir.agents();
    let state = dir.path("state").display().to_string();
    let device = debian("fence_dummy", &[("status_file", &state)]);
    assert_eq!(check::check_device(&device, &agents.metadata(&device).await.unwrap()), []);
    for (verb, expected) in [
        (Verb::On, Outcome::Done),
        (Verb::Status, Outcome::On),
        (Verb::Off, Outcome::Done),
        (Verb::Status, Outcome::Off),
        (Verb::Monitor, Outcome::Done),
    ] {
        let run = agents.run(&device, verb, "hap1").await;
        assert_eq!(run.outcome, expected, "{verb:?}: {}", run.output);
    }
    assert_eq!(agents.run(&device, Verb::On, "hap1").await.outcome, Outcome::Done);
    let (run, _) = agents.off_verified(&device, "hap1", async || true).await;
    assert_eq!(run.outcome, Outcome::Off, "{run:?}");
}

#[tokio::test]
async fn an_agent_is_asked_for_its_metadata_only_once() {
    let dir = AgentDir::new("cached");
    let script = "[ $verb = metadata ] && echo asked >>$dir/calls\n\
                  echo '<resource-agent><actions><action name=\"off\"/></actions></resource-agent>'";
    let (agents, device) = (dir.agents(), dir.agent("agent", script));

    for _ in 0..2 {
        assert!(agents.metadata(&device).await.unwrap().has("off"));
    }
    assert_eq!(dir.read("calls"), "asked\n");
}

/// A crashed host that saves its memory says so. It serves nothing any more, so its power stays on.
#[tokio::test]
async fn a_host_that_saves_its_memory_counts_as_off() {
    let dir = AgentDir::new("kdump");
    let text = "[cluster]\nname = \"lb\"\nsecret = \"/s\"\n[[node]]\nname = \"hap1\"\n\
                address = \"192.0.2.1\"\nfence = { agent = \"fence_kdump\", timeout = \"4s\", \
                ipport = 17410 }\n[[node]]\nname = \"hap2\"\naddress = \"192.0.2.2\"\n\
                fence = { agent = \"fence_kdump\" }\n[[group]]\n\
                name = \"lb\"\nvrid = 1\naddresses = [\"192.0.2.9/24\"]\nsafety = \"lease+fence\"\n";
    let mut device = vipd_formats::config::parse(text).unwrap().0.nodes[0].fence[0].clone();
    let from = device.parameters.iter_mut().find(|(name, _)| name == "nodename").unwrap();
    assert_eq!(std::mem::replace(&mut from.1, "127.0.0.1".to_owned()), "192.0.2.1");
    let agents = dir.agents();
    let (run, _) = agents.off_verified(&device, "hap1", async || true).await;
    assert!(failed(&run.outcome).ends_with("timeout after 3 seconds"), "{run:?}");
    let mut crashed = Command::new("/usr/libexec/fence-agents/fence_kdump_send")
        .args(["-p", "17410", "-i", "1", "127.0.0.1"])
        .spawn()
        .unwrap();
    let (run, switched) = agents.off_verified(&device, "hap1", async || true).await;
    crashed.kill().unwrap();
    crashed.wait().unwrap();
    assert_eq!((run.outcome, switched), (Outcome::Off, false), "{}", run.output);
}

#[tokio::test]
async fn the_metadata_of_debians_agents_can_be_read() {
    let dir = AgentDir::new("debian");
    let agents = dir.agents();
    let mut names: Vec<_> = fs::read_dir("/usr/sbin")
        .unwrap()
        .filter_map(|e| e.unwrap().file_name().into_string().ok())
        .filter(|n| n.starts_with("fence_"))
        .collect();
    names.sort();
    let mut fabric = Vec::new();
    for name in [
        "fence_brocade",
        "fence_ipmilan",
        "fence_redfish",
        "fence_scsi",
        "fence_virsh",
        "fence_apc_snmp",
    ] {
        assert!(names.iter().any(|n| n == name), "{name} is not installed: make deps");
        let found = agents.metadata(&debian(name, &[])).await.unwrap();
        assert!(found.has("off") && found.parameters.len() > 10, "{name}: {found:?}");
        if found.unfences() {
            fabric.push(name);
        }
    }
    assert_eq!(fabric, ["fence_brocade", "fence_scsi"]);
    let ipmi = agents.metadata(&debian("fence_ipmilan", &[])).await.unwrap();
    assert_eq!(ipmi.host_argument(), Some("plug"));
    assert!(matches!(ipmi.parameter("auth").unwrap().kind, metadata::Kind::OneOf(_)));
}
