//! Generates the tables that describe Kubernetes' API, from a source tree of upstream. `schema/tables/README.md`
//! describes the tables and the commands.

mod go;
mod pod_template;
mod source;
mod types;
mod upgrade;

use std::{env, io::Write, path::Path};

use anyhow::{Result, bail};

use source::Source;

const USAGE: &str = "usage: table-generator upgrade VERSION KUBERNETES_SOURCE
       table-generator types|pod-template KUBERNETES_SOURCE";

fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let output = match &arguments[..] {
        [command, version, tree] if command == "upgrade" => upgrade::run(version, Path::new(tree))?,
        [table, tree] if table == "types" => types::generate(&Source::read(Path::new(tree))?)?,
        [table, tree] if table == "pod-template" => pod_template::generate(&Source::read(Path::new(tree))?),
        _ => bail!(USAGE),
    };
    Ok(std::io::stdout().write_all(output.as_bytes())?)
}
