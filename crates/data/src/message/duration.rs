//! Durations as people read them.

use std::time::Duration;

/// A duration in at most two units: `80 ms`, `3.2s`, `42s`, `3m 20s`, `4h 5m`, `3d 4h`.
pub fn format_duration(d: Duration) -> String {
    let s = d.as_secs();
    match s {
        0 => format!("{} ms", d.as_millis()),
        1..10 => format!("{s}.{}s", d.subsec_millis() / 100),
        10..60 => format!("{s}s"),
        60..3600 => format!("{}m {}s", s / 60, s % 60),
        3600..86_400 => format!("{}h {}m", s / 3600, s % 3600 / 60),
        _ => format!("{}d {}h", s / 86_400, s % 86_400 / 3600),
    }
}

/// The same, with tenths of a millisecond below a second: `240.5 ms`.
pub fn format_precisely(d: Duration) -> String {
    let tenths = (d.as_micros() + 50) / 100;
    match (tenths / 10, tenths % 10) {
        (1000.., _) => format_duration(d),
        (millis, 0) => format!("{millis} ms"),
        (millis, tenths) => format!("{millis}.{tenths} ms"),
    }
}

/// A duration in one unit, as messages have it: `80 ms`, `3.2 s`, `200 s`.
pub fn format_in_sentence(duration: Duration) -> String {
    match (duration.as_secs(), duration.subsec_millis()) {
        (0, millis) => format!("{millis} ms"),
        (seconds, millis) if millis < 100 => format!("{seconds} s"),
        (seconds, millis) => format!("{seconds}.{} s", millis / 100),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_two_units() {
        let cases = [
            (0, "0 ms"),
            (999, "999 ms"),
            (3_250, "3.2s"),
            (59_999, "59s"),
            (200_000, "3m 20s"),
            (14_700_000, "4h 5m"),
            (273_600_000, "3d 4h"),
        ];
        for (ms, text) in cases {
            assert_eq!(format_duration(Duration::from_millis(ms)), text);
        }
    }
}
