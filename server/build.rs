//! Generates the crate's protobuf types, and the gRPC client and server of the Admin service.
//! Aligns the program's segments for huge pages (`src/node/huge_pages.rs`).

#[path = "../kv/proto/codegen.rs"]
mod codegen;

fn main() {
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux") {
        println!("cargo::rustc-link-arg-bins=-Wl,-z,max-page-size=0x200000");
    }
    // See `kv/rocks/build.rs` for these variables.
    println!("cargo::rustc-check-cfg=cfg(bundled_rocksdb)");
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=CAIRN_ROCKSDB_BUNDLED");
    if std::env::var_os("ROCKSDB_LIB_DIR").is_none()
        || std::env::var("CAIRN_ROCKSDB_BUNDLED").is_ok_and(|value| value == "1")
    {
        println!("cargo::rustc-cfg=bundled_rocksdb");
    }
    let mut config = prost_build::Config::new();
    config
        .bytes(["."])
        .service_generator(tonic_prost_build::configure().service_generator())
        // The history files and the web console use JSON.
        .message_attribute(".cairn.v1.NodeEvent", "#[derive(serde::Serialize, serde::Deserialize)]")
        .message_attribute(".cairn.v1.TimeSeries", "#[derive(serde::Serialize)]")
        // The node file stores peers as TOML.
        .message_attribute(".cairn.v1.Peer", "#[derive(serde::Serialize, serde::Deserialize)]")
        .field_attribute(".cairn.v1.Peer.is_leaving", "#[serde(default)]")
        .field_attribute(".cairn.v1.Peer.locality", "#[serde(default)]");
    codegen::generate("server", &mut config);
}
