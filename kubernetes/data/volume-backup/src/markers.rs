//! The generations that a volume has had, as plain files beside its repository. A lost node cannot be sealed, so after a
//! rollback the target may be all that knows where the volume has gone. Reading them needs no key.

use local_volume::{
    generation::{Id, Located},
    state::Volume,
};
use target::{Target, directory::GENERATION_PREFIX};

const BYTES_MAX: u64 = 1 << 20;

/// A first generation supersedes nothing, and needs no file.
pub async fn write(target: &Target, volume: &str, located: &Located) -> anyhow::Result<()> {
    let generation = &located.generation;
    if !generation.has_ancestors() {
        return Ok(());
    }
    target.replace(&format!("{volume}/{GENERATION_PREFIX}{}", generation.id), serde_json::to_vec(located)?.into()).await
}

/// Those that the volume's own generation does not supersede.
pub async fn read(target: &Target, volume: &Volume) -> anyhow::Result<Vec<Located>> {
    let own = volume.pointer().to.generation;
    let directory = format!("{}/", volume.name);
    let mut found = Vec::new();
    for file in target.children(&directory).await?.1 {
        let id = file
            .name
            .strip_prefix(&directory)
            .and_then(|name| name.strip_prefix(GENERATION_PREFIX)?.parse::<Id>().ok());
        if id.is_some_and(|id| id != own.id && !own.supersedes(id))
            && let Some(bytes) = target.read(&file.name, None, BYTES_MAX).await?
        {
            found.push(serde_json::from_slice(&bytes)?);
        }
    }
    Ok(found)
}
