//! Damaged, cut and newer files.

use std::fs;

use vipd::daemon::state::state_dir::{NODE, WITNESS};
use vipd_data::status::Severity;
use vipd_linux::state::decisions::DecisionFile;
use vipd_linux::state::history::History;
use vipd_linux::state::membership::MembershipRecord;
use vipd_linux::state::stored::Shape;

use super::releases::bind_record;
use super::{Dir, files, names};

/// A directory with every file of format 2.
fn complete(test: &str, kind: &str) -> Dir {
    let dir = Dir::copy(test, &format!("8abf4a6/{kind}"));
    dir.write("format", "2\n");
    bind_record(&dir);
    if kind == "node" {
        dir.write("applying", dir.read("applied"));
        dir.write("leases.1", dir.read("leases"));
        dir.write("removed", "hap1");
        dir.write("node", "hap1");
        let goal = r#""goal":{"number":1,"wanted":"off"},"broken":[0]"#;
        dir.write(
            "power",
            format!(r#"{{"node":"hap2",{goal},"written":"2026-01-01T00:00:00Z"}}"#) + "\n",
        );
        dir.write("reset", "another boot\nwhen\nwhy\n");
        dir.write("replaced", fs::read(super::recorded().join("0.8.0/node/replaced")).unwrap());
    }
    dir
}

/// Whether the host is the voter that the recorded directory describes.
fn is_old_voter(dir: &Dir) -> bool {
    MembershipRecord::open(&dir.path, None).unwrap().read().unwrap().record.record.is_some()
}

/// Gives the file `name` these bytes, and follows its copy until the operator removes it.
fn assert_kept(dir: &Dir, name: &str, bytes: &[u8], (condition, suffix): (&str, &str)) {
    let before = files(&dir.path);
    dir.write(name, bytes);
    let copy = format!("{name}.{suffix}");
    let path = dir.path.join(&copy);
    for run in ["first", "second"] {
        let conditions = dir.start().conditions();
        assert_eq!(names(&conditions), [condition], "{name}, {run} start");
        assert!(conditions[0].text.contains(path.to_str().unwrap()), "{conditions:?}");
        assert_eq!(dir.read(&copy), bytes);
    }
    let state = dir.start();
    fs::remove_file(path).unwrap();
    state.refresh();
    assert_eq!(state.conditions(), [], "{name}");
    assert_eq!(dir.start().conditions(), [], "{name}: it does not come back");
    for (name, bytes) in &before {
        dir.write(name, bytes);
    }
    assert!(files(&dir.path) == before, "{name}: something is left");
}

const DAMAGED: (&str, &str) = ("stored-file-damaged", "bad");
const NEWER: (&str, &str) = ("stored-file-newer", "newer");

/// The same for a file with an incomplete line, which is only an event.
fn assert_cut(dir: &Dir, name: &str, bytes: &[u8]) {
    let (good, copy) = (dir.read(name), format!("{name}.cut"));
    let path = dir.path.join(&copy);
    dir.write(name, bytes);

    let state = dir.start();
    let [event] = &state.take_events()[..] else { panic!("{name}: not one event") };
    assert_eq!(event.kind.as_str(), "stored-file-cut");
    assert!(event.text.contains(path.to_str().unwrap()), "{event:?}");
    assert_eq!(dir.read(&copy), bytes);
    assert_eq!((state.conditions(), state.take_events()), (vec![], vec![]), "{name}");

    let state = dir.start();
    assert_eq!((state.conditions(), state.take_events()), (vec![], vec![]), "{name}, second start");
    fs::remove_file(path).unwrap();
    dir.write(name, good);
}

#[test]
fn every_damaged_cut_or_newer_file_is_kept_and_reported_until_its_copy_is_removed() {
    for (kind, table) in [("node", NODE), ("witness", WITNESS)] {
        let dir = complete("every", kind);
        assert_eq!(dir.start().conditions(), []);
        for (file, _) in table.iter().filter(|(file, _)| file.name != "confirmed") {
            let (name, good) = (file.name, dir.read(file.name));
            assert_kept(&dir, name, b"\xff\0 nonsense", DAMAGED);
            if file.shape == Shape::Whole {
                assert_kept(&dir, name, b"", DAMAGED);
            }
            if name != "format" {
                assert_kept(&dir, name, b"{\"format\": 3, \"other\": []}", NEWER);
            }
            if good.trim_ascii().starts_with(b"{") {
                let cut = &good[..good.len() - 5];
                if file.shape == Shape::Log {
                    assert_cut(&dir, name, cut);
                } else {
                    assert_kept(&dir, name, cut, DAMAGED);
                }
                let later = [b"{\"format\":99,", &good.trim_ascii()[1..]].concat();
                assert_kept(&dir, name, &later, NEWER);
            }
        }
    }
}

#[test]
fn the_good_lines_of_a_file_stay_in_use() {
    let dir = complete("lines", "node");
    let read =
        || (DecisionFile::new(&dir.path).read(0).unwrap(), History::open_events(&dir.path).1);
    let before = read();
    for name in ["decisions", "events"] {
        let good = String::from_utf8(dir.read(name)).unwrap();
        let line = good.trim().lines().next().unwrap();
        let unknown = line.replace("standby", "holiday").replace("severity\":\"", "severity\":\"x");
        dir.write(name, format!("{unknown}\n{good}\n{{\"format\":3,{}\n", &line[1..]));
    }
    assert_eq!(read(), before, "also if the files cannot be repaired");
    assert_eq!(names(&dir.start().conditions()), [NEWER.0; 2]);
    assert_eq!(read(), before);
}

#[test]
fn unknown_fields_this_format_and_a_group_called_format_are_no_flaws() {
    let dir = complete("harmless", "node");
    for name in ["record", "decisions", "applied", "failures"] {
        dir.write(name, [b"{\"format\":2,\"new\":1,", &dir.read(name)[1..]].concat());
    }
    dir.write("leased", r#"{"format":["192.0.2.85"]}"#);
    assert_eq!(dir.start().conditions(), []);
    assert!(is_old_voter(&dir));
}

#[test]
fn what_a_power_loss_leaves_of_an_append_is_no_warning_and_displaces_no_other_copy() {
    let dir = complete("power", "node");
    dir.write("events.bad", "evidence");
    let known = History::open_events(&dir.path).1;
    for end in [&b"{\"id\":17,\"wa"[..], b"{\"id\":1\0\0\0", b"\0\0\0\0", b"{\"text\":\"\xc3"] {
        dir.write("events", [&dir.read("events"), end].concat());
        let state = dir.start();
        assert_eq!(names(&state.conditions()), [DAMAGED.0]);
        assert_eq!(state.take_events()[0].severity, Severity::Info);
        assert_eq!(History::open_events(&dir.path).1, known);
    }
    assert!(!dir.has("events.bad.2"));
}

#[test]
fn the_first_copies_and_the_latest_one_are_kept() {
    let dir = Dir::copy("bounded", "8abf4a6/witness");
    for n in 1..=6 {
        dir.write("record", format!("damage {n}"));
        assert_eq!(names(&dir.start().conditions()), [DAMAGED.0]);
    }
    let copies = files(&dir.path).into_iter().filter(|(name, _)| name.starts_with("record"));
    let copies: Vec<_> = copies.map(|(name, bytes)| (name, bytes[7])).collect();
    let expected = [("record.bad", b'1'), ("record.bad.2", b'2'), ("record.bad.3", b'6')];
    assert_eq!(copies, expected.map(|(name, n)| (name.to_owned(), n)));
}

#[test]
fn whatever_is_in_the_place_of_a_file_is_moved_aside() {
    let dir = complete("in-the-way", "node");
    for name in ["events", "record", "leased"] {
        fs::remove_file(dir.path.join(name)).unwrap();
    }
    fs::create_dir_all(dir.path.join("events/inside")).unwrap();
    nix::unistd::mkfifo(&dir.path.join("record"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    fs::File::create(dir.path.join("leased")).unwrap().set_len(1 << 30).unwrap();
    assert_eq!(names(&dir.start().conditions()), [DAMAGED.0; 3]);
    assert!(dir.has("events.bad/inside") && dir.has("record.bad") && dir.has("leased.bad"));
    fs::remove_dir_all(&dir.path).unwrap();
}

#[test]
fn a_file_that_is_damaged_while_vipd_runs_is_kept_before_it_is_replaced() {
    let dir = complete("running", "node");
    let state = dir.start();
    let record = MembershipRecord::open(&dir.path, None).unwrap();
    let membership = record.read().unwrap();
    let (mut history, known) = History::open_fencing(&dir.path);
    let damaged = ["decisions", "fencing", "record", "reserve", "voter"];
    for name in damaged {
        dir.write(name, "nonsense");
    }
    record.store(&membership).unwrap();
    record.keep_reserve().unwrap();
    DecisionFile::new(&dir.path).write(0, &[]).unwrap();
    // The second call shortens the file.
    history.add_all(&vec![known[0].clone(); 600]).unwrap();
    history.add_all(&known).unwrap();
    state.refresh();
    assert_eq!(names(&state.conditions()), [DAMAGED.0; 5]);
    for name in damaged {
        assert!(dir.read(&format!("{name}.bad")).starts_with(b"nonsense"), "{name}");
    }
    assert!(is_old_voter(&dir));
}

#[test]
fn a_voter_file_that_has_lost_digits_is_kept_and_makes_a_new_voter() {
    let dir = complete("digits", "node");
    let cut = dir.read("voter")[..5].to_vec();
    dir.write("voter", &cut);
    let state = dir.start();
    assert!(!is_old_voter(&dir) && !is_old_voter(&dir));
    state.refresh();
    assert_eq!(names(&state.conditions()), [DAMAGED.0]);
    assert_eq!(dir.read("voter.bad"), cut);
}

#[test]
fn a_directory_of_a_later_format_is_kept_whole_and_its_record_does_not_count() {
    for (kind, format) in [("node", "3\n"), ("witness", "{\"format\": 3}")] {
        let dir = complete("later", kind);
        dir.write("format", format);
        dir.write("promises", "of a later version");
        let mut before = files(&dir.path);
        assert!(!is_old_voter(&dir), "also before the directory could be changed");
        for _ in 0..2 {
            assert_eq!(names(&dir.start().conditions()), [NEWER.0]);
            assert!(!is_old_voter(&dir));
        }
        assert!(files(&dir.path.join("format.newer")) == before);
        MembershipRecord::open(&dir.path, None).unwrap().keep_reserve().unwrap();
        before.remove("record");
        before.insert("format".to_owned(), b"2\n".to_vec());
        assert!(files(&dir.path) == before);
    }
}

#[test]
fn after_format_1_has_run_its_file_and_the_outdated_record_are_kept() {
    let rows = [("- 240000 0\n", "confirmed.old"), ("- 24", "confirmed.bad")];
    for (confirmed, copy) in rows {
        let dir = complete("earlier", "node");
        let record = dir.read("record");
        dir.write("confirmed", confirmed);
        assert!(!is_old_voter(&dir));
        assert_eq!(dir.start().conditions().len(), 2);
        assert!(!is_old_voter(&dir) && !dir.has("confirmed"));
        assert_eq!((dir.read(copy), dir.read("record.old")), (confirmed.into(), record));
    }
}

#[test]
fn a_witness_reports_an_applied_file_that_it_cannot_use() {
    let dir = complete("unusable", "witness");
    let text = String::from_utf8(dir.read("applied")).unwrap();
    assert_kept(&dir, "applied", text.replace("vrid", "later-key").as_bytes(), DAMAGED);
}
