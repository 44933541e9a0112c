//! Writes a ConfigMap, and follows it with an informer: `cargo run -p api-client --example config_map -- KUBECONFIG`.

use std::path::Path;

use api_client::{BoxError, Client, DeleteOptions, Error, Informer, Selection};
use api_types::{core::ConfigMap, meta::ObjectMeta};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let kubeconfig = std::env::args().nth(1).ok_or("usage: config_map KUBECONFIG")?;
    run(Client::from_kubeconfig(Path::new(&kubeconfig))?).await?;
    Ok(())
}

pub async fn run(client: Client) -> Result<(), Error> {
    // An informer lists and watches the selected objects, and keeps them in a cache.
    let selection = Selection::all().namespace("default").fields("metadata.name=greeting");
    let informer = Informer::<ConfigMap>::start(client.clone(), selection);
    let mut changes = informer.subscribe();

    let metadata = ObjectMeta::named("default", "greeting");
    let greeting = ConfigMap { metadata, data: [("text", "hello")].into(), ..ConfigMap::default() };
    let mut greeting = client.api::<ConfigMap>().create(&greeting).await?;
    let added = changes.recv().await;
    assert_eq!(added.object().data.get_str("text"), Some("hello"));

    // This update fails with a conflict if someone else has changed the object since its creation.
    greeting.data.insert("text", "good morning");
    client.api::<ConfigMap>().update(&greeting).await?;
    let changed = changes.recv().await;
    assert_eq!(changed.object().data.get_str("text"), Some("good morning"));

    client.api::<ConfigMap>().delete("default", "greeting", &DeleteOptions::default()).await
}
