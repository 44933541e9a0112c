//! Proposes a valid name for a misspelt one. A name that is merely the nearest would be wrong advice.

/// The valid name that differs from `typed` only by typos: one edit, or two from eight letters on. Letter case, dashes,
/// underscores and upstream's prefix `kube` do not count.
pub fn closest<'a>(typed: &str, valid: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let typed = letters(typed);
    let edits_max = (typed.len() / 4).clamp(1, 2);
    let edits = valid.into_iter().map(|name| (strsim::damerau_levenshtein(&typed, &letters(name)), name));
    // Any single letter is one edit away from any other.
    edits.filter(|(edits, _)| *edits <= edits_max && *edits < typed.len()).min().map(|(_, name)| name)
}

fn letters(name: &str) -> String {
    let name = name.to_ascii_lowercase().replace('_', "-");
    let name = name.trim_start_matches('-');
    name.strip_prefix("kube-").unwrap_or(name).replace('-', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: [&str; 7] = ["apiserver-arg", "cluster-cidr", "data-dir", "kubelet", "metrics", "port", "v"];

    #[test]
    fn every_single_typo_leads_back_to_its_name() {
        for name in VALID.into_iter().filter(|name| name.len() > 1) {
            for at in 0..name.len() {
                let (before, after) = name.split_at(at);
                let mut swapped = name.as_bytes().to_vec();
                swapped.swap(at, at.saturating_sub(1));
                let typos = [
                    format!("{before}{}", &after[1..]),
                    format!("{before}x{after}"),
                    format!("{before}x{}", &after[1..]),
                    String::from_utf8(swapped).unwrap(),
                ];
                typos.iter().for_each(|typo| assert_eq!(closest(typo, VALID), Some(name), "{typo}"));
            }
        }
    }

    #[test]
    fn other_words_get_no_proposal() {
        for word in ["kubectl", "cluster-init", "cluster-dns", "servicelb", "metrics-server", "x", ""] {
            assert_eq!(closest(word, VALID), None, "{word}");
        }
    }
}
