//! Applies the flags for folders to a volume or service.

use coffer_core::environment::Environment;
use coffer_core::name::Folded;
use coffer_core::service::TaskSpec;

use super::secret::folder;
use crate::args::folders::{FolderArgs, UnfollowArgs};
use crate::client::Client;
use crate::exit::Failure;

pub(super) async fn follow(
    client: &Client,
    task: &mut TaskSpec,
    args: &FolderArgs,
) -> Result<(), Failure> {
    let TaskSpec { environment, grants, .. } = task;
    let previous = environment.folders.clone();
    if !args.folders.is_empty() {
        environment.folders.clone_from(&args.folders);
    }

    let named = grants.iter().find(|grant| grant.class.is_secret() && !grant.is_followed());
    let field_source = named.filter(|_| environment.has_variables);
    let has_rules = !args.allow.is_empty() || args.fixed_names == Some(true);
    if has_rules && environment.folders.is_empty() && field_source.is_none() {
        return Err(Failure::new(
            "--allow and --fixed-names need a --folder, or a --secret and --env",
        ));
    }

    environment.allowed.extend(args.allow.iter().cloned());
    let is_fixed = args.fixed_names.unwrap_or(!environment.fixed_names.is_empty());
    if args.fixed_names.is_some() {
        environment.fixed_names.clear();
        environment.field_sources.clear();
    }
    if !is_fixed {
        return Ok(());
    }

    for followed in &environment.folders {
        // A folder that is added later also starts with the names that it has then.
        if args.fixed_names.is_none() && previous.contains(followed) {
            continue;
        }

        let secrets = folder::list(client, followed).await?;
        let names = secrets.values().map(|secret| Folded::of(&secret.spec().name));
        environment.fixed_names.extend(names);
    }

    // The managers fix the fields of a volume that has any fixed name.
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
