//! Lays out `--help` for 80 columns, with the commands in groups.

use std::fmt::Write as _;

use clap::{Arg, Command};

use super::content::COMMAND_GROUPS;

const WIDTH: usize = 80;
/// The column at which clap starts a flag's description.
const FLAG_INDENT: usize = 10;
const COMMAND_INDENT: usize = 22;

/// The command line to parse with.
pub fn program() -> Command {
    let program = super::program();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n       rudder <COMMAND>\n\n{}{{all-args}}{{after-help}}\n\n\
         `rudder COMMAND --help` describes a command, and `rudder --help` all settings\n\
         of a server. The manual is in /usr/share/doc/rudder.",
        command_list(&program)
    );
    // The template lists the commands. `-h` leaves out the server's settings, which would push them off the screen.
    let program = program.help_template(template).mut_subcommands(|command| command.hide(true));
    lay_out(program).mut_args(|flag| {
        let is_setting = flag.get_help_heading().is_some();
        flag.hide_short_help(is_setting)
    })
}

fn command_list(program: &Command) -> String {
    let grouped = COMMAND_GROUPS.iter().flat_map(|(_, names)| names.iter());
    let visible = program.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name);
    let others: Vec<&str> = visible.filter(|name| grouped.clone().all(|grouped| grouped != name)).collect();
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();
    let mut list = String::new();
    for (heading, names) in COMMAND_GROUPS.iter().copied().chain([("Other commands", &others[..])]) {
        let mut rows = String::new();
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = wrap(&command.get_about().cloned().unwrap_or_default().to_string(), WIDTH - COMMAND_INDENT);
            let about = about.replace('\n', &format!("\n{:COMMAND_INDENT$}", ""));
            let _ = writeln!(rows, "  {literal}{:1$}{literal:#}{about}", command.get_name(), COMMAND_INDENT - 2);
        }
        if !rows.is_empty() {
            let _ = writeln!(list, "{header}{heading}:{header:#}\n{rows}");
        }
    }
    list
}

fn lay_out(command: Command) -> Command {
    let long_about = command.get_long_about().or(command.get_about()).map(|about| wrap(&about.to_string(), WIDTH));
    let about = command.get_about().map(|about| wrap(&about.to_string(), WIDTH - FLAG_INDENT));
    let command = command.about(about.unwrap_or_default()).long_about(long_about.unwrap_or_default());
    command.next_line_help(true).mut_args(lay_out_flag).mut_subcommands(lay_out)
}

/// Makes the values, the default and the variable part of the description, where clap would give each a line of its own.
fn lay_out_flag(flag: Arg) -> Arg {
    let mut text = flag.get_long_help().or(flag.get_help()).cloned().unwrap_or_default().to_string();
    let values = flag.get_possible_values();
    let has_plain_list = flag.get_action().takes_values()
        && !flag.is_hide_possible_values_set()
        && !values.is_empty()
        && values.iter().all(|value| value.get_help().is_none());
    if has_plain_list {
        let names: Vec<&str> =
            values.iter().filter(|value| !value.is_hide_set()).map(|value| value.get_name()).collect();
        let _ = write!(text, " [values: {}]", names.join(", "));
    }
    if let [default] = flag.get_default_values()
        && !default.is_empty()
    {
        let _ = write!(text, " [default: {}]", default.to_string_lossy());
    }
    if let Some(variable) = flag.get_env() {
        let _ = write!(text, " [env: {}]", variable.display());
    }
    let flag = if has_plain_list { flag.hide_possible_values(true) } else { flag };
    flag.help(wrap(&text, WIDTH - FLAG_INDENT)).long_help(None).hide_default_value(true).hide_env(true)
}

/// Breaks each line at spaces, except the one after a label such as `[env:`.
fn wrap(text: &str, width: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for paragraph in text.lines() {
        let mut line = String::new();
        let mut words = paragraph.split_whitespace();
        while let Some(word) = words.next() {
            let value = (word.starts_with('[') && word.ends_with(':')).then(|| words.next()).flatten();
            let word = value.map_or_else(|| word.to_owned(), |value| format!("{word} {value}"));
            if !line.is_empty() && line.chars().count() + 1 + word.chars().count() > width {
                lines.push(std::mem::take(&mut line));
            }
            line.extend((!line.is_empty()).then_some(' '));
            line.push_str(&word);
        }
        lines.push(line);
    }
    lines.join("\n")
}
