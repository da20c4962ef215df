//! Leaves a proxy a hundredth of a processor, so that few clients overload it.

use std::fs;
use std::path::{Path, PathBuf};

use netns_tests::Lab;
use netns_tests::nspawn::Host as Machine;

/// The hierarchy of the processor controller, on a machine with control groups of version 1.
const OLD_CPU_GROUPS: &str = "/sys/fs/cgroup/cpu";

pub(super) struct Throttle<'a> {
    pub(super) machine: &'a Machine,
    pub(super) unit: &'a str,
    pub(super) lab: &'a Lab,
}

impl Throttle<'_> {
    pub(super) fn begin(&self) {
        let Self { machine, unit, .. } = self;
        if !Path::new(OLD_CPU_GROUPS).exists() {
            machine.sh(&format!("systemctl set-property --runtime {unit} CPUQuota=1%"));
            return;
        }

        // The systemd of a container gets no controller of version 1.
        let group = self.group();
        fs::create_dir(&group).expect("a control group");
        fs::write(group.join("cpu.cfs_quota_us"), "1000").expect("a quota");
        let of_unit = format!("/sys/fs/cgroup/unified/system.slice/{unit}.service");
        move_processes(&machine.path(&of_unit), &group);
    }

    pub(super) fn end(&self) {
        let Self { machine, unit, .. } = self;
        if !Path::new(OLD_CPU_GROUPS).exists() {
            machine.sh(&format!("systemctl set-property --runtime {unit} CPUQuota="));
            return;
        }

        let group = self.group();
        fs::write(group.join("cpu.cfs_quota_us"), "-1").expect("no quota");
        move_processes(&group, Path::new(OLD_CPU_GROUPS));
        let _ = fs::remove_dir(group);
    }

    fn group(&self) -> PathBuf {
        Path::new(OLD_CPU_GROUPS).join(format!("{}-{}", self.lab.prefix(), self.machine.name()))
    }
}

fn move_processes(from: &Path, to: &Path) {
    for pid in fs::read_to_string(from.join("cgroup.procs")).unwrap_or_default().lines() {
        // The process may have ended.
        let _ = fs::write(to.join("cgroup.procs"), pid);
    }
}
