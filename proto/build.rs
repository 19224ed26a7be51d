//! Compiles `proto/*.proto` to prost messages and stores their descriptors. protox compiles them,
//! so that a build does not need `protoc`.
//!
//! `pbjson` adds protobuf's JSON mapping in the form of etcd's JSON gateway: names as in the
//! `.proto` files, and default values left out. The script also writes the tables of
//! `src/schema.rs`.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

use prost::Message;
use protox::prost_reflect::{
    DescriptorPool, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor,
};

const SOURCES: [&str; 11] = [
    "rpc.proto",
    "kv.proto",
    "auth.proto",
    "lock.proto",
    "election.proto",
    "health.proto",
    "migration.proto",
    "repair.proto",
    "diagnostics.proto",
    "reflection.proto",
    "reflection_v1alpha.proto",
];

/// Packages whose messages get a JSON form.
const IN_JSON: [&str; 5] = [".etcdserverpb", ".mvccpb", ".authpb", ".v3lockpb", ".v3electionpb"];

/// Messages with passwords, password hashes or tokens. `src/secrets.rs` gives them a `Debug` that
/// omits those fields.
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

    // Drop source positions and comments from the stored descriptors: only the protobuf compiler's
    // diagnostics need them.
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
    // Both generators would call etcd's fields `peerURLs` and `clientURLs` `peer_ur_ls` and
    // `client_ur_ls`.
    for file in ["etcdserverpb.rs", "etcdserverpb.serde.rs"] {
        let path = out_dir.join(file);
        fs::write(&path, fs::read_to_string(&path)?.replace("_ur_ls", "_urls"))?;
    }
    fs::write(out_dir.join("schema.rs"), schema_code(&DescriptorPool::decode(&descriptors[..])?))?;
    Ok(())
}

/// The Rust code of the tables of `src/schema.rs`: all files, and the methods and messages that
/// have a JSON form.
fn schema_code(pool: &DescriptorPool) -> String {
    let is_in_json = |package: &str| IN_JSON.contains(&format!(".{package}").as_str());
    let files: String = pool.files().map(|file| file_code(&file)).collect();
    let mut methods = String::new();
    for service in pool.services().filter(|service| is_in_json(service.package_name())) {
        methods.extend(service.methods().map(|method| method_code(&method)));
    }
    let messages = pool.all_messages().filter(|message| is_in_json(message.package_name()));
    let messages: String = messages.map(|message| message_code(&message)).collect();
    format!(
        "pub static FILES: &[ProtoFile] = &[{files}]; pub static METHODS: &[MethodType] = &[{methods}]; {messages}"
    )
}

fn file_code(file: &FileDescriptor) -> String {
    let pool = file.parent_pool();
    let mut services = Vec::new();
    let mut messages = Vec::new();
    let mut other_symbols = Vec::new();
    for service in file.services() {
        services.push(service.full_name().to_owned());
        other_symbols.extend(service.methods().map(|it| it.full_name().to_owned()));
    }
    // Only the pool lists the nested messages and enumerations, too.
    for message in pool.all_messages().filter(|it| it.parent_file() == *file) {
        messages.push(message.full_name().to_owned());
        other_symbols.extend(message.fields().map(|it| it.full_name().to_owned()));
        other_symbols.extend(message.oneofs().map(|it| it.full_name().to_owned()));
    }
    for enumeration in pool.all_enums().filter(|it| it.parent_file() == *file) {
        other_symbols.push(enumeration.full_name().to_owned());
        other_symbols.extend(enumeration.values().map(|it| it.full_name().to_owned()));
    }
    format!(
        "ProtoFile {{ name: {:?}, descriptor: b\"{}\", imports: &{:?}, services: &{services:?}, messages: &{messages:?}, \
         other_symbols: &{other_symbols:?} }},\n",
        file.name(),
        file.encode_to_vec().escape_ascii(),
        Vec::from_iter(all_imports(file)),
    )
}

/// The names of the files that `file` imports directly or indirectly.
fn all_imports(file: &FileDescriptor) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for import in file.dependencies() {
        names.insert(import.name().to_owned());
        names.extend(all_imports(&import));
    }
    names
}

fn method_code(method: &MethodDescriptor) -> String {
    format!(
        "MethodType {{ path: \"/{}/{}\", request: &{}, response: &{} }},\n",
        method.parent_service().full_name(),
        method.name(),
        static_name(&method.input()),
        static_name(&method.output()),
    )
}

fn message_code(message: &MessageDescriptor) -> String {
    assert!(message.oneofs().len() <= 1, "the gateway knows only one `oneof` in a message");
    let fields: String = message.fields().map(|field| field_code(&field)).collect();
    format!(
        "pub static {}: MessageType = MessageType {{ fields: &[{fields}] }};\n",
        static_name(message)
    )
}

fn field_code(field: &FieldDescriptor) -> String {
    let kind = match field.kind() {
        Kind::Bool => "Bool",
        Kind::Int64 => "Int64",
        Kind::Uint32 => "Uint32",
        Kind::Uint64 => "Uint64",
        Kind::String => "String",
        Kind::Bytes => "Bytes",
        Kind::Enum(enumeration) => {
            let values = enumeration.values().map(|it| (it.name().to_owned(), it.number()));
            &format!("Enum(&{:?})", Vec::from_iter(values))
        }
        Kind::Message(message) => &format!("Message(&{})", static_name(&message)),
        other => panic!("the gateway cannot convert {}, which is {other:?}", field.full_name()),
    };
    format!(
        "Field {{ number: {}, name: {:?}, json_name: {:?}, kind: FieldKind::{kind}, is_list: {}, is_in_oneof: {} }},\n",
        field.number(),
        field.name(),
        field.json_name(),
        field.is_list(),
        field.containing_oneof().is_some(),
    )
}

fn static_name(message: &MessageDescriptor) -> String {
    message.full_name().replace('.', "_")
}
