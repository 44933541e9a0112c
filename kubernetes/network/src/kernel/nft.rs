//! Writes to nftables through the program `nft`, which applies a batch of commands atomically.

use super::{Family, exec};
use crate::Error;

/// Returns the commands that delete a table in each family, whether it exists or not.
pub fn delete_table(name: &str) -> String {
    Family::available().map(Family::name).map(|ip| format!("table {ip} {name}\ndelete table {ip} {name}\n")).collect()
}

/// Renders the elements of a set, without the braces.
pub fn list(elements: impl IntoIterator<Item = impl ToString>) -> String {
    elements.into_iter().map(|element| element.to_string()).collect::<Vec<_>>().join(", ")
}

/// Applies the commands as one transaction.
pub async fn apply(commands: &str) -> Result<(), Error> {
    exec::run("nft", &["-f", "-"], commands).await.map(drop)
}
