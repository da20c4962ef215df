//! What stays of the gate when vipd ends, and what the next start does with it.

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use nix::mount::umount;

use super::frames::{OTHER4, VIP4};
use super::*;

/// Set in a second process, which plays another daemon: its task.
const CHILD: &str = "VIPD_TEST_GATE";
const DIRECTORY: &str = "VIPD_TEST_GATE_DIRECTORY";
/// How long the second process keeps the gate open.
const HELD: Duration = Duration::from_millis(1500);

/// Starts this test program as a second process in the same network, through the command
/// `launcher`.
fn second_process(launcher: &str, task: &str, pins: &Pins) -> Command {
    let program = std::env::current_exe().unwrap();
    let mut words = launcher.split_whitespace();
    let mut command = match words.next() {
        Some(first) => Command::new(first),
        // This path also works for a user who may not read the build directory.
        None => Command::new("/proc/self/exe"),
    };
    if !launcher.is_empty() {
        command.args(words).arg(&program);
    }
    command.args(["gate::persistence::second_process_main", "--exact", "--nocapture", "--ignored"]);
    command.env(CHILD, task).env(DIRECTORY, &pins.0).stdout(Stdio::piped());
    command
}

/// The result that the second process printed.
fn result_of(child: &mut Child) -> String {
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut lines_from_result =
        lines.map(Result::unwrap).skip_while(|line| !line.contains("result: "));
    lines_from_result.next().unwrap().split_once("result: ").unwrap().1.to_owned()
}

#[test]
#[ignore = "only run by the tests, in a process of its own"]
fn second_process_main() {
    let Ok(task) = std::env::var(CHILD) else { return };
    let directory = PathBuf::from(std::env::var(DIRECTORY).unwrap());
    match Gate::open(&directory, None) {
        Err(e) => println!("result: {e}"),
        Ok((mut gate, slots, resumed)) if task == "hold" => {
            let slot = slots.claim(OWNER, clock::boot()).unwrap();
            gate.set_addresses(&addresses(slot)).unwrap();
            cover(&mut gate);
            let deadline = clock::boot() + HELD;
            slots.open_until(slot, deadline);
            println!("result: {} {slot} {}", resumed.id.0, deadline.nanos());
            loop {
                nix::unistd::pause();
            }
        }
        Ok(_) => println!("result: it works"),
    }
    // Exit without the output of the test harness, which nobody reads.
    std::process::exit(0);
}

#[test]
fn the_gate_stays_open_without_vipd_until_its_deadline() {
    let cable = Cable::new();
    let pins = Pins::new();
    let (_, _, new) = pins.open();
    let mut child = second_process("", "hold", &pins).spawn().unwrap();
    let result = result_of(&mut child);
    child.kill().unwrap();
    child.wait().unwrap();
    let numbers: Vec<u128> = result.split(' ').map(|n| n.parse().unwrap()).collect();
    let deadline = Instant::from_nanos(numbers[2].try_into().unwrap());
    let slot = u16::try_from(numbers[1]).unwrap();

    let (mut gate, slots, resumed) = pins.open();
    let frame = ipv4([0xff; 6], VIP4, OTHER4);
    let passed = cable.passes(&gate, Way::Out, &frame);
    assert!(passed && clock::boot() < deadline, "the machine is too slow for this test");
    assert_eq!(resumed.id.0, numbers[0]);
    assert_eq!(resumed.id, new.id);
    assert_eq!(resumed.open, [(OWNER, slot, deadline)]);
    assert_eq!(slots.claim(OWNER, clock::boot()), Some(slot));
    assert_ne!(slots.claim(2, clock::boot()), Some(slot));
    let coverage = gate.cover(&list_links().unwrap());
    assert_eq!(coverage.changed, [].into(), "the programs on the interfaces are unchanged");
    while clock::boot() < deadline {
        assert!(cable.passes(&gate, Way::Out, &frame) || clock::boot() >= deadline);
    }
    assert!(!cable.passes(&gate, Way::Out, &frame));
}

#[test]
fn the_pinned_files_alone_keep_the_gate_in_force() {
    let cable = Cable::new();
    let pins = Pins::new();
    let frame = ipv4([0xff; 6], VIP4, OTHER4);
    let (first, slots, slot) = gate(&pins, None);
    let deadline = clock::boot() + LONG;
    slots.open_until(slot, deadline);
    drop((first, slots));
    // No process has a file descriptor of the gate now.
    let far = cable.far.run(|| frames::Tap::open(crate::namespace::index("v1"), IPV4));
    let near = frames::Tap::open(cable.index, 0);
    near.send_as(&frame, 0);
    assert!(far.next(2000).is_some());
    let (second, slots, resumed) = pins.open();
    assert_eq!(resumed.open, [(OWNER, slot, deadline)]);
    slots.shut(slot);
    drop((second, slots));
    near.send_as(&frame, 0);
    assert!(far.next(300).is_none());
    let (second, _, _) = pins.open();
    second.dismantle().unwrap();
    near.send_as(&frame, 0);
    assert!(far.next(2000).is_some());
    let files = std::fs::read_dir(&pins.0).unwrap().map(|file| file.unwrap().file_name());
    let mut ours = files.filter(|name| !name.to_string_lossy().ends_with(".debug"));
    assert_eq!(ours.next(), None, "only the kernel's own files are left");
}

#[test]
fn the_gate_is_pinned_again_after_its_directory_was_unmounted() {
    crate::namespace::enter();
    let pins = Pins::new();
    let (gate, slots, slot) = gate(&pins, None);
    slots.open_until(slot, clock::boot() + LONG);
    umount("/mnt").unwrap();
    assert!(matches!(gate.ensure_pinned(), Err(GateError::NoBpffs { .. })));
    mount(Some("none"), "/mnt", Some("bpf"), MsFlags::empty(), None::<&str>).unwrap();
    gate.ensure_pinned().unwrap();
    drop(gate);
    let (_, _, resumed) = pins.open();
    assert_eq!(resumed.open.len(), 1, "the next run finds the open slot");
}

#[test]
fn an_open_gate_of_another_version_is_replaced_only_after_its_deadline() {
    crate::namespace::enter();
    let pins = Pins::new();
    let (first, slots, slot) = gate(&pins, None);
    let (_, _, before) = pins.open();
    // A gate without this file looks like one of another version.
    std::fs::remove_file(pins.0.join("identity")).unwrap();
    slots.open_until(slot, clock::boot() + LONG);
    let error = Gate::open(&pins.0, None).unwrap_err().to_string();
    assert!(error.starts_with("/mnt/gate/slots was made by another version of vipd"), "{error}");
    slots.shut(slot);
    let (mut second, slots, resumed) = pins.open();
    assert_ne!(resumed.id, before.id);
    assert_eq!(slots.owner(slot), None);
    // The programs on the interfaces use the old deadlines until they are replaced.
    second.set_addresses(&addresses(slot)).unwrap();
    let coverage = second.cover(&list_links().unwrap());
    assert!(coverage.is_complete());
    assert_eq!(coverage.changed.len(), 3);
    drop(first);
    // A map of another size in place of the deadlines.
    std::fs::rename(pins.0.join("drops"), pins.0.join("slots")).unwrap();
    let (_, _, third) = pins.open();
    assert_ne!(third.id, resumed.id);
}

#[test]
fn a_program_that_uses_an_old_address_table_is_replaced() {
    let cable = Cable::new();
    let pins = Pins::new();
    let frame = ipv4([0xff; 6], VIP4, OTHER4);
    let (first, slots, slot) = gate(&pins, Some(Mode::Tcx));
    slots.open_until(slot, clock::boot() + LONG);
    drop(first);
    // vipd makes a new address table, while the program on the interface still uses the old one.
    std::fs::remove_file(pins.0.join("addresses")).unwrap();
    let (mut second, slots, _) = pins.open();
    second.set_addresses(&addresses(slot)).unwrap();
    let coverage = second.cover(&list_links().unwrap());
    assert_eq!(coverage.changed.len(), 2, "lo and v0");
    assert!(cable.passes(&second, Way::Out, &frame), "the old program still drops the frame");
    second.set_addresses(&BTreeMap::new()).unwrap();
    slots.shut(slot);
    assert!(cable.passes(&second, Way::Out, &frame), "the old table is still in use");
}

#[test]
fn a_vipd_in_a_time_namespace_is_refused() {
    crate::namespace::enter();
    let pins = Pins::new();
    drop(pins.open());
    // Before Linux 6.3, only a child process is in the new time namespace.
    let mut child =
        second_process("unshare -T --fork --boottime 100", "open", &pins).spawn().unwrap();
    let result = result_of(&mut child);
    assert!(result.contains("off the kernel's: vipd runs in a time namespace"), "{result}");
    child.wait().unwrap();
    let (gate, ..) = pins.open();
    assert_eq!(gate.clock_offset().unwrap(), Duration::ZERO);
}

/// A container's mounts end with the container. The gate would end with them, while the addresses
/// stay and answer.
#[test]
fn a_gate_outside_of_a_bpf_file_system_is_refused() {
    crate::namespace::enter();
    let _pins = Pins::new();
    mount(Some("none"), "/mnt", Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
    let error = Gate::open(Path::new("/mnt/gate"), None).unwrap_err();
    assert!(matches!(error, GateError::NoBpffs { .. }), "{error}");
}

#[test]
fn a_vipd_without_privileges_is_told_which_capabilities_are_missing() {
    crate::namespace::enter();
    let pins = Pins::new();
    let try_as_nobody = |pins: &Pins| {
        let mut child = second_process("", "open", pins).uid(65534).gid(65534).spawn().unwrap();
        let result = result_of(&mut child);
        child.wait().unwrap();
        result
    };
    let (gate, ..) = pins.open();
    gate.dismantle().unwrap();
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o777);
    std::fs::set_permissions(&pins.0, open).unwrap();
    let result = try_as_nobody(&pins);
    assert!(result.starts_with("not allowed to make the BPF map"), "{result}");
    assert!(result.contains("CAP_BPF and CAP_NET_ADMIN"), "{result}");
}
