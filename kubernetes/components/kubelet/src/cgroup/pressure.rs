//! Pressure stall information (PSI): how long tasks have waited for CPU, memory or I/O.

use std::{fs, path::PathBuf};

use serde::Serialize;

use super::Cgroups;

/// The resources for which the kernel reports pressure.
pub const RESOURCES: [&str; 3] = ["cpu", "memory", "io"];

/// Upstream's `PSIStats`.
#[derive(Debug, Default, Serialize)]
pub struct Pressure {
    /// While all tasks waited.
    pub full: Stalls,
    /// While at least one task waited.
    pub some: Stalls,
}

/// The averages are percentages of the last 10, 60 and 300 seconds.
#[derive(Debug, Default, Serialize)]
pub struct Stalls {
    /// In microseconds.
    pub total: u64,
    avg10: f64,
    avg60: f64,
    avg300: f64,
}

impl Cgroups {
    /// The path `/` is the whole machine. Other cgroups have no pressure files in v1, and none has if PSI is off.
    pub fn pressure(&self, path: &str, resource: &str) -> Option<Pressure> {
        let file = match path.trim_start_matches('/') {
            "" => PathBuf::from("/proc/pressure").join(resource),
            path if self.unified => self.root.join(path).join(format!("{resource}.pressure")),
            _ => return None,
        };
        let text = fs::read_to_string(file).ok()?;
        // Before Linux 5.13 the CPU has no `full` line.
        Some(Pressure { some: stalls(&text, "some ")?, full: stalls(&text, "full ").unwrap_or_default() })
    }
}

fn stalls(text: &str, prefix: &str) -> Option<Stalls> {
    let line = text.lines().find_map(|line| line.strip_prefix(prefix))?;
    let field = |name: &str| line.split(' ').find_map(|pair| pair.strip_prefix(name));
    Some(Stalls {
        total: field("total=")?.parse().ok()?,
        avg10: field("avg10=")?.parse().ok()?,
        avg60: field("avg60=")?.parse().ok()?,
        avg300: field("avg300=")?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cgroups_pressure_has_upstreams_form() {
        let root = tempfile::tempdir().unwrap();
        let cgroups = Cgroups { root: root.path().into(), unified: true, ..Cgroups::new(false) };
        fs::create_dir(root.path().join("pod")).unwrap();
        fs::write(root.path().join("pod/cpu.pressure"), "some avg10=0.10 avg60=2.50 avg300=31.07 total=42\n").unwrap();
        let expected = json!({
            "some": {"total": 42, "avg10": 0.1, "avg60": 2.5, "avg300": 31.07},
            "full": {"total": 0, "avg10": 0.0, "avg60": 0.0, "avg300": 0.0},
        });
        assert_eq!(json!(cgroups.pressure("/pod", "cpu")), expected);
        assert!(cgroups.pressure("/pod", "io").is_none());
    }
}
