//! Interactive shells as the command. Their startup files run after `KUBECONFIG` is set, and can replace it.

use std::{env, ffi::OsString, fs, path::Path};

use anyhow::ensure;

pub struct Shell {
    name: &'static str,
    /// Relative to the home directory.
    startup_files: &'static [&'static str],
    /// The flag that skips them.
    skip: &'static str,
}

static SHELLS: [Shell; 3] = [
    Shell { name: "bash", startup_files: &[".bashrc"], skip: "--norc" },
    Shell { name: "zsh", startup_files: &[".zshenv", ".zshrc"], skip: "--no-rcs" },
    Shell { name: "fish", startup_files: &[".config/fish/config.fish"], skip: "--no-config" },
];

/// The shell, if the command is one with no argument but the flag that skips its startup files.
pub fn interactive(command: &[OsString]) -> Option<&'static Shell> {
    let (program, arguments) = command.split_first()?;
    let name = Path::new(program).file_name()?;
    SHELLS.iter().find(|shell| name == shell.name && arguments.iter().all(|argument| argument == shell.skip))
}

/// Refuses a shell in which kubectl would act on another cluster, possibly on the original of a copy.
pub fn check_startup_files(command: &[OsString]) -> anyhow::Result<()> {
    let (Some(Shell { name, startup_files, skip }), [_], Some(home)) = (interactive(command), command, env::home_dir())
    else {
        return Ok(());
    };
    for path in startup_files.iter().map(|file| home.join(file)) {
        // The shell does not run a file that cannot be read.
        let text = fs::read(&path).unwrap_or_default();
        ensure!(
            !String::from_utf8_lossy(&text).lines().any(sets_kubeconfig),
            "{} sets KUBECONFIG, so the shell would use another cluster. Run: rudder dev -- {name} {skip}",
            path.display()
        );
    }
    Ok(())
}

fn sets_kubeconfig(line: &str) -> bool {
    let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#') && *word != "alias");
    words.any(|word| word.split(['=', '+', ';']).next() == Some("KUBECONFIG"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_count_but_comments_aliases_and_uses_do_not() {
        for line in ["export KUBECONFIG=/a", "test -f a && KUBECONFIG+=:a", "set -x KUBECONFIG /a", "unset KUBECONFIG"]
        {
            assert!(sets_kubeconfig(line), "{line}");
        }
        for line in [" # export KUBECONFIG=/a", "alias a='export KUBECONFIG=/a'", "echo $KUBECONFIG", "KUBECONFIGS=a"] {
            assert!(!sets_kubeconfig(line), "{line}");
        }
    }
}
