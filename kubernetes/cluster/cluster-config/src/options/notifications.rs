//! The flags of notifications.

use std::{convert::Infallible, fmt, str::FromStr, time::Duration};

use anyhow::anyhow;
use clap::Args;
use http::Uri;

/// The keys whose values are credentials.
pub(crate) const URL_KEYS: [&str; 2] = ["notify-url", "notify-heartbeat-url"];

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct Options {
    /// A webhook of Slack, Mattermost or ntfy, which is told when a problem begins and ends. It is a credential, so put
    /// it into the configuration file.
    #[arg(long, env = "RUDDER_NOTIFY_URL", value_name = "URL", hide_env_values = true)]
    notify_url: Option<SecretUrl>,

    /// The URL of a dead man's switch, which is requested after each check while the cluster can send notifications.
    #[arg(long, env = "RUDDER_NOTIFY_HEARTBEAT_URL", value_name = "URL", hide_env_values = true)]
    notify_heartbeat_url: Option<SecretUrl>,

    /// The pause between two checks for notifications. A problem begins or ends when three in a row agree.
    #[arg(long, env = "RUDDER_NOTIFY_INTERVAL", value_name = "DURATION", default_value = "1m", value_parser = interval)]
    pub notify_interval: Duration,
}

impl Options {
    pub fn is_on(&self) -> bool {
        self.notify_url.is_some() || self.notify_heartbeat_url.is_some()
    }

    pub fn webhook(&self) -> anyhow::Result<Option<Uri>> {
        self.notify_url.as_ref().map(|url| url.parse(URL_KEYS[0])).transpose()
    }

    pub fn heartbeat(&self) -> anyhow::Result<Option<Uri>> {
        self.notify_heartbeat_url.as_ref().map(|url| url.parse(URL_KEYS[1])).transpose()
    }
}

/// It is checked after the flags are parsed, because clap would print a value that it refuses.
#[derive(Clone)]
struct SecretUrl(String);

impl SecretUrl {
    fn parse(&self, key: &str) -> anyhow::Result<Uri> {
        // The parser's error may quote a part of the text.
        http_client::parse_url(self.0.trim()).map_err(|_| anyhow!("--{key}: expected a valid https:// or http:// URL"))
    }
}

impl FromStr for SecretUrl {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Debug for SecretUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("***")
    }
}

fn interval(text: &str) -> Result<Duration, &'static str> {
    let is_valid = |time: &Duration| (1..=86_400).contains(&time.as_secs());
    super::parse_duration(text).ok().filter(is_valid).ok_or("between 1s and 1d, as in 30s or 5m")
}

#[cfg(test)]
mod tests {
    use crate::{options::ClusterOptions, parts};

    #[test]
    fn a_bad_url_is_refused_and_no_url_is_printed() {
        let flags = ["--notify-url=https://chat.test/hooks/hunter2", "--notify-heartbeat-url=hunter2:8080/ping"];
        let options = ClusterOptions::parse(flags).unwrap();
        assert_eq!(options.notifications.webhook().unwrap().unwrap().path(), "/hooks/hunter2");
        let error = format!("{:#}", parts::check_server(&options).unwrap_err());
        assert_eq!(error, "--notify-heartbeat-url: expected a valid https:// or http:// URL");
        assert!(!format!("{options:?}").contains("hunter2"));
    }

    #[test]
    fn nothing_is_sent_by_default() {
        assert!(!ClusterOptions::parse([]).unwrap().notifications.is_on());
        assert!(ClusterOptions::parse(["--notify-interval=0"]).is_err());
    }
}
