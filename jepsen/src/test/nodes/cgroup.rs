//! Control groups, version 1 or 2: to freeze a node, and to give it little time or memory.

use std::{
    fs::{self, OpenOptions},
    io::Write as _,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use test_machine::Cgroups;

const FREEZE_LIMIT: Duration = Duration::from_secs(10);
const FREEZE_PAUSE: Duration = Duration::from_millis(1);
const PERIOD_MICROSECONDS: u64 = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

/// The groups of one node, one in each hierarchy; removed when this is dropped.
pub struct Group {
    pub cgroups: Cgroups,
}

struct Folder {
    path: PathBuf,
    version: Version,
}

impl Group {
    pub fn create(name: &str) -> Result<Group> {
        Ok(Group { cgroups: Cgroups::create_for_process("pintle-jepsen", name).context("cannot create cgroups")? })
    }

    fn folder(&self, controller: &str) -> Result<Folder> {
        let path = self.cgroups.directory(controller)?.with_context(|| format!("no {controller} controller"))?;
        Ok(Folder { path: path.to_owned(), version: if Cgroups::is_v2() { Version::Two } else { Version::One } })
    }

    pub fn freezes(&self) -> Result<bool> {
        Ok(self.cgroups.directory("freezer")?.is_some())
    }

    /// Freezes all processes of the group, and waits until they are.
    pub fn freeze(&self) -> Result<()> {
        let freezer = self.folder("freezer")?;
        let (file, word) = match freezer.version {
            Version::One => ("freezer.state", "FROZEN"),
            Version::Two => ("cgroup.freeze", "1"),
        };
        freezer.write(file, word)?;
        let begin = Instant::now();
        while !freezer.is_frozen()? {
            ensure!(begin.elapsed() < FREEZE_LIMIT, "{} does not freeze", freezer.path.display());
            thread::sleep(FREEZE_PAUSE);
        }
        Ok(())
    }

    pub fn thaw(&self) -> Result<()> {
        let freezer = self.folder("freezer")?;
        match freezer.version {
            Version::One => freezer.write("freezer.state", "THAWED"),
            Version::Two => freezer.write("cgroup.freeze", "0"),
        }
    }

    /// Gives the node so much of one processor, or as much as there is.
    pub fn limit_cpu(&self, percent: Option<u64>) -> Result<()> {
        let cpu = self.folder("cpu")?;
        let quota = percent.map(|percent| PERIOD_MICROSECONDS * percent / 100);
        match cpu.version {
            Version::One => {
                cpu.write("cpu.cfs_period_us", &PERIOD_MICROSECONDS.to_string())?;
                cpu.write("cpu.cfs_quota_us", &quota.map_or("-1".to_owned(), |quota| quota.to_string()))
            }
            Version::Two => {
                let quota = quota.map_or("max".to_owned(), |quota| quota.to_string());
                cpu.write("cpu.max", &format!("{quota} {PERIOD_MICROSECONDS}"))
            }
        }
    }

    /// How many periods ended with the node waiting for more.
    pub fn throttled_periods(&self) -> Result<u64> {
        let cpu = self.folder("cpu")?;
        numbered(&cpu.read("cpu.stat")?, "nr_throttled")
    }

    /// What the node has in memory that is no cached file.
    pub fn memory_kept(&self) -> Result<u64> {
        let memory = self.folder("memory")?;
        numbered(&memory.read("memory.stat")?, if memory.version == Version::One { "rss" } else { "anon" })
    }

    /// Lets the node, its cached files included, have so much memory at most, or as much as there is.
    pub fn limit_memory(&self, bytes: Option<u64>) -> Result<()> {
        let memory = self.folder("memory")?;
        match memory.version {
            Version::One => memory.write("memory.limit_in_bytes", &bytes.map_or("-1".to_owned(), |b| b.to_string())),
            Version::Two => memory.write("memory.max", &bytes.map_or("max".to_owned(), |bytes| bytes.to_string())),
        }
    }

    /// How often the limit was hit.
    pub fn memory_limit_hits(&self) -> Result<u64> {
        let memory = self.folder("memory")?;
        match memory.version {
            Version::One => memory.read("memory.failcnt")?.trim().parse().context("not a number"),
            Version::Two => numbered(&memory.read("memory.events")?, "max"),
        }
    }
}

impl Folder {
    fn write(&self, file: &str, text: &str) -> Result<()> {
        let path = self.path.join(file);
        let mut file = OpenOptions::new().write(true).open(&path).with_context(|| path.display().to_string())?;
        file.write_all(text.as_bytes()).with_context(|| format!("cannot write {text} to {}", path.display()))
    }

    fn read(&self, file: &str) -> Result<String> {
        let path = self.path.join(file);
        fs::read_to_string(&path).with_context(|| path.display().to_string())
    }

    fn is_frozen(&self) -> Result<bool> {
        Ok(match self.version {
            Version::One => self.read("freezer.state")?.trim() == "FROZEN",
            Version::Two => numbered(&self.read("cgroup.events")?, "frozen")? == 1,
        })
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Err(error) = self.cgroups.remove() {
            eprintln!("cannot remove {error}");
        }
    }
}

/// The number behind a word, of lines of words and numbers.
fn numbered(lines: &str, word: &str) -> Result<u64> {
    for line in lines.lines() {
        if let Some((first, number)) = line.split_once(' ')
            && first == word
        {
            return number.trim().parse().with_context(|| format!("{word} is no number: {number}"));
        }
    }
    bail!("no {word} in {lines:?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_found_by_their_whole_words() {
        let text = "nr_periods 10\nnr_throttled 3\n";
        assert_eq!(numbered(text, "nr_throttled").unwrap(), 3);
        assert!(numbered(text, "throttled").is_err());
    }
}
