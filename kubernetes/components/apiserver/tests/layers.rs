//! Imports between the top-level modules point down the table in `src/lib.rs`, so they form no cycle. And the
//! field names in the source of validation, strategies and admission exist.

use std::{
    fs,
    path::{Path, PathBuf},
};

use regex::Regex;
use schema::{Shape, Type};

fn source_files(path: &Path) -> Vec<PathBuf> {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().flat_map(|entry| source_files(&entry.unwrap().path())).collect();
    }
    path.extension().filter(|extension| *extension == "rs").map(|_| path.to_owned()).into_iter().collect()
}

/// The first segment of each path that starts with `crate::`, outside comments.
fn imported(source: &str) -> Vec<String> {
    let code: Vec<&str> = source.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let mut names = Vec::new();
    for rest in code.concat().split("crate::").skip(1) {
        let first_word = |text: &str| text.trim().chars().take_while(|&c| c.is_alphanumeric() || c == '_').collect();
        let mut depth = 0;
        names.push(first_word(rest));
        for (at, character) in rest.char_indices() {
            depth += i32::from(character == '{') - i32::from(character == '}');
            match (depth, character) {
                (0, _) => break,
                (1, '{' | ',') => names.push(first_word(&rest[at + 1..])),
                _ => {}
            }
        }
    }
    names.retain(|name: &String| !name.is_empty());
    names
}

#[test]
fn grouped_and_inline_paths_are_found() {
    let source = "// crate::no\nuse crate::{a::{x, y}, b};\nfn f() { crate::c::g(1, z) }";
    assert_eq!(imported(source), ["a", "b", "c"]);
}

#[test]
fn modules_import_only_from_lower_layers() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let map = fs::read_to_string(root.join("lib.rs")).unwrap();
    let row = Regex::new(r"//! \| `(\w+)`").unwrap();
    let layers: Vec<&str> = row.captures_iter(&map).map(|row| row.get(1).unwrap().as_str()).collect();
    let mut violations = Vec::new();
    for file in source_files(&root).into_iter().filter(|file| *file != root.join("lib.rs")) {
        let top = Path::new(file.strip_prefix(&root).unwrap().iter().next().unwrap()).file_stem().unwrap();
        let layer = layers.iter().position(|name| top == *name).unwrap_or_else(|| panic!("lib.rs omits {top:?}"));
        // A re-export of `lib.rs` is no layer, so it counts too: it would hide where the item comes from.
        let names = imported(&fs::read_to_string(&file).unwrap());
        let upward = names.iter().filter(|name| !layers[layer..].contains(&name.as_str()));
        violations.extend(upward.map(|name| format!("{} imports crate::{name}", file.display())));
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// Whether a type has this chain of fields. A list on the way may have its index or not.
fn has_path(of: &Type, path: &[&str]) -> bool {
    fn below(shape: &Shape, path: &[&str]) -> bool {
        match (shape, path) {
            (_, []) | (Shape::Any, _) => true,
            (Shape::List(list), [index, rest @ ..]) => {
                below(&list.items, if index.parse::<usize>().is_ok() { rest } else { path })
            }
            (Shape::Map(map), [_, rest @ ..]) => below(&map.values, rest),
            (Shape::Struct(of), _) => has_path(of, path),
            _ => false,
        }
    }
    of.field(path[0]).is_some_and(|field| below(&field.shape, &path[1..]))
}

/// A misspelt name reads as an absent field, which turns a check off. This also covers lines that no test reaches.
#[test]
fn looked_up_fields_are_in_the_type_table() {
    let lookups = [
        r#""((?:/[a-zA-Z]\w*)+)""#,
        r#"[\w)\]]\["(\w+)"\]"#,
        r#"\.(?:get|get_mut|at|texts_of)\("(\w+)"\)"#,
        r#"\b(?:put|copy|remove|at)\([^"()]*, "(\w+(?:\.\w+)*)""#,
    ];
    let lookups = lookups.map(|pattern| Regex::new(pattern).unwrap());
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let directories =
        ["src/admission", "src/authorization/node", "src/registry/strategies", "../../api/schema/src/validate"];
    let mut unknown = Vec::new();
    let mut count = 0;
    for file in directories.iter().flat_map(|directory| source_files(&root.join(directory))) {
        let name = file.strip_prefix(root).unwrap().to_str().unwrap();
        // The image policy plugin reads a configuration file.
        if name.ends_with("tests.rs") || name.ends_with("optional/images.rs") {
            continue;
        }
        let source = fs::read_to_string(&file).unwrap();
        let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for found in lookups.iter().flat_map(|lookup| lookup.captures_iter(code)) {
            let path: Vec<&str> = found[1].trim_start_matches('/').split(['/', '.']).collect();
            count += 1;
            if !schema::types().iter().any(|of| has_path(of, &path)) {
                unknown.push(format!("{name}: {}", &found[1]));
            }
        }
    }
    assert!(count > 1000 && unknown.is_empty(), "{unknown:#?}");
}
