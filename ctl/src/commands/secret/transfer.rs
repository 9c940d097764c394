//! `secret mv` and `secret cp`: show whose access changes, and then rename or copy secrets.

use std::collections::BTreeSet;

use coffer_core::environment::Folder;
use coffer_core::state::Transfer;
use coffer_proto::api;
use coffer_proto::v1::{TransferPlan, TransferRequest};
use coffer_shared::wording::access::transfer_effects;

use super::batch::Batch;
use super::{confirm, folder};
use crate::args::transfer::TransferArgs;
use crate::client::{CallError, Client, RejectionKind, print_notices};
use crate::exit::Failure;
use crate::host::Host;
use crate::out;

const EFFECT: &str = "this changes who has access";

/// Moves or copies a secret or a folder. Asks first if that changes who has access.
pub(crate) async fn run(
    host: &Host,
    transfer: Transfer,
    args: TransferArgs,
) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    if args.source.ends_with('/') {
        return transfer_folder(host, &client, transfer, &args).await;
    }

    let TransferArgs { yes, dry_run, source, mut target } = args;
    if target.ends_with('/') {
        // As with `mv`, a secret keeps the last part of its name when it goes into a folder.
        target += source.rsplit('/').next().unwrap_or_default();
    }

    let plan = client.plan_transfer(transfer, source, target.clone()).await?;
    let changes_access = show_effects(std::slice::from_ref(&plan))?;
    if !plan.subscribers.is_empty() {
        // The plan does not say what would happen to the folder's subscribers, but the dry run of a
        // batch does. Its prefix is empty, because `target` is a full name.
        let mut batch = Batch::new("");
        batch.transfer_to(transfer, plan.id.clone(), &target);
        print_notices(&batch.send(&client, true).await?);
    }

    if dry_run {
        return Ok(());
    }

    confirm::proceed(host, yes || !changes_access, EFFECT)?;
    let method = match transfer {
        Transfer::Move => api::secrets::RENAME,
        Transfer::Copy => api::secrets::COPY,
    };
    client.call(method, TransferRequest { source: plan.id, target: target.clone() }).await?;
    Ok(out::line(target)?)
}

/// Moves or copies every secret of a folder, as one change.
async fn transfer_folder(
    host: &Host,
    client: &Client,
    transfer: Transfer,
    args: &TransferArgs,
) -> Result<(), Failure> {
    let source = Folder::parse(&args.source)?;
    let target = Folder::parse(&args.target)?;
    if source.overlaps(&target) {
        return Err(Failure::new("one of these folders contains the other"));
    }

    // Refuse to merge folders in a move, because moving the folder back would not undo it.
    let is_move = transfer == Transfer::Move;
    if is_move && !folder::list_prefix(client, target.as_str()).await?.is_empty() {
        return Err(Failure::new(format_args!(
            "{target} already has secrets; to merge folders, use 'cp' and then 'rm'"
        )));
    }

    let mut batch = Batch::new(target.as_str());
    let mut plans = Vec::new();
    for (name, secret) in folder::list(client, &source).await? {
        plans.push(client.plan_transfer(transfer, secret.id, format!("{target}{name}")).await?);
        batch.transfer(transfer, source.as_str(), &name);
    }

    if is_move && plans.iter().any(|plan| !plan.subscribers.is_empty()) {
        refuse_to_empty_volumes(client, &source, &target).await?;
    }
    batch.preview(client).await?;
    let changes_access = show_effects(&plans)?;
    if args.dry_run {
        return Ok(());
    }

    confirm::proceed(host, args.yes || !changes_access, EFFECT)?;
    batch.apply(client, None).await
}

/// Refuses to move a folder away from a volume, since its programs would restart without it.
async fn refuse_to_empty_volumes(
    client: &Client,
    source: &Folder,
    target: &Folder,
) -> Result<(), Failure> {
    let volumes = match client.list_volumes().await {
        Err(CallError::Refused { refusal: RejectionKind::Permission, .. }) => Vec::new(),
        result => result?,
    };
    let subscriber = volumes.into_iter().filter_map(|volume| volume.spec).find(|spec| {
        let mut folders = spec.environment.iter().flat_map(|environment| &environment.folders);
        folders.any(|folder| source.relative(folder).is_some())
    });
    let Some(spec) = subscriber else { return Ok(()) };
    Err(Failure::new(format_args!(
        "volume {} would lose the secrets in {source}. Copy the folder instead, give the volume {target} with 'coffer volume update --folder', and then remove {source}",
        spec.name
    )))
}

/// Prints who gains or loses access, and returns whether any person or subscriber does.
fn show_effects(plans: &[TransferPlan]) -> Result<bool, Failure> {
    let is_followed = plans.iter().any(|plan| !plan.subscribers.is_empty());
    if !is_followed && plans.iter().all(|plan| plan.gains.is_empty()) {
        out::progress("No one gains access.")?;
    }
    let mut shown = BTreeSet::new();
    let lines = plans.iter().flat_map(transfer_effects);
    lines.filter(|line| shown.insert(line.clone())).try_for_each(out::progress)?;
    Ok(is_followed || !shown.is_empty())
}
