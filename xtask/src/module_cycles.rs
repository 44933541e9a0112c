//! Keeps every crate in `kubernetes/` and `lib/` free of import cycles between its top-level modules. It reads the source as text.
//!
//! Tests may import anything. An item that `lib.rs` re-exports counts as its module's, and one that it defines as nobody's.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// Crates that the rule does not cover.
const WITH_CYCLES: [&str; 2] = ["jepsen-cluster", "trust"];

/// For each top-level module, those that it imports, each with a file that does.
type Imports = BTreeMap<String, BTreeMap<String, PathBuf>>;

fn source_files(path: &Path) -> Vec<PathBuf> {
    if path.file_stem().is_some_and(|name| name == "tests") {
        return Vec::new();
    }
    if path.is_dir() {
        return fs::read_dir(path).unwrap().flat_map(|entry| source_files(&entry.unwrap().path())).collect();
    }
    Vec::from_iter(path.extension().filter(|extension| *extension == "rs").map(|_| path.to_owned()))
}

/// The file without comments and tests.
fn code(path: &Path) -> String {
    let source = fs::read_to_string(path).unwrap();
    let lines = source.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
    lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

fn is_in_name(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

/// The first segment of each path that follows `prefix`.
fn names_after<'a>(prefix: &str, code: &'a str) -> Vec<&'a str> {
    let first_word = |text: &'a str| text.trim_start().split(|letter| !is_in_name(letter)).next().unwrap();
    let mut names = Vec::new();
    for rest in code.split(prefix).skip(1) {
        let mut depth = 0;
        names.push(first_word(rest));
        for (at, letter) in rest.char_indices() {
            depth += i32::from(letter == '{') - i32::from(letter == '}');
            match (depth, letter) {
                (..=0, _) => break,
                (1, '{' | ',') => names.push(first_word(&rest[at + 1..])),
                _ => {}
            }
        }
    }
    names
}

/// The module of each name that the crate's root imports from one.
fn reexports<'a>(root: &'a str, modules: &BTreeSet<&str>) -> BTreeMap<&'a str, &'a str> {
    let mut homes = BTreeMap::new();
    for statement in root.split("use ").skip(1).filter_map(|rest| rest.split(';').next()) {
        let statement = statement.trim_start_matches("crate::").trim_start_matches("self::");
        let mut depth = 0;
        let branches = statement.strip_prefix('{').unwrap_or(statement).split(|letter| {
            depth += i32::from(letter == '{') - i32::from(letter == '}');
            letter == ',' && depth == 0
        });
        for branch in branches {
            let mut words = branch.split(|letter| !is_in_name(letter)).filter(|word| !word.is_empty());
            if let Some(module) = words.next().filter(|word| modules.contains(word)) {
                homes.extend(words.map(|word| (word, module)));
            }
        }
    }
    homes
}

fn imports(src: &Path) -> Imports {
    let module_of = |file: &Path| -> Vec<String> {
        let path = file.strip_prefix(src).unwrap().with_extension("");
        path.iter().map(|name| name.to_str().unwrap().to_owned()).filter(|name| name != "mod").collect()
    };
    let files = source_files(src).into_iter().map(|file| (module_of(&file), file));
    let (roots, files): (Vec<_>, Vec<_>) = files.partition(|(module, _)| ["lib", "main", "bin"].contains(&&*module[0]));
    let modules: BTreeSet<&str> = files.iter().map(|(module, _)| module[0].as_str()).collect();
    let root = roots.iter().find(|(module, _)| module[0] == "lib").map(|(_, file)| code(file)).unwrap_or_default();
    let homes = reexports(&root, &modules);
    let mut imports = Imports::new();
    for (module, file) in &files {
        let code = code(file).replace(&"super::".repeat(module.len()), "crate::");
        for name in names_after("crate::", &code) {
            if let Some(target) = modules.get(name).or(homes.get(name)).filter(|target| **target != module[0]) {
                imports.entry(module[0].clone()).or_default().insert((*target).to_owned(), file.clone());
            }
        }
    }
    imports
}

/// The imports that lie on a cycle.
fn cyclic(imports: &Imports) -> Vec<String> {
    let reaches = |from: &String, to: &String| {
        let mut seen = BTreeSet::new();
        let mut pending = vec![from];
        while let Some(module) = pending.pop() {
            pending.extend(imports.get(module).into_iter().flat_map(BTreeMap::keys).filter(|next| seen.insert(*next)));
        }
        seen.contains(to)
    };
    let all = imports.iter().flat_map(|(from, targets)| targets.iter().map(move |(to, file)| (from, to, file)));
    let cyclic = all.filter(|(from, to, _)| reaches(to, from));
    cyclic.map(|(_, to, file)| format!("{} imports {to}", file.display())).collect()
}

#[test]
fn a_cycle_is_found_through_groups_relative_paths_and_reexports() {
    let src = tempfile::tempdir().unwrap();
    fs::create_dir(src.path().join("b")).unwrap();
    for (file, text) in [
        ("lib.rs", "pub use self::{a::{Other, Thing}, d::Leaf};"),
        ("a.rs", "use crate::{d::{x, y}, b};"),
        ("b/mod.rs", ""),
        ("b/inner.rs", "fn f() { super::super::c::g(1, d) }"),
        ("c.rs", "use crate::Thing;"),
        ("d.rs", "// crate::a\n#[cfg(test)]\nmod tests {\n    use crate::a;\n}"),
    ] {
        fs::write(src.path().join(file), text).unwrap();
    }
    let found = cyclic(&imports(src.path())).join(", ").replace(&format!("{}/", src.path().display()), "");
    assert_eq!(found, "a.rs imports b, b/inner.rs imports c, c.rs imports a");
}

#[test]
fn no_crate_of_rudder_has_a_cycle() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let crates = ["api", "components", "cluster", "data", "tools", "testing", "."]
        .map(|group| format!("kubernetes/{group}"))
        .into_iter()
        .chain(["lib".to_owned()])
        .flat_map(|path| fs::read_dir(root.join(path)).unwrap());
    let mut cycles = Vec::new();
    let mut modules = 0;
    for src in crates.filter_map(|entry| entry.unwrap().path().join("src").canonicalize().ok()) {
        if WITH_CYCLES.iter().any(|name| src.ends_with(format!("{name}/src"))) {
            continue;
        }
        let imports = imports(&src);
        modules += imports.len();
        cycles.extend(cyclic(&imports));
    }
    assert!(modules > 100, "the crates were not found");
    assert!(cycles.is_empty(), "{cycles:#?}");
}
