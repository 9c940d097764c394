//! Lists secrets and configs, either by filters or one folder at a time.

use coffer_core::access::Permissions;
use coffer_core::name::{Folded, PATH_BYTES_MAX};
use coffer_core::secret::{Class, Secret};
use coffer_core::state::State;
use coffer_core::state::filter::Filters;
use coffer_manager::Manager;
use coffer_proto::v1;
use tokio::task::yield_now;
use tonic::{Request, Response, Status};

use crate::api::Reply;
use crate::api::convert::{self, Page};
use crate::api::request_error::RequestError;
use crate::node::Daemon;

/// A scan yields after visiting this much memory, which takes about a millisecond.
const STEP_BYTES: u64 = 1 << 20;
/// The bytes counted for each object, in addition to its labels.
const OBJECT_BYTES: u64 = 1 << 10;

/// The progress of a scan, which must not hold up other calls even if nothing matches.
#[derive(Default)]
pub(super) struct Scan {
    bytes: u64,
}

impl Scan {
    pub(super) async fn visit(&mut self, object: &Secret) {
        self.bytes += OBJECT_BYTES + object.labels.memory_bytes();
        if self.bytes >= STEP_BYTES {
            self.bytes = 0;
            yield_now().await;
        }
    }
}

/// Returns a page of secrets or configs: the entries of one folder, or those that match filters.
pub(super) async fn list(
    daemon: &Daemon,
    class: Class,
    request: Request<v1::ListSecretsRequest>,
) -> Reply<v1::ListSecretsResponse> {
    // This future does nothing until the request has been validated.
    let view_future = daemon.view_for(&request);
    let request = request.into_inner();
    let filters = parse_filters(class, &request.filters)?;
    let folder = parse_folder(&request)?;

    let (manager, view, permissions) = view_future.await?;
    let listing = Listing {
        manager: &manager,
        state: &view.state,
        permissions: &permissions,
        class,
        request: &request,
    };
    let (page, folders) = match folder {
        Some(folder) => listing.list_folder(folder).await?,
        None => (listing.list_matching(&filters).await?, Vec::new()),
    };

    let (mut values, next) = page.finish();
    // Drop the placeholders for subfolders.
    values.retain(|value| value.spec.is_some());
    Ok(Response::new(v1::ListSecretsResponse { values, folders, next, index: view.state.index() }))
}

pub(super) fn parse_filters(class: Class, filters: &[v1::Filter]) -> Result<Filters, RequestError> {
    let pairs = filters.iter().map(|filter| (filter.key.as_str(), filter.value.as_str()));
    Ok(Filters::parse(class, pairs)?)
}

fn parse_folder(request: &v1::ListSecretsRequest) -> Result<Option<&str>, Status> {
    let Some(folder) = request.folder.as_deref() else { return Ok(None) };
    if request.plain_only || !request.filters.is_empty() {
        return Err(Status::invalid_argument(
            "a folder cannot be filtered: use 'name=PREFIX' instead",
        ));
    }
    let is_folder = folder.is_empty() || folder.ends_with('/');
    if !is_folder || folder.len() + request.after.len() > PATH_BYTES_MAX {
        let text = format!("a folder must end with '/' and have at most {PATH_BYTES_MAX} bytes");
        return Err(Status::invalid_argument(text));
    }
    Ok(Some(folder))
}

struct Listing<'a> {
    manager: &'a Manager,
    state: &'a State,
    permissions: &'a Permissions,
    class: Class,
    request: &'a v1::ListSecretsRequest,
}

impl Listing<'_> {
    async fn list_matching(&self, filters: &Filters) -> Result<Page<v1::Secret>, Status> {
        let (after, limit) = convert::page(self.request.limit, &self.request.after);
        let table = self.state.of_class(self.class);
        let mut ranges = filters.ranges();
        ranges.retain(|prefix| !(self.request.plain_only && prefix.is_path()));
        let mut page = Page::new(limit);
        let mut scan = Scan::default();
        let now = self.manager.now();
        let list_under =
            |prefix| self.permissions.list_under(self.class, table, prefix, after.as_ref());
        let mut ranges: Vec<_> = ranges.iter().map(list_under).collect();
        while let Some(object) = ranges.iter_mut().find_map(Iterator::next) {
            scan.visit(object).await;
            let is_match = filters.matches_expiry(object, now)
                && filters.matches(object.id, &object.name.folded(), &object.labels);
            if is_match && !self.push(&mut page, object.name.as_str(), object).await? {
                break;
            }
        }
        Ok(page)
    }

    /// Returns a page of the folder's entries, and the names of the subfolders on that page. Each
    /// subfolder has an empty placeholder in the page, so that it counts toward the limit.
    async fn list_folder(&self, folder: &str) -> Result<(Page<v1::Secret>, Vec<String>), Status> {
        let after = &self.request.after;
        let limit = convert::page_size(self.request.limit);
        let mut page = Page::new(limit);
        let mut folders = Vec::new();

        // Fetch one extra entry, which shows whether there is another page.
        for key in self.state.entries(self.permissions, self.class, folder, after, limit + 1) {
            let name = format!("{folder}{key}");
            // Do not look up a subfolder, because a Consul key may have the same name.
            let object = if key.ends_with('/') {
                None
            } else {
                self.state.of_class(self.class).by_name(&Folded::of(&name))
            };

            let was_added = match object {
                Some(object) => self.push(&mut page, &key, object).await?,
                None => page.push_sized(&key, v1::Secret::default(), OBJECT_BYTES),
            };
            if !was_added {
                break;
            }
            if object.is_none() {
                folders.push(name);
            }
        }
        Ok((page, folders))
    }

    /// Adds an object to a page. Returns `false` if the page is full.
    async fn push(
        &self,
        page: &mut Page<v1::Secret>,
        cursor: &str,
        object: &Secret,
    ) -> Result<bool, Status> {
        let mut value = convert::value(self.state, self.permissions, self.class, object);
        let current = object.current_version();
        let now = self.manager.now();
        value.is_unreadable =
            current.is_none_or(|version| !self.state.is_readable(object, version, now));
        value.current_created_at = current.map_or(0, |version| convert::nanos(version.created_at));
        value.certificate_expires_at =
            self.manager.metrics().stored_certificates.expires_at(self.class, object);
        if self.request.is_brief {
            value.holders = Vec::new();
        } else if self.class == Class::Config {
            value.data = convert::data(self.manager, self.permissions, object)?;
            // Let other tasks run between values.
            yield_now().await;
        }
        Ok(page.push_sized(cursor, value, object.labels.memory_bytes()))
    }
}
