//! Runs `table-generator upgrade` on a small source tree, from one release to the next.

use std::{collections::BTreeMap, fs, process::Command};

use tempfile::TempDir;

const API: &str = "source/staging/src/k8s.io";
const TABLES: &str = "kubernetes/api/schema/tables";
const GATES: &str = "source/test/compatibility_lifecycle/reference/versioned_feature_list.yaml";
const ROLES: &str = "source/plugin/pkg/auth/authorizer/rbac/bootstrappolicy/testdata/cluster-roles.yaml";
const SPECS: &str = "source/test/conformance/testdata/conformance.yaml";
const VALIDATION: &str = "source/pkg/apis/toys/validation/validation.go";
const OTHER_PACKAGES: [&str; 8] = [
    "apiextensions-apiserver/pkg/apis/apiextensions/v1",
    "apimachinery/pkg/api/resource",
    "apimachinery/pkg/runtime",
    "apimachinery/pkg/types",
    "apimachinery/pkg/util/intstr",
    "apimachinery/pkg/version",
    "apiserver/pkg/apis/audit/v1",
    "kube-aggregator/pkg/apis/apiregistration/v1",
];

const NAME: &str = "\tName string `json:\"name\" protobuf:\"bytes,2,opt\"`\n";
const SIZE: &str = "\tSize int32 `json:\"size\" protobuf:\"varint,3,opt\"`\n";
const COLOR: &str = "\tColor Color `json:\"color,omitempty\" protobuf:\"bytes,4,opt\"`\n";
const WHEELS: &str = "\t// +featureGate=Wheels\n\t// +k8s:beta(since: \"1.51\")=+k8s:minimum=1\n\
                      \tWheels *int32 `json:\"wheels,omitempty\" protobuf:\"varint,5,opt\"`\n";

/// A repository's root, with the source in `source/`.
struct Root(TempDir);

impl Root {
    /// The tables and the source of 1.50, with the kind Toy in `v1beta1` and Box in `v1`.
    fn new() -> Self {
        let root = Self(tempfile::tempdir().unwrap());
        for package in OTHER_PACKAGES {
            root.write(&format!("{API}/{package}/doc.go"), "");
        }
        let meta = "type TypeMeta struct {\n\tKind string `json:\"kind,omitempty\"`\n}\n";
        root.write(&format!("{API}/apimachinery/pkg/apis/meta/v1/types.go"), meta);
        root.kind("v1beta1", "Toy", &[NAME, SIZE]);
        root.kind("v1", "Box", &[NAME, SIZE, COLOR]);
        root.colors(&["Red"]);
        root.gates(&[("Paint", false, false), ("Glue", true, false), ("Lids", true, true)]);
        root.write(ROLES, "items:\n- {metadata: {name: view}, rules: [a]}\n- {metadata: {name: edit}}\n");
        root.write(SPECS, "- codename: toys should roll\n");
        root.write(
            VALIDATION,
            "package validation\n\nfunc ValidateToy() {\n\ta()\n}\n\nfunc ValidateBox() {\n\tb()\n}\n",
        );

        let header = include_str!("../../../kubernetes/api/schema/tables/resources.tsv").lines().next().unwrap();
        let resources = format!("{header}\n{}{}", row("v1", "Box", "v1", "default"), toy_row("v1beta1"));
        for (name, text) in [
            ("version", "v1.50.0\n"),
            ("types.txt", ""),
            ("resources.tsv", &resources),
            ("defaults.tsv", ""),
            ("gates.tsv", "name\tstage\tdefault\tlocked\tsince\tsupport\n"),
            ("gated-fields.tsv", "type\tfield\tgates\n"),
            ("upstream.txt", ""),
        ] {
            root.write(&format!("{TABLES}/{name}"), text);
        }
        root.upgrade("v1.50.1").unwrap();
        root
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn remove(&self, directory: &str) {
        fs::remove_dir_all(self.0.path().join(directory)).unwrap();
    }

    fn kind(&self, version: &str, kind: &str, fields: &[&str]) {
        let code = format!(
            "import metav1 \"k8s.io/apimachinery/pkg/apis/meta/v1\"\nconst GroupName = \"toys\"\n\
             // +genclient\ntype {kind} struct {{\n\tmetav1.TypeMeta `json:\"\"`\n{}}}\n\
             func (in {kind}) OpenAPIModelName() string {{\n",
            fields.concat()
        );
        self.write(&format!("{API}/api/toys/{version}/{kind}.go"), &code);
    }

    fn colors(&self, colors: &[&str]) {
        let constants: Vec<String> =
            colors.iter().map(|color| format!("const {color} Color = \"{color}\"\n")).collect();
        let code = format!("// +enum\ntype Color string\n{}", constants.concat());
        self.write(&format!("{API}/api/toys/v1/color.go"), &code);
    }

    /// Each gate has a name, a default and whether it is locked.
    fn gates(&self, gates: &[(&str, bool, bool)]) {
        let entry = |(name, default, locked): &(&str, bool, bool)| {
            format!(
                "- name: {name}\n  versionedSpecs:\n  \
                 - {{default: {default}, lockToDefault: {locked}, preRelease: Beta, version: \"1.50\"}}\n  \
                 - {{default: true, lockToDefault: true, preRelease: GA, version: \"1.60\"}}\n"
            )
        };
        self.write(GATES, &gates.iter().map(entry).collect::<String>());
    }

    /// The report, or the error.
    fn upgrade(&self, version: &str) -> Result<String, String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_table-generator"));
        let output = command.args(["upgrade", version, "source"]).current_dir(&self.0).output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    fn tables(&self) -> BTreeMap<String, String> {
        let entries = fs::read_dir(self.0.path().join(TABLES)).unwrap().map(Result::unwrap);
        entries
            .map(|entry| (entry.file_name().into_string().unwrap(), fs::read_to_string(entry.path()).unwrap()))
            .collect()
    }

    #[track_caller]
    fn assert_refuses(&self, version: &str, reason: &str) {
        let before = self.tables();
        assert_has(&self.upgrade(version).unwrap_err(), reason);
        assert_eq!(self.tables(), before);
    }
}

fn row(version: &str, kind: &str, stored: &str, served: &str) -> String {
    let empty = |count: usize| "\t".repeat(count + 1);
    format!("toys\t{version}\t{kind}s\t\t{kind}{}toys/{stored}{}{served}\thash\n", empty(5), empty(9))
}

fn toy_row(version: &str) -> String {
    let option = if version == "v1" { String::new() } else { format!("--runtime-config=toys/{version}=true ") };
    row(version, "Toy", "v1beta1", &format!("{option}--feature-gates=Paint=true"))
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

#[test]
fn additions_are_dated_and_nothing_is_removed() {
    let root = Root::new();
    root.kind("v1", "Box", &[NAME, COLOR, WHEELS]);
    root.colors(&["Blue", "Red"]);
    root.remove(&format!("{API}/api/toys/v1beta1"));
    root.gates(&[("Wheels", false, false)]);
    let report = root.upgrade("1.51.0").unwrap();
    assert_has(&report, "toys/v1.Box.wheels: dropped without Wheels");
    assert_has(&report, "toys/v1.Box.color: +Blue");
    assert_has(&report, "toys/v1beta1: all types");
    assert_has(&report, "toys/v1.Box.Wheels: minimum=1");
    let tables = root.tables();
    assert_eq!(tables["version"], "v1.51.0\n");
    assert_has(
        &tables["types.txt"],
        "  wheels\t5\tint32\tptr\tsince=1.51\n  size\t3\tint32\tdefault=0\tremoved=1.51\n",
    );
    assert_has(&tables["types.txt"], " Toy\tkind\tremoved=1.51\n");

    root.upgrade("v1.51.0").unwrap();
    assert_eq!(root.tables(), tables);
    root.gates(&[("Wheels", true, false)]);
    root.upgrade("v1.52.0").unwrap();
    assert_eq!(root.tables()["types.txt"], tables["types.txt"]);
    assert_eq!(root.tables()["gated-fields.tsv"], "type\tfield\tgates\ntoys/v1.Box\twheels\tWheels\n");
}

#[test]
fn a_marker_counts_only_for_a_gate_that_is_or_was_off_and_a_field_without_a_row() {
    let own_row = "toys/v1.Box\twheels\t-\n";
    for (gate, before, after) in [
        ("Glue", "", ""),
        ("Nothing", "", ""),
        ("Paint", own_row, own_row),
        ("Paint", "", "toys/v1.Box\twheels\tPaint\n"),
    ] {
        let root = Root::new();
        root.write(&format!("{TABLES}/gated-fields.tsv"), &format!("type\tfield\tgates\n{before}"));
        root.kind("v1", "Box", &[&WHEELS.replace("=Wheels", &format!("={gate}"))]);
        root.gates(&[("Paint", true, false)]);
        let report = root.upgrade("v1.51.0").unwrap();
        assert_eq!(root.tables()["gated-fields.tsv"], format!("type\tfield\tgates\n{after}"));
        assert_eq!(report.contains("toys/v1.Box.wheels: Nothing"), gate == "Nothing");
    }
}

#[test]
fn a_known_gate_keeps_its_support_and_is_neither_locked_nor_removed() {
    let root = Root::new();
    let classified = root.tables()["gates.tsv"].replace("1.50\t\n", "1.50\tmissing\r\n");
    root.write(&format!("{TABLES}/gates.tsv"), &classified);
    root.gates(&[("Paint", true, true), ("Lids", false, true), ("Wheels", true, true)]);
    let report = root.upgrade("v1.51.0").unwrap();
    assert_has(&report, "Paint: now on by default; missing");
    assert_has(&report, "Wheels: new, and on by default; unclassified");
    let expected = [
        "Glue\tBeta\ttrue\tno\t1.50\tmissing",
        "Lids\tBeta\tfalse\tno\t1.50\tmissing",
        "Paint\tBeta\ttrue\tno\t1.50\tmissing",
        "Wheels\tBeta\ttrue\tyes\t1.51\t",
    ];
    assert_eq!(root.tables()["gates.tsv"].lines().skip(1).collect::<Vec<&str>>(), expected);
}

#[test]
fn a_new_version_is_served_only_if_the_stored_version_can_hold_it() {
    let root = Root::new();
    root.kind("v1", "Toy", &[NAME]);
    root.kind("v1beta2", "Toy", &[NAME, SIZE]);
    root.kind("v2", "Toy", &[NAME, WHEELS]);
    root.kind("v3", "Toy", &[&NAME.replace("string", "[]string")]);
    root.kind("v1", "Kite", &[NAME]);
    root.kind("v2", "Box", &[NAME]);
    root.write(&format!("{TABLES}/defaults.tsv"), "toys/v1.Box\tname\t\"a\"\n");
    let report = root.upgrade("v1.51.0").unwrap();
    assert_has(&report, "toys/v2.Toy: toys/v1beta1.Toy lacks wheels");
    assert_has(&report, "toys/v3.Toy: toys/v1beta1.Toy.name has another form");
    assert_has(&report, "toys/v1.Kite: no other version");
    assert_has(&report, "toys/v2.Box: it needs the rows of toys/v1.Box");
    let expected = [row("v1", "Box", "v1", "default"), toy_row("v1"), toy_row("v1beta1"), toy_row("v1beta2")].concat();
    assert_eq!(root.tables()["resources.tsv"].split_once('\n').unwrap().1, expected);
}

#[test]
fn absent_parts_are_named_and_compared_when_they_are_back() {
    let root = Root::new();
    ["source/test", "source/plugin", "source/pkg"].iter().for_each(|part| root.remove(part));
    let report = root.upgrade("v1.51.0").unwrap();
    let (_, not_checked) = report.split_once("Not checked").unwrap();
    for part in ["feature gates", "roles", "specs", "validations", "defaults", "columns"] {
        assert_has(not_checked, &format!("  {part}: "));
    }

    root.write(ROLES, "items:\n- {metadata: {name: view}, rules: [b]}\n- {metadata: {name: admin}}\n");
    root.write(SPECS, "- codename: toys should roll\n- codename: kites should fly\n");
    root.write(
        VALIDATION,
        "package validation\n\nfunc ValidateToy() {\n\tc()\n}\nfunc ValidateBox() {\n\tb() // b\n}\n",
    );
    let report = root.upgrade("v1.52.0").unwrap();
    let changes: Vec<&str> = report.lines().filter_map(|line| line.split_once(": ")).map(|(_, rest)| rest).collect();
    let changes: Vec<&str> = changes.into_iter().filter(|change| change.contains(" since ")).collect();
    let expected = [
        "new since v1.50.1: admin",
        "changed since v1.50.1: view",
        "gone since v1.50.1: edit",
        "changed since v1.50.1: ValidateToy",
        "new since v1.50.1: kites should fly",
    ];
    assert_eq!(changes, expected);
    assert!(!root.tables()["upstream.txt"].contains("should"));
}

#[test]
fn a_spec_whose_tags_have_moved_is_not_new() {
    let root = Root::new();
    root.write(SPECS, "- codename: kites [Slow] should fly [Conformance]\n");
    assert_has(&root.upgrade("v1.51.0").unwrap(), "kites");
    root.write(SPECS, "- codename: kites should fly [Conformance] [Slow]\n");
    let report = root.upgrade("v1.52.0").unwrap();
    assert!(!report.contains("Conformance specs"), "{report}");
}

#[test]
fn a_bad_version_or_source_changes_nothing() {
    let root = Root::new();
    root.assert_refuses("v1.50.0", "older than v1.50.1");
    root.assert_refuses("1.51", "not a version");
    root.kind("v1", "Box", &[NAME]);
    root.upgrade("v1.51.0").unwrap();
    root.kind("v1", "Box", &[NAME, SIZE]);
    root.assert_refuses("v1.52.0", "toys/v1.Box.size, which was removed in 1.51");

    for file in [GATES, ROLES, SPECS] {
        for text in ["", "<html>"] {
            let root = Root::new();
            root.write(file, text);
            root.assert_refuses("v1.51.0", file.rsplit('/').next().unwrap());
        }
    }

    let root = Root::new();
    root.remove(&format!("{API}/api/toys/v1"));
    root.assert_refuses("v1.51.0", "it lacks toys/v1");
    let later = "// +k8s:prerelease-lifecycle-gen:introduced=1.52\ntype Later struct{}\n";
    root.write(&format!("{API}/api/toys/v1beta1/later.go"), later);
    root.assert_refuses("v1.51.0", "the source is newer");
    root.remove("source");
    root.assert_refuses("v1.51.0", "not a Kubernetes source tree");
}
