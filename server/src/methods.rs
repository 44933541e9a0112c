//! The gRPC methods that take one message and have no fast path in `grpc.rs`, in a table by path.
//!
//! tonic's generated servers compile their framing and buffers again for each method and each type of body. Here a method
//! adds only the code that decodes its request and encodes its response.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt as _, future::BoxFuture, stream::BoxStream};
use prost::Message;
use proto::{
    etcdserverpb::{
        auth_server::Auth as _, cluster_server::Cluster as _, kv_server::Kv as _, lease_server::Lease as _,
        maintenance_server::Maintenance as _,
    },
    v3electionpb::election_server::Election as _,
    v3lockpb::lock_server::Lock as _,
};
use tonic::{Request, Response, Status};
use tonic_health::server::HealthReporter;

use crate::{
    admit::{Learner, admit},
    auth::AuthService,
    cluster::ClusterService,
    concurrency::{ElectionService, Local, LockService},
    context::Context,
    kv::KvService,
    lease::LeaseService,
    maintenance::MaintenanceService,
    streaming, unary,
};

/// Encoded messages with their prefixes.
pub enum Reply {
    Message(Bytes),
    Messages(streaming::Encoded),
}

type Call<'a, T> = BoxFuture<'a, Result<Response<T>, Status>>;
pub type Method = Arc<dyn Fn(Request<Bytes>) -> Call<'static, Reply> + Send + Sync>;

pub fn table(
    ctx: &Arc<Context>,
    kv: Arc<KvService>,
    lease: Arc<LeaseService>,
    local: Local,
    health: HealthReporter,
) -> HashMap<&'static str, Method> {
    macro_rules! service {
        ($path:literal, $service:expr, $($name:ident: $reply:ident($function:ident),)*) => {{
            let service = $service;
            vec![$((
                concat!("/", $path, "/", stringify!($name)),
                method(service.clone(), |service, request| service.$function(request), $reply),
            )),*]
        }};
    }
    let checking_themselves = [
        service! { "etcdserverpb.KV", kv,
            RangeStream: stream(range_stream),
            Compact: message(compact),
        },
        service! { "etcdserverpb.Lease", lease,
            LeaseGrant: message(lease_grant),
            LeaseRevoke: message(lease_revoke),
            LeaseTimeToLive: message(lease_time_to_live),
            LeaseLeases: message(lease_leases),
        },
        service! { "etcdserverpb.Cluster", Arc::new(ClusterService::new(ctx.clone())),
            MemberAdd: message(member_add),
            MemberRemove: message(member_remove),
            MemberUpdate: message(member_update),
            MemberList: message(member_list),
            MemberPromote: message(member_promote),
        },
        service! { "etcdserverpb.Maintenance", Arc::new(MaintenanceService::new(ctx.clone(), health)),
            Alarm: message(alarm),
            Status: message(status),
            Defragment: message(defragment),
            Hash: message(hash),
            HashKV: message(hash_kv),
            Snapshot: stream(snapshot),
            MoveLeader: message(move_leader),
            Downgrade: message(downgrade),
        },
        service! { "etcdserverpb.Auth", Arc::new(AuthService::new(ctx.clone())),
            AuthEnable: message(auth_enable),
            AuthDisable: message(auth_disable),
            AuthStatus: message(auth_status),
            Authenticate: message(authenticate),
            UserAdd: message(user_add),
            UserGet: message(user_get),
            UserList: message(user_list),
            UserDelete: message(user_delete),
            UserChangePassword: message(user_change_password),
            UserGrantRole: message(user_grant_role),
            UserRevokeRole: message(user_revoke_role),
            RoleAdd: message(role_add),
            RoleGet: message(role_get),
            RoleList: message(role_list),
            RoleDelete: message(role_delete),
            RoleGrantPermission: message(role_grant_permission),
            RoleRevokePermission: message(role_revoke_permission),
        },
    ];
    let for_voters = [
        service! { "v3electionpb.Election", Arc::new(ElectionService::new(local.clone())),
            Campaign: message(campaign),
            Proclaim: message(proclaim),
            Leader: message(leader),
            Observe: stream(observe),
            Resign: message(resign),
        },
        service! { "v3lockpb.Lock", Arc::new(LockService::new(local)),
            Lock: message(lock),
            Unlock: message(unlock),
        },
    ];
    let for_voters = for_voters.into_iter().flatten().map(|(path, method)| (path, admitted(ctx.clone(), method)));
    checking_themselves.into_iter().flatten().chain(for_voters).collect()
}

fn method<S: Send + Sync + 'static, Q: Message + Default + 'static, A: 'static>(
    service: Arc<S>,
    call: fn(&S, Request<Q>) -> Call<'_, A>,
    encode: fn(A) -> Result<Reply, Status>,
) -> Method {
    Arc::new(move |request| {
        let service = service.clone();
        Box::pin(async move {
            let call = call(&service, unary::decode(request)?);
            let (metadata, response, extensions) = call.await?.into_parts();
            Ok(Response::from_parts(metadata, encode(response)?, extensions))
        })
    })
}

fn message<A: Message>(response: A) -> Result<Reply, Status> {
    unary::with_prefix(&response).map(Reply::Message)
}

fn stream<A: Message + 'static>(responses: BoxStream<'static, Result<A, Status>>) -> Result<Reply, Status> {
    Ok(Reply::Messages(responses.map(|response| unary::with_prefix(&response?)).boxed()))
}

/// Learners reject the method, as do members without a leader when the call requires one.
fn admitted(ctx: Arc<Context>, method: Method) -> Method {
    Arc::new(move |request| match admit(&ctx, request.metadata(), Learner::Refuses) {
        Ok(()) => method(request),
        Err(status) => Box::pin(std::future::ready(Err(status))),
    })
}
