//! Scenes: what a user does with the cluster, and what must come of it. Each is a YAML file in `scenes/`.
//!
//! A case is a scene for one rule of a controller. It runs only the controllers that it names, and may depend on their
//! timing, so its only fault is their crash. The files in `scenes/cases/` have several each.
//!
//! A scene selects objects as `plural[/name][@namespace][?labels]`. The namespace is `default` unless it is named. In
//! any string, `${selection#/json/pointer}` stands for a field of the first selected object, and `${name}` for a
//! remembered value.

mod play;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use anyhow::{Context, Result};
use schema::{Encoding, Object, Strictness, codec};
use serde::Deserialize;

pub use self::play::play;
use crate::{expectation::Expectation, machine, requests::Refusal, schedule::Fault};

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Scene {
    #[serde(skip)]
    pub name: String,
    #[serde(skip)]
    pub is_case: bool,
    /// The controllers without which the scene fails.
    pub controllers: Vec<String>,
    /// Faults that can rightly change the scene's result.
    #[serde(default)]
    pub without: Vec<Fault>,
    /// Resources and fields whose final state rightly depends on timing.
    #[serde(default)]
    pub ignore: Vec<String>,
    /// The most objects on a page of the components' lists.
    pub page_size: Option<usize>,
    /// Each is a [`Step`] once its variables are replaced, or a list of steps.
    steps: Vec<Object>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CaseFile {
    /// A place for YAML anchors.
    #[serde(default, rename = "shared")]
    _shared: Object,
    cases: BTreeMap<String, Scene>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
enum Step {
    /// Creates an object. A list is an object followed by JSON merge patches of it.
    Create(Object),
    /// Creates the object with the identity of a node.
    CreateAs {
        node: String,
        object: Object,
    },
    /// Sends a JSON merge patch to each selected object.
    Patch {
        of: String,
        subresource: Option<String>,
        with: Object,
    },
    /// Replaces top-level fields of each selected object, through a subresource that takes no patch.
    Replace {
        of: String,
        subresource: String,
        with: Object,
    },
    /// Deletes each selected object. `options` are DeleteOptions.
    Delete {
        of: String,
        options: Option<Object>,
    },
    /// Evicts the selected pods at once, each as soon as its disruption budget allows it.
    Evict(String),
    /// Waits until the expectation holds.
    Expect(Expectation),
    /// Waits until all selected objects match the pattern, however many there are.
    All {
        of: String,
        has: Object,
    },
    /// Waits until nothing is selected.
    Gone(String),
    /// Checks that the expectation holds after each write during this time.
    Keep {
        seconds: u64,
        expect: Expectation,
    },
    /// Checks that the expectation holds now.
    Check(Expectation),
    /// Checks that the expectation holds after each write for the rest of the run.
    Always(Expectation),
    /// Lets this many seconds pass.
    Wait(u64),
    /// Runs the steps with `${n}` from 0 to `times - 1`.
    Repeat {
        times: usize,
        steps: Vec<Object>,
    },
    /// Lets [requests](crate::requests) of the components fail until `allow`.
    Refuse(Refusal),
    Allow,
    /// Counts the components' requests since the start or `forget-requests`, in a run without faults.
    #[serde(rename_all = "kebab-case")]
    Requests {
        matching: String,
        count: Option<usize>,
        at_least: Option<usize>,
        at_most: Option<usize>,
    },
    ForgetRequests,
    Remember {
        name: String,
        value: String,
    },
    Node {
        name: String,
        state: machine::State,
    },
    /// Lets these nodes vote on silent machines, which counts if they have the servers' label.
    Servers(BTreeSet<String>),
    /// Delays the watches of a resource, for a race that random faults seldom produce.
    Stall {
        resource: String,
        seconds: u64,
    },
    /// Sets the wall clock ahead, and restarts the controllers so that they notice.
    JumpDays(u64),
    /// Sets the wall clock ahead while the controllers keep running.
    JumpSeconds(u64),
    RestartControllers,
    /// Starts a second controller manager with these controllers. It elects itself, with the Lease `standalone`.
    StartManager(Vec<String>),
    /// Waits for that manager to end with this error. Without one it is told to stop.
    EndManager {
        error: Option<String>,
        within: u64,
    },
}

/// All scenes of a directory, by name.
pub fn load(directory: &Path) -> Result<Vec<Scene>> {
    load_files(directory, |name, document| Ok(vec![Scene { name, ..serde_json::from_value(document)? }]))
}

/// All cases below a directory of scenes. Each is named `file/case`.
pub fn load_cases(directory: &Path) -> Result<Vec<Scene>> {
    load_files(&directory.join("cases"), |file, document| {
        let cases = serde_json::from_value::<CaseFile>(document)?.cases.into_iter();
        Ok(cases.map(|(name, case)| Scene { name: format!("{file}/{name}"), is_case: true, ..case }).collect())
    })
}

/// `parse` gets the stem of each file's name, and its document.
fn load_files(directory: &Path, parse: fn(String, Object) -> Result<Vec<Scene>>) -> Result<Vec<Scene>> {
    let mut scenes = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))? {
        let path = entry?.path();
        let read = || {
            let document = codec::decode_untyped(&fs::read(&path)?, Encoding::Yaml, Strictness::Ignore)?.object;
            parse(path.file_stem().unwrap_or_default().to_string_lossy().into_owned(), document)
        };
        if path.extension().is_some_and(|extension| extension == "yaml") {
            scenes.extend(read().with_context(|| format!("cannot read {}", path.display()))?);
        }
    }
    for scene in &scenes {
        check_steps(&scene.steps).with_context(|| format!("cannot read the scene {}", scene.name))?;
    }
    scenes.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(scenes)
}

fn check_steps(steps: &[Object]) -> Result<()> {
    for (index, step) in steps.iter().enumerate() {
        let checked = match step.as_array() {
            Some(steps) => check_steps(steps),
            None => serde_json::from_value::<Step>(step.clone()).map(drop).map_err(Into::into),
        };
        checked.with_context(|| format!("step {}", index + 1))?;
    }
    Ok(())
}

impl Scene {
    pub fn allows(&self, fault: Fault) -> bool {
        !self.without.contains(&fault) && (!self.is_case || fault == Fault::ControllersCrash)
    }

    /// Whether `--scene` names this scene, or the file of this case.
    pub fn is_named(&self, name: &str) -> bool {
        self.name == name || self.name.split('/').next() == Some(name)
    }
}
