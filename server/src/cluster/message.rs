//! The messages of the Admin service, and the row format of the node registry. They are defined in
//! `proto/admin.proto`.

pub use crate::proto::{
    AddressesRequest, AddressesResponse, ChecksumRequest, ChecksumResponse, ClusterVersionRequest,
    DecommissionRequest, DecommissionResponse, DrainRequest, DrainResponse, InitRequest, InitResponse,
    JoinRequest, JoinResponse, MarkDamagedRequest, Member, NodeStatus, Peer, ReplicaStatus, ShardWeight,
    StatusRequest, StatusResponse,
};
