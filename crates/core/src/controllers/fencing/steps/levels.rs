//! The order in which a node's fence devices are used.
//!
//! Level by level: first the tests of a level, then the devices that cut power. A host with several
//! power supplies is off only while all of them are off at the same time, so after the first pass
//! all power devices of the level but the last are used once more, as a check.

use std::time::Duration;

use vipd_formats::config::Device;
use vipd_formats::types::DeviceIx;

/// The pause between two attempts with the same device.
const PAUSE: Duration = Duration::from_secs(1);

/// The progress of one fencing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Levels {
    /// Sorted by level, tests first.
    devices: Vec<LevelDevice>,
    at: usize,
    attempt: u32,
    second_pass: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct LevelDevice {
    level: u8,
    /// Its index in the node's list of devices.
    index: DeviceIx,
    /// Whether the device only tests something and cuts no power.
    test: bool,
    attempts: u32,
    delay: Duration,
}

/// The next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Use this device after a pause.
    Use {
        /// Its index in the node's list of devices.
        device: DeviceIx,
        /// The pause before it is used.
        after: Duration,
    },
    /// All devices of a level succeeded.
    Done {
        /// The devices of that level.
        devices: Vec<DeviceIx>,
    },
    /// No level succeeded.
    Failed,
}

impl Levels {
    /// Starts at the lowest level.
    pub fn new(devices: &[Device]) -> Self {
        let mut devices: Vec<_> = DeviceIx::all()
            .zip(devices)
            .map(|(index, d)| LevelDevice {
                level: d.level,
                index,
                test: d.is_test(),
                attempts: d.attempts.max(1),
                delay: d.delay,
            })
            .collect();
        devices.sort_by_key(|device| (device.level, !device.test));
        Self { devices, at: 0, attempt: 0, second_pass: false }
    }

    /// The first step.
    pub(crate) fn begin(&self) -> Next {
        self.next_device()
    }

    /// Takes the result of the device in use. `retry` says whether another attempt can help.
    pub(crate) fn finished(&mut self, ok: bool, retry: bool) -> Next {
        let Some(device) = self.devices.get(self.at) else { return Next::Failed };
        let level = device.level;
        self.attempt += 1;
        if ok {
            self.attempt = 0;
            self.at += 1;
            let of_level = |device: &&LevelDevice| device.level == level;
            let cuts = |device: &LevelDevice| device.level == level && !device.test;
            let first = self.devices.iter().position(cuts).unwrap_or(0);
            let count = self.devices.iter().filter(|device| cuts(device)).count();
            let last = first + count - usize::from(self.second_pass);
            if self.at < last {
                return self.next_device();
            }
            if !self.second_pass && count > 1 {
                (self.second_pass, self.at) = (true, first);
                let device = self.devices[first].index;
                return Next::Use { device, after: Duration::ZERO };
            }
            let used = self.devices.iter().filter(of_level);
            return Next::Done { devices: used.map(|device| device.index).collect() };
        }
        if retry && self.attempt < device.attempts {
            return Next::Use { device: device.index, after: PAUSE };
        }
        self.attempt = 0;
        self.second_pass = false;
        let higher = self.devices.iter().position(|device| device.level > level);
        self.at = higher.unwrap_or(self.devices.len());
        self.next_device()
    }

    fn next_device(&self) -> Next {
        match self.devices.get(self.at) {
            Some(device) => Next::Use { device: device.index, after: device.delay },
            None => Next::Failed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device(level: u8, attempts: u32) -> Device {
        Device { level, attempts, ..Device::of("fence_dummy") }
    }

    fn walk(devices: &[Device], answers: &[(bool, bool)]) -> (Vec<u16>, Next) {
        let mut levels = Levels::new(devices);
        let (mut used, mut next) = (Vec::new(), levels.begin());
        for (ok, again) in answers {
            let Next::Use { device, .. } = next else { break };
            used.push(device.0);
            next = levels.finished(*ok, *again);
        }
        (used, next)
    }

    type Answers = &'static [(bool, bool)];

    const OK: (bool, bool) = (true, true);
    const NO: (bool, bool) = (false, true);
    const LATE: (bool, bool) = (false, false);

    #[test]
    fn all_devices_of_a_level_are_used_then_the_next_level() {
        let all = [device(2, 1), device(1, 2), device(1, 1)];
        let done = |devices: &[u16]| Next::Done {
            devices: devices.iter().copied().map(DeviceIx).collect(),
        };
        let rows: [(Answers, &[u16], Next); 8] = [
            (&[OK, OK, OK], &[1, 2, 1], done(&[1, 2])),
            (&[NO, OK, OK, OK], &[1, 1, 2, 1], done(&[1, 2])),
            (&[LATE, OK], &[1, 0], done(&[0])),
            (&[NO, NO, OK], &[1, 1, 0], done(&[0])),
            (&[OK, NO, OK], &[1, 2, 0], done(&[0])),
            (&[OK, NO, NO], &[1, 2, 0], Next::Failed),
            (&[NO, NO, NO], &[1, 1, 0], Next::Failed),
            (&[OK, OK, LATE, OK], &[1, 2, 1, 0], done(&[0])),
        ];
        for (answers, used, next) in rows {
            assert_eq!(walk(&all, answers), (used.to_vec(), next), "{answers:?}");
        }
        assert_eq!(Levels::new(&[]).begin(), Next::Failed);
    }

    #[test]
    fn tests_run_first_and_only_once() {
        let test = Device { attempts: 1, ..Device::of("fence_heuristics_ping") };
        let all = [device(1, 1), test, device(1, 1)];
        let done = Next::Done { devices: [1, 0, 2].map(DeviceIx).into() };
        assert_eq!(walk(&all, &[OK, OK, OK, OK]), (vec![1, 0, 2, 0], done));
        assert_eq!(walk(&all, &[NO]), (vec![1], Next::Failed));
    }

    #[test]
    fn a_device_is_used_after_its_delay_and_retried_after_a_pause() {
        let slow = Device { delay: Duration::from_secs(7), ..device(1, 2) };
        let mut levels = Levels::new(&[slow]);
        assert_eq!(
            levels.begin(),
            Next::Use { device: DeviceIx(0), after: Duration::from_secs(7) }
        );
        assert_eq!(levels.finished(false, true), Next::Use { device: DeviceIx(0), after: PAUSE });
    }
}
