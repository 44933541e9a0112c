//! `rudder certificates`.

use cluster_config::data_dir::{
    DataDir,
    listing::{Certificate, read},
};
use terminal::table;
use time::OffsetDateTime;

pub fn print(data_dir: &DataDir) -> anyhow::Result<()> {
    let rows: Vec<_> = read(data_dir)?.into_iter().map(row).collect();
    table::print(["FILE", "SUBJECT", "ISSUER", "EXPIRES", "LEFT"], &rows);
    if data_dir.is_server() {
        println!("\nThe certificates of the API server and the kubelet are in memory, and expire with the CA.");
    }
    Ok(())
}

fn row(Certificate { file, subject, issuer, not_after, .. }: Certificate) -> [String; 5] {
    let left = not_after - OffsetDateTime::now_utc();
    let left = if left.is_negative() { "expired".to_owned() } else { format!("{}d", left.whole_days()) };
    [file, subject, issuer, schema::time::format(not_after), left]
}
