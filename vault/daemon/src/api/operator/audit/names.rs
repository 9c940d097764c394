//! Resolves IDs in records to names, and names in queries to IDs. Existing objects are found in the
//! state, and removed ones in any manager's record of the removal. A reader only gets names that
//! they may see.

use std::collections::BTreeMap;

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::audit::Log;
use coffer_core::id::ObjectId;
use coffer_core::name::Folded;
use coffer_core::state::State;
use coffer_manager::client::wire::encode_object_kind;
use coffer_proto::v1::{self, AuditObject, ObjectKind};

use super::merge::{Merge, Source};
use super::nodes::{AuditFetcher, AuditNode};

/// The number of removed objects whose names are cached per query.
const CACHED_NAMES_MAX: usize = 4_096;
/// The maximum number of removed objects that one name resolves to, newest first.
const SAME_NAME_OBJECTS_MAX: usize = 1_000;

#[derive(Default)]
pub(super) struct NameResolver {
    /// Removed objects, keyed by ID. `None` means that the lookup found nothing.
    removed: BTreeMap<String, Option<AuditObject>>,
    /// Managers that did not respond. They are not retried just to resolve a name.
    silent: Vec<AuditNode>,
}

pub(super) fn permissions(fetcher: &AuditFetcher, state: &State) -> Permissions {
    fetcher.reader.as_ref().map_or_default(|reader| reader.permissions_in(state))
}

fn may_see(permissions: &Permissions, object: &AuditObject) -> bool {
    let kind = match object.kind() {
        ObjectKind::Secret => Kind::Secret,
        ObjectKind::Config => Kind::Config,
        ObjectKind::Service | ObjectKind::Volume => Kind::Service,
        ObjectKind::Node => Kind::Node,
        // The log names no objects of these kinds.
        ObjectKind::Unspecified | ObjectKind::Swarm | ObjectKind::Token => return false,
    };
    permissions.may(Verb::See, kind, &object.name)
}

fn existing_object(state: &State, text: &str) -> Option<AuditObject> {
    let (kind, name) = state.describe_object(ObjectId::parse(text).ok()?)?;
    let kind = encode_object_kind(kind).into();
    Some(AuditObject { id: text.to_owned(), kind, name, version: 0 })
}

impl NameResolver {
    /// Returns all objects that have or had this name.
    pub(super) async fn find(&mut self, fetcher: &AuditFetcher, name: &str) -> Vec<AuditObject> {
        let mut objects =
            self.fetch_removed(fetcher, Folded::of(name).as_str(), SAME_NAME_OBJECTS_MAX).await;
        let state = fetcher.state();
        let folded = Folded::of(name);
        let values = [state.secrets(), state.configs()]
            .into_iter()
            .filter_map(|table| Some(table.by_name(&folded)?.id));
        let services = state.services().by_name(&folded).map(|service| service.id.object());
        let hosts = state.nodes().filter(|node| node.hostname == name).map(|node| node.id.object());
        let ids = values.chain(services).chain(hosts);
        objects.extend(ids.filter_map(|id| existing_object(&state, id.as_str())));

        let permissions = permissions(fetcher, &state);
        objects.retain(|object| may_see(&permissions, object));
        objects
    }

    /// Adds names to a record, and removes those that the reader may not see.
    pub(super) async fn add_names(&mut self, fetcher: &AuditFetcher, record: &mut v1::AuditRecord) {
        let state = fetcher.state();
        let permissions = permissions(fetcher, &state);

        // A file was opened on the node whose log has the record. The node's hostname is resolved
        // like the name of any other object.
        let node_id = if record.open.is_some() { &record.source } else { &record.node };
        let mut host = AuditObject { id: node_id.clone(), ..AuditObject::default() };
        let service = record.open.as_mut().and_then(|open| open.service.as_mut());

        for object in record.objects.iter_mut().chain(service).chain([&mut host]) {
            if object.name.is_empty() {
                let resolved = match existing_object(&state, &object.id) {
                    Some(existing) => existing,
                    None => self.find_removed(fetcher, &object.id).await.unwrap_or_default(),
                };
                object.kind = resolved.kind;
                object.name = resolved.name;
            }
            if !may_see(&permissions, object) {
                object.set_kind(ObjectKind::Unspecified);
                object.name.clear();
            }
        }

        record.hostname = host.name;
    }

    async fn find_removed(&mut self, fetcher: &AuditFetcher, id: &str) -> Option<AuditObject> {
        ObjectId::parse(id).ok()?;
        if let Some(cached) = self.removed.get(id) {
            return cached.clone();
        }
        if self.removed.len() >= CACHED_NAMES_MAX {
            self.removed.clear();
        }
        let object = self.fetch_removed(fetcher, id, 1).await.pop();
        self.removed.entry(id.to_owned()).or_insert(object).clone()
    }

    /// Searches the managers' logs, newest records first, for up to `max` removed objects with this
    /// name or ID. Skips the managers that have already failed to respond.
    async fn fetch_removed(
        &mut self,
        fetcher: &AuditFetcher,
        reference: &str,
        max: usize,
    ) -> Vec<AuditObject> {
        let mut objects = Vec::new();
        for node in fetcher.list_nodes().into_iter().filter(|node| node.is_manager) {
            if objects.len() >= max || self.silent.contains(&node) {
                continue;
            }

            let mut merge = removals(&node, reference);
            while objects.len() < max
                && let Some(record) = merge.next(fetcher).await
            {
                let mut removed = record.objects.into_iter();
                let found =
                    removed.find(|object| object.id == reference || object.name == reference);
                // Every manager has a record of the same removal, so skip repeats.
                objects.extend(found.filter(|object| !objects.contains(object)));
            }

            // When reading backward, a notice means that the manager did not respond.
            if !merge.notices.is_empty() {
                self.silent.push(node);
            }
        }
        objects
    }
}

/// Returns a manager's records of the removal of objects with this name or ID, newest first.
fn removals(node: &AuditNode, reference: &str) -> Merge {
    let filter = v1::AuditFilter { removed: reference.to_owned(), ..v1::AuditFilter::default() };
    // Deletions of Consul's keys are recorded with the reads.
    let logs =
        [Log::Changes, Log::Reads].into_iter().flat_map(|log| [log.name(), log.rescued_name()]);
    let sources =
        logs.map(|log| Source::new(node.clone(), log, filter.clone(), None).without_sync());
    Merge::backwards(sources.collect())
}
