//! `rudder-simulate objects`: sends generated objects into the control plane, each in its own copy of the cluster.
//!
//! `check` has the invariants of one run. A seed with a stretched field runs twice, to compare the work for two sizes.

mod check;
mod compare;

use std::{collections::BTreeMap, io::Write, sync::atomic::Ordering::Relaxed};

use anyhow::{Result, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use object_generator::{Case, Settings, bases};
use serde_json::json;

use crate::{fork::Child, host, run::Cluster, world::IS_TOLD};
use check::Report;

/// The stack of the product's threads. Its frames are several times larger without optimization.
pub const STACK_BYTES: usize = (2 << 20) * if cfg!(debug_assertions) { 2 } else { 1 };
/// How much more work ten times the size may cost. The rest allows for sorting, caches and a loaded machine.
const GROWTH_MAX: f64 = 20.0;
/// How many printed objects exist at a time.
const PRINTED_OBJECTS: usize = 20;

#[derive(clap::Args)]
pub struct Options {
    /// The first seed. The seeds take turns among the kinds.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// The number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Only these resources, such as `pods`.
    #[arg(long, value_delimiter = ',')]
    resource: Vec<String>,
    /// The most items, keys or terms of a stretched field.
    #[arg(long, default_value_t = 10_000)]
    size: usize,
    /// Print each request, write and warning.
    #[arg(long)]
    tell: bool,
    /// Send nothing, but print requests that the role `edit` may send in this namespace, as JSON lines.
    #[arg(long, value_name = "NAMESPACE")]
    print: Option<String>,
    /// The image of all containers. It is never pulled.
    #[arg(long, default_value = "image.invalid/none")]
    image: String,
}

impl Options {
    fn seeds(&self) -> impl Iterator<Item = u64> {
        self.seed..self.seed.saturating_add(self.seeds)
    }

    /// The largest size, a third of it or a tenth, so that the sizes fall on both sides of the API's limits.
    fn size_for(&self, seed: u64) -> usize {
        self.size / [1, 3, 10][seed.count_ones() as usize % 3]
    }

    fn settings(&self) -> Result<Settings> {
        let creatable = schema::resources().iter().filter(|one| one.is_default() && one.verbs.contains(&"create"));
        for resource in creatable {
            let has_base = bases().iter().any(|base| std::ptr::eq(base.resource, resource));
            ensure!(has_base, "{} {} has no base object", resource.api_version(), resource.kind);
        }
        let is_tenant = self.print.is_some();
        let mut bases: Vec<_> = bases().iter().filter(|base| !is_tenant || base.is_editable()).collect();
        bases.retain(|base| self.resource.is_empty() || self.resource.iter().any(|name| name == base.resource.plural));
        ensure!(!bases.is_empty(), "there is no such resource");
        let namespace = self.print.clone().unwrap_or_else(|| check::NAMESPACE.to_owned());
        Ok(Settings { namespace, image: self.image.clone(), bases, is_tenant })
    }
}

/// Returns whether all runs have passed.
pub fn run(options: &Options) -> Result<bool> {
    let settings = options.settings()?;
    if settings.is_tenant {
        return print(options, &settings).map(|()| true);
    }
    host::seed(0);
    let runtime = host::runtime()?;
    let world = runtime.block_on(Cluster::start())?.world;
    runtime.block_on(check::set_up(world))?;
    let run = |seed, size| {
        let child = Child::spawn(|| {
            IS_TOLD.store(options.tell, Relaxed);
            host::seed(seed);
            runtime.block_on(check::run(world, &Case::new(&settings, seed, size)))
        });
        child?.wait(|failure| Report { failure: Some(failure), ..Report::default() })
    };
    let mut codes = BTreeMap::<u16, usize>::new();
    let mut failed = 0;
    for seed in options.seeds() {
        let size = options.size_for(seed);
        let mut report = run(seed, size.div_ceil(10))?;
        if let Some(field) = report.stretched.take().filter(|_| report.failure.is_none()) {
            let small = report;
            let mut large = run(seed, size)?;
            if large.cpu_seconds > small.cpu_seconds * GROWTH_MAX {
                let small = small.cpu_seconds;
                let large_seconds = large.cpu_seconds;
                large
                    .failure
                    .get_or_insert(format!("ten times the size costs {large_seconds:.2} s, from {small:.2} s"));
            }
            large.stretched = Some(format!(", {field} of size {size} ({:.2} s for a tenth)", small.cpu_seconds));
            report = large;
        }
        let kind = settings.bases[(seed % settings.bases.len() as u64) as usize].resource.kind;
        let stretched = report.stretched.unwrap_or_default();
        println!("{kind} --seed {seed}: {:?}, {:.2} s{stretched}", report.codes, report.cpu_seconds);
        report.codes.iter().for_each(|code| *codes.entry(*code).or_default() += 1);
        if let Some(failure) = report.failure {
            failed += 1;
            let resources: String = options.resource.iter().map(|name| format!(" --resource {name}")).collect();
            println!("FAILED {failure}\nrepeat with: objects --seed {seed} --size {}{resources} --tell", options.size);
        }
    }
    let accepted: usize = codes.range(..300).map(|(_, count)| count).sum();
    let percent = (accepted * 100).checked_div(codes.values().sum()).unwrap_or(0);
    println!("{} objects, {failed} failed, {percent}% of the writes accepted: {codes:?}", options.seeds);
    Ok(failed == 0)
}

fn print(options: &Options, settings: &Settings) -> Result<()> {
    let mut out = std::io::stdout().lock();
    let mut existing = std::collections::VecDeque::new();
    for seed in options.seeds() {
        let case = Case::new(settings, seed, options.size_for(seed));
        let mut created = vec![case.path];
        for request in case.requests {
            if request.method == "POST" && request.sent.is_none() {
                created.push(format!("{}/g{seed}", request.path));
            }
            let mut line = json!({"method": request.method, "path": request.path, "contentType": request.content_type});
            if request.content_type.ends_with("protobuf") {
                line["bodyBase64"] = STANDARD.encode(request.body).into();
            } else {
                line["body"] = String::from_utf8(request.body)?.into();
            }
            writeln!(out, "{line}")?;
        }
        existing.push_back(created);
        for path in existing.drain(..existing.len().saturating_sub(PRINTED_OBJECTS)).flatten() {
            let path = format!("{path}?propagationPolicy=Background");
            writeln!(
                out,
                "{}",
                json!({"method": "DELETE", "path": path, "contentType": "application/json", "body": ""})
            )?;
        }
    }
    Ok(())
}
