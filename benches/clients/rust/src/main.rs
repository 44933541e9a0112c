//! Load through the `etcd-client` crate. `benches/src/clients.rs` describes the arguments and the output.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use etcd_client::{Client, KvClient};
use tokio::task::JoinSet;

const KEYS: usize = 10_000;
const VALUE: [u8; 256] = [b'v'; 256];

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [endpoint, operation, clients, connections, seconds] = &arguments[..] else {
        bail!("usage: load ENDPOINT put|get CLIENTS CONNECTIONS SECONDS");
    };
    let is_put: bool = operation == "put";
    let clients: usize = clients.parse()?;
    let mut pool: Vec<KvClient> = Vec::new();
    for _ in 0..connections.parse::<usize>()? {
        pool.push(Client::connect([endpoint], None).await?.kv_client());
    }
    let end = Instant::now() + Duration::from_secs_f64(seconds.parse()?);
    let mut tasks = JoinSet::new();
    for (client, mut kv) in pool.iter().cycle().take(clients).cloned().enumerate() {
        tasks.spawn(async move {
            let mut done = 0;
            while Instant::now() < end {
                let key = format!("key/{:08}", (client + done * clients) % KEYS);
                if is_put {
                    kv.put(key, VALUE, None).await?;
                } else if kv.get(key, None).await?.kvs().is_empty() {
                    bail!("a key is missing");
                }
                done += 1;
            }
            Ok(done)
        });
    }
    println!("{}", tasks.join_all().await.into_iter().sum::<Result<usize>>()?);
    Ok(())
}
