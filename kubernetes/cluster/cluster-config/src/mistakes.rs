//! Reports the errors of independent checks together, so that a file is corrected in one pass.

use std::fmt;

/// Two or more errors, which are printed on a line each.
#[derive(Debug, thiserror::Error)]
pub struct Mistakes(Vec<anyhow::Error>);

impl Mistakes {
    /// Fails if there is any error.
    pub fn check(errors: impl IntoIterator<Item = anyhow::Error>) -> anyhow::Result<()> {
        let mut all: Vec<anyhow::Error> = Vec::new();
        for error in errors.into_iter().flat_map(Self::split) {
            // Several parts read the same setting.
            if all.iter().all(|known| format!("{known:#}") != format!("{error:#}")) {
                all.push(error);
            }
        }
        if all.len() > 1 { Err(Self(all).into()) } else { all.pop().map_or(Ok(()), Err) }
    }

    /// An error with a context stays whole, since `downcast` would drop that context.
    fn split(error: anyhow::Error) -> Vec<anyhow::Error> {
        if error.chain().count() > 1 {
            return vec![error];
        }
        error.downcast::<Self>().map_or_else(|error| vec![error], |several| several.0)
    }

    pub fn lines(&self, describe: impl Fn(&anyhow::Error) -> String) -> String {
        self.0.iter().map(describe).collect::<Vec<_>>().join("\nrudder: ")
    }
}

impl fmt::Display for Mistakes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.lines(|error| format!("{error:#}")))
    }
}
