//! The command line of `script/test`.

pub const HELP: &str = "Usage: script/test [--all | --ci | --rest] [--show-output] [ARGUMENT…]

Without options it runs the quick tier, which needs neither root nor other programs.

  --all          adds the system tier: tests that need root, etcd, containers or a browser, the slow ones, and the lint
  --ci           adds the system tier without its longest tests and its optimized build
  --rest         runs only the system tier
  --show-output  also prints the output of tests that pass

Other arguments go to `cargo test`:

  script/test -p storage --lib          the unit tests of one package
  script/test --all -p server import::  the tests of both tiers that have this in their names
  script/test --test servers -- why     one program; that of the system tier needs no --all
";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tiers {
    Quick,
    /// The quick tier, and as much of the system tier as fits into the time of CI.
    Ci,
    System,
    Both,
}

#[derive(Debug)]
pub struct Options {
    pub tiers: Tiers,
    pub show_output: bool,
    /// The arguments for cargo.
    pub selection: Vec<String>,
}

impl Options {
    /// `None` if the caller asks for help.
    pub fn parse(arguments: &[String]) -> Option<Self> {
        let mut options = Self { tiers: Tiers::Quick, show_output: false, selection: Vec::new() };
        let mut arguments = arguments.iter().cloned();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--help" | "-h" => return None,
                "--all" => options.tiers = Tiers::Both,
                "--ci" => options.tiers = Tiers::Ci,
                "--rest" => options.tiers = Tiers::System,
                "--show-output" => options.show_output = true,
                "--" => options.selection.extend([argument].into_iter().chain(arguments.by_ref())),
                _ => options.selection.push(argument),
            }
        }
        Some(options)
    }

    fn for_cargo(&self) -> &[String] {
        self.selection.split(|argument| argument == "--").next().unwrap_or_default()
    }

    /// The values of one of cargo's options, in each of its spellings.
    pub fn values(&self, spellings: &[&str]) -> Vec<&str> {
        let arguments = self.for_cargo();
        let value = |index: usize, spelling: &str| match arguments[index].strip_prefix(spelling)? {
            "" => arguments.get(index + 1).map(String::as_str),
            attached => attached.strip_prefix('=').or((spelling.len() == 2).then_some(attached)),
        };
        (0..arguments.len()).filter_map(|index| spellings.iter().find_map(|spelling| value(index, spelling))).collect()
    }

    pub fn names_targets(&self) -> bool {
        let options = ["--lib", "--bin", "--test", "--example", "--doc"];
        self.for_cargo().iter().any(|argument| options.iter().any(|option| argument.starts_with(option)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Options {
        Options::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>()).unwrap()
    }

    #[test]
    fn packages_are_found_in_every_spelling_but_not_among_the_arguments_of_the_tests() {
        let options = parse("-p a --all -pb --package c --package=d --tests -- -p e --rest");
        assert_eq!(options.values(&["-p", "--package"]), ["a", "b", "c", "d"]);
        assert!(options.values(&["--test"]).is_empty() && options.names_targets());
        assert_eq!(options.tiers, Tiers::Both);
        assert_eq!(options.selection.join(" "), "-p a -pb --package c --package=d --tests -- -p e --rest");
    }
}
