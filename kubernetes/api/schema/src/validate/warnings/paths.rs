//! Warnings about overlapping file paths in a volume.

use std::fmt;

use super::Warnings;
use crate::validate::at::At;

#[derive(Clone, PartialEq, Eq)]
struct File {
    path: String,
    source: String,
}

impl fmt::Display for File {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?}", self.path)?;
        if self.source.is_empty() { Ok(()) } else { write!(out, " ({})", self.source) }
    }
}

fn files(items: At<'_>, source: &str) -> Vec<File> {
    items.items().map(|item| file(item.at("path"), source)).collect()
}

fn file(path: At<'_>, source: &str) -> File {
    File { path: path.text().trim_end_matches('/').to_owned(), source: source.to_owned() }
}

/// Finds the pairs of paths that are equal or of which one contains the other.
fn collisions(files: Vec<File>) -> Vec<String> {
    let named = files.iter().enumerate().filter(|(_, file)| !file.path.is_empty());
    let mut sorted: Vec<(String, usize)> = named.map(|(at, file)| (format!("{}/", file.path), at)).collect();
    // In this order, the paths inside a directory follow it directly.
    sorted.sort_unstable();
    let pairs = sorted.iter().enumerate().flat_map(|(position, (outer, a))| {
        let inside = sorted[position + 1..].iter().take_while(move |(inner, _)| inner.starts_with(outer));
        inside.map(move |(_, b)| (*a.max(b), *a.min(b)))
    });
    let mut pairs: Vec<(usize, usize)> = pairs.take(super::WARNINGS_MAX).collect();
    pairs.sort_unstable();
    pairs.into_iter().map(|(later, earlier)| format!("{} with {}", files[later], files[earlier])).collect()
}

pub fn overlapping(warnings: &mut Warnings, volumes: At<'_>) {
    for volume in volumes.items() {
        if warnings.is_full() {
            return;
        }
        let name = volume.at("name").text();
        let map = volume.at("configMap");
        let secret = volume.at("secret");
        let plain = [
            (map, format!("ConfigMap {:?}", map.at("name").text())),
            (secret, format!("Secret {:?}", secret.at("secretName").text())),
            (volume.at("downwardAPI"), "DownwardAPI".to_owned()),
        ];
        for (source, kind) in plain {
            for found in collisions(files(source.at("items"), "")) {
                warnings.push(format!("volume {name:?} ({kind}): overlapping paths: {found}"));
            }
        }
        let mut all = Vec::new();
        for source in volume.at("projected").at("sources").items() {
            if source.is_empty() {
                warnings.push(format!("volume {name:?} (Projected) has no sources provided"));
            }
            all.extend(projected(source));
        }
        for found in collisions(all) {
            warnings.push(format!("volume {name:?} (Projected): overlapping paths: {found}"));
        }
    }
}

fn projected(source: At<'_>) -> Vec<File> {
    for (kind, title) in [("configMap", "ConfigMap"), ("secret", "Secret")] {
        let at = source.at(kind);
        if at.is_set() {
            return files(at.at("items"), &format!("{title} {:?}", at.at("name").text()));
        }
    }
    let bundle = source.at("clusterTrustBundle");
    let certificate = source.at("podCertificate");
    if source.at("serviceAccountToken").is_set() {
        vec![file(source.at("serviceAccountToken").at("path"), "ServiceAccountToken")]
    } else if bundle.is_set() {
        let name = if bundle.at("name").is_set() { bundle.at("name") } else { bundle.at("signerName") };
        vec![file(bundle.at("path"), &format!("ClusterTrustBundle {:?}", name.text()))]
    } else if certificate.is_set() {
        vec![
            file(certificate.at("certificateChainPath"), "PodCertificate chain"),
            file(certificate.at("keyPath"), "PodCertificate key"),
            file(certificate.at("credentialBundlePath"), "PodCertificate credential bundle"),
        ]
    } else {
        files(source.at("downwardAPI").at("items"), "DownwardAPI")
    }
}
