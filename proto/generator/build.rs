//! Generates Rust code from the `.proto` files using protox, so `protoc` is not needed. See
//! `src/lib.rs` for how the output is used.

mod api;
mod services;
mod wire;
mod words;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;
use std::sync::mpsc;

use protox::prost_reflect::prost_types::FileDescriptorSet;

const FILES: &[&str] = &[
    "coffer/v1/access.proto",
    "coffer/v1/acme.proto",
    "coffer/v1/attach.proto",
    "coffer/v1/audit.proto",
    "coffer/v1/catalog.proto",
    "coffer/v1/kv.proto",
    "coffer/v1/consul_kv.proto",
    "coffer/v1/policy.proto",
    "coffer/v1/consul.proto",
    "coffer/v1/control.proto",
    "coffer/v1/monitor.proto",
    "coffer/v1/peers.proto",
    "coffer/v1/processes.proto",
    "coffer/v1/public.proto",
    "coffer/v1/registration.proto",
    "coffer/v1/rollout.proto",
    "coffer/v1/volume.proto",
    "coffer/v1/rotation.proto",
    "coffer/v1/spec.proto",
    "coffer/v1/stored.proto",
    "coffer/v1/webhook.proto",
    "coffer/v1/workload.proto",
    "docker/swarmkit/v1/ca.proto",
    "docker/swarmkit/v1/dispatcher.proto",
    "docker/swarmkit/v1/logbroker.proto",
];

/// Maps each protobuf package to its module in `src/lib.rs`.
const MODULES: &[(&str, &str)] = &[
    ("coffer.v1", "crate::v1"),
    ("coffer.processes.v1", "crate::processes::v1"),
    ("coffer.spec.v1", "crate::spec::v1"),
    ("coffer.stored.v1", "crate::stored::v1"),
    ("docker.swarmkit.v1", "crate::swarmkit"),
];

/// Generates the messages and services, `shapes.rs`, which describes the messages' memory use (see
/// `proto/src/bound.rs`), and the files of `api.rs`, `wire.rs` and `words.rs`.
fn main() {
    println!("cargo:rerun-if-changed=../proto");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto");
    let files = FILES.iter().map(|file| root.join(file));
    let set = protox::compile(files, [&root]).expect("the .proto files should compile");
    write_output("shapes.rs", &generate_shapes(&set));
    write_output("words.rs", &words::generate(&set));
    write_output("wire.txt", &wire::generate(&set));

    let (sender, receiver) = mpsc::channel();
    prost_build::Config::new()
        .btree_map(["."])
        // Use `Bytes` to avoid copying ciphertext into the log or out of another manager's message.
        .bytes([".coffer.stored.v1.Sealed.text", ".coffer.v1.RaftEntry.payload"])
        // Box this field, because each in-flight call holds several copies of the service spec.
        .boxed(".coffer.spec.v1.ServiceSpec.image")
        .service_generator(Box::new(services::Services(sender)))
        .compile_fds(set)
        .expect("code generation should succeed for a valid descriptor");

    let services: Vec<_> = receiver.try_iter().collect();
    write_output("api.rs", &api::generate_api(&services));
    write_output("fakes.rs", &api::generate_fakes(&services));
}

fn write_output(name: &str, code: &str) {
    let out_dir = std::env::var_os("OUT_DIR").expect("cargo should set OUT_DIR");
    std::fs::write(Path::new(&out_dir).join(name), code).expect("OUT_DIR should be writable");
}

// Enum values from descriptor.proto.
const REPEATED: i32 = 3;
const STRING: i32 = 9;
const GROUP: i32 = 10;
const MESSAGE: i32 = 11;
const BYTES: i32 = 12;

/// The properties of a message field that affect its memory use.
struct Field {
    number: i32,
    kind: i32,
    is_list: bool,
    /// The type name, if the field is a message.
    type_name: String,
}

macro_rules! fields {
    ($message:expr) => {
        $message.field.iter().map(|field| Field {
            number: field.number(),
            kind: field.r#type.expect("every field has a type"),
            is_list: field.label == Some(REPEATED),
            type_name: field.type_name().to_owned(),
        })
    };
}

/// Generates `impl Bounded` for each message, with its size and the fields that allocate.
fn generate_shapes(set: &FileDescriptorSet) -> String {
    let mut code = String::new();
    for file in &set.file {
        let is_for_peers = file.name().ends_with("/peers.proto");
        let limit =
            if is_for_peers { "STORED_MEMORY_BYTES_MAX" } else { "MESSAGE_MEMORY_BYTES_MAX" };

        for message in &file.message_type {
            let name = format!(".{}.{}", file.package(), message.name());
            let path = rust_path(&name);

            // Protobuf describes the entries of each map as a nested message.
            let mut maps = BTreeMap::new();
            for entry in &message.nested_type {
                let entry_fields: Vec<Field> = fields!(entry).collect();
                maps.insert(format!("{name}.{}", entry.name()), generate_map_shape(&entry_fields));
            }

            let fields: String =
                fields!(message).filter_map(|field| generate_field_entry(&field, &maps)).collect();
            writeln!(
                code,
                "impl Bounded for {path} {{ const MEMORY_BYTES_MAX: usize = {limit}; \
                 const SHAPE: &'static Shape = \
                 &Shape {{ bytes: size_of::<{path}>(), fields: &[{fields}] }}; }}"
            )
            .expect("writing to a String cannot fail");
        }
    }
    code
}

/// Generates the shape entry for a field, or returns `None` if the field does not allocate.
fn generate_field_entry(field: &Field, maps: &BTreeMap<String, String>) -> Option<String> {
    let kind = match field.kind {
        GROUP => panic!("protobuf groups are not supported"),
        MESSAGE => match maps.get(&field.type_name) {
            Some(map) => format!("Map({map})"),
            None if field.is_list => format!("List({})", generate_shape_reference(field)),
            None => format!("One({})", generate_shape_reference(field)),
        },
        STRING | BYTES if field.is_list => "Texts".to_owned(),
        STRING | BYTES => "Text".to_owned(),
        _ if field.is_list => "Numbers".to_owned(),
        _ => return None,
    };
    Some(format!("({}, Kind::{kind}),", field.number))
}

/// Generates the shape of a map entry, which has no struct of its own.
fn generate_map_shape(entry: &[Field]) -> String {
    let bytes = entry.iter().map(|field| match field.kind {
        MESSAGE => format!("{}.bytes", generate_shape_reference(field)),
        STRING | BYTES => "size_of::<String>()".to_owned(),
        _ => "size_of::<u64>()".to_owned(),
    });
    let bytes = bytes.collect::<Vec<_>>().join(" + ");
    let no_maps = BTreeMap::new();
    let fields: String =
        entry.iter().filter_map(|field| generate_field_entry(field, &no_maps)).collect();
    format!("&Shape {{ bytes: {bytes}, fields: &[{fields}] }}")
}

fn generate_shape_reference(field: &Field) -> String {
    format!("<{} as Bounded>::SHAPE", rust_path(&field.type_name))
}

/// Returns the path of a generated struct. If prost spells the name differently, the output fails
/// to compile.
fn rust_path(name: &str) -> String {
    let parts = name.strip_prefix('.').and_then(|name| name.rsplit_once('.'));
    let (package, name) = parts.expect("type names are fully qualified");
    let module = MODULES.iter().find(|(candidate, _)| *candidate == package);
    let (_, module) = module.expect("each package has a module");
    format!("{module}::{}", name.replace("CAC", "CaC"))
}
