//! Detects that this host was paused without its kernel noticing: the real-time clock (RTC) keeps
//! running in that time.

use std::fs;
use std::time::Duration;

use nix::time::ClockId;
use vipd_formats::types::Instant;

use super::clock;

/// How far the two clocks may move apart between two readings; the RTC counts whole seconds.
const TOLERANCE: Duration = Duration::from_secs(2);

/// Both clocks at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// The kernel's clock.
    pub kernel: Instant,
    /// The real-time clock in seconds; `None` if there is none.
    pub rtc: Option<u64>,
}

/// By how many seconds the RTC moved ahead of the kernel's clock between two readings, if that is
/// more than the tolerance. Negative if it fell behind.
pub fn jump(before: Reading, now: Reading) -> Option<i64> {
    let rtc = now.rtc?.cast_signed() - before.rtc?.cast_signed();
    let kernel = now.kernel.since(before.kernel);
    let seconds = i64::try_from(kernel.as_secs()).unwrap_or(i64::MAX);
    let off = i128::from(rtc) * 1_000_000_000 - kernel.as_nanos().cast_signed();
    (off.unsigned_abs() > TOLERANCE.as_nanos()).then_some(rtc.saturating_sub(seconds))
}

/// Whether a hypervisor provides this clock source.
pub fn is_paravirtual(source: &str) -> bool {
    ["kvm-clock", "xen", "hyperv"].iter().any(|known| source.starts_with(known))
}

/// Reads both clocks.
pub fn read() -> Reading {
    let rtc = fs::read_to_string("/sys/class/rtc/rtc0/since_epoch");
    let rtc = rtc.ok().and_then(|text| text.trim().parse().ok());
    // The kernel's clock is read last, because the RTC is slow.
    Reading { kernel: clock::now(), rtc }
}

/// The kernel's current clock source, if known.
pub fn source() -> Option<String> {
    let path = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
    fs::read_to_string(path).ok().map(|text| text.trim().to_owned())
}

/// How exact timers are: a nanosecond, or a tick of the kernel if its clock source is coarse.
pub fn resolution() -> Duration {
    ClockId::CLOCK_MONOTONIC.res().map(Duration::from).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_that_the_kernel_did_not_notice_is_a_jump() {
        let at = |kernel: u64, rtc: u64| Reading {
            kernel: Instant::from_nanos(kernel * 1_000_000_000),
            rtc: Some(1000 + rtc),
        };
        assert_eq!(jump(at(0, 0), at(1, 1)), None);
        assert_eq!(jump(at(1, 1), at(2, 4)), None, "it counts whole seconds");
        assert_eq!(jump(at(2, 4), at(3, 33)), Some(28));
        assert_eq!(jump(at(3, 33), at(4, 0)), Some(-34));
        assert_eq!(jump(at(4, 0), Reading { rtc: None, ..at(5, 1) }), None);
        assert_eq!(
            jump(at(0, 0), at(600, 600)),
            None,
            "suspended, and the kernel's clock counts that"
        );
    }

    #[test]
    fn clock_sources_of_hypervisors_are_recognized() {
        for (source, is) in [("tsc", false), ("kvm-clock", true), ("hyperv_clocksource_msr", true)]
        {
            assert_eq!(is_paravirtual(source), is, "{source}");
        }
    }
}
