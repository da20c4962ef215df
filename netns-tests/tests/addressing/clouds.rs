//! `attach` against a fake cloud, and the requests of the agents against moto. Both are on the router of
//! the lab, which has no way out.

mod elastic_ips;
mod floating_ips;

use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;

use netns_tests::cluster::{printed, wait_event};
use netns_tests::peer::cloud::ec2::POLICY;
use netns_tests::peer::cloud::{ADDRESS, BEHIND_PROXY, Cloud, TOKEN, moto};
use netns_tests::routed::{Fault, LIMIT, Routed, VIP, VIPS};
use netns_tests::three_nodes::GROUP;
use netns_tests::{Proc, Result, Stamp, pause, run, wait_until};
use serde_json::Value;

use crate::common::{MS, SECOND};

const AGENTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/attach");
const MOTO: &str = "http://10.1.1.1:5000";

fn script(site: &Routed, name: &str, text: &str) -> Result<String> {
    let path = site.router.write(name, &format!("#!/bin/sh\n{text}\n"))?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    Ok(path.display().to_string())
}

fn start(site: &mut Routed, keys: &str) -> Result {
    site.configure(&VIPS[..1], |_| String::new(), &format!("[group.attach]\n{keys}"));
    site.cluster.start_all(&site.config)
}

/// The path of a copy of a shipped agent. vipd runs none from a checkout that another user owns.
fn install(site: &Routed, agent: &str) -> Result<String> {
    let dir = site.router.dir().display().to_string();
    run::stdout(&["cp", "-r", AGENTS, &dir])?;
    Ok(format!("{dir}/attach/{agent}"))
}

fn hetzner(label: &str) -> Result<(Routed, Cloud)> {
    hetzner_with(label, &VIPS[..1])
}

fn hetzner_with(label: &str, vips: &[IpAddr]) -> Result<(Routed, Cloud)> {
    let mut site = Routed::new(label)?;
    let (cloud, token) = (Cloud::start(&site)?, site.secret("token", TOKEN)?);
    let keys = format!(
        "[group.attach]\nagent = '{}'\ntoken-file = '{token}'\nendpoint = 'http://{ADDRESS}/v1'\n\
         [[hook]]\nrun = ['/bin/true']\non = ['attached']",
        install(&site, "hetzner")?
    );
    site.configure(vips, |_| String::new(), &keys);
    site.cluster.start_all(&site.config)?;
    Ok((site, cloud))
}

fn assert_no_run_failed(site: &mut Routed) -> Result {
    for n in 0..3 {
        let events = site.cluster.ctl(n, &["events", "--json"])?;
        assert!(events.contains("\"attached\"") && !events.contains("attach-failed"), "{events}");
    }
    Ok(())
}

/// Waits until host number `n` says so.
fn wait_attached(site: &mut Routed, n: usize, is: bool) -> Result {
    let what = format!("attached = {is}");
    wait_until(&what, 2 * LIMIT, || {
        Ok(site.cluster.vipd(n).group(GROUP)?["attach"]["attached"] == is)
    })
    .map(drop)
}

#[test]
fn the_cloud_follows_the_holder_and_a_late_start_of_an_old_one_is_repaired() -> Result {
    let (mut site, cloud) = hetzner("cloud")?;
    let (monitor, clients) = (site.monitor()?, site.clients(&VIPS[..1], 50 * MS)?);
    let first = site.wait_ready()?;
    let (second, third) = ((first + 1) % 3, (first + 2) % 3);
    clients.wait_served_by(|n| n == first)?;
    let moved = site.cluster.ctl(third, &["move", GROUP, &format!("hap{}", second + 1)])?;
    assert!(
        moved.contains("is attached to") && cloud.state().hetzner.targets[&VIP] == second,
        "{moved}"
    );
    wait_until("the hook", LIMIT, || {
        Ok(site.cluster.vipd(second).status()?["hooks"][0]["calls"] == 1)
    })?;

    cloud.state().hetzner.held_back.extend([first, third]);
    site.cause(Fault::Kill, second)?;
    wait_until("a start", LIMIT, || Ok(cloud.state().hetzner.is_busy()))?;
    site.repair(Fault::Kill, second)?;
    let old = site.wait_ready()?;
    wait_attached(&mut site, second, false)?;
    let status = site.cluster.vipd(second).ctl(&["status"])?;
    assert!(
        status.status.code() == Some(2) && printed(&status).contains("NOT ATTACHED"),
        "{status:?}"
    );
    site.cluster.ctl(old, &["move", GROUP, &format!("hap{}", second + 1)])?;

    let from = Stamp::now();
    cloud.state().hetzner.held_back.clear();
    wait_event(site.cluster.vipd(second), "not-attached", "no longer", LIMIT)?;
    clients.wait_served_by(|n| n == second)?;
    println!("after the late start, clients waited {:?}", clients.longest_waits(from));
    assert_eq!(monitor.report(from).hosts().len(), 1);
    assert_eq!(monitor.report(Stamp::default()).overlaps(), []);
    Ok(())
}

#[test]
fn doctor_names_a_wrong_token() -> Result {
    let (mut site, _cloud) = hetzner("token")?;
    site.wait_ready()?;
    let token = site.secret("token", "s3cret-but-wrong")?;
    // `doctor` becomes the user of the package, if this machine has it.
    std::fs::set_permissions(token, std::fs::Permissions::from_mode(0o644)).unwrap();
    let file = site.cluster.hosts[0].dir().join("vipd/vipd.toml");
    let doctor = site.cluster.vipd(0).ctl(&["doctor", "--node", "hap1", file.to_str().unwrap()])?;
    let text = printed(&doctor);
    assert!(!doctor.status.success() && text.contains("401: unauthorized"), "{text}");
    Ok(())
}

#[test]
fn apply_refuses_a_token_or_an_agent_that_cannot_be_used() -> Result {
    let (mut site, _cloud) = hetzner("apply")?;
    site.wait_ready()?;
    site.router.write("attach/plain", "#!/bin/sh\n")?;
    for (old, new, cause) in
        [("/token'", "/missing'", "/missing"), ("/hetzner'", "/plain'", "is not executable")]
    {
        let file = site.router.write("new.toml", &site.config.replace(old, new))?;
        let applied = site.cluster.vipd(0).ctl(&["apply", "--yes", file.to_str().unwrap()])?;
        assert!(!applied.status.success() && printed(&applied).contains(cause), "{applied:?}");
    }
    Ok(())
}

#[test]
fn an_agent_is_killed_at_its_limit_and_with_the_lease_and_its_token_is_in_no_log() -> Result {
    let mut site = Routed::new("hung")?;
    let token = site.secret("token", TOKEN)?;
    let agent = script(
        &site,
        "agent",
        "[ $1 = monitor ] && exit 7\necho \"bad $OCF_RESKEY_token\"\nsleep $OCF_RESKEY_time\nexit 1",
    )?;
    start(
        &mut site,
        &format!("agent = '{agent}'\ntoken-file = '{token}'\ntime = 900\ntimeout = '10m'"),
    )?;
    let sleeps = |site: &Routed, n: usize| {
        let name = |pid| std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        site.cluster.hosts[n].processes().into_iter().any(|pid| name(pid) == "sleep\n")
    };
    let old = site.wait_ready()?;
    wait_until("the agent", LIMIT, || Ok(sleeps(&site, old)))?;
    site.cluster.ctl(old, &["standby", &format!("hap{}", old + 1)])?;
    wait_until("its end", LIMIT, || Ok(!sleeps(&site, old)))?;
    for (from, to, words) in [
        ("'10m'", "'2s'", "killed: not done after 2s"),
        ("time = 900", "time = 0", "start: bad ****"),
    ] {
        for n in 0..3 {
            site.cluster.hosts[n].write("vipd/vipd.toml", &site.config.replace(from, to))?;
            site.cluster.ctl(n, &["reload", "--yes"])?;
        }
        wait_until(words, LIMIT, || {
            Ok((0..3).any(|n| site.cluster.process(n).log().contains(words)))
        })?;
    }
    assert!((0..3).all(|n| !site.cluster.process(n).log().contains(TOKEN)));
    Ok(())
}

#[test]
fn a_bad_cloud_follows_each_of_20_moves() -> Result {
    let (mut site, cloud) = hetzner("badcloud")?;
    let (monitor, mut waits) = (site.monitor()?, Vec::new());
    cloud.state().is_bad = true;
    for fault in [Fault::Kill, Fault::Freeze, Fault::PowerLoss].into_iter().cycle().take(20) {
        let (old, clients) = (site.wait_ready()?, site.clients(&VIPS[..1], 50 * MS)?);
        clients.wait_served_by(|_| true)?;
        let from = Stamp::now();
        site.cause(fault, old)?;
        pause(2 * SECOND);
        site.repair(fault, old)?;
        wait_until("a cloud at rest", 2 * LIMIT, || {
            let target = Some(cloud.state())
                .filter(|state| !state.hetzner.is_busy())
                .and_then(|state| state.hetzner.targets.get(&VIP).copied());
            target.map_or(Ok(false), |n| Ok(site.cluster.vipd(n).role(GROUP)? == "active"))
        })?;
        clients.wait_served_by(|_| true)?;
        waits.extend(clients.longest_waits(from));
    }
    waits.sort_unstable();
    println!("clients waited {:.1?} in the median, {:.1?} at most", waits[10], waits[19]);
    assert_eq!(monitor.report(Stamp::default()).overlaps(), []);
    Ok(())
}

/// Runs a shipped agent on host number `n`. Returns its exit status and its output.
fn call(site: &Routed, n: usize, (agent, verb): (&str, &str), keys: &str) -> (i32, String) {
    let agent = format!("{AGENTS}/{agent}");
    let mut argv = vec!["env", "-i", "PATH=/usr/bin:/bin"];
    argv.extend(keys.split(' ').chain([agent.as_str(), verb]));
    let output = site.cluster.hosts[n].run_for(&argv, 2 * LIMIT).unwrap();
    (output.status.code().unwrap(), printed(&output))
}

#[test]
fn the_agent_for_hetzner_finds_the_network_of_an_ipv6_address() -> Result {
    let site = Routed::new("hetzner")?;
    let _cloud = Cloud::start(&site)?;
    for (n, address, status) in
        [(0, "2001:db8::85", 0), (1, "2001:db8::85", 7), (0, "2001:db8:0:1::85", 1)]
    {
        let keys = format!(
            "OCF_RESKEY_endpoint=http://{ADDRESS}/v1 OCF_RESKEY_token={TOKEN} VIPD_ADDRESSES={address}"
        );
        let answer = call(&site, n, ("hetzner", "monitor"), &keys);
        assert_eq!(answer.0, status, "{address}: {}", answer.1);
    }
    Ok(())
}

#[test]
fn both_agents_reach_the_api_through_a_proxy_and_the_metadata_without_it() -> Result {
    for agent in ["aws", "hetzner"] {
        let mut site = Routed::new(agent)?;
        let _cloud = Cloud::start(&site)?;
        let own = if agent == "aws" {
            format!("endpoint = '{BEHIND_PROXY}'\nmode = 'elastic-ip'")
        } else {
            format!(
                "endpoint = '{BEHIND_PROXY}/v1'\ntoken-file = '{}'",
                site.secret("token", TOKEN)?
            )
        };
        let keys = format!(
            "agent = '{}'\n{own}\nproxy = 'http://{ADDRESS}:80'\nproxy-user = 'vipd'\n\
             proxy-password-file = '{}'",
            install(&site, agent)?,
            site.secret("password", "s3cret")?
        );
        start(&mut site, &keys)?;
        site.clients(&VIPS[..1], 50 * MS)?.wait_served_by(|_| true)?;
    }
    Ok(())
}

#[test]
fn an_agent_finds_programs_in_usr_local() -> Result {
    let mut site = Routed::new("path")?;
    let agent = script(&site, "agent", "echo \"$PATH\" | grep /usr/local/bin")?;
    start(&mut site, &format!("agent = '{agent}'"))?;
    wait_attached(&mut site, 0, true)
}

/// Starts moto with three instances whose role has `policy`.
fn aws(site: &Routed, policy: &str) -> Result<(Proc, Cloud, Value)> {
    let (python, cloud) = (moto()?.display().to_string(), Cloud::start(site)?);
    let server = site
        .router
        .spawn("moto", &["env", "-i", &python, "-m", "moto.server", "-H", "10.1.1.1"])?;
    wait_until("moto", LIMIT, || Ok(server.log().contains("Running on")))?;
    let made = site.router.run_for(
        &["env", "-i", &python, "-c", include_str!("clouds/account.py"), MOTO, policy],
        6 * LIMIT,
    )?;
    let account: Value =
        serde_json::from_slice(&made.stdout).unwrap_or_else(|_| panic!("{}", printed(&made)));
    for (n, metadata) in cloud.state().metadata.iter_mut().enumerate() {
        let own = |key| account["instances"][n][key].as_str().unwrap();
        metadata.extend(
            [
                ("instance-id", own("id")),
                ("network/interfaces/macs/m/interface-id", own("eni")),
                ("network/interfaces/macs/m/local-ipv4s", "192.0.2.8"),
                ("iam/security-credentials/vipd", &account["role"].to_string()),
            ]
            .map(|(path, text)| (path.to_owned(), text.to_owned())),
        );
    }
    Ok((server, cloud, account))
}

#[test]
fn moto_accepts_the_requests_of_the_agent_for_aws_and_refuses_wrong_credentials() -> Result {
    let site = Routed::new("moto")?;
    let (_moto, cloud, account) = aws(&site, POLICY)?;
    let text = |pointer| account.pointer(pointer).unwrap().as_str().unwrap();
    let expect = |n, verb, keys: &str, status, words| {
        let answer = call(&site, n, ("aws", verb), &format!("OCF_RESKEY_endpoint={MOTO} {keys}"));
        assert!(
            answer.0 == status && answer.1.contains::<&str>(words),
            "{verb} on {n} with {keys}: {answer:?}"
        );
    };
    let route = |ip| {
        format!(
            "OCF_RESKEY_mode=route OCF_RESKEY_route_table={} VIPD_ADDRESSES={ip}",
            text("/tables")
        )
    };
    let elastic = format!("OCF_RESKEY_mode=elastic-ip VIPD_ADDRESSES={}", text("/elastic"));
    for keys in [route("198.51.100.85"), route("2001:db8::85"), elastic] {
        for (n, verb, status) in [
            (0, "monitor", 7),
            (0, "start", 0),
            (0, "monitor", 0),
            (1, "start", 0),
            (1, "monitor", 0),
            (0, "monitor", 7),
        ] {
            expect(n, verb, &keys, status, "");
        }
    }
    expect(2, "monitor", &route("198.51.100.85"), 1, "source/destination check");

    let secondary = format!("VIPD_ADDRESSES={VIP}");
    expect(0, "start", &secondary, 0, "");
    expect(0, "monitor", &secondary, 7, "");
    for metadata in &mut cloud.state().metadata {
        metadata
            .insert("network/interfaces/macs/m/local-ipv4s".into(), format!("192.0.2.10\n{VIP}"));
    }
    expect(0, "monitor", &secondary, 0, "");
    expect(1, "monitor", &secondary, 7, "");

    let user = format!(
        "{secondary} OCF_RESKEY_access_key={} OCF_RESKEY_secret_key=",
        text("/nobody/AccessKeyId")
    );
    expect(0, "monitor", &format!("{user}wrong"), 1, "AuthFailure");
    expect(
        0,
        "monitor",
        &format!("{user}{}", text("/nobody/SecretAccessKey")),
        1,
        "not authorized",
    );
    expect(0, "monitor", &format!("{secondary} OCF_RESKEY_mod=route"), 1, "no parameter mod");
    Ok(())
}

#[test]
fn debians_awsvip_runs_unchanged() -> Result {
    let mut site = Routed::new("awsvip")?;
    let _aws = aws(&site, &POLICY.replace("DescribeAddresses", "DescribeInstances"))?;
    let settings = site.router.write("aws-config", "[default]\nregion = us-east-1\n")?;
    let cli = script(
        &site,
        "aws",
        &format!(
            "AWS_CONFIG_FILE={} exec /usr/bin/aws --endpoint-url {MOTO} \"$@\"",
            settings.display()
        ),
    )?;
    start(
        &mut site,
        &format!(
            "agent = '/usr/lib/ocf/resource.d/heartbeat/awsvip'\ntimeout = '2m'\n\
         secondary-private-ip = '{VIP}'\nawscli = '{cli}'"
        ),
    )?;
    wait_attached(&mut site, 0, true)
}
