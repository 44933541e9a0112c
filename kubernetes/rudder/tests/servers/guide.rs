//! Runs the numbered steps of a page in docs/rudder: the commands of their `sh` blocks must succeed, and print their
//! `text` blocks, in which `…` stands for any text.
//!
//! Test machines have no systemd, kubectl or packages, so the few commands of those are carried out by the test.

use std::{fs, path::PathBuf};

use api_client::{DeleteOptions, resource::NODES};
use testkit::{ADMIN_CONF, Machine, until};

use crate::clock;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/rudder");

pub struct Guide {
    steps: Vec<Step>,
    done: usize,
    /// The last one that a step has printed.
    token: String,
    /// The `rudder` that `apt install` installs.
    pub package: Option<PathBuf>,
}

#[derive(Clone, Default)]
struct Step {
    commands: Vec<String>,
    output: Vec<String>,
}

impl Guide {
    /// `examples` has values of the page, and what the scenario has in their place.
    pub fn open(page: &str, examples: &[(&str, &str)]) -> Self {
        let text = fs::read_to_string(format!("{DIRECTORY}/{page}")).unwrap().replace("10.0.0.", "10.88.0.");
        let text = examples.iter().fold(text, |text, (example, value)| text.replace(example, value));
        let mut steps = Vec::<Step>::new();
        let mut block = "";
        for line in text.lines().map(str::trim) {
            match (line.strip_prefix("```"), block) {
                (Some(language), _) => block = language,
                (None, "sh") => steps.last_mut().unwrap().commands.push(line.into()),
                (None, "text") => steps.last_mut().unwrap().output.push(line.into()),
                _ if line.starts_with(&format!("{}. ", steps.len() + 1)) => steps.push(Step::default()),
                _ => {}
            }
        }
        Self { steps, done: 0, token: String::new(), package: None }
    }

    /// Runs the next step, or the last one again on another machine.
    pub async fn step(&mut self, number: usize, machine: &Machine) {
        assert!([self.done, self.done + 1].contains(&number), "step {number} follows step {}", self.done);
        self.done = number;
        let Step { commands, output } = self.steps[number - 1].clone();
        until(&format!("step {number} prints {output:?}"), async || {
            let mut printed = String::new();
            for command in &commands {
                printed += &self.run(&command.replace("TOKEN", &self.token), machine).await;
                printed.push('\n');
            }
            let is_expected = output.iter().all(|expected| printed.lines().any(|line| matches(line, expected)));
            // A reader looks at a list again until it has settled.
            assert!(is_expected || commands[0].ends_with(" list"), "step {number} lacks {output:?}: {printed}");
            if let Some((_, token)) = printed.split_once("--token ") {
                self.token = token.trim().into();
            }
            is_expected
        })
        .await;
    }

    async fn run(&self, command: &str, machine: &Machine) -> String {
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["systemctl", "stop", "rudder"] => machine.stop().await,
            ["systemctl", "start", "rudder"] => machine.restart().await,
            ["systemctl", "enable", "--now", "rudder"] => machine.start("").await,
            ["apt", "install", "--allow-downgrades", _] => {
                clock::install(machine, self.package.as_ref().unwrap());
                machine.restart().await;
            }
            ["export", variable] => assert_eq!(variable, format!("KUBECONFIG={ADMIN_CONF}")),
            ["kubectl", "delete", "node", ref names @ ..] => {
                for name in names {
                    machine.client().with_retries().delete(&NODES, "", name, &DeleteOptions::default()).await.unwrap();
                }
            }
            ["rudder", "join", ..] => machine.start(command.trim_start_matches("rudder ")).await,
            // There is no terminal to answer on.
            ["rudder", "member", "recover"] => return machine.must(&format!("{command} --yes")),
            ["rudder", ..] => return machine.must(command),
            _ => panic!("a test machine cannot run {command:?}"),
        }
        String::new()
    }
}

impl Drop for Guide {
    fn drop(&mut self) {
        assert_eq!(self.done, self.steps.len(), "the scenario leaves out steps of its guide");
    }
}

fn matches(line: &str, expected: &str) -> bool {
    let squeeze = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let line = squeeze(line);
    expected.split('…').try_fold(&*line, |rest, part| Some(rest.split_once(&squeeze(part))?.1)).is_some()
}
