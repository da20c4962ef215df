//! Which file a host takes, and what the plan of a change says.

use jiff::Timestamp;
use vipd_data::status::{
    CandidateStatus, GroupStatus, LeaseStatus, Majority, PairStatus, Status, VoterStatus,
    VotingStatus,
};
use vipd_formats::config;

use super::file::*;
use super::plan::*;
use super::report::*;

const FILE: &str = "cluster = { name = \"lb\", secret = \"/etc/vipd/secret\" }
    [[node]]\nname = \"hap1\"\naddress = \"192.168.34.132\"
    [[node]]\nname = \"hap2\"\naddress = \"192.168.34.133\"
    [[node]]\nname = \"hap3\"\naddress = \"192.168.34.134\"
    [[group]]\nname = \"postgres\"\nvrid = 85\naddresses = [\"192.168.34.85/24\"]\n";

fn applied(number: u64, hash: u64, replaces: &[u64]) -> Applied {
    Applied {
        number,
        hash,
        replaces: replaces.to_vec(),
        by: "root on hap1".to_owned(),
        at: Timestamp::UNIX_EPOCH,
        age: None,
        text: FILE.to_owned(),
        moved: Vec::new(),
    }
}

#[test]
fn a_host_takes_a_newer_file_unless_its_own_was_edited() {
    let offered = applied(3, 30, &[20, 10]);
    let rows = [
        // The host was away for one or two changes, or has never taken an applied file.
        (Some((2, 20)), Some(20), Verdict::Take),
        (Some((1, 10)), Some(10), Verdict::Take),
        (None, Some(10), Verdict::Take),
        // An operator has copied the file there before.
        (Some((2, 20)), Some(30), Verdict::Take),
        // It was away for longer than the history lasts.
        (Some((1, 5)), Some(5), Verdict::Take),
        (Some((2, 20)), Some(21), Verdict::Edited),
        (None, None, Verdict::Edited),
        (Some((3, 30)), Some(30), Verdict::Keep),
        (Some((4, 40)), Some(30), Verdict::Keep),
    ];
    for (own, on_disk, expected) in rows {
        assert_eq!(judge(own, on_disk, &offered), expected, "{own:?}, {on_disk:?}");
    }
}

#[test]
fn after_two_operators_at_the_same_time_all_hosts_have_one_file() {
    let (alice, bob) = (applied(3, 30, &[20]), applied(3, 31, &[20]));
    assert_eq!(judge(Some(alice.version()), Some(30), &bob), Verdict::Take);
    assert_eq!(judge(Some(bob.version()), Some(31), &alice), Verdict::Keep);
}

fn voting(present: &[&str], needed: usize) -> VotingStatus {
    let present: Vec<_> = present.iter().map(|name| (*name).to_owned()).collect();
    VotingStatus {
        settled: true,
        voters: Vec::from(["hap1", "hap2", "hap3"].map(|name| VoterStatus {
            name: name.to_owned(),
            alive: present.iter().any(|heard| heard == name),
            ..VoterStatus::default()
        })),
        needs_confirmation: present.len() < needed,
        majorities: vec![Majority { present, needed }],
        ..VotingStatus::default()
    }
}

/// What `new` costs while `silent` hosts do not answer, and all three have a vote.
fn plan(new: &str, silent: &[&str], problem: Option<&str>) -> Result<ApplyReport, String> {
    let present = ["hap1", "hap2", "hap3"].into_iter().filter(|name| !silent.contains(name));
    plan_with(Some(&voting(&present.collect::<Vec<_>>(), 2)), new, silent, problem)
}

fn plan_with(
    voting: Option<&VotingStatus>,
    new: &str,
    silent: &[&str],
    problem: Option<&str>,
) -> Result<ApplyReport, String> {
    plan_with_groups((voting, &[]), new, silent, problem)
}

fn plan_with_groups(
    (voting, groups): (Option<&VotingStatus>, &[GroupStatus]),
    new: &str,
    silent: &[&str],
    problem: Option<&str>,
) -> Result<ApplyReport, String> {
    let parse = |text: &str| config::parse(text).unwrap().0;
    let (old, new_config) = (parse(FILE), parse(new));
    let host = |name: &str| {
        let file = HostFile {
            warnings: Vec::new(),
            text: FILE.to_owned(),
            on_disk: Some(FILE.to_owned()),
            applied: None,
            problems: problem.into_iter().map(str::to_owned).collect(),
        };
        let file = if silent.contains(&name) { Err("timed out".to_owned()) } else { Ok(file) };
        (name.to_owned(), file)
    };
    let mut names: Vec<_> = old.voters().chain(new_config.voters()).map(|v| v.name).collect();
    names.sort_unstable();
    names.dedup();
    let hosts: Vec<_> = names.into_iter().map(host).collect();
    let offered = applied(1, new_config.file_hash(), &[old.file_hash()]);
    Plan {
        here: "",
        old: &old,
        new: &new_config,
        hosts: &hosts,
        voting,
        groups,
        overwrite: false,
        dry_run: true,
    }
    .report(&offered)
}

#[test]
fn the_plan_warns_of_new_bgp_sessions_and_agents() {
    let file = |lines: &str| config::parse(&(FILE.replace("vrid = 85", "") + lines)).unwrap().0;
    let bgp = "bgp = true\n[bgp]\nas = 1\npeers = [{ address = '10.0.0.1', as = 2 }]\n";
    let to = |lines: &str| costs(&file(bgp), &file(lines)).concat();
    assert_eq!(to(&bgp.replace("}]", "}, { address = '10.0.0.2', as = 2 }]")), "");
    for new in
        [bgp.replace("= 1", "= 3"), bgp.replace("= 2", "= 3"), format!("{bgp}password-file = '/p'")]
    {
        assert!(to(&new).contains("BGP sessions of hap1, hap2, hap3 begin anew"), "{new}");
    }
    assert!(to("attach = { agent = 'aws' }").contains("until its agent"));
    let elastic = "attach = { agent = 'aws', mode = 'elastic-ip' }";
    assert!(to(elastic).contains("displaces the public address"));
    assert_eq!(costs(&file(elastic), &file(elastic)), [""; 0]);
}

#[test]
fn only_other_adverts_divide_a_group_with_plain_vrrp() {
    let plain = format!("{FILE}safety = 'vrrp'\nversion = 2\ninterval = '1s'\n");
    let parse = |text: &str| config::parse(text).unwrap().0;
    let divides = |file: &str, old, new| {
        divided_group(&parse(file), &parse(&file.replace(old, new)), &Status::default(), "hap2")
            .is_some()
    };
    assert!(divides(&plain, "version = 2", "version = 3"));
    assert!(divides(&plain, "'1s'", "'2s'"));
    assert!(divides(&plain, "'1s'", "'1s'\npassword-file = '/p'"));
    assert!(divides(&plain, "postgres\"\nvrid = 85", "renamed\"\nvrid = 86"));
    assert!(!divides(&plain, "'1s'", "'1s'\npreempt = true"));
    assert!(!divides(&plain, "85", "86"), "another address");
    assert!(!divides(FILE, "vrid = 85", "vrid = 86"), "a lease");
}

#[test]
fn other_adverts_do_not_divide_a_pair_that_keeps_its_channel() {
    let plain = format!("{FILE}safety = 'vrrp'\n");
    let pair = Some(PairStatus { nodes: vec!["hap2".to_owned()], preempt: false });
    let groups = vec![GroupStatus { name: "postgres".to_owned(), pair, ..GroupStatus::default() }];
    let status = Status { node: "hap1".to_owned(), groups, ..Status::default() };
    let divides = |node, old, new| {
        let new = plain.replace("vrid = 85", "vrid = 86").replace(old, new);
        let [old, new] = [&plain, &new].map(|text| config::parse(text).unwrap().0);
        divided_group(&old, &new, &status, node).is_some()
    };
    assert!(!divides("hap2", "", ""));
    assert!(divides("hap3", "", ""), "it falls back to plain VRRP");
    assert!(divides("hap2", "postgres", "renamed"));
    assert!(divides("hap2", "34.132", "34.140"));
    assert!(divides("hap2", "secret = ", "port = 9000, secret = "));
}

#[test]
fn the_plan_says_what_clients_notice() {
    let costs = |old: &str, new: &str| plan(&FILE.replace(old, new), &[], None).unwrap().costs;
    assert_eq!(costs("vrid = 85", "vrid = 85\npreempt = true"), [""; 0]);
    let added = "\"192.168.34.85/24\", \"192.168.34.86/24\"";
    assert_eq!(costs("\"192.168.34.85/24\"", added), [""; 0]);
    assert!(costs("34.85/24", "34.86/24")[0].starts_with("192.168.34.85 is removed"));
    assert!(costs("vrid = 85", "vrid = 86")[0].starts_with("postgres restarts"));
    assert!(costs("vrid = 85", "vrid = 85\nsafety = \"vrrp\"")[0].contains("gives up its lease"));
    assert_eq!(costs("postgres", "renamed").len(), 1);
    assert_eq!(costs("hap3", "hap4"), [""; 0]);
    let third = "[[node]]\nname = \"hap3\"\naddress = \"192.168.34.134\"\n";
    let costs = plan(&FILE.replace(third, ""), &["hap3"], None).unwrap().costs;
    assert!(costs[1].starts_with("hap3 does not answer"), "{costs:?}");
}

#[test]
fn the_plan_says_that_a_preferred_host_takes_over() {
    let costs = |holder: &str, file: &str| {
        let healthy = |node: &str| CandidateStatus {
            node: node.to_owned(),
            penalty: Some(0),
            ..CandidateStatus::default()
        };
        let group = GroupStatus {
            name: "postgres".to_owned(),
            active: Some(holder.to_owned()),
            candidates: vec![healthy("hap2"), healthy("hap3")],
            ..GroupStatus::default()
        };
        plan_with_groups((None, &[group]), file, &[], None).unwrap().costs.len()
    };
    let preempt = &FILE.replace("vrid = 85", "vrid = 85\npreempt = true");
    assert_eq!([costs("hap3", FILE), costs("hap2", preempt), costs("hap3", preempt)], [0, 0, 1]);
}

#[test]
fn the_plan_does_not_announce_a_preemption_that_is_due_with_the_old_file() {
    let file = |delay: &str| {
        let keys = format!("vrid = 85\nsafety = 'vrrp'\npreempt = true\npreempt-delay = '{delay}'");
        config::parse(&FILE.replace("vrid = 85", &keys)).unwrap().0
    };
    let backup =
        CandidateStatus { node: "hap2".to_owned(), penalty: Some(0), ..CandidateStatus::default() };
    let groups = [GroupStatus {
        name: "postgres".to_owned(),
        active: Some("hap3".to_owned()),
        candidates: vec![backup],
        ..GroupStatus::default()
    }];

    for (delay, moves) in [("5m", 0), ("0s", 1)] {
        let (old, new) = (&file("5m"), &file(delay));
        let plan = Plan {
            here: "",
            old,
            new,
            hosts: &[],
            voting: None,
            groups: &groups,
            overwrite: false,
            dry_run: true,
        };
        let costs = plan.report(&applied(1, new.file_hash(), &[])).unwrap().costs;
        assert_eq!(costs.len(), moves, "{delay}: {costs:?}");
    }
}

#[test]
fn a_file_is_refused_if_a_host_cannot_use_it_or_nobody_could_serve() {
    let preempt = FILE.replace("vrid = 85", "vrid = 85\npreempt = true");
    let other = FILE.replace("hap3", "hap4");
    assert!(plan(&other, &["hap3"], None).is_ok(), "a dead host is replaced");
    let why = plan(&other.replace("hap2", "hap5"), &[], None).unwrap_err();
    assert!(why.contains("hap2, hap3"), "{why}");
    let report = plan(&preempt, &["hap3"], None).unwrap();
    let states: Vec<_> = report.hosts.iter().map(|host| host.state).collect();
    assert_eq!(states, [FileState::Takes, FileState::Takes, FileState::NoAnswer]);
    let why = plan(&preempt, &["hap2", "hap3"], None).unwrap_err();
    assert!(why.contains("fence confirm hap2 hap3"), "{why}");
    let why = plan(&preempt, &[], Some("no interface eth7")).unwrap_err();
    assert!(why.contains("hap2: no interface eth7"), "{why}");
}

#[test]
fn the_hosts_that_vote_now_decide_whether_a_file_can_be_applied() {
    let alone = voting(&["hap1"], 1);
    let replaced = FILE.replace("hap3", "hap4");
    assert!(plan_with(Some(&alone), &replaced, &["hap2", "hap3"], None).is_ok());
    // hap2 runs, but has lost its disk.
    let without_hap2 = voting(&["hap1", "hap3"], 2);
    assert!(plan_with(Some(&without_hap2), &replaced, &[], None).is_err());
    // The first lease needs every host.
    assert!(plan_with(None, FILE, &[], None).is_ok());
    assert!(plan_with(None, FILE, &["hap3"], None).is_err());
}

#[test]
fn a_host_leaves_only_if_the_others_can_serve_without_it() {
    let two = FILE.replace("[[node]]\nname = \"hap3\"\naddress = \"192.168.34.134\"\n", "");
    let plan = |voting: &VotingStatus, holder: Option<&str>, may_fail, silent: &[&str]| {
        let group = GroupStatus {
            name: "postgres".to_owned(),
            active: holder.map(str::to_owned),
            may_fail,
            lease: Some(LeaseStatus::default()),
            ..GroupStatus::default()
        };
        let report = plan_with_groups((Some(voting), &[group]), &two, silent, None);
        report.ok().map(|report| report.costs.len())
    };
    let all = voting(&["hap1", "hap2", "hap3"], 2);
    assert_eq!(plan(&all, Some("hap1"), Some(1), &[]), Some(1));
    assert_eq!(plan(&all, Some("hap3"), Some(1), &[]), Some(2), "the address moves");
    assert_eq!(plan(&all, Some("hap3"), Some(0), &[]), None, "nobody could take over");
    assert_eq!(plan(&voting(&[], 1), None, None, &["hap3"]), None, "it has the only vote");
    let mut two_voters = voting(&["hap1", "hap2"], 2);
    assert!(plan(&two_voters, Some("hap1"), Some(0), &["hap3"]).is_some());
    two_voters.silent_borrowers.push("hap3".to_owned());
    assert_eq!(plan(&two_voters, None, None, &["hap3"]), None, "it has a lent vote");
}

#[test]
fn files_are_compared_with_the_one_here() {
    let preempt = FILE.replace("vrid = 85", "vrid = 85\npreempt = true");
    let file = |text: &str, on_disk: &str| {
        Ok(HostFile {
            text: text.to_owned(),
            on_disk: Some(on_disk.to_owned()),
            ..HostFile::default()
        })
    };
    let hosts = [
        ("hap1".to_owned(), file(FILE, FILE)),
        ("hap2".to_owned(), file(&preempt, &preempt)),
        ("hap3".to_owned(), file(FILE, &preempt)),
        ("hap4".to_owned(), file(FILE, "[broken")),
        ("hap5".to_owned(), Err("timed out".to_owned())),
    ];
    let found = compare(FILE, &hosts);
    let states: Vec<_> = found.iter().map(|host| host.state).collect();
    let expected = [
        FileState::Same,
        FileState::Differs,
        FileState::Edited,
        FileState::Edited,
        FileState::NoAnswer,
    ];
    assert_eq!(states, expected);
    assert_eq!(found[1].details, ["postgres: preempt false -> true"]);
    assert_eq!(found[2].details[1], found[1].details[0]);
}
