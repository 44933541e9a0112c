//! Evaluates CEL selectors for devices.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    rc::Rc,
};

use api_types::{
    Map, Str,
    resource::{Device, DeviceAttribute, DeviceSelector, ResourceSlice},
};
use cel_rules::{Budget, Failure, Host, Program, Val};

/// The CEL cost of all evaluations in one scheduling cycle. A typical selector costs about 10 for each device.
const COST_MAX: u64 = 20_000_000;
/// The length of all distinct expressions in one scheduling cycle, each of which is compiled.
const SOURCE_BYTES_MAX: usize = 1 << 20;

/// The selectors of one scheduling cycle, by their expressions.
pub struct Selectors {
    compiled: RefCell<HashMap<Str, Selector>>,
    source_bytes: Cell<usize>,
    budget: Budget,
}

struct Selector {
    program: Result<Program, String>,
    /// The results by the addresses of slice and device. A device that many nodes can use is evaluated once.
    results: HashMap<(*const ResourceSlice, *const Device), Result<bool, String>>,
}

impl Default for Selectors {
    fn default() -> Self {
        Self { compiled: RefCell::default(), source_bytes: Cell::new(0), budget: Budget::new(COST_MAX) }
    }
}

impl Selectors {
    pub fn all_match(
        &self,
        selectors: &[DeviceSelector],
        slice: &ResourceSlice,
        device: &Device,
    ) -> Result<bool, String> {
        for (index, selector) in selectors.iter().enumerate() {
            let expression = selector.cel.as_ref().map(|cel| cel.expression.clone()).unwrap_or_default();
            if !self.matches(expression, slice, device).map_err(|error| format!("selector #{index}: {error}"))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn matches(&self, expression: Str, slice: &ResourceSlice, device: &Device) -> Result<bool, String> {
        let mut compiled = self.compiled.borrow_mut();
        if !compiled.contains_key(&expression) {
            self.source_bytes.set(self.source_bytes.get() + expression.len());
            if self.source_bytes.get() > SOURCE_BYTES_MAX {
                return Err(format!("the selectors of the pod's claims exceed the limit of {SOURCE_BYTES_MAX} bytes"));
            }
        }
        let Selector { program, results } = compiled.entry(expression).or_insert_with_key(|expression| {
            // The API server has checked the types.
            let program = Program::compile_untyped(expression, &["device", "cel"]);
            Selector {
                program: program.map_err(|error| format!("CEL compile error: {error}")),
                results: HashMap::new(),
            }
        });
        let program = program.as_ref().map_err(String::clone)?;
        let evaluate = || match program.eval(&[("device", device_value(&slice.spec.driver, device))], &self.budget) {
            Ok(Val::Bool(matches)) => Ok(matches),
            Ok(other) => Err(format!("CEL runtime error: the result has type {}, not bool", other.type_name())),
            Err(failure) => Err(runtime_error(&failure)),
        };
        results.entry((std::ptr::from_ref(slice), std::ptr::from_ref(device))).or_insert_with(evaluate).clone()
    }
}

fn runtime_error(failure: &Failure) -> String {
    let mut message = format!("CEL runtime error: {failure}");
    if message.contains("no such key:") {
        message += ". consider using CEL optional chaining (.? followed by orValue()) or guarding the check with has() \
                    for optional fields";
    }
    message
}

type Entries<'a> = Vec<(Val<'a>, Val<'a>)>;

fn text(text: &str) -> Val<'_> {
    Val::Text(text.into())
}

fn device_value<'a>(driver: &'a str, device: &'a Device) -> Val<'a> {
    Val::Map(Rc::new(vec![
        (text("driver"), text(driver)),
        (text("allowMultipleAllocations"), Val::Bool(device.allow_multiple_allocations == Some(true))),
        (text("attributes"), by_domain(driver, &device.attributes, attribute_value)),
        (text("capacity"), by_domain(driver, &device.capacity, |capacity| Some(Val::Quantity(*capacity.value)))),
    ]))
}

fn attribute_value(attribute: &DeviceAttribute) -> Option<Val<'_>> {
    let version = || Some(Val::Version(Rc::new(semver::Version::parse(attribute.version.as_ref()?).ok()?)));
    let plain = attribute.int.map(Val::Int).or(attribute.bool.map(Val::Bool));
    plain.or_else(|| attribute.string.as_deref().map(text)).or_else(version)
}

/// A name without a domain belongs to the driver's.
fn by_domain<'a, V>(driver: &'a str, values: &'a Map<V>, convert: impl Fn(&'a V) -> Option<Val<'a>>) -> Val<'a> {
    let mut domains: Vec<(&str, Entries<'a>)> = Vec::new();
    for (name, value) in values {
        let (domain, name) = name.split_once('/').unwrap_or((driver, name));
        let entry = convert(value).map(|value| (text(name), value));
        match domains.iter_mut().find(|(known, _)| *known == domain) {
            Some((_, entries)) => entries.extend(entry),
            None => domains.push((domain, entry.into_iter().collect())),
        }
    }
    let domains = domains.into_iter().map(|(domain, entries)| (text(domain), Val::Map(Rc::new(entries))));
    Val::Host(Rc::new(Domains(domains.collect())))
}

/// A map in which an unknown domain has no entries, instead of being an error.
#[derive(Debug)]
struct Domains<'a>(Entries<'a>);

impl<'a> Host<'a> for Domains<'a> {
    fn type_name(&self) -> &'static str {
        "map"
    }

    fn field(&self, name: &str) -> Option<Result<Val<'a>, Failure>> {
        let known = self.0.iter().find(|(domain, _)| domain.as_text() == Some(name));
        Some(Ok(known.map_or_else(|| Val::Map(Rc::default()), |(_, entries)| entries.clone())))
    }

    fn call(&self, _name: &str, _arguments: &[Val<'a>]) -> Option<Result<Val<'a>, Failure>> {
        None
    }

    fn map(&self) -> Option<&[(Val<'a>, Val<'a>)]> {
        Some(&self.0)
    }
}
