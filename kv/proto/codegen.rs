//! Generates Rust types from a crate's `.proto` files. The build script of every crate that has a
//! `proto` directory includes this module.
//!
//! Conventions of the `.proto` files:
//!
//! - All files of a crate belong to one package. The crate's private `proto` module includes the
//!   generated code, and other modules re-export the types and add methods to them.
//! - Imports are relative to the workspace root.
//! - A field of a message type is an `Option` only if it is declared `optional`. Otherwise it is
//!   always encoded, and has its default value if the sender omitted it.
//! - Stores and other nodes hold messages from older versions, so never change a field's tag or
//!   type, and list the tags of removed fields as `reserved`.

use std::fs;
use std::path::{Path, PathBuf};

use protox::prost_reflect::prost_types::field_descriptor_proto::{Label, Type};

/// Writes `$OUT_DIR/<package>.rs` for the files in `<crate_dir>/proto`. `crate_dir` is the calling
/// crate's directory, relative to the workspace root.
pub fn generate(crate_dir: &str, config: &mut prost_build::Config) {
    // Cargo runs a build script in its crate's directory.
    let root: PathBuf = crate_dir.split('/').map(|_| "..").collect();
    println!("cargo::rerun-if-changed=proto");
    let mut files: Vec<PathBuf> = fs::read_dir("proto")
        .expect("the crate has a proto directory")
        .map(|entry| Path::new(crate_dir).join(entry.expect("the directory is readable").path()))
        .filter(|path| path.extension().is_some_and(|extension| extension == "proto"))
        .collect();
    files.sort();
    // The debug form of the error starts with the file, line and column.
    let mut descriptors = protox::compile(files, [root]).unwrap_or_else(|error| panic!("{error:?}"));

    // proto3 has no `required` label, but prost needs it to generate a field without `Option`. An
    // `optional` field belongs to a synthetic oneof, so it is left alone.
    let messages = descriptors.file.iter_mut().flat_map(|file| &mut file.message_type);
    for field in messages.flat_map(|message| &mut message.field) {
        if field.r#type() == Type::Message && field.label() == Label::Optional && field.oneof_index.is_none()
        {
            field.set_label(Label::Required);
        }
    }
    config.compile_fds(descriptors).expect("prost generates code for valid descriptors");
}
