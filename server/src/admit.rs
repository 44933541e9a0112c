//! Whether a call is served at all by this member as it is now: before the request itself is looked at, and whether
//! the quota has room for it.
//! Source: etcd, `server/etcdserver/api/v3rpc/interceptor.go`.

use std::{sync::Arc, time::Instant};

use proto::{
    EtcdError,
    command::command::Op,
    etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, alarm_request::AlarmAction},
};
use raft::Standing;
use tonic::{Request, Status, metadata::MetadataMap, service::Interceptor};

use crate::context::Context;

/// A managed member that is full still takes writes up to this size on its sockets: its host keeps its records that way.
const MANAGED_SMALL_BYTES: u64 = 256 << 10;

/// What a learner does with a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Learner {
    Serves,
    Refuses,
}

/// Refuses what a learner does not serve, and what wants a leader (`hasleader: true`) while there is none.
pub fn admit(ctx: &Context, metadata: &MetadataMap, learner: Learner) -> Result<(), Status> {
    let needs_leader = metadata.get("hasleader").is_some_and(|value| value.as_bytes() == b"true");
    decide(ctx.node.standing(), needs_leader, learner).map_err(Status::from)
}

/// [`admit`] as an interceptor, for services whose methods do not call it. etcd's interceptors cover every service.
pub fn voters_only(ctx: Arc<Context>) -> impl Interceptor + Clone + Send + Sync + 'static {
    move |request: Request<()>| admit(&ctx, request.metadata(), Learner::Refuses).map(|()| request)
}

fn decide(member: Standing, needs_leader: bool, learner: Learner) -> Result<(), EtcdError> {
    if member.is_learner && learner == Learner::Refuses {
        return Err(EtcdError::NotSupportedForLearner);
    }
    if needs_leader && !member.has_leader {
        return Err(EtcdError::NoLeader);
    }
    Ok(())
}

/// Refuses a request that asks for more room than there is, and lets the cluster know.
pub async fn admit_cost(ctx: &Context, cost: u64) -> Result<(), Status> {
    if ctx.store.usage().is_some() {
        if cost > MANAGED_SMALL_BYTES && ctx.space().is_some_and(|space| space.is_full()) {
            return Err(EtcdError::NoSpace.into());
        }
        return disarm_for(ctx, cost).await;
    }
    if ctx
        .quota
        .has_room(cost, Instant::now(), || ctx.store.size().map(|size| size.in_use))
        .map_err(|error| ctx.storage_error(error))?
    {
        return Ok(());
    }
    let alarm = AlarmType::Nospace as i32;
    if !ctx.store.alarms().iter().any(|active| active.member_id == ctx.member.0 && active.alarm == alarm) {
        let request = AlarmRequest { action: AlarmAction::Activate as i32, member_id: ctx.member.0, alarm };
        if let Err(error) = Box::pin(ctx.propose(Op::Alarm(request))).await {
            tracing::warn!(error = error.message(), "could not raise the alarm NOSPACE");
        }
    }
    Err(EtcdError::NoSpace.into())
}

/// Like [`admit_cost`], for the program that the member is a part of, which enforces a managed member's quota itself.
pub async fn admit_embedded_cost(ctx: &Context, cost: u64) -> Result<(), Status> {
    if ctx.store.usage().is_some() { disarm_for(ctx, cost).await } else { admit_cost(ctx, cost).await }
}

/// Disarms NOSPACE before a managed member's write. An earlier release may have raised it, here or on another member.
/// Every member refuses puts while it is raised, so it cannot be ignored by one of them.
async fn disarm_for(ctx: &Context, cost: u64) -> Result<(), Status> {
    for AlarmMember { member_id, alarm } in ctx.store.alarms() {
        if cost > 0 && alarm == AlarmType::Nospace as i32 {
            let request = AlarmRequest { action: AlarmAction::Deactivate as i32, member_id, alarm };
            Box::pin(ctx.propose(Op::Alarm(request))).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_refuses_all_but_what_it_serves() {
        let learner = Standing { is_learner: true, has_leader: true, ..Standing::default() };
        assert_eq!(decide(learner, false, Learner::Refuses), Err(EtcdError::NotSupportedForLearner));
        assert_eq!(decide(learner, true, Learner::Serves), Ok(()));
    }

    #[test]
    fn a_call_that_needs_a_leader_is_refused_while_there_is_none() {
        let alone = Standing::default();
        assert_eq!(decide(alone, true, Learner::Serves), Err(EtcdError::NoLeader));
        assert_eq!(decide(alone, false, Learner::Refuses), Ok(()));
    }
}
