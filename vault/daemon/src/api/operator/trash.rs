//! The calls of the `Secrets` service that list, undelete and purge deleted secrets.

use coffer_core::access::Kind;
use coffer_core::name::Folded;
use coffer_core::secret::trash::{DeletedSecret, TRASH_BATCH_MAX, TrashPosition};
use coffer_core::secret::{Class, Secret};
use coffer_proto::v1;
use tonic::{Request, Response, Status};

use super::listing::{Scan, parse_filters};
use crate::api::Reply;
use crate::api::convert::{self, non_empty, request_context};
use crate::node::Daemon;

/// Returns a page of the deleted secrets that the caller may see and that match the filters.
pub(super) async fn list(
    daemon: &Daemon,
    request: Request<v1::ListSecretsRequest>,
) -> Reply<v1::ListDeletedResponse> {
    let (manager, view, permissions) = daemon.view_for(&request).await?;
    let state = &view.state;
    let request = request.into_inner();
    let now = manager.now();

    let filters = parse_filters(Class::Secret, &request.filters)?;
    let after = non_empty(&request.after).map(parse_cursor).transpose()?;

    let mut page = convert::Page::new(convert::page_size(request.limit));
    let mut scan = Scan::default();
    let patterns = permissions.visible_patterns(Kind::Secret).into_iter();
    for deleted in patterns.flat_map(|pattern| state.trash().matching(pattern, after.clone())) {
        let Secret { id, name, labels, .. } = &deleted.secret;
        scan.visit(&deleted.secret).await;
        let is_match = filters.matches(*id, &name.folded(), labels)
            && filters.matches_expiry(&deleted.secret, now);
        if !is_match {
            continue;
        }

        let message = v1::DeletedSecret {
            id: id.to_string(),
            name: name.to_string(),
            labels: labels.as_map().clone(),
            deleted_at: convert::nanos(deleted.deleted_at()),
            expires_at: convert::nanos(state.expiry_of(deleted)),
            is_name_taken: state.secrets().by_name(&name.folded()).is_some(),
        };
        if !page.push_sized(&format_cursor(deleted), message, labels.memory_bytes()) {
            break;
        }
    }

    let (secrets, next) = page.finish();
    Ok(Response::new(v1::ListDeletedResponse { secrets, next }))
}

/// Formats a cursor. It includes the log index, because deleted secrets can have the same name.
fn format_cursor(deleted: &DeletedSecret) -> String {
    format!("{} {}", deleted.index(), deleted.secret.name)
}

fn parse_cursor(text: &str) -> Result<TrashPosition, Status> {
    let (index, name) = text.split_once(' ').unwrap_or_default();
    Ok((Folded::of(name), index.parse().map_err(|_| Status::invalid_argument("invalid cursor"))?))
}

pub(super) async fn undelete(
    daemon: &Daemon,
    request: Request<v1::UndeleteSecretsRequest>,
) -> Reply<v1::ChangeResponse> {
    let context = request_context(&request);
    let references = request.into_inner().references;
    if !(1..=TRASH_BATCH_MAX).contains(&references.len()) {
        return Err(Status::invalid_argument(format!("expected 1 to {TRASH_BATCH_MAX} secrets")));
    }
    let index = daemon.manager()?.undelete_secrets(context, &references).await?.index;
    Ok(Response::new(v1::ChangeResponse { index }))
}

pub(super) async fn purge(
    daemon: &Daemon,
    request: Request<v1::RemoveSecretRequest>,
) -> Reply<v1::PurgeSecretResponse> {
    let context = request_context(&request);
    let reference = request.into_inner().reference;
    let (changed, remaining) = daemon.manager()?.purge_secret(context, &reference).await?;
    Ok(Response::new(v1::PurgeSecretResponse { index: changed.index, has_deleted: remaining > 0 }))
}
