//! Applies the flags for folders to a volume or service.

use coffer_core::environment::Environment;
use coffer_core::name::Folded;
use coffer_core::service::TaskSpec;

use super::secret::folder;
use crate::args::folders::{FolderArgs, UnfollowArgs};
use crate::client::Client;
use crate::exit::Failure;

/// Applies `--folder`, `--allow` and `--fixed-names`. Fixing the names records those that each
/// folder has now.
pub(super) async fn follow(
    client: &Client,
    task: &mut TaskSpec,
    args: &FolderArgs,
) -> Result<(), Failure> {
    let TaskSpec { environment, grants, .. } = task;
    // If names are fixed, those of these folders were recorded earlier and must not be added to.
    let mut already_fixed = environment.folders.clone();
    if !args.folders.is_empty() {
        environment.folders.clone_from(&args.folders);
    }

    // With `--env`, the fields of a secret that is granted by name become variables too.
    let field_source = grants
        .iter()
        .find(|grant| environment.has_variables && grant.class.is_secret() && !grant.is_followed());
    let has_rules = !args.allow.is_empty() || args.fixed_names == Some(true);
    if has_rules && environment.folders.is_empty() && field_source.is_none() {
        return Err(Failure::new(
            "--allow and --fixed-names need a --folder, or a --secret and --env",
        ));
    }
    environment.allowed.extend(args.allow.iter().cloned());

    // Without `--fixed-names`, the names stay fixed if they were. Passing it, with either value,
    // forgets the names that were recorded earlier.
    let should_fix = args.fixed_names.unwrap_or(!environment.fixed_names.is_empty());
    if args.fixed_names.is_some() {
        environment.fixed_names.clear();
        environment.field_sources.clear();
        already_fixed.clear();
    }
    if !should_fix {
        return Ok(());
    }

    for followed in environment.folders.iter().filter(|folder| !already_fixed.contains(folder)) {
        let secrets = folder::list(client, followed).await?;
        let names = secrets.values().map(|secret| Folded::of(&secret.spec().name));
        environment.fixed_names.extend(names);
    }

    // The managers fix a volume's fields only if it has a fixed name, so make sure that it has one.
    if environment.fixed_names.is_empty() {
        environment.fixed_names.extend(field_source.map(|grant| grant.name.folded()));
    }
    Ok(())
}

pub(super) fn unfollow(environment: &mut Environment, args: &UnfollowArgs) -> Result<(), Failure> {
    if let Some(folder) = args.folder_rm.iter().find(|folder| !environment.folders.contains(folder))
    {
        return Err(Failure::new(format_args!("the folder {folder} is not followed")));
    }
    if let Some(name) = args.allow_rm.iter().find(|name| !environment.allowed.contains(name)) {
        return Err(Failure::new(format_args!("the variable {name} was not allowed")));
    }
    environment.folders.retain(|folder| !args.folder_rm.contains(folder));
    environment.allowed.retain(|name| !args.allow_rm.contains(name));
    Ok(())
}
