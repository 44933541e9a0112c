//! Generates the text of `--help` from the declarations.

use crate::{Declaration, Takes};

const WIDTH: usize = 100;
const INDENT: &str = "        ";

/// Lists the flags that have an effect, sorted by name, each with its type, help text and default.
pub fn help(declarations: &[Declaration]) -> String {
    let mut sorted = declarations.to_vec();
    // The sort is stable, so the first declaration of a name wins, as it does in the parser.
    sorted.sort_by_key(|declaration| declaration.flag.name);
    sorted.dedup_by_key(|declaration| declaration.flag.name);
    sorted.iter().filter(|declaration| declaration.flag.counts).map(entry).collect()
}

fn entry(declaration: &Declaration) -> String {
    let Declaration { flag, type_name, default, help } = declaration;
    let heading = match flag.takes {
        Takes::Switch => format!("  --{}\n", flag.name),
        Takes::List => format!("  --{} {type_name},...\n", flag.name),
        Takes::Value | Takes::Repeated => format!("  --{} {type_name}\n", flag.name),
    };
    let repeat = (flag.takes == Takes::Repeated).then_some("May be repeated.");
    let default = (!default.is_empty()).then(|| format!("[default: {default}]"));
    heading + &wrap(help.split_whitespace().chain(repeat).chain(default.as_deref()))
}

fn wrap<'a>(words: impl Iterator<Item = &'a str>) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= WIDTH => line.extend([" ", word]),
            _ => lines.push(format!("{INDENT}{word}")),
        }
    }
    lines.into_iter().map(|line| line + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Flag;

    #[test]
    fn long_texts_are_wrapped_and_a_name_is_listed_once() {
        let long = Declaration::new(Flag::value("a"), "int", "", "word ".repeat(30).leak());
        let text = help(&[long, Declaration::new(Flag::value("a"), "int", "", "Shadowed.")]);
        assert_eq!((text.lines().count(), text.matches("word").count()), (3, 30));
        assert!(text.lines().all(|line| line.len() <= WIDTH));
    }
}
