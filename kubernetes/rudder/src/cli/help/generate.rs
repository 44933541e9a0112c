//! `rudder completion` and `rudder man`, whose output the packages install.

use std::{
    fs,
    io::{self, Write as _},
    path::Path,
};

use anyhow::Context as _;
use clap::Command;
use clap_complete::Shell;
use clap_mangen::{
    Man,
    roff::{Roff, roman},
};

pub fn completion(shell: Shell) -> anyhow::Result<()> {
    // The generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut super::program(), "rudder", &mut script);
    match io::stdout().write_all(&script) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => Ok(written?),
    }
}

/// Writes `rudder.8`, `rudder-join.8` and so on.
pub fn man_pages(directory: &Path) -> anyhow::Result<()> {
    let mut program = super::program().disable_help_subcommand(true);
    program.build();
    fs::create_dir_all(directory)
        .and_then(|()| write_pages(&program, directory))
        .with_context(|| directory.display().to_string())
}

fn write_pages(command: &Command, directory: &Path) -> io::Result<()> {
    // clap_mangen's own synopsis lists every flag, and it would fill the examples' lines into a paragraph.
    let usage = command.clone().render_usage().to_string().replace("Usage:", "");
    let page = command.clone().override_usage(usage).after_help(None).after_long_help(None);
    let page = Man::new(page.subcommand_help_heading("COMMANDS").subcommand_value_name("COMMAND"));
    let page = page.section("8").source(format!("Rudder {}", env!("CARGO_PKG_VERSION"))).manual("Rudder Manual");
    let mut text = Vec::new();
    page.render(&mut text)?;
    if let Some(after) = command.get_after_long_help().or(command.get_after_help()).map(ToString::to_string) {
        let (heading, lines) = after.strip_prefix("Examples:\n").map_or(("NOTES", &*after), |rest| ("EXAMPLES", rest));
        let mut section = Roff::new();
        section.control("SH", [heading]).control("nf", []).text([roman(lines)]).control("fi", []);
        text.extend(section.to_roff().into_bytes());
    }
    fs::write(directory.join(page.get_filename()), text)?;
    command.get_subcommands().filter(|inner| !inner.is_hide_set()).try_for_each(|inner| write_pages(inner, directory))
}
