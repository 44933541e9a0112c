//! Values as Go, and the libraries etcdctl prints with, write them.

use std::time::Duration;

pub use go_strconv::quote_bytes as quote;

/// A size: two digits, powers of 1000. Source: go-humanize, `Bytes`.
pub fn size(bytes: i64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let (mut value, mut unit) = (bytes as f64, 0);
    while value >= 1000.0 && unit + 1 < UNITS.len() {
        value /= 1000.0;
        unit += 1;
    }
    let value = (value * 10.0 + 0.5).floor() / 10.0;
    let unit = UNITS[unit];
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

/// A duration: `1.5ms`, `2.000123s`, `1m2.5s`.
pub fn duration(duration: Duration) -> String {
    go_duration::format(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
}

/// Bytes as `--hex` shows them: `\x61\x62`.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_two_digits() {
        let shown = [0, 9, 10, 999, 1000, 20_480, 9_950_000, 1_234_567_890].map(size);
        assert_eq!(shown, ["0 B", "9 B", "10 B", "999 B", "1.0 kB", "20 kB", "10 MB", "1.2 GB"]);
    }

    #[test]
    fn durations_are_printed_as_in_go() {
        let nanos = [0, 999, 1_500, 1_876_922, 2_000_000, 1_001_252_560, 60_000_000_000, 3_662_500_000_000];
        let shown = nanos.map(|nanos| duration(Duration::from_nanos(nanos)));
        assert_eq!(shown, ["0s", "999ns", "1.5µs", "1.876922ms", "2ms", "1.00125256s", "1m0s", "1h1m2.5s"]);
    }
}
