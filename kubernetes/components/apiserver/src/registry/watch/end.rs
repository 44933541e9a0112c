//! When the server ends its watches.

use std::{sync::Arc, time::Duration};

use futures::{
    FutureExt,
    future::{BoxFuture, Either, Shared, select},
};
use parking_lot::Mutex;
use tokio::{task::coop::unconstrained, time::sleep};

use crate::{catalog::Resource, registry::Registry};

/// How long a watch continues after its resource is removed.
const DRAIN_DELAY: Duration = Duration::from_secs(1);

type SharedEnd = Shared<BoxFuture<'static, ()>>;
pub type End = Either<SharedEnd, BoxFuture<'static, ()>>;

/// The futures that the watches of local and of remote clients share. One for each watch would take 350 bytes.
#[derive(Default)]
pub struct SharedEnds(Mutex<[Option<SharedEnd>; 2]>);

/// Completes when the server stops, or is cut off if the client is remote. It also completes when the CRD changes,
/// because the watch would keep using the old schema.
pub fn end_of(registry: &Arc<Registry>, resource: &Resource, is_remote: bool) -> End {
    let end = shared_end(registry, is_remote);
    let Some(custom) = &resource.custom else { return Either::Left(end) };
    let retired = custom.retired.clone();
    let registry = registry.clone();
    let group = resource.group.clone();
    let version = resource.version.clone();
    let plural = resource.plural.clone();
    let retired = async move {
        retired.cancelled().await;
        if registry.catalog().find(&group, &version, &plural).is_none() {
            // The client cannot reconnect for the last events, and they arrive on a different watch than the CRD's
            // deletion, so wait for them.
            sleep(DRAIN_DELAY).await;
        }
    };
    Either::Right(select(end, retired.boxed()).map(drop).boxed())
}

fn shared_end(registry: &Registry, is_remote: bool) -> SharedEnd {
    let mut ends = registry.watch_ends.0.lock();
    let end = &mut ends[usize::from(is_remote)];
    // A server that was cut off can come back.
    end.take_if(|end| end.peek().is_some());
    let new = || {
        let stopping = registry.stopping.child_token().cancelled_owned().boxed();
        if !is_remote {
            return stopping.shared();
        }
        // Without `unconstrained`, a watch that has used up its task's budget would wake all watches.
        select(stopping, unconstrained(registry.presence.cut_off()).boxed()).map(drop).boxed().shared()
    };
    end.get_or_insert_with(new).clone()
}
