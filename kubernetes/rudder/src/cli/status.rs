//! `rudder status`.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use cluster_config::{
    data_dir::DataDir,
    options::{DataOptions, parse_duration},
};
use diagnostics::status;

use super::output::Output;
use crate::{process::Ending, version};

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    checks: Checks,

    #[command(flatten)]
    output: Output,

    /// How long a server or the store may take to answer.
    #[arg(long, default_value = "3s", value_parser = parse_timeout)]
    timeout: Duration,
}

/// The settings that the checks depend on.
#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct Checks {
    #[command(flatten)]
    data: DataOptions,

    /// The server's directory of backups, which is read while it is stopped. [default: <data-dir>/backups]
    #[arg(long, env = "RUDDER_BACKUP_DIR")]
    backup_dir: Option<PathBuf>,

    /// How often the server uploads its backups to S3.
    #[arg(long, env = "RUDDER_BACKUP_S3_INTERVAL", default_value = "1m", value_parser = parse_duration)]
    backup_s3_interval: Duration,
}

fn parse_timeout(text: &str) -> Result<Duration, &'static str> {
    let range = Duration::from_millis(1)..=Duration::from_secs(3600);
    flags::duration(text).filter(|timeout| range.contains(timeout)).ok_or("between 1ms and 1h, as in 10s")
}

impl Checks {
    pub fn data_dir(&self) -> DataDir {
        DataDir::at(&self.data.data_dir)
    }

    pub async fn read(&self, timeout: Duration) -> anyhow::Result<status::Report> {
        let Self { backup_dir, backup_s3_interval, .. } = self.clone();
        let options = status::Options { timeout, backup_dir, backup_s3_interval };
        status::read(&self.data_dir(), &options, &version::WITH_KUBERNETES).await
    }
}

pub async fn run(options: Options) -> anyhow::Result<Ending> {
    let report = options.checks.read(options.timeout).await?;
    options.output.finish(&report, status::render, report.result)
}
