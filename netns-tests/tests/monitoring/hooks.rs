//! Hooks: the data that scripts and webhooks get, compared with keepalived, and that nothing waits
//! for them.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use netns_tests::netns::run_in;
use netns_tests::peer::keepalived::{self, Instance};
use netns_tests::peer::vipd::Vipd;
use netns_tests::{Host, Lab, Proc, Result, Stamp, Watch, pause, wait_until};

use crate::common::*;

/// The file in which a script records its calls.
fn log(host: &Host) -> PathBuf {
    host.dir().join("calls")
}

/// A script with `text`, in which `LOG` stands for that file.
fn script(host: &Host, text: &str) -> Result<PathBuf> {
    let log = log(host);
    std::fs::write(&log, "").unwrap();
    set(&log, 0o666);
    let text = text.replace("LOG", &log.to_string_lossy());
    let path = host.write("notify", &format!("#!/bin/sh\n{text}\n"))?;
    set(&path, 0o755);
    Ok(path)
}

fn set(path: &Path, mode: u32) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
}

fn calls(host: &Host) -> Vec<String> {
    let text = std::fs::read_to_string(log(host)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

fn wait_calls(host: &Host, n: usize) -> Result<Vec<String>> {
    let done = wait_until(&format!("{n} calls on {}", host.name()), 10 * SECOND, || {
        Ok(calls(host).len() >= n)
    });
    done.inspect_err(|_| eprintln!("{}: {:#?}", host.name(), calls(host)))?;
    Ok(calls(host))
}

const NODES: [(&str, u8, u8); 2] = [("hap1", 132, 150), ("hap2", 133, 100)];

/// The configuration of two nodes with `hooks`.
fn file(hooks: &str) -> String {
    let keys = format!("preempt = true\n{hooks}");
    File { nodes: &NODES, routers: &[], addresses: &[VIP_NET], keys }.text()
}

fn two_hosts(lab: &Lab) -> Result<[Host; 2]> {
    Ok([host(lab, "hap1", 132)?, host(lab, "hap2", 133)?])
}

// ---- notify scripts of keepalived ----

/// vipd or keepalived.
enum Daemon {
    Keepalived(Proc),
    Vipd(Vipd),
}

impl Daemon {
    fn start(host: &Host, priority: u8, vipd: bool) -> Result<Self> {
        let path = script(host, "echo \"$@\" >>LOG")?;
        let path = path.display();
        if vipd {
            let hook = format!("[[hook]]\nrun = [\"{path}\", \"mine\"]\nstyle = \"keepalived\"\n");
            return Ok(Self::Vipd(start(host, &file(&hook))?));
        }
        let text = keepalived::config(host.name(), &[Instance::new(VRID, priority, &[VIP_NET])]);
        let (instance, _) = text.trim_end().rsplit_once('}').unwrap();
        let text = format!("{instance}  notify \"{path} mine\"\n}}\n");
        let safe = "global_defs {\n  script_user root\n  enable_script_security\n";
        let text = text.replacen("global_defs {\n", safe, 1);
        keepalived::start_with(host, &text).map(Self::Keepalived)
    }

    fn process(&mut self) -> &mut Proc {
        match self {
            Self::Keepalived(process) => process,
            Self::Vipd(vipd) => &mut vipd.process,
        }
    }
}

/// Several faults of two routers: the arguments of all calls of their scripts.
fn calls_after_faults(vipd: bool) -> Result<[Vec<String>; 2]> {
    let lab = Lab::new(if vipd { "hook-vipd" } else { "hook-peer" })?;
    let hosts = two_hosts(&lab)?;
    let watch = watch(&[&hosts[0], &hosts[1]])?;
    let ip = IpAddr::V4(VIP);
    let mut one = Daemon::start(&hosts[0], 150, vipd)?;
    watch.wait_holders(ip, &["hap1"], 10 * SECOND)?;
    let mut two = Daemon::start(&hosts[1], 100, vipd)?;
    wait_calls(&hosts[1], 1)?;
    pause(SECOND);
    hosts[0].link_down()?;
    wait_calls(&hosts[0], 3)?;
    watch.wait_holders(ip, &["hap2"], 10 * SECOND)?;
    pause(SECOND);
    hosts[0].link_up()?;
    watch.wait_holders(ip, &["hap1"], 10 * SECOND)?;
    wait_calls(&hosts[1], 3)?;
    pause(SECOND);
    one.process().term()?;
    one.process().wait(10 * SECOND)?;
    watch.wait_holders(ip, &["hap2"], 10 * SECOND)?;
    wait_calls(&hosts[1], 4)?;
    two.process().term()?;
    two.process().wait(10 * SECOND)?;
    wait_calls(&hosts[0], 6)?;
    wait_calls(&hosts[1], 5)?;
    // Operators choose the names of groups and instances.
    let name = if vipd { GROUP.to_owned() } else { format!("v{VRID}_4") };
    let normal = |line: String| line.replace(&name, "NAME");
    Ok([0, 1].map(|n| calls(&hosts[n]).into_iter().map(normal).collect()))
}

#[test]
fn a_notify_script_gets_the_same_arguments_as_from_keepalived() -> Result {
    let theirs = calls_after_faults(false)?;
    println!("keepalived: {theirs:#?}");
    let ours = calls_after_faults(true)?;
    assert_eq!(ours, theirs);
    let expected = |n: usize, states: &[&str]| {
        let line = |state: &&str| format!("mine INSTANCE NAME {state} {}", [150, 100][n]);
        assert_eq!(ours[n], states.iter().map(line).collect::<Vec<_>>());
    };
    expected(0, &["BACKUP", "MASTER", "FAULT", "BACKUP", "MASTER", "STOP"]);
    expected(1, &["BACKUP", "MASTER", "BACKUP", "MASTER", "STOP"]);
    Ok(())
}

// ---- an alert agent ----

/// An alert agent of Pacemaker gets everything in variables, and no argument.
const AGENT: &str = r#"[ $# -eq 0 ] || echo "arguments: $*" >>LOG
case "$CRM_alert_kind" in
node) echo "$CRM_alert_recipient: $CRM_alert_node is $CRM_alert_desc" ;;
resource)
    [ "$CRM_alert_rc" = "$CRM_alert_target_rc" ] || failed=" failed"
    echo "$CRM_alert_recipient: $CRM_alert_task of $CRM_alert_rsc on $CRM_alert_node$failed" ;;
*) echo "kind $CRM_alert_kind" ;;
esac >>LOG
for name in version timestamp timestamp_epoch timestamp_usec node_sequence; do
    eval "value=\$CRM_alert_$name"
    [ -n "$value" ] || echo "no $name" >>LOG
done"#;

#[test]
fn an_alert_agent_of_pacemaker_gets_all_its_variables() -> Result {
    let lab = Lab::new("hook-agent")?;
    let hosts = two_hosts(&lab)?;
    let watch = watch(&[&hosts[0], &hosts[1]])?;
    let mut vipds = Vec::new();
    for host in &hosts {
        let path = script(host, AGENT)?;
        let hook = format!(
            "[[hook]]\nrun = [\"{}\"]\nstyle = \"pacemaker\"\nrecipient = \"ops\"\n\
             on = [\"active\", \"backup\", \"fault\", \"stop\", \"fencing\", \"peer\"]\n",
            path.display()
        );
        vipds.push(start(host, &file(&hook))?);
        watch.wait_holders(IpAddr::V4(VIP), &["hap1"], 10 * SECOND)?;
    }
    // The holder probes its peers.
    wait_until("hap2 is seen", 20 * SECOND, || {
        Ok(vipds[0].status()?["peers"][0]["reachable"] == true)
    })?;
    hosts[1].cut()?;
    wait_until("an alert about hap2", 20 * SECOND, || Ok(calls(&hosts[0]).len() >= 2))?;
    hosts[1].heal()?;
    wait_until("an alert that hap2 is back", 20 * SECOND, || Ok(calls(&hosts[0]).len() >= 3))?;
    vipds[0].process.term()?;
    vipds[0].process.wait(10 * SECOND)?;
    let expected =
        ["start of postgres on hap1", "hap2 is lost", "hap2 is member", "stop of postgres on hap1"];
    assert_eq!(calls(&hosts[0]), expected.map(|line| format!("ops: {line}")));
    Ok(())
}

// ---- a webhook ----

#[test]
fn a_webhook_gets_a_takeover_with_its_reason() -> Result {
    let lab = Lab::new("hook-web")?;
    let hosts = two_hosts(&lab)?;
    let client = lab.host("client", &["192.168.34.200/24"])?;
    let listener = run_in(client.namespace(), || {
        Ok(TcpListener::bind(("0.0.0.0", 9093)).expect("the port is free"))
    })?;
    let token = hosts[0].write("token", "s3cret\n")?;
    set(&token, 0o600);
    let hook = format!(
        "[[hook]]\nname = \"web\"\nurl = \"http://192.168.34.200:9093/vipd\"\n\
         on = [\"active\"]\ntoken-file = \"{}\"\n",
        token.display()
    );
    let receiver = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(5 * SECOND)).unwrap();
        let mut asked = Vec::new();
        let mut buffer = [0; 1024];
        while !asked.ends_with(b"}") {
            let n = stream.read(&mut buffer).unwrap();
            assert!(n > 0, "half a request");
            asked.extend_from_slice(&buffer[..n]);
        }
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
        String::from_utf8(asked).unwrap()
    });
    let mut vipd = start(&hosts[0], &file(&hook))?;
    vipd.wait_role(GROUP, "active", 10 * SECOND)?;
    let asked = receiver.join().unwrap();
    let (head, body) = asked.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("POST /vipd HTTP/1.1\r\n"), "{head}");
    assert!(head.to_lowercase().contains("authorization: bearer s3cret"), "{head}");
    let body: serde_json::Value = serde_json::from_str(body).unwrap();
    println!("{body:#}");
    for (key, value) in
        [("kind", "active"), ("was", "backup"), ("group", GROUP), ("node", "hap1"), ("hook", "web")]
    {
        assert_eq!(body[key], value, "{key}");
    }
    assert_eq!(body["reason"], "no other router was heard");
    wait_until("the call is counted", 5 * SECOND, || Ok(vipd.status()?["hooks"][0]["calls"] == 1))?;
    assert!(vipd.status()?["hooks"][0]["last"]["failed"].is_null());
    assert!(!vipd.process.log().contains("s3cret"));
    Ok(())
}

// ---- hooks that hang ----

#[test]
fn a_hook_that_hangs_holds_up_neither_a_takeover_nor_a_stop() -> Result {
    let lab = Lab::new("hook-hangs")?;
    let hosts = two_hosts(&lab)?;
    let watch = Watch::new();
    hosts.iter().try_for_each(|host| watch.follow(host))?;
    let ip = IpAddr::V4(VIP);
    let mut vipds = Vec::new();
    for host in &hosts {
        let path = script(host, "echo $VIPD_KIND >>LOG\nexec sleep 1000")?;
        let hook = format!("[[hook]]\nrun = [\"{}\"]\ntimeout = \"1h\"\n", path.display());
        vipds.push(start(host, &file(&hook))?);
        watch.wait_holders(ip, &["hap1"], 10 * SECOND)?;
    }
    // The hook must hang before it is needed.
    wait_calls(&hosts[1], 1)?;
    let from = Stamp::now();
    hosts[0].power_loss()?;
    let to = watch.wait_event(ip, true, from, 10 * SECOND)?;
    assert_eq!(to.host, "hap2");
    assert_eq!(calls(&hosts[1]), ["backup"], "the first call still hangs");
    vipds[1].process.term()?;
    vipds[1].process.wait(20 * SECOND)?;
    wait_until("nothing is left of the scripts", 2 * SECOND, || {
        Ok(hosts[1].processes().is_empty())
    })?;
    Ok(())
}

#[test]
fn a_failing_hook_is_reported_and_can_be_tested() -> Result {
    let lab = Lab::new("hook-bad")?;
    let hosts = two_hosts(&lab)?;
    let path = script(&hosts[0], "id -un; echo $VIPD_REASON; echo $VIPD_KIND >>LOG; exit 7")?;
    let text = file(&format!("[[hook]]\nrun = [\"{}\"]\n", path.display()));
    let vipd = start(&hosts[0], &text)?;
    wait_condition(&vipd, "hook-failed", 10 * SECOND)?;
    wait_calls(&hosts[0], 2)?;
    let printed = |arguments: &[&str]| -> Result<(Option<i32>, String)> {
        let output = vipd.ctl(arguments)?;
        let text = [output.stdout, output.stderr].concat();
        Ok((output.status.code(), String::from_utf8_lossy(&text).into_owned()))
    };
    let (code, text) = printed(&["hook", "notify", "--state", "fault"])?;
    println!("{text}");
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("exit status 7") && text.contains("\n  nobody\n  a test: "), "{text}");
    assert_eq!(calls(&hosts[0]).last().map(String::as_str), Some("fault"));
    let (_, text) = printed(&["status", "--all"])?;
    assert!(text.contains("!  warning hook-failed since"), "{text}");
    let (_, text) = printed(&["hook"])?;
    println!("{text}");
    assert!(text.contains("exit status 7"), "{text}");
    let (_, text) = printed(&["events"])?;
    assert!(text.contains("hook-failed") && text.contains("exit status 7"), "{text}");

    let config = hosts[0].dir().join("vipd/vipd.toml").to_string_lossy().into_owned();
    set(&path, 0o777);
    let (code, text) = printed(&["check", &config])?;
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("error: hook notify: vipd would refuse to run it: "), "{text}");
    let (_, text) = printed(&["hook", "notify"])?;
    assert!(text.contains("refused: ") && text.contains("everybody may write to it"), "{text}");
    Ok(())
}
