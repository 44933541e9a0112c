//! Bearer tokens.

use std::{path::PathBuf, sync::Arc, time::Duration};

use http::HeaderValue;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Error;

const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub enum Token {
    Fixed(String),
    /// Read again each minute, as its issuer renews it. While the file cannot be read, the last token is used.
    File(Arc<TokenFile>),
}

pub struct TokenFile {
    path: PathBuf,
    last: Mutex<Last>,
}

struct Last {
    token: Option<String>,
    read_at: Option<Instant>,
}

impl Token {
    pub fn file(path: PathBuf) -> Self {
        Self::file_or(path, None)
    }

    /// `fallback` is used until the file can be read.
    pub(crate) fn file_or(path: PathBuf, fallback: Option<String>) -> Self {
        Self::File(Arc::new(TokenFile { path, last: Mutex::new(Last { token: fallback, read_at: None }) }))
    }

    pub fn text(&self) -> Result<String, Error> {
        let file = match self {
            Self::Fixed(token) => return Ok(token.clone()),
            Self::File(file) => file,
        };
        let mut last = file.last.lock();
        let mut failure = None;
        if last.read_at.is_none_or(|at| at.elapsed() >= RELOAD_INTERVAL) {
            match host::text::read(&file.path) {
                Ok(text) if text.trim().is_empty() => {}
                Ok(text) => *last = Last { token: Some(text.trim().to_owned()), read_at: Some(Instant::now()) },
                Err(error) => failure = Some(error.to_string()),
            }
        }
        let failure = failure.as_deref().unwrap_or("the file is empty");
        last.token.clone().ok_or_else(|| Error::Config(format!("token file {}: {failure}", file.path.display())))
    }

    /// The value of `Authorization`.
    pub fn header(&self) -> Result<HeaderValue, Error> {
        let mut value = HeaderValue::try_from(format!("Bearer {}", self.text()?))
            .map_err(|_| Error::Config("the token contains a line break or a control character".into()))?;
        value.set_sensitive(true);
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_file_is_read_again_and_may_be_missing_for_a_while() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        let token = Token::file(path.clone());
        assert!(token.text().unwrap_err().to_string().contains("token: No such file"));
        std::fs::write(&path, "first\r\n").unwrap();
        assert_eq!(token.text().unwrap(), "first");
        std::fs::write(&path, "").unwrap();
        tokio::time::advance(RELOAD_INTERVAL).await;
        assert_eq!(token.text().unwrap(), "first");
        std::fs::write(&path, "second").unwrap();
        assert_eq!(token.text().unwrap(), "second");
    }
}
