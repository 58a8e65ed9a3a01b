//! The messages of the Admin service, and the row format of the node registry. They are defined in
//! `proto/admin.proto`.

pub use crate::proto::{
    DecommissionRequest, DecommissionResponse, DrainRequest, DrainResponse, InitRequest, InitResponse,
    JoinRequest, JoinResponse, Member, NodeStatus, Peer, ReplicaStatus, ShardWeight, StatusRequest,
    StatusResponse,
};
