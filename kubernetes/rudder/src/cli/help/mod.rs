//! Help, shell completions and man pages, all derived from the definition of the command line in [`super`].
//!
//! | module | job |
//! |---|---|
//! | [`content`] | the groups of commands and flags, and the examples |
//! | [`terminal`] | lays out `--help` |
//! | [`generate`] | `rudder completion` and `rudder man` |

mod content;
pub mod generate;
pub mod terminal;
#[cfg(test)]
mod tests;

use clap::{Arg, ArgAction, Command, CommandFactory as _};
use flags::Takes;
use standalone::{COMPONENTS, Component};

use super::CommandLine;

/// The whole command line: Rudder's own commands with their headings and examples, and the components.
pub fn program() -> Command {
    describe(CommandLine::command(), "rudder").subcommands(COMPONENTS.iter().map(component))
}

/// `path` is the command as it is typed, such as `rudder member list`.
fn describe(mut command: Command, path: &str) -> Command {
    if let Some((_, examples)) = content::EXAMPLES.iter().find(|(command, _)| *command == path) {
        command = command.after_help(format!("Examples:\n{examples}"));
    }
    let command = command.mut_args(|flag| match content::heading_of(&flag) {
        Some(heading) => flag.help_heading(heading),
        None => flag,
    });
    command.mut_subcommands(|inner| {
        let path = format!("{path} {}", inner.get_name());
        describe(inner, &path)
    })
}

/// A component parses its own flags, with upstream's syntax. This command only makes them known to clap's generators.
fn component(component: &Component) -> Command {
    let mut declarations = (component.declarations)();
    declarations.sort_by_key(|declaration| declaration.flag.name);
    declarations.dedup_by_key(|declaration| declaration.flag.name);
    declarations.retain(|declaration| declaration.flag.counts);
    let flags = declarations.iter().map(|declaration| {
        let help = declaration.help.split_whitespace().collect::<Vec<_>>().join(" ");
        let flag = Arg::new(declaration.flag.name).long(declaration.flag.name).help(help);
        let flag = flag.default_values(Some(declaration.default).filter(|default| !default.is_empty()));
        match declaration.flag.takes {
            Takes::Switch => flag.action(ArgAction::SetTrue),
            Takes::Value | Takes::List | Takes::Repeated => flag.value_name(declaration.type_name),
        }
    });
    let command = Command::new(component.command).about(component.about()).override_help(component.help()).args(flags);
    // Components do not read Rudder's configuration file, so this keeps the global `--config` out.
    let has_config = declarations.iter().any(|declaration| declaration.flag.name == "config");
    command.args((!has_config).then(|| Arg::new("config").long("config").hide(true)))
}
