//! Generates the gRPC client and server of the Admin service. Its messages are handwritten `prost`
//! types, so the build does not need `protoc`.

use tonic_build::manual::{Builder, Method, Service};

const CODEC: &str = "tonic_prost::ProstCodec";

fn main() {
    let mut admin = Service::builder().name("Admin").package("cairn.v1");
    let methods = [
        ("init", "Init"),
        ("join", "Join"),
        ("status", "Status"),
        ("decommission", "Decommission"),
        ("drain", "Drain"),
    ];
    for (name, route) in methods {
        let method = Method::builder()
            .name(name)
            .route_name(route)
            .input_type(format!("crate::cluster::message::{route}Request"))
            .output_type(format!("crate::cluster::message::{route}Answer"))
            .codec_path(CODEC)
            .build();
        admin = admin.method(method);
    }
    Builder::new().compile(&[admin.build()]);
}
