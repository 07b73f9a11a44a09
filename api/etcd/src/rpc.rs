//! The table of the API's calls, from which gRPC, the gateway and the client all work.

use bytes::Bytes;
use prost::{DecodeError, Message};

use crate::pb;

/// A request message of the API.
pub trait Rpc: Message + Default + 'static {
    /// The call that takes it.
    const METHOD: Method;
    /// What that call returns, once or as a stream.
    type Response: Message + Default + 'static;
}

macro_rules! calls {
    ($($service:literal $name:ident($request:ident) -> $response:ident at $($route:literal)|+;)*) => {
        /// A call of the API.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[allow(missing_docs, reason = "etcd's names")]
        pub enum Method { $($name,)* }

        /// A decoded message from a client.
        #[allow(dead_code, reason = "some requests have no fields to read")]
        pub(crate) enum Request { $($name(pb::$request),)* }

        impl Method {
            /// Every call.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Its gRPC path.
            pub fn path(self) -> &'static str {
                match self { $(Self::$name => concat!("/", $service, "/", stringify!($name)),)* }
            }

            pub(crate) fn at_path(path: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|method| method.path() == path)
            }

            /// The call at a gateway path, given without its version.
            pub(crate) fn at_route(route: &str) -> Option<Self> {
                match route { $($($route)|+ => Some(Self::$name),)* _ => None }
            }

            /// Its service's full name, and its own.
            pub(crate) fn names(self) -> (&'static str, &'static str) {
                match self { $(Self::$name => ($service, stringify!($name)),)* }
            }

            pub(crate) fn decode(self, message: Bytes) -> Result<Request, DecodeError> {
                match self { $(Self::$name => Message::decode(message).map(Request::$name),)* }
            }
        }

        $(impl Rpc for pb::$request {
            const METHOD: Method = Method::$name;
            type Response = pb::$response;
        })*
    };
}

calls! {
    "etcdserverpb.KV" Range(RangeRequest) -> RangeResponse at "kv/range";
    "etcdserverpb.KV" Put(PutRequest) -> PutResponse at "kv/put";
    "etcdserverpb.KV" DeleteRange(DeleteRangeRequest) -> DeleteRangeResponse at "kv/deleterange";
    "etcdserverpb.KV" Txn(TxnRequest) -> TxnResponse at "kv/txn";
    "etcdserverpb.KV" Compact(CompactionRequest) -> CompactionResponse at "kv/compaction";
    "etcdserverpb.Watch" Watch(WatchRequest) -> WatchResponse at "watch";
    "etcdserverpb.Lease" LeaseGrant(LeaseGrantRequest) -> LeaseGrantResponse at "lease/grant";
    "etcdserverpb.Lease" LeaseRevoke(LeaseRevokeRequest) -> LeaseRevokeResponse
        at "lease/revoke" | "kv/lease/revoke";
    "etcdserverpb.Lease" LeaseKeepAlive(LeaseKeepAliveRequest) -> LeaseKeepAliveResponse at "lease/keepalive";
    "etcdserverpb.Lease" LeaseTimeToLive(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse
        at "lease/timetolive" | "kv/lease/timetolive";
    "etcdserverpb.Lease" LeaseLeases(LeaseLeasesRequest) -> LeaseLeasesResponse
        at "lease/leases" | "kv/lease/leases";
    "etcdserverpb.Cluster" MemberList(MemberListRequest) -> MemberListResponse at "cluster/member/list";
    "etcdserverpb.Maintenance" Alarm(AlarmRequest) -> AlarmResponse at "maintenance/alarm";
    "etcdserverpb.Maintenance" Status(StatusRequest) -> StatusResponse at "maintenance/status";
    "etcdserverpb.Maintenance" Defragment(DefragmentRequest) -> DefragmentResponse
        at "maintenance/defragment";
    "etcdserverpb.Maintenance" Hash(HashRequest) -> HashResponse at "maintenance/hash";
    "etcdserverpb.Maintenance" HashKV(HashKvRequest) -> HashKvResponse at "maintenance/hashkv";
    "etcdserverpb.Maintenance" Snapshot(SnapshotRequest) -> SnapshotResponse at "maintenance/snapshot";
    "etcdserverpb.Maintenance" MoveLeader(MoveLeaderRequest) -> MoveLeaderResponse
        at "maintenance/transfer-leadership";
    "etcdserverpb.Auth" AuthStatus(AuthStatusRequest) -> AuthStatusResponse at "auth/status";
    "etcdserverpb.Auth" Authenticate(AuthenticateRequest) -> AuthenticateResponse at "auth/authenticate";
    "etcdserverpb.Auth" AuthEnable(AuthEnableRequest) -> AuthChangeResponse at "auth/enable";
    "etcdserverpb.Auth" AuthDisable(AuthDisableRequest) -> AuthChangeResponse at "auth/disable";
    "etcdserverpb.Auth" UserAdd(UserAddRequest) -> AuthChangeResponse at "auth/user/add";
    "etcdserverpb.Auth" UserGet(UserGetRequest) -> RolesResponse at "auth/user/get";
    "etcdserverpb.Auth" UserList(UserListRequest) -> UserListResponse at "auth/user/list";
    "etcdserverpb.Auth" UserDelete(UserDeleteRequest) -> AuthChangeResponse at "auth/user/delete";
    "etcdserverpb.Auth" UserChangePassword(UserChangePasswordRequest) -> AuthChangeResponse
        at "auth/user/changepw";
    "etcdserverpb.Auth" UserGrantRole(UserGrantRoleRequest) -> AuthChangeResponse at "auth/user/grant";
    "etcdserverpb.Auth" UserRevokeRole(UserRevokeRoleRequest) -> AuthChangeResponse at "auth/user/revoke";
    "etcdserverpb.Auth" RoleAdd(RoleAddRequest) -> AuthChangeResponse at "auth/role/add";
    "etcdserverpb.Auth" RoleGet(RoleGetRequest) -> RoleGetResponse at "auth/role/get";
    "etcdserverpb.Auth" RoleList(RoleListRequest) -> RolesResponse at "auth/role/list";
    "etcdserverpb.Auth" RoleDelete(RoleDeleteRequest) -> AuthChangeResponse at "auth/role/delete";
    "etcdserverpb.Auth" RoleGrantPermission(RoleGrantPermissionRequest) -> AuthChangeResponse
        at "auth/role/grant";
    "etcdserverpb.Auth" RoleRevokePermission(RoleRevokePermissionRequest) -> AuthChangeResponse
        at "auth/role/revoke";
    "v3lockpb.Lock" Lock(LockRequest) -> LockResponse at "lock/lock";
    "v3lockpb.Lock" Unlock(UnlockRequest) -> UnlockResponse at "lock/unlock";
    "v3electionpb.Election" Campaign(CampaignRequest) -> CampaignResponse at "election/campaign";
    "v3electionpb.Election" Proclaim(ProclaimRequest) -> ProclaimResponse at "election/proclaim";
    "v3electionpb.Election" Leader(LeaderRequest) -> LeaderResponse at "election/leader";
    "v3electionpb.Election" Observe(ObserveRequest) -> LeaderResponse at "election/observe";
    "v3electionpb.Election" Resign(ResignRequest) -> ResignResponse at "election/resign";
}

impl Method {
    /// Whether it responds with a stream.
    pub(crate) fn is_streaming(self) -> bool {
        matches!(
            self,
            Self::Watch | Self::LeaseKeepAlive | Self::Snapshot | Self::Observe
        )
    }
}
