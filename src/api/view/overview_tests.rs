//! What an operator sees on a screen of 80x24.

use super::*;

const NOW: &str = "2026-11-24T06:12:45+00:00[UTC]";

fn overview(summary: &Summary, view: &View) -> String {
    super::overview(&summary.clone().with_sentences(), view)
}

fn at(seconds_ago: i64) -> Timestamp {
    let now: Zoned = NOW.parse().unwrap();
    now.timestamp() - jiff::SignedDuration::from_secs(seconds_ago)
}

fn view(height: usize) -> View {
    View { width: 80, height: Some(height), color: false, now: NOW.parse().unwrap(), all: false }
}

fn host(name: &str, state: HostState) -> Host {
    let is_silent = state == HostState::Silent;
    let of = |is: bool| if is { vec!["postgres".to_owned()] } else { Vec::new() };
    Host {
        name: name.into(),
        state,
        heard: is_silent.then(|| at(424)),
        serves: of(state == HostState::Serves),
        proxy: (!is_silent).then(|| "running".into()),
        checks_passing: if is_silent { 0 } else { 2 },
        checks: if is_silent { 0 } else { 2 },
        same_file: (!is_silent).then_some(true),
        ..Host::default()
    }
}

fn healthy() -> Summary {
    let mut hosts = vec![
        host("hap1", HostState::Serves),
        host("hap2", HostState::Ready),
        host("hap3", HostState::Ready),
    ];
    hosts[1].next_for = vec!["postgres".into()];
    Summary {
        format: 1,
        time: at(0),
        cluster: "lb".into(),
        node: "hap2".into(),
        state: State::Ok,
        groups: vec![Group {
            name: "postgres".into(),
            addresses: vec!["192.168.34.85".into()],
            state: State::Ok,
            holder: Some("hap1".into()),
            proxy: Some("running".into()),
            since: Some(at(3600)),
            next: Some("hap2".into()),
            may_fail: Some(1),
            epoch: Some(4),
            ..Group::default()
        }],
        hosts,
        ..Summary::default()
    }
}

fn problem(name: &str, severity: Level, text: &str) -> Problem {
    Problem { name: name.into(), severity, text: text.into(), since: at(424), ..Problem::default() }
}

/// Joins the lines.
fn squeezed(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// One host is down, and another one serves.
fn degraded() -> Summary {
    let mut summary = healthy();
    summary.state = State::Warning;
    summary.hosts[0] = host("hap1", HostState::Silent);
    summary.hosts[1] = host("hap2", HostState::Serves);
    summary.hosts[2].next_for = vec!["postgres".into()];
    let group = &mut summary.groups[0];
    (group.state, group.may_fail, group.holder) = (State::Warning, Some(0), Some("hap2".into()));
    let text = "hap1 does not answer: it has no power, no network, or vipd is not running there";
    summary.problems = vec![problem("voter-silent", Level::Warn, text)];
    summary
}

#[test]
fn during_an_upgrade_each_host_has_its_version() {
    let mut summary = healthy();
    summary.hosts[0].version = Some("0.2.0".into());
    summary.hosts[0].commit = Some("1a2b3c4".into());
    summary.hosts[1].version = Some("0.1.0".into());
    let text = overview(&summary, &view(24));
    let ends: Vec<_> = text.lines().filter_map(|line| line.split_once(" same ")).collect();
    let ends: Vec<_> = ends.iter().map(|(_, end)| end.trim()).collect();
    assert_eq!(ends, ["0.2.0 (1a2b3c4)", "0.1.0", "-"], "{text}");
}

#[test]
fn a_failed_proxy_concerns_only_its_own_group() {
    let mut summary = healthy();
    summary.hosts[0].proxy = Some("failed".into());
    let web = Group {
        name: "web".into(),
        state: State::NotServed,
        proxy: Some("failed".into()),
        ..summary.groups[0].clone()
    };
    summary.groups.push(web);
    let text = squeezed(&overview(&summary, &view(23)));
    assert!(text.contains("web 192.168.34.85 is NOT SERVED"), "{text}");
    assert!(text.contains("postgres 192.168.34.85 is served by hap1"), "{text}");
}

#[test]
fn a_healthy_cluster_fits_on_nine_lines() {
    assert_eq!(
        overview(&healthy(), &view(23)),
        "\
OK       postgres 192.168.34.85 is served by hap1 (since 05:12:45). Safe if 1
         more host fails.

HOST  STATE        PROXY    CHECKS  FILE
hap1  serves       running  2 of 2  same
hap2  ready, next  running  2 of 2  same
hap3  ready        running  2 of 2  same

Seen from hap2 at 06:12:45. Details: vipctl status --all
"
    );
}

#[test]
fn an_unknown_backup_makes_nothing_safe() {
    let mut summary = healthy();
    summary.hosts[1].state = HostState::Unknown;
    let text = squeezed(&overview(&summary, &view(23)));
    assert!(text.contains("does not know whether") && !text.contains("Safe"), "{text}");
}

#[test]
fn a_silent_host_is_a_warning() {
    let text = overview(&degraded(), &view(23));
    let lines: Vec<_> = text.lines().collect();
    assert!(lines[0].starts_with("WARNING  postgres 192.168.34.85 is served by hap2"), "{text}");
    assert!(squeezed(&text).contains("NOT SAFE IF ANOTHER HOST FAILS"), "{text}");
    assert!(text.contains("\nhap1  NO ANSWER for 7m 4s  -        -       -\n"), "{text}");
    assert!(squeezed(&text).contains("What to do: vipctl explain voter-silent"), "{text}");
    assert!(lines.iter().all(|line| line.chars().count() <= 80) && lines.len() <= 15, "{text}");
}

/// Some hosts still run keepalived.
#[test]
fn nothing_is_promised_about_routers_without_vipd() {
    let mut summary = healthy();
    let group = &mut summary.groups[0];
    (group.may_fail, group.routers) = (None, vec!["hap4".into(), "hap5".into()]);
    let text = squeezed(&overview(&summary, &view(23)));
    assert!(text.contains("take part as well: hap4, hap5. vipd does not know"), "{text}");
    assert!(!text.contains("SAFE") && !text.contains("Safe"), "{text}");
}

#[test]
fn an_unserved_address_is_reported_with_the_host_that_says_so() {
    let mut summary = healthy();
    summary.groups[0].holder = None;
    summary.groups[0].state = State::NotServed;
    assert!(
        overview(&summary, &view(23))
            .starts_with("DOWN     postgres 192.168.34.85 is NOT SERVED, as far as hap2 knows")
    );
    for n in [0, 2] {
        summary.hosts[n].state = HostState::Silent;
    }
    let text = overview(&summary, &view(23));
    assert!(text.starts_with("DOWN ") && text.contains("NOT SERVED"), "{text}");
    assert!(squeezed(&text).contains("unless hap2 is only cut off from hap1 and hap3"), "{text}");
    // Nobody can ask a vipd that is stopped.
    summary.hosts[2].state = HostState::Stopped;
    let text = squeezed(&overview(&summary, &view(23)));
    assert!(text.contains("cut off from hap1 HOST"), "{text}");
    summary.hosts[0].state = HostState::Stopped;
    let text = squeezed(&overview(&summary, &view(23)));
    assert!(text.contains("NOT SERVED") && !text.contains("unless"), "{text}");

    summary.hosts[1].state = HostState::Standby;
    let text = squeezed(&overview(&summary, &view(23)));
    assert!(text.contains("to let it serve, run `vipctl resume hap2`"), "{text}");
}

#[test]
fn a_failing_check_on_the_holder_means_errors_for_clients() {
    let mut summary = healthy();
    let group = &mut summary.groups[0];
    (group.state, group.failing_check) = (State::NotServed, Some("web".into()));
    let text = squeezed(&overview(&summary, &view(23)));
    let expected = "DOWN postgres 192.168.34.85 is on hap1, but CLIENTS PROBABLY GET ERRORS";
    assert!(text.starts_with(expected) && text.contains("check web fails"), "{text}");
}

#[test]
fn a_small_screen_shows_every_error() {
    let mut summary = degraded();
    let healthy = summary.groups[0].clone();
    summary.groups.extend((0..40).map(|n| Group { name: format!("g{n}"), ..healthy.clone() }));
    let errors = ["one", "two", "three"].map(|text| problem("some-error", Level::Error, text));
    summary.problems.extend(errors);
    summary.problems.extend((0..30).map(|n| problem("a-warning", Level::Warn, &n.to_string())));
    for height in [8, 12, 23] {
        let text = overview(&summary, &view(height));
        assert_eq!(text.lines().count(), height, "{text}");
        for error in ["one", "two", "three"] {
            assert!(text.contains(&format!("ERROR    {error} (some-error")), "{height}: {text}");
        }
        assert!(text.contains("more lines: vipctl status --all"), "{text}");
    }
}

#[test]
fn names_cannot_send_escape_sequences_to_the_terminal() {
    let mut summary = degraded();
    summary.groups[0].name = "post\x1b[2Jgres".into();
    summary.hosts[1].name = "\x1b]0;x\x07".into();
    summary.problems[0].text = "\x1b[31m".into();
    summary.node = "\x1b[1m".into();
    assert!(!overview(&summary, &view(23)).contains('\x1b'));
}

#[test]
fn many_groups_do_not_widen_the_table() {
    let mut summary = healthy();
    let names: Vec<_> = (0..200).map(|n| format!("g{n}")).collect();
    let group = |name: &String| Group { name: name.clone(), ..summary.groups[0].clone() };
    summary.groups = names.iter().map(group).collect();
    summary.hosts[0].serves.clone_from(&names);
    summary.hosts[1].next_for = names;

    let text = overview(&summary, &view(1000));
    assert!(text.lines().all(|line| line.len() <= 80), "{text}");
    assert!(text.contains("serves 200 groups") && text.contains("next for 200 groups"), "{text}");
}
