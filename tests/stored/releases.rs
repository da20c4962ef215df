//! Each recorded file is read by today's code and written again. Every value must come out under its
//! old name: then nothing was lost in reading, and the release finds it after a roll-back.

use std::collections::BTreeSet;
use std::fs;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use vipd::daemon::state::renamed;
use vipd::daemon::state::state_dir::NODE;
use vipd_data::event::decisions::Topic;
use vipd_data::event::leased::Leased;
use vipd_data::status::{Cause, Name, Severity};
use vipd_data::votes::trace::Entry;
use vipd_formats::types::Instant;
use vipd_linux::fence::times::Times;
use vipd_linux::state::decisions::DecisionFile;
use vipd_linux::state::failures::{FailureFile, Moment};
use vipd_linux::state::history::History;
use vipd_linux::state::membership::MembershipRecord;
use vipd_linux::state::{durable, lease_trace, power, reset_reason, stored};
use vipd_operations::rollout::file::Applied;
use vipd_operations::rollout::history::Replaced;

use super::{Dir, files, names, recorded};

/// All recorded directories, such as `8abf4a6/node`.
fn directories() -> Vec<String> {
    let inside = |dir| fs::read_dir(dir).unwrap().map(|e| e.unwrap().path()).filter(|p| p.is_dir());
    let all = inside(recorded()).flat_map(inside);
    let all = all.map(|dir| dir.strip_prefix(recorded()).unwrap().display().to_string());
    all.filter(|dir| !dir.ends_with("-cache")).collect()
}

fn values(bytes: &[u8]) -> Vec<Value> {
    serde_json::Deserializer::from_slice(bytes).into_iter().map(Result::unwrap).collect()
}

/// Checks that `new` has everything that `old` has. It may have further fields.
fn assert_keeps(old: &Value, new: &Value, at: &str) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (key, old) in old {
                let new = new.get(key).unwrap_or_else(|| panic!("{at}: the field {key} is gone"));
                assert_keeps(old, new, &format!("{at}.{key}"));
            }
        }
        (Value::Array(old), Value::Array(new)) => {
            assert_eq!(old.len(), new.len(), "{at}: how many are read and written again");
            (0..).zip(old).for_each(|(n, old)| assert_keeps(old, &new[n], &format!("{at}[{n}]")));
        }
        _ => assert_eq!(old, new, "{at}"),
    }
}

/// A record is bound to its machine and its inode. This binds the copy to its new ones.
pub(super) fn bind_record(dir: &Dir) {
    let text = String::from_utf8(dir.read("record")).unwrap();
    let old: Value = serde_json::from_str(&text).unwrap();
    let host = fs::read_to_string("/etc/machine-id").unwrap_or_default();
    let identity = durable::identity(&fs::File::open(dir.path.join("record")).unwrap()).unwrap();
    let text = text.replace(old["host"].as_str().unwrap(), host.trim());
    dir.write("record", text.replace(old["identity"].as_str().unwrap(), &identity));
}

fn rewrite_value<T: DeserializeOwned + Serialize>(dir: &Dir, name: &str) {
    let path = dir.path.join(name);
    let value: T = stored::read(&path).unwrap_or_else(|| panic!("cannot read {name}"));
    durable::replace_json(&path, [value]).unwrap();
}

/// Reads a file, and writes what was read. Returns the values that must then be in it.
fn rewrite(dir: &Dir, name: &str) -> Vec<Value> {
    let (path, mut old) = (&dir.path, values(&dir.read(name)));
    match name {
        "record" => {
            bind_record(dir);
            old = values(&dir.read(name));
            let (record, voter) = (MembershipRecord::open(path, None).unwrap(), dir.read("voter"));
            let read = record.read().unwrap();
            fs::remove_file(path.join("voter")).unwrap();
            record.store(&read).unwrap();
            assert_eq!(dir.read("voter"), voter, "it is the same voter");
            let identity = durable::identity(&fs::File::open(path.join(name)).unwrap());
            old[0]["identity"] = identity.unwrap().into();
        }
        "decisions" => {
            let file = DecisionFile::new(path);
            file.write(0, &file.read(0).unwrap()).unwrap();
            // Written in 1970, a decision ends after its remaining time.
            for line in old.iter_mut().filter(|line| !line["until"].is_null()) {
                let [secs, nanos] = ["secs", "nanos"].map(|k| line["left"][k].as_u64().unwrap());
                line["until"] = (secs * 1000 + nanos / 1_000_000).into();
            }
        }
        "failures" => {
            let last = old[0]["failures"].as_array().unwrap().last().unwrap();
            let boot = Instant::from_nanos(last[1].as_u64().unwrap() * 1_000_000);
            let id = old[0]["boot"].as_str().unwrap().to_owned();
            let (file, now) =
                (FailureFile::new(path), Moment { boot, utc: last[0].as_u64().unwrap(), id });
            file.write(&now, &file.read(&now)).unwrap();
        }
        "events" | "fencing" => {
            let open = if name == "events" { History::open_events } else { History::open_fencing };
            let (mut history, records) = open(path);
            let unknown = records.iter().find(|r| matches!(r.note.kind, Name::Other(_)));
            assert_eq!(unknown, None, "a kind of event is gone");
            fs::remove_file(path.join(name)).unwrap();
            history.add_all(&records).unwrap();
        }
        "leases" => {
            let trace = lease_trace::read(path).unwrap();
            durable::replace_json(&path.join(name), lease_trace::parse(&trace)).unwrap();
        }
        "power" => {
            let written =
                old.first().map(|line| line["written"].as_str().unwrap().parse().unwrap());
            let now = written.unwrap_or_default();
            power::write(path, now, &power::read(path, now)).unwrap();
        }
        "replaced" => {
            let read: Vec<Replaced> = stored::read_lines(&path.join(name)).unwrap();
            durable::replace_json(&path.join(name), read).unwrap();
        }
        "fence-times" => Times::open(path).write().unwrap(),
        "leased" => rewrite_value::<Leased>(dir, name),
        "applied" | "applying" => rewrite_value::<Applied>(dir, name),
        _ => panic!("no test reads the file {name}"),
    }
    old
}

#[test]
fn every_value_that_a_release_stored_is_read_and_written_under_its_old_name() {
    for of in directories() {
        let dir = Dir::copy("values", &of);
        for (name, bytes) in files(&dir.path) {
            match name.as_str() {
                // `record` is bound to it; the others have tests of their own.
                "voter" | "confirmed" | "format" => {}
                "removed" => assert_eq!(bytes, b"hap4"),
                "node" => {
                    fs::remove_file(dir.path.join(&name)).unwrap();
                    renamed::remember(&dir.path, str::from_utf8(&bytes).unwrap());
                    assert_eq!(dir.read(&name), bytes);
                }
                "reserve" => {
                    durable::keep_reserve(&dir.path.join(&name)).unwrap();
                    assert_eq!(dir.read(&name), bytes);
                }
                _ => {
                    let (old, new) = (rewrite(&dir, &name), values(&dir.read(&name)));
                    assert_keeps(&old.into(), &new.into(), &format!("{of}/{name}"));
                }
            }
        }
    }
}

#[test]
fn a_start_finds_no_flaw_in_the_files_of_a_release_and_changes_none() {
    let mut seen = BTreeSet::new();
    for of in directories() {
        let dir = Dir::copy("start", &of);
        let mut expected = files(&dir.path);
        seen.extend(expected.keys().cloned());
        let conditions = dir.start().conditions();
        if let Some(confirmed) = expected.remove("confirmed") {
            expected.insert("confirmed.old".to_owned(), confirmed);
            assert_eq!(names(&conditions), ["stored-file-outdated"], "{of}");
        } else {
            assert_eq!(conditions, [], "{of}");
        }
        assert!(files(&dir.path) == expected, "{of} was changed");
    }
    // These need 4 MB of leases, and a host that vipd may reset.
    seen.extend(["leases.1", "reset"].map(str::to_owned));
    assert_eq!(seen, NODE.iter().map(|(file, _)| file.name.to_owned()).collect());
}

/// A field that is left out while it is empty is only tested if a recorded file has it.
#[test]
fn the_recorded_files_have_the_fields_that_may_be_missing() {
    let all = files(&recorded().join("8abf4a6/node"));
    let rows = [
        ("events", "\"moved\":{"),
        ("fencing", "\"about\":\""),
        ("applied", "\"moved\":[{"),
        ("decisions", "\"left\":{"),
        ("leases", "\"votes-lost\""),
        ("leases", "\"heard\""),
        ("leases", "\"vote\""),
        ("leases", "\"lease\""),
    ];
    for (name, part) in rows {
        assert!(String::from_utf8_lossy(&all[name]).contains(part), "{name} lacks {part}");
    }
}

#[test]
fn a_loan_and_an_accepted_record_keep_their_shape() {
    let dir = Dir::copy("accepted", "8abf4a6/node");
    let mut record = values(&dir.read("record")).remove(0);
    let state = &mut record["membership"]["record"];
    state["accepted"] = json!([{"count": 3, "by": 4}, state["record"]]);
    record["membership"]["lent"] = "hap2".into();
    dir.write("record", record.to_string());
    let old = rewrite(&dir, "record");
    assert_keeps(&old[0], &values(&dir.read("record"))[0], "record");
}

#[test]
fn the_end_of_a_decision_is_read() {
    let dir = Dir::copy("until", "8abf4a6/node");
    let all = DecisionFile::new(&dir.path).read(u64::MAX).unwrap();
    let ban = all.iter().find(|decision| decision.about.topic == Topic::Ban).unwrap();
    assert_eq!(ban.left, Some(std::time::Duration::ZERO));
}

#[test]
fn the_reason_of_a_reset_keeps_its_three_lines() {
    let dir = Dir::copy("reset", "8abf4a6/node");
    dir.write("reset", "another boot\nwhen\nwhy\n");
    assert_eq!(dir.start().conditions(), []);
    assert_eq!(reset_reason::take(&dir.path), Some(("when".to_owned(), "why".to_owned())));
    reset_reason::write(&dir.path, "when", "why").unwrap();
    let text = String::from_utf8(dir.read("reset")).unwrap();
    assert_eq!(text.split_once('\n').unwrap().1, "when\nwhy\n");
}

#[test]
fn the_file_in_the_cache_directory_keeps_its_name() {
    let cache = recorded().join("8abf4a6/node-cache");
    let path = vipd_linux::state::membership::second_voter_file("/run/hap1/state".as_ref(), &cache);
    assert_eq!(fs::read(path).unwrap(), files(&recorded().join("8abf4a6/node"))["voter"]);
}

/// The words that stand for the variants of `T`.
fn words<T: DeserializeOwned>() -> String {
    let error = serde_json::from_value::<T>("?".into()).err().unwrap().to_string();
    let all: BTreeSet<_> = error.split('`').skip(3).step_by(2).collect();
    all.into_iter().collect::<Vec<_>>().join(" ")
}

/// A release skips a line with a word that it does not know. So a new word needs a new format.
#[test]
fn the_words_in_stored_lines_are_those_of_format_2() {
    assert_eq!(words::<Topic>(), "ban cleanup maintenance standby");
    assert_eq!(words::<Severity>(), "debug error info warn");
    assert_eq!(words::<Entry>(), "heard period votes-lost");
    assert_eq!(
        words::<Cause>(),
        "daemon-silent fenced forbidden free given-up health host-silent lease-lost ordered \
         placement preferred reconfigured restart-failed resumed stopped unfit unknown"
    );
}
