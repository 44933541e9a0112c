//! The files in which allocations outlive the kubelet. They have upstream's names and formats, so that either kubelet
//! can take over from the other.
//!
//! Upstream's checksum is a hash of how a Go library prints the decoded structs. It is written for upstream to verify,
//! but not verified here: a file is replaced atomically, and what is read is checked against the machine.

mod cpu;
mod devices;
mod memory;

use std::{
    fmt::Display,
    fs, io,
    path::{Path, PathBuf},
};

use host::tree::at;
use serde::de::DeserializeOwned;
use tracing::warn;

use super::{Managers, state::State};

pub const DEVICES_FILE: &str = "kubelet_internal_checkpoint";
pub const CPU_FILE: &str = "cpu_manager_state";
pub const MEMORY_FILE: &str = "memory_manager_state";

/// The three files, each with the text that it is known to have.
pub struct Checkpoints([(PathBuf, Option<String>); 3]);

impl Checkpoints {
    /// Reads the files. One that is damaged is ignored with a warning.
    pub fn open(plugin_directory: &Path, root_directory: &Path, managers: &Managers) -> (Self, State) {
        let paths =
            [plugin_directory.join(DEVICES_FILE), root_directory.join(CPU_FILE), root_directory.join(MEMORY_FILE)];
        let mut state = State::default();
        read(&paths[0]).into_iter().for_each(|file| devices::restore(file, &mut state));
        if let Some((file, manager)) = read(&paths[1]).zip(managers.cpu.as_ref()) {
            cpu::restore(file, manager, &mut state);
        }
        if let Some((file, map)) = read(&paths[2]).zip(managers.memory.as_ref()) {
            memory::restore(file, map, &mut state);
        }
        state.has_stale_pods = !state.pods.is_empty();
        let with_text = |path: PathBuf| {
            let text = fs::read_to_string(&path).ok();
            (path, text)
        };
        (Self(paths.map(with_text)), state)
    }

    /// The texts for [`Self::write`]. There is no file for a manager that is off, or without device plugins.
    pub fn encode(state: &State, managers: &Managers) -> [Option<String>; 3] {
        [
            devices::encode(state),
            managers.cpu.as_ref().map(|manager| cpu::encode(state, manager)),
            managers.memory.as_ref().map(|map| memory::encode(state, map)),
        ]
    }

    /// Writes the files whose text has changed.
    pub fn write(&mut self, texts: [Option<String>; 3]) -> io::Result<()> {
        for ((path, old), new) in self.0.iter_mut().zip(texts).filter(|((_, old), new)| old != new) {
            match &new {
                Some(text) => atomic_file::replace(path, text, 0o600),
                None if path.exists() => fs::remove_file(&path),
                None => Ok(()),
            }
            .map_err(at(path))?;
            *old = new;
        }
        Ok(())
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    match fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(file) => Some(file),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            warn!(%error, file = %path.display(), "ignoring a damaged checkpoint: restart the pods that it listed");
            None
        }
    }
}

/// 32-bit FNV-1a.
fn checksum(printed: &str) -> u32 {
    printed.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// A Go slice as it is printed for the checksum.
fn go_slice(items: impl IntoIterator<Item = impl Display>) -> String {
    format!("[{}]", items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(" "))
}

/// A Go map as it is printed for the checksum. The keys must be sorted.
fn go_map(entries: impl IntoIterator<Item = (impl Display, impl Display)>) -> String {
    format!("map{}", go_slice(entries.into_iter().map(|(key, value)| format!("{key}:{value}"))))
}
