//! How far this machine is in a maintenance. The service and the trial's process both read it, also as different
//! releases, and it outlasts a power cut. Only the trial's process writes it while a stage is under way.

use std::{fs, io, path::PathBuf};

use anyhow::Context as _;
use cluster_config::data_dir::DataDir;
use host::files;
use serde::{Deserialize, Serialize};

use super::trial;
use crate::{
    object::Spec,
    package::Format,
    report::{Outcome, Stage},
    transfer,
};

/// The limit of a message, which goes into an annotation.
const MESSAGE_CHARACTERS: usize = 600;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Journal {
    #[serde(flatten)]
    pub outcome: Outcome,
    pub format: Format,
    pub timeout_seconds: u64,
}

fn path(data_dir: &DataDir) -> PathBuf {
    data_dir.upgrades().join("journal.json")
}

impl Journal {
    pub fn new(spec: &Spec, format: Option<Format>) -> Self {
        Self {
            outcome: Outcome { id: spec.id.clone(), ..Outcome::default() },
            format: format.unwrap_or_default(),
            timeout_seconds: spec.upgrade.as_ref().map_or(0, |upgrade| upgrade.timeout_seconds),
        }
    }

    pub fn read(data_dir: &DataDir) -> anyhow::Result<Option<Self>> {
        let path = path(data_dir);
        let text = files::read_if_exists(&path)?;
        text.map(|text| serde_json::from_str(&text).with_context(|| path.display().to_string())).transpose()
    }

    pub fn write(&self, data_dir: &DataDir) -> anyhow::Result<()> {
        Ok(files::write(&path(data_dir), &serde_json::to_string(self)?, 0o600)?)
    }

    pub fn is_under_way(&self) -> bool {
        self.outcome.stage.is_under_way()
    }

    pub fn record(&mut self, reached: anyhow::Result<Stage>) {
        let message = reached.as_ref().err().map(|error| format!("{error:#}")).unwrap_or_default();
        self.outcome.message = message.replace(char::is_control, " ").chars().take(MESSAGE_CHARACTERS).collect();
        self.outcome.stage = reached.unwrap_or(Stage::Failed);
    }

    pub fn package(&self, data_dir: &DataDir) -> PathBuf {
        transfer::directory(data_dir, &self.outcome.id).join(self.format.file_name())
    }

    pub fn remove_downloads(&self, data_dir: &DataDir) -> anyhow::Result<()> {
        files::remove(&self.package(data_dir))?;
        trial::remove_new()
    }

    /// Removes all that is left of a maintenance that has ended, also the packages that this server has offered.
    pub fn remove(&self, data_dir: &DataDir) -> anyhow::Result<()> {
        trial::remove_programs()?;
        let directory = transfer::directory(data_dir, &self.outcome.id);
        match fs::remove_dir_all(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.with_context(|| directory.display().to_string())?,
        }
        Ok(files::remove(&path(data_dir))?)
    }
}
