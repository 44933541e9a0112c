//! Keeps the manual's links whole: those between Markdown files, and the pages that programs, scripts and comments name.
//!
//! It reads files as text and asks neither git nor the network, so it also runs in a source archive.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

const SUMMARY: &str = "docs/SUMMARY.md";
/// Its tests name pages that do not exist.
const THIS_FILE: &str = "xtask/src/links.rs";
/// Documents of other projects that comments cite.
const FOREIGN_PAGES: &[&str] = &["PROTOCOL-HTTP2.md"];

/// Every file by its path from the root, with its content if that is text.
struct Tree(BTreeMap<String, String>);

impl Tree {
    fn of_repository() -> Self {
        let mut tree = Self(BTreeMap::new());
        tree.add_directory(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), "");
        tree
    }

    fn add_directory(&mut self, directory: &Path, prefix: &str) {
        for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let name = entry.file_name().to_string_lossy().into_owned();
            let kind = entry.file_type().unwrap();
            // Cargo marks its build directories with CACHEDIR.TAG, whatever they are called.
            let is_generated = (prefix.is_empty() && name == "target")
                || name.ends_with(".pintle")
                || entry.path().join("CACHEDIR.TAG").exists();
            if is_generated || name == "node_modules" || (name.starts_with('.') && name != ".github" && name != ".ci") {
                continue;
            }
            if kind.is_dir() {
                self.add_directory(&entry.path(), &format!("{prefix}{name}/"));
            } else if kind.is_file() {
                self.0.insert(format!("{prefix}{name}"), fs::read_to_string(entry.path()).unwrap_or_default());
            }
        }
    }

    fn pages(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter(|(path, _)| path.ends_with(".md")).map(|(path, text)| (path.as_str(), text.as_str()))
    }

    /// The anchors of each page.
    fn anchors(&self) -> BTreeMap<&str, BTreeSet<String>> {
        self.pages().map(|(path, text)| (path, anchors(text))).collect()
    }

    fn broken_links(&self) -> Vec<String> {
        let anchors = self.anchors();
        let mut problems = Vec::new();
        for (page, text) in self.pages() {
            for (line, link) in links(text) {
                let (path, anchor) = link.split_once('#').unwrap_or((&link, ""));
                let problem = match resolve(page, path).filter(|target| self.0.contains_key(target)) {
                    None => "is no file of the repository (the site cannot show a directory)",
                    Some(_) if anchor.is_empty() => continue,
                    Some(target) if anchors.get(target.as_str()).is_some_and(|all| all.contains(anchor)) => continue,
                    Some(_) => "names no heading of that page",
                };
                problems.push(format!("{page}:{line}: {link} {problem}"));
            }
        }
        problems
    }

    /// A mention may leave out the first directories, as messages do for pages that are installed side by side.
    fn broken_mentions(&self) -> Vec<String> {
        let anchors = self.anchors();
        let mut problems = Vec::new();
        for (file, text) in self.0.iter().filter(|(file, _)| *file != THIS_FILE) {
            for mention in mentions(text) {
                // In a page, any other path is a link, which is checked more strictly, or the text of one.
                if file.ends_with(".md") && !mention.path.starts_with("docs/") {
                    continue;
                }
                let suffix = format!("/{}", mention.path);
                let mut pages = anchors.iter().filter(|(page, _)| **page == mention.path || page.ends_with(&suffix));
                if !pages.any(|(_, all)| mention.anchor.is_empty() || all.contains(&mention.anchor)) {
                    let Mention { path, anchor, offset } = mention;
                    let line = text[..offset].matches('\n').count() + 1;
                    let separator = if anchor.is_empty() { "" } else { "#" };
                    problems.push(format!("{file}:{line}: there is no {path}{separator}{anchor}"));
                }
            }
        }
        problems
    }

    fn unlisted_pages(&self) -> Vec<String> {
        let listed = BTreeSet::from_iter(links(&self.0[SUMMARY]).iter().filter_map(|(_, link)| resolve(SUMMARY, link)));
        let unlisted = self.pages().filter(|(page, _)| *page != SUMMARY && !listed.contains(*page));
        unlisted.map(|(page, _)| format!("{page} is not in {SUMMARY}, so the site lacks it")).collect()
    }
}

/// The lines outside fenced code, with their numbers.
fn prose(page: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_code = false;
    (1..).zip(page.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// The targets of links, images and link definitions, except URLs, with the numbers of their lines.
fn links(page: &str) -> Vec<(usize, String)> {
    let mut links = Vec::new();
    for (number, line) in prose(page) {
        let outside_code: String = line.split('`').step_by(2).collect();
        let inline = outside_code.split("](").skip(1);
        let defined = outside_code.strip_prefix('[').and_then(|rest| rest.split_once("]: "));
        let defined = defined.filter(|(label, _)| !label.starts_with('^') && !label.contains(']'));
        for rest in inline.chain(defined.map(|(_, target)| target)) {
            let target = rest.split([')', ' ']).next().unwrap_or_default();
            if !target.contains(':') {
                links.push((number, target.to_owned()));
            }
        }
    }
    links
}

/// The anchor that mdBook and repository viewers give a heading.
fn slug(heading: &str) -> String {
    let kept = heading.trim().chars().filter(|letter| letter.is_alphanumeric() || matches!(letter, ' ' | '-' | '_'));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose(page) {
        if let Some(heading) = line.strip_prefix('#').and_then(|rest| rest.trim_start_matches('#').strip_prefix(' ')) {
            let first = slug(heading);
            let mut anchor = first.clone();
            let mut repeats = 0;
            while !anchors.insert(anchor) {
                repeats += 1;
                anchor = format!("{first}-{repeats}");
            }
        }
    }
    anchors
}

/// The path from the root that a link in `page` leads to, unless it is absolute or leaves the repository.
fn resolve(page: &str, link: &str) -> Option<String> {
    if link.is_empty() {
        return Some(page.to_owned());
    }
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        match part {
            "" => return None,
            "." => {}
            ".." => parts.truncate(parts.len().checked_sub(1)?),
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// A page that a text names outside a link: `page.md`, `page.md#anchor` or `"Heading" in page.md`.
struct Mention {
    path: String,
    anchor: String,
    offset: usize,
}

fn mentions(text: &str) -> Vec<Mention> {
    let is_in_name = |letter: char| letter.is_alphanumeric() || matches!(letter, '-' | '_');
    let mut mentions = Vec::new();
    for (offset, extension) in text.match_indices(".md") {
        let before = text[..offset].trim_end_matches(|letter| is_in_name(letter) || matches!(letter, '/' | '.'));
        let (path, after) = text[before.len()..].split_at(offset + extension.len() - before.len());
        let is_url = path.starts_with("//") && !before.ends_with("file:");
        let is_computed = before.ends_with(['$', '*', '}']) || path == extension;
        if is_url || is_computed || after.starts_with(is_in_name) || FOREIGN_PAGES.contains(&path) {
            continue;
        }
        // The packages install docs/PRODUCT there, and the release notes beside it.
        let path = match path.split_once("/usr/share/doc/") {
            Some((_, installed)) if installed.ends_with("/CHANGELOG.md") => "CHANGELOG.md".to_owned(),
            Some((_, installed)) => format!("docs/{installed}"),
            None => path.trim_start_matches(['.', '/']).to_owned(),
        };
        let heading = before.strip_suffix("\" in ").and_then(|quoted| quoted.rsplit('"').next());
        let anchor = after.strip_prefix('#').and_then(|rest| rest.split(|letter| !is_in_name(letter)).next());
        mentions.push(Mention { path, anchor: slug(anchor.or(heading).unwrap_or_default()), offset });
    }
    mentions
}

#[track_caller]
fn assert_none(problems: &[String]) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    assert_none(&Tree::of_repository().broken_links());
}

#[test]
fn every_page_that_the_code_names_exists() {
    assert_none(&Tree::of_repository().broken_mentions());
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    assert_none(&Tree::of_repository().unlisted_pages());
}

fn tree_with(path: &str, text: &str) -> Tree {
    let guide = "# A guide\n## The `rudder` user's keys\n## Check\n## Check\n```sh\n# comment\n```\n";
    let files =
        [(SUMMARY, "- [A guide](rudder/guide.md)"), ("docs/rudder/guide.md", guide), ("LICENSE", ""), (path, text)];
    Tree(files.into_iter().map(|(path, text)| (path.to_owned(), text.to_owned())).collect())
}

#[test]
fn broken_links_are_told_from_sound_ones() {
    let problems = |text| tree_with("docs/page.md", text).broken_links().len();
    for sound in [
        "[a](rudder/guide.md#the-rudder-users-keys), [`b`](./rudder/guide.md#check-1 \"title\")",
        "# Top\n[a](#top), [b](../LICENSE), [c](https://example.org/gone.md)",
        "`[a](gone.md)`\n```\n[b](gone.md)\n```",
    ] {
        assert_eq!(problems(sound), 0, "{sound}");
    }
    for broken in [
        "[a](guide.md)",
        "![a](gone.png)",
        "[a]: gone.md",
        "[a](rudder)",
        "[a](/LICENSE)",
        "[a](../../LICENSE)",
        "[a](#gone)",
        "[a](rudder/guide.md#comment)",
        "[a](rudder/guide.md#check-2)",
    ] {
        assert_eq!(problems(broken), 1, "{broken}");
    }
}

#[test]
fn broken_mentions_are_told_from_sound_ones() {
    let problems = |text| tree_with("src/main.rs", text).broken_mentions().len();
    for sound in [
        "See docs/rudder/guide.md#check, guide.md and ../../docs/rudder/guide.md.",
        r#"See \"A guide\" in guide.md or file:///usr/share/doc/rudder/guide.md"#,
        "https://example.org/gone.md docs/*.md $out/report.md gone.md5",
    ] {
        assert_eq!(problems(sound), 0, "{sound}");
    }
    for broken in [
        "See gone.md.",
        "docs/guide.md",
        "docs/rudder/guide.md#gone",
        r#"See \"Gone\" in guide.md"#,
        "file:///usr/share/doc/pintle/guide.md",
    ] {
        assert_eq!(problems(broken), 1, "{broken}");
    }
}

#[test]
fn an_unlisted_page_is_found() {
    assert_eq!(tree_with("docs/page.md", "").unlisted_pages().len(), 1);
}
