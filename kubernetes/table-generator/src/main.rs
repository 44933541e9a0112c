//! Prints the tables that describe upstream's Go types, from a Kubernetes source tree. `schema/tables/README.md` says
//! where they go.

mod go;
mod pod_template;
mod source;
mod types;

use std::{env, io::Write, path::Path};

use anyhow::{Result, bail};

use source::Source;

fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let table = match &arguments[..] {
        [table, tree] if table == "types" => types::generate(&Source::read(Path::new(tree))?)?,
        [table, tree] if table == "pod-template" => pod_template::generate(&Source::read(Path::new(tree))?),
        _ => bail!("usage: table-generator types|pod-template KUBERNETES_SOURCE"),
    };
    Ok(std::io::stdout().write_all(table.as_bytes())?)
}
