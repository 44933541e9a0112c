//! The command line of `xtask suites`.

use std::{
    env,
    num::NonZeroUsize,
    path::{self, Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};

pub const HELP: &str = "Usage: script/long-run outside-suites FOLDER [OPTION…] [SUITE…]

Runs the named suites in FOLDER, or all that it has. It needs root.

Options:
  --rudder FILE   the rudder to test
  --pintle FILE   the pintle to test; pintlectl must be in the same directory
  --run TEXT      runs only the tests whose name contains the text
  --jobs N        how many tests run at once [default: 2]
  --timeout N     the seconds after which a test is ended [default: 1200]
  --logs DIR      where the output of each test is kept [default: suites below the build directory]
  --resume        does not repeat the tests whose log is of the same programs and has the expected results
";

#[derive(Debug)]
pub struct Options {
    pub folder: PathBuf,
    /// The directory of the lists of expected results.
    pub lists: PathBuf,
    /// It has a directory for each suite that needs an adapter.
    pub adapters: PathBuf,
    pub logs: PathBuf,
    /// Empty for all that the folder has.
    pub suites: Vec<String>,
    pub rudder: Option<PathBuf>,
    pub pintle: Option<PathBuf>,
    pub filter: String,
    pub jobs: usize,
    pub timeout_seconds: u64,
    pub resumes: bool,
}

impl Options {
    /// Selects everything in `folder`. The current directory is the repository's root.
    pub fn new(folder: &Path) -> Result<Self> {
        let build_directory = env::var_os("CARGO_TARGET_DIR").map_or_else(|| "target".into(), PathBuf::from);
        Ok(Options {
            folder: existing(folder)?,
            lists: "xtask/expected".into(),
            adapters: path::absolute("xtask/adapters")?,
            logs: path::absolute(build_directory.join("suites"))?,
            suites: Vec::new(),
            rudder: None,
            pintle: None,
            filter: String::new(),
            jobs: 2,
            timeout_seconds: 1200,
            resumes: false,
        })
    }

    pub fn parse(arguments: &[String]) -> Result<Self> {
        let (folder, arguments) = arguments.split_first().context("name the folder of the suites; see --help")?;
        let mut options = Options::new(Path::new(folder))?;
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            let mut value = || arguments.next().with_context(|| format!("{argument} needs a value"));
            let needs_number = || format!("{argument} needs a positive number");
            match argument.as_str() {
                "--rudder" => options.rudder = Some(existing(Path::new(value()?))?),
                "--pintle" => options.pintle = Some(existing(Path::new(value()?))?),
                "--run" => options.filter.clone_from(value()?),
                "--jobs" => options.jobs = value()?.parse::<NonZeroUsize>().with_context(needs_number)?.get(),
                "--timeout" => options.timeout_seconds = value()?.parse().with_context(needs_number)?,
                "--logs" => options.logs = path::absolute(value()?)?,
                "--resume" => options.resumes = true,
                option if option.starts_with('-') => bail!("{option} is not an option; see --help"),
                suite => options.suites.push(suite.to_owned()),
            }
        }
        Ok(options)
    }
}

/// The absolute path, since the tests run in other directories.
fn existing(path: &Path) -> Result<PathBuf> {
    path.canonicalize().with_context(|| format!("cannot find {}", path.display()))
}
