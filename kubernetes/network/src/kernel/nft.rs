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

/// Applies commands of which only those for one chain must be atomic. Each is a line `VERB OBJECT FAMILY …`, and those
/// for a chain begin with `add chain`.
///
/// A transaction is one netlink message, and in a user namespace `nft` cannot send more than about 200 KiB. So each
/// family gets a transaction of its own, and one that is still too long is halved.
pub async fn apply_by_chain(families: &[Family], commands: &str) -> Result<(), Error> {
    for family in families {
        let is_of_family = |line: &&str| line.split(' ').nth(2) == Some(family.name());
        let of_family: String = commands.split_inclusive('\n').filter(is_of_family).collect();
        let mut pending = vec![of_family.as_str()];
        while let Some(commands) = pending.pop() {
            let Err(error) = apply(commands).await else { continue };
            let is_too_long = error.to_string().contains("Message too long");
            let Some((first, second)) = halves(commands).filter(|_| is_too_long) else { return Err(error) };
            pending.extend([second, first]);
        }
    }
    Ok(())
}

/// Splits the commands before the middle one of their chains.
fn halves(commands: &str) -> Option<(&str, &str)> {
    let starts: Vec<usize> = commands.match_indices("\nadd chain ").map(|(index, _)| index + 1).collect();
    Some(commands.split_at(*starts.get(starts.len() / 2)?))
}
