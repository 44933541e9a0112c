//! Reads each `GROUP.VERSION.KIND.json` in a directory and the `.pb` beside it, and checks that each converts to the
//! other.
//!
//! Usage: `cargo run -p schema --example roundtrip DIRECTORY`. Upstream has such fixtures in
//! `staging/src/k8s.io/api/testdata/HEAD`. The fixtures of older releases also have `GROUP.VERSION.KIND.after_roundtrip.*`
//! where the result is expected to differ. Those with a field that the tables keep as `removed=` still differ.

use std::path::Path;
use std::time::{Duration, Instant};

use schema::codec::{Encoding, Strictness, decode, encode_json, encode_protobuf};
use schema::types::{TypeRef, builtin};

fn type_of(name: &str) -> Option<TypeRef> {
    let (package, kind) = name.rsplit_once('.')?;
    let (group, version) = package.rsplit_once('.')?;
    builtin(&format!("{group}/{version}.{kind}")).or_else(|| builtin(&format!("meta/v1.{kind}")))
}

/// Removes the whitespace between JSON tokens.
fn compacted(json: &[u8]) -> Vec<u8> {
    let mut is_text = false;
    let mut is_escaped = false;
    let is_kept = |byte: &u8| {
        if !is_text && byte.is_ascii_whitespace() {
            return false;
        }
        is_text ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        true
    };
    json.iter().copied().filter(is_kept).collect()
}

fn main() {
    let directory = std::env::args().nth(1).expect("usage: roundtrip DIRECTORY");
    let mut names: Vec<String> = std::fs::read_dir(&directory)
        .expect("the directory can be read")
        .filter_map(|entry| Some(entry.ok()?.file_name().to_str()?.strip_suffix(".json")?.to_owned()))
        .filter(|name| !name.ends_with(".after_roundtrip"))
        .collect();
    names.sort();
    let mut equal = 0;
    let mut bytes = 0;
    let mut spent = [Duration::ZERO; 4];
    for name in &names {
        let file = |ending: &str| std::fs::read(Path::new(&directory).join(format!("{name}.{ending}")));
        let json = file("json").expect("it is there");
        let protobuf = file("pb").expect("each JSON file has a .pb beside it");
        let expected_json = file("after_roundtrip.json").unwrap_or_else(|_| json.clone());
        let expected_protobuf = file("after_roundtrip.pb").unwrap_or_else(|_| protobuf.clone());
        // An old fixture may have fields that upstream has removed since.
        let strictness = if expected_json == json { Strictness::Strict } else { Strictness::Ignore };
        let Some(of) = type_of(name) else {
            println!("{name}: no type");
            continue;
        };
        let mut timed = |at: usize, work: &mut dyn FnMut()| {
            let start = Instant::now();
            work();
            spent[at] += start.elapsed();
        };
        let mut objects = Vec::new();
        for (at, (body, encoding)) in [(&json, Encoding::Json), (&protobuf, Encoding::Protobuf)].into_iter().enumerate()
        {
            timed(at, &mut || objects.push(decode(body, &of, encoding, strictness)));
        }
        let [Ok(from_json), Ok(from_protobuf)] = &objects[..] else {
            println!("{name}: {objects:?}");
            continue;
        };
        let compact = compacted(&expected_json);
        let mut as_json = Vec::new();
        let mut as_protobuf = Vec::new();
        timed(2, &mut || as_json = encode_json(&from_protobuf.object, &of));
        timed(3, &mut || as_protobuf = encode_protobuf(&from_json.object, &of));
        bytes += as_json.len();
        if from_json.object != from_protobuf.object {
            println!("{name}: protobuf reads as {}, JSON as {}", from_protobuf.object, from_json.object);
        } else if as_json != compact {
            println!("{name}: {} instead of {}", String::from_utf8_lossy(&as_json), String::from_utf8_lossy(&compact));
        } else if as_protobuf != expected_protobuf {
            println!("{name}: protobuf differs");
        } else {
            equal += 1;
        }
    }
    println!("{equal} of {} equal; {bytes} bytes of JSON", names.len());
    println!(
        "JSON read {:?}, protobuf read {:?}, JSON written {:?}, protobuf written {:?}",
        spent[0], spent[1], spent[2], spent[3]
    );
}
