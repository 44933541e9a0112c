//! The form in which paths are compared. The path itself is forwarded unchanged, unless a filter rewrites it.

use std::borrow::Cow;

/// Drops the segments that are one plain dot, as in apt's requests to a flat repository. They lead nowhere else. The
/// other functions here expect the result.
pub fn without_single_dots(path: &str) -> Cow<'_, str> {
    if !path.contains("/.") {
        return path.into();
    }
    let segments = path.split('/').filter(|segment| *segment != ".").chain(path.ends_with("/.").then_some(""));
    Vec::from_iter(segments).join("/").into()
}

/// Decodes escapes and merges slashes, so that no spelling of a path gets past the rule for it.
///
/// A path with a dot segment is refused: servers resolve those in different ways, so it could leave the prefix that
/// routed it. Some take a backslash for a slash, and some cut a segment off at a semicolon.
pub fn canonical(path: &str) -> Result<Cow<'_, [u8]>, &'static str> {
    let bytes = path.as_bytes();
    if bytes.first() != Some(&b'/') {
        return Err("the path does not begin with a slash");
    }
    if !bytes.windows(2).any(|pair| matches!(pair, [b'/', b'/' | b'.'] | [_, b'%' | b'\\'])) {
        return Ok(Cow::Borrowed(bytes));
    }
    let is_escape = |rest: &[u8]| rest.get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    if !bytes.split(|byte| *byte == b'%').skip(1).all(is_escape) {
        return Err("the path has an invalid escape");
    }
    let mut decoded: Vec<u8> = percent_encoding::percent_decode(bytes).collect();
    if decoded.contains(&0) {
        return Err("the path has a NUL character");
    }
    let is_dots = |segment: &[u8]| matches!(segment, b"." | b".." | [b'.', b';', ..] | [b'.', b'.', b';', ..]);
    if decoded.split(|byte| matches!(byte, b'/' | b'\\')).any(is_dots) {
        return Err("the path has a '.' or '..' segment");
    }
    decoded.dedup_by(|next, previous| (*previous, *next) == (b'/', b'/'));
    Ok(Cow::Owned(decoded))
}

/// Returns the other paths that servers take this one for. Some drop what follows a semicolon in each segment, before
/// or after decoding, and some take a backslash for a slash. A pattern's dot does not match a line feed, so a rewrite
/// may end the path there, and a restricted pattern may miss it.
pub fn other_readings(path: &str, canonical: &[u8]) -> Vec<Vec<u8>> {
    if !canonical.iter().any(|byte| matches!(byte, b';' | b'\\' | b'\n')) {
        return Vec::new();
    }
    let cut = |path: &[u8]| {
        let names = path.split(|byte| *byte == b'/').filter_map(|segment| segment.split(|byte| *byte == b';').next());
        names.collect::<Vec<_>>().join(&b'/')
    };
    let replaced = |path: &[u8], old, new| Vec::from_iter(path.iter().map(|&it| if it == old { new } else { it }));
    let slashed = |path: &[u8]| replaced(path, b'\\', b'/');
    let early: Vec<u8> = percent_encoding::percent_decode(&cut(path.as_bytes())).collect();
    let late = cut(canonical);
    let mut all = vec![slashed(&early), slashed(&late), slashed(canonical), cut(&slashed(canonical)), early, late];
    for path in all.clone().iter().map(Vec::as_slice).chain([canonical]) {
        if let Some(end) = path.iter().position(|byte| *byte == b'\n') {
            all.extend([path[..end].to_vec(), replaced(path, b'\n', b'\r')]);
        }
    }
    all.iter_mut().for_each(|path| path.dedup_by(|next, previous| (*previous, *next) == (b'/', b'/')));
    all.retain(|path| path != canonical);
    all.sort();
    all.dedup();
    all
}

/// Returns what follows, in the client's spelling, a prefix of whole segments that has this length in the canonical
/// form. The slashes between the two are left out. Without any, the prefix is the whole path.
pub fn after_prefix(path: &str, length: usize) -> Option<&str> {
    fn skip_slashes(mut rest: &[u8]) -> &[u8] {
        while let [b'/', after @ ..] | [b'%', b'2', b'f' | b'F', after @ ..] = rest {
            rest = after;
        }
        rest
    }
    let mut rest = path.as_bytes();
    for _ in 0..length {
        rest = match (skip_slashes(rest), rest) {
            (after, _) if after.len() < rest.len() => after,
            (_, [b'%', _, _, after @ ..] | [_, after @ ..]) => after,
            (_, []) => break,
        };
    }
    path.get(path.len() - skip_slashes(rest).len()..).filter(|_| !rest.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_are_merged_and_ambiguous_paths_refused() {
        for (path, expected) in
            [("/", "/"), ("//a///b/", "/a/b/"), ("/%61%2Fb", "/a/b"), ("/.git/a..b", "/.git/a..b"), ("/%2525", "/%25")]
        {
            assert_eq!(canonical(path).unwrap(), expected.as_bytes());
        }
        for path in
            ["", "*", "/a/..", "/./a", "/a/%2e%2E/b", "/a%2f..%2fb", "/a\\..\\b", "/a/..;x/b", "/%", "/%0g", "/%00"]
        {
            assert!(canonical(path).is_err(), "{path}");
        }
    }

    #[test]
    fn the_rest_after_a_prefix_keeps_its_spelling() {
        for (path, rest) in
            [("/a/b", None), ("/a/b/", Some("")), ("//%61%2f/b%2F/c%2Fd//", Some("c%2Fd//")), ("/a/%62/é", Some("é"))]
        {
            assert_eq!(after_prefix(path, "/a/b".len()), rest, "{path}");
        }
    }
}
