//! Settings that are read from [`Options::document`]. Programs build `Options` by literal, so it takes no new fields.

use std::{path::PathBuf, time::Duration};

use flags::duration;
use http::{HeaderMap, HeaderName, HeaderValue};
use schema::{Object, ObjectExt};
use url::Url;

use super::{BadOption, Options};

/// Where static pods are fetched from.
pub struct ManifestUrl {
    pub url: Url,
    pub headers: HeaderMap,
    pub period: Duration,
}

impl Options {
    pub(crate) fn system_log_handler(&self) -> bool {
        self.document.flag("/enableSystemLogHandler")
    }

    pub(crate) fn system_log_query(&self) -> bool {
        self.document.flag("/enableSystemLogQuery")
    }

    /// How long an image may stay unused before it is removed, however much space is free.
    pub(crate) fn image_max_age(&self) -> Option<Duration> {
        image_max_age(&self.document)
    }

    pub(crate) fn volume_plugin_dir(&self) -> PathBuf {
        match self.document.text("/volumePluginDir") {
            "" => Self::default().document.text("/volumePluginDir").into(),
            directory => directory.into(),
        }
    }

    pub(crate) fn manifest_url(&self) -> Option<ManifestUrl> {
        manifest_url(&self.document).ok().flatten()
    }
}

pub fn validate(document: &Object) -> Result<(), BadOption> {
    if image_max_age(document).is_some_and(|age| Some(age) <= duration(document.text("/imageMinimumGCAge"))) {
        return Err(BadOption::Value("imageMaximumGCAge must be greater than imageMinimumGCAge".into()));
    }
    manifest_url(document).map(drop)
}

fn image_max_age(document: &Object) -> Option<Duration> {
    duration(document.text("/imageMaximumGCAge")).filter(|age| !age.is_zero())
}

/// The errors repeat neither the URL nor a header, which may hold credentials.
fn manifest_url(document: &Object) -> Result<Option<ManifestUrl>, BadOption> {
    let text = document.text("/staticPodURL");
    if text.is_empty() {
        return Ok(None);
    }
    let bad = |why: &str| BadOption::Value(why.into());
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let period = duration(document.text("/httpCheckFrequency")).filter(|period| !period.is_zero());
    Ok(Some(ManifestUrl {
        url: url.ok_or_else(|| bad("staticPodURL (--manifest-url) is not an http:// or https:// URL"))?,
        headers: headers(&document["staticPodURLHeader"]).ok_or_else(|| {
            bad("staticPodURLHeader must map header names to lists of values; --manifest-url-header takes name:value")
        })?,
        period: period.ok_or_else(|| bad("httpCheckFrequency must be greater than 0"))?,
    }))
}

/// A file has a map of lists, and the flag `name:value,name:value`.
fn headers(given: &Object) -> Option<HeaderMap> {
    let mut pairs = Vec::new();
    match given {
        Object::Null => {}
        Object::String(text) => {
            for pair in text.split(',').filter(|pair| !pair.is_empty()) {
                pairs.push(pair.split_once(':')?);
            }
        }
        _ => {
            for (name, values) in given.as_object()? {
                for value in values.as_array()? {
                    pairs.push((name.as_str(), value.as_str()?));
                }
            }
        }
    }
    let parse = |(name, value): (&str, &str)| {
        Some((name.trim().parse::<HeaderName>().ok()?, value.trim().parse::<HeaderValue>().ok()?))
    };
    pairs.into_iter().map(parse).collect()
}
