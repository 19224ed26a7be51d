//! Compiles `proto/*.proto` to prost messages and stores their descriptors. protox compiles them, so that a build does not
//! need `protoc`.
//!
//! `pbjson` adds protobuf's JSON mapping in the form of etcd's JSON gateway: names as in the `.proto` files, and default
//! values left out.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

use prost::Message;

const SOURCES: [&str; 10] = [
    "rpc.proto",
    "kv.proto",
    "auth.proto",
    "lock.proto",
    "election.proto",
    "health.proto",
    "migration.proto",
    "repair.proto",
    "reflection.proto",
    "reflection_v1alpha.proto",
];

/// Packages whose messages get a JSON form.
const IN_JSON: [&str; 5] = [".etcdserverpb", ".mvccpb", ".authpb", ".v3lockpb", ".v3electionpb"];

/// Messages with passwords, password hashes or tokens. `src/secrets.rs` gives them a `Debug` that omits those fields.
const SECRET: [&str; 5] = [
    ".etcdserverpb.AuthenticateRequest",
    ".etcdserverpb.AuthenticateResponse",
    ".etcdserverpb.AuthUserAddRequest",
    ".etcdserverpb.AuthUserChangePasswordRequest",
    ".authpb.User",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let out_dir = PathBuf::from(env::var("OUT_DIR")?);

    let mut descriptors = protox::compile(SOURCES, ["proto"])?;
    prost_build::Config::new().bytes(["."]).skip_debug(SECRET).compile_fds(descriptors.clone())?;

    // Drop source positions and comments from the stored descriptors: only the protobuf compiler's diagnostics need them.
    for file in &mut descriptors.file {
        file.source_code_info = None;
    }
    let descriptors = descriptors.encode_to_vec();
    fs::write(out_dir.join("descriptors.bin"), &descriptors)?;
    pbjson_build::Builder::new()
        .register_descriptors(&descriptors)?
        .preserve_proto_field_names()
        .ignore_unknown_fields()
        .build(&IN_JSON)?;
    Ok(())
}
