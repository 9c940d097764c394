//! Describes everything that one node or process can send to another, with a line for each call,
//! field and enum value. `src/lib.rs` compares these lines with those of earlier releases.

use std::collections::BTreeSet;

use protox::prost_reflect::prost_types::FileDescriptorSet;
use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MethodDescriptor};

/// The services of `coffer.v1` that nodes call. The others are for clients.
const NODE_SERVICES: [&str; 5] = ["AuditRelay", "Managers", "Peers", "Raft", "TaskRelay"];

pub(crate) fn generate(set: &FileDescriptorSet) -> String {
    let pool = DescriptorPool::from_file_descriptor_set(set.clone()).expect("the set is complete");
    let mut lines = BTreeSet::new();

    // The messages of the other packages also travel inside `bytes` fields, or without a call.
    let mut pending: Vec<_> =
        pool.all_messages().filter(|message| message.package_name() != "coffer.v1").collect();
    for service in pool.services() {
        if service.package_name() == "coffer.v1" && !NODE_SERVICES.contains(&service.name()) {
            continue;
        }
        for method in service.methods() {
            lines.insert(describe_call(&method));
            pending.extend([method.input(), method.output()]);
        }
    }

    while let Some(message) = pending.pop() {
        for field in message.fields() {
            // Visiting each field only once also ends the search in recursive messages.
            if !lines.insert(describe_field(&field)) {
                continue;
            }

            match field.kind() {
                Kind::Message(nested) => pending.push(nested),
                Kind::Enum(kind) => lines.extend(kind.values().map(|value| {
                    format!("value {} {} = {}\n", kind.full_name(), value.number(), value.name())
                })),
                _ => {}
            }
        }
    }
    lines.into_iter().collect()
}

fn describe_call(method: &MethodDescriptor) -> String {
    format!(
        "call {} = ({}{}) returns ({}{})\n",
        method.full_name(),
        if method.is_client_streaming() { "stream " } else { "" },
        method.input().full_name(),
        if method.is_server_streaming() { "stream " } else { "" },
        method.output().full_name(),
    )
}

/// An `optional` field shows as the only member of a `oneof`, and a map as a list of entries.
fn describe_field(field: &FieldDescriptor) -> String {
    let label = if field.is_list() || field.is_map() { "repeated " } else { "" };
    let oneof = field.containing_oneof().map_or_default(|oneof| format!(" in {}", oneof.name()));
    format!(
        "field {} {} = {label}{:?} {}{oneof}\n",
        field.parent_message().full_name(),
        field.number(),
        field.kind(),
        field.name(),
    )
}
