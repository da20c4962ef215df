//! Real daemons with the state directories of earlier releases, and with files that they cannot read.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use netns_tests::cluster::{conditions, events, printed, wait_condition};
use netns_tests::config::Node;
use netns_tests::peer::vipd::Witness;
use netns_tests::three_nodes::{Kind, ThreeNodes};
use netns_tests::{Disk, Host, Result, wait_until};
use serde_json::Value;
use vipd::daemon::state::state_dir::{NODE, WITNESS};

const LIMIT: Duration = Duration::from_secs(30);
const DAMAGED: &str = "stored-file-damaged";
const NEWER: &str = "stored-file-newer";

fn state(host: &Host) -> PathBuf {
    let dir = host.dir().join("state");
    fs::create_dir_all(&dir).unwrap();
    dir
}

/// The texts of the conditions called `name`.
fn texts(status: &Value, name: &str) -> Vec<String> {
    let all = status["conditions"].as_array().into_iter().flatten().filter(|c| c["name"] == name);
    all.map(|condition| condition["text"].as_str().unwrap().to_owned()).collect()
}

fn wait_record(dir: &Path) -> Result {
    let has_voters = |text: String| text.contains("\"voters\"");
    let is_stored = || Ok(fs::read_to_string(dir.join("record")).is_ok_and(has_voters));
    wait_until("a new record", LIMIT, is_stored).map(drop)
}

fn wait_format(dir: &Path) -> Result {
    let is_marked = || Ok(fs::read(dir.join("format")).is_ok_and(|format| format == b"2\n"));
    wait_until("the number of the format", LIMIT, is_marked).map(drop)
}

#[test]
fn the_decisions_and_the_history_of_earlier_releases_are_in_force() -> Result {
    let mut cluster = ThreeNodes::new("stored-old", Kind::Lease)?;
    let config = cluster.config();
    for (n, release) in ["4b052d4", "8abf4a6"].into_iter().enumerate() {
        let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/stored").join(release);
        let dir = state(&cluster.hosts[n]);
        for file in fs::read_dir(recorded.join("node")).unwrap().map(|file| file.unwrap()) {
            fs::copy(file.path(), dir.join(file.file_name())).unwrap();
        }
        // It would make the recorded file the configuration of this cluster.
        let _ = fs::remove_file(dir.join("applied"));
        cluster.start_with(n, &config)?;
        wait_format(&dir)?;
        let status = cluster.vipd(n).status()?;
        assert!(status["decisions"].to_string().contains("new disk"), "{release}: {status}");
        assert!(cluster.ctl(n, &["fence", "history"])?.contains("hap3 is verified off"));
        assert_eq!(texts(&status, "stored-file-outdated").len(), 1 - n, "{status}");
        assert_eq!([texts(&status, DAMAGED), texts(&status, NEWER)].concat(), [""; 0]);
        if n == 1 {
            let past = events(cluster.vipd(n))?;
            assert!(past.iter().any(|event| event.text.contains("an operator moved it")));
        }
        // The next host must not learn the decisions from this one.
        cluster.kill(n);
    }
    Ok(())
}

#[test]
fn with_every_file_damaged_a_node_and_a_witness_report_them_and_vote_again() -> Result {
    let mut cluster = ThreeNodes::new("stored-bad", Kind::Lease)?;
    let config = cluster.builder_of(&[0, 1]).witness(Node::numbered(2)).text();
    let dirs = [state(&cluster.hosts[0]), state(&cluster.hosts[2]).join("lb")];
    for (dir, table) in dirs.iter().zip([NODE, WITNESS]) {
        fs::create_dir_all(dir).unwrap();
        for (file, _) in table {
            fs::write(file.path(dir), "non sense").unwrap();
        }
    }
    (0..2).try_for_each(|n| cluster.start_with(n, &config))?;
    let witness = Witness::start(&cluster.hosts[2], &[&config])?;
    wait_condition(cluster.vipd(0), "decisions-unreadable", LIMIT)?;
    cluster.wait_holder(LIMIT)?;
    dirs.iter().try_for_each(|dir| wait_record(dir).and_then(|()| wait_format(dir)))?;

    let mut counts = || -> Result<_> {
        Ok([cluster.vipd(0).status()?, witness.status()?].map(|all| texts(&all, DAMAGED).len()))
    };
    wait_until("all conditions", LIMIT, || Ok(counts()? == [NODE.len(), WITNESS.len()]))?;
    let shown = witness.ctl(&["status"])?;
    assert!(printed(&shown).contains(DAMAGED), "{}", printed(&shown));
    assert!(printed(&witness.ctl(&["explain", DAMAGED])?).contains("WARNING"));
    for (dir, table) in dirs.iter().zip([NODE, WITNESS]) {
        for copy in table.iter().map(|(file, _)| dir.join(format!("{}.bad", file.name))) {
            assert_eq!(fs::read(&copy).unwrap(), b"non sense");
            fs::remove_file(copy).unwrap();
        }
    }
    wait_until("the end of the conditions", LIMIT, || Ok(counts()? == [0, 0])).map(drop)
}

#[test]
fn a_full_or_read_only_disk_destroys_no_file_that_vipd_cannot_read() -> Result {
    const FILES: [(&str, &str); 2] = [("decisions", "non sense"), ("record", "{\"format\":3}")];
    let mut cluster = ThreeNodes::new("stored-full", Kind::Lease)?;
    let disks = [Disk::state(&cluster.hosts[0])?, Disk::state(&cluster.hosts[1])?];
    for disk in &disks {
        for (name, text) in FILES {
            fs::write(disk.path().join(name), text).unwrap();
        }
    }
    disks[0].fill()?;
    disks[1].set_read_only(true)?;
    cluster.start_all(&cluster.config())?;
    for n in 0..2 {
        wait_condition(cluster.vipd(n), DAMAGED, LIMIT)?;
        assert!(conditions(cluster.vipd(n))?.iter().any(|name| name == NEWER));
    }
    let text = texts(&cluster.vipd(1).status()?, DAMAGED).concat();
    assert!(text.contains("stays in place") && text.contains("Read-only"), "{text}");

    disks[0].free()?;
    disks[1].set_read_only(false)?;
    cluster.wait_holder(LIMIT)?;
    cluster.ctl(2, &["standby", "hap2", "--yes"])?;
    for (n, disk) in disks.iter().enumerate() {
        let read = |name: &str| fs::read_to_string(disk.path().join(name)).unwrap_or_default();
        wait_record(disk.path())?;
        wait_until("the new decision", LIMIT, || Ok(read("decisions").contains("standby")))?;
        assert_eq!([read("decisions.bad"), read("record.newer")], FILES.map(|(_, text)| text));
        wait_until("the name of the copy", LIMIT, || {
            Ok(texts(&cluster.vipd(n).status()?, NEWER).concat().contains("record.newer"))
        })?;
    }
    (0..3).for_each(|n| cluster.kill(n));
    Ok(())
}

#[test]
fn after_a_later_version_a_host_keeps_its_directory_and_is_a_new_voter() -> Result {
    let mut cluster = ThreeNodes::new("stored-later", Kind::Lease)?;
    let (config, dir) = (cluster.config(), state(&cluster.hosts[0]));
    cluster.start_all(&config)?;
    cluster.wait_holder(LIMIT)?;
    wait_record(&dir)?;
    cluster.kill(0);
    let read = |name: &str| fs::read(dir.join(name)).unwrap();
    let (record, voter) = (read("record"), read("voter"));
    fs::write(dir.join("format"), "3\n").unwrap();
    cluster.start_with(0, &config)?;
    wait_condition(cluster.vipd(0), NEWER, LIMIT)?;
    wait_record(&dir)?;
    wait_format(&dir)?;
    assert_eq!(read("format.newer/record"), record);
    assert_ne!(read("voter"), voter);
    cluster.wait_holder(LIMIT).map(drop)
}
