//! The report of `rudder status` and `rudder doctor` as text or JSON, and their exit code.

use std::io::{self, Write as _};

use clap::{Args, ValueEnum};
use diagnostics::findings::Severity;
use serde::Serialize;

use crate::process::Ending;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    Text,
    Json,
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Output {
    /// The output format.
    #[arg(long, short, value_name = "FORMAT", default_value = "text")]
    output: Format,
}

impl Output {
    /// Prints the report, and returns the exit code for its `result`.
    pub fn finish<R: Serialize>(&self, report: &R, text: fn(&R) -> String, result: Severity) -> anyhow::Result<Ending> {
        let text = match self.output {
            Format::Text => text(report),
            Format::Json => serde_json::to_string_pretty(report)? + "\n",
        };
        match (io::stdout().write_all(text.as_bytes()), result) {
            (Err(error), _) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            (_, Severity::Skipped | Severity::Ok) => Ok(Ending::SUCCESS),
            (_, Severity::Warning) => Ok(Ending::Exit(3)),
            (_, Severity::Error) => Ok(Ending::Exit(4)),
        }
    }
}
