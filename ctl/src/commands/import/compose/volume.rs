//! The one volume through which a Compose app's containers get their values.

use std::collections::BTreeSet;

use coffer_core::access::{Kind, Verb};
use coffer_core::environment::Folder;
use coffer_core::name::ServiceName;
use coffer_core::placeholder::Tag;
use coffer_proto::spec::Environment;
use coffer_proto::v1::{Volume, VolumeSpec};

use super::project::Project;
use crate::args::{ImportComposeArgs, VolumeWaitArgs};
use crate::client::Client;
pub(super) use crate::commands::volume::show::environment;
use crate::commands::volume::show::name_of;
use crate::commands::volume::{placement, wait_for_nodes};
use crate::exit::Failure;
use crate::host::Host;
use crate::{out, random};

pub(super) struct AppVolume {
    pub tag: Tag,
    spec: VolumeSpec,
    existing: Option<Volume>,
    /// The ID of the node that runs this command.
    node: String,
}

/// Finds the volume that the placeholders in a project's env files belong to.
pub(super) async fn find_for(
    client: &Client,
    project: &Project,
) -> Result<Option<Volume>, Failure> {
    let mut volumes = client.list_volumes().await?;
    volumes.retain(|volume| {
        let tag = Tag::parse(&environment(volume).placeholder_tag);
        tag.is_some_and(|tag| project.references().any(|used| tag.path_in(used).is_some()))
    });

    if volumes.len() > 1 {
        return Err(Failure::new(
            "the env files have placeholders from more than one import: put the values of the other app back first",
        ));
    }
    Ok(volumes.pop())
}

impl AppVolume {
    /// Finds the app's volume, or describes a new one. [`Self::place`] fills in the node later.
    pub(super) async fn find(
        client: &Client,
        args: &ImportComposeArgs,
        project: &Project,
    ) -> Result<Self, Failure> {
        let name = args.volume.clone().unwrap_or_else(|| default_name(&args.prefix));
        ServiceName::parse(&name).map_err(|error| {
            Failure::new(format_args!("cannot call the volume {name}: {error}; pass --volume"))
        })?;

        // A volume that no placeholder refers to may be left from an import that was interrupted.
        let mut existing = find_for(client, project).await?;
        let is_in_use = existing.is_some();
        if !is_in_use {
            let volumes = client.list_volumes().await?;
            existing = volumes.into_iter().find(|volume| name_of(volume) == name);
        }

        let tag = match &existing {
            Some(volume) => tag_of(volume, &args.prefix, is_in_use)?,
            None => Tag::from_entropy(random::bytes()),
        };

        let folders = vec![args.prefix.to_string()];
        let environment =
            Environment { folders, placeholder_tag: tag.to_string(), ..Environment::default() };
        let new_spec = VolumeSpec { name, environment: Some(environment), ..VolumeSpec::default() };

        let spec = existing.as_ref().and_then(|volume| volume.spec.clone()).unwrap_or(new_spec);
        Ok(Self { tag, spec, existing, node: String::new() })
    }

    /// Chooses the volume's nodes. By default, this host joins those that it has.
    pub(super) async fn place(
        &mut self,
        host: &Host,
        client: &Client,
        args: &ImportComposeArgs,
    ) -> Result<(), Failure> {
        self.node = local_node(host, client).await?;

        // An existing volume's empty list means all nodes.
        let listed = &mut self.spec.placement.get_or_insert_default().nodes;
        if self.existing.is_none() || (!listed.is_empty() && !listed.contains(&self.node)) {
            listed.push(self.node.clone());
        }
        if let Some(chosen) = placement(args.placement.clone()) {
            self.spec.placement = Some(chosen);
        }
        Ok(())
    }

    pub(super) fn name(&self) -> &str {
        &self.spec.name
    }

    /// Says what will happen to the volume, if anything.
    pub(super) fn describe_change(&self) -> Option<String> {
        let VolumeSpec { name, placement, .. } = &self.spec;
        let is_only_here =
            placement.as_ref().is_some_and(|placement| placement.nodes == [self.node.as_str()]);
        let hosts = if is_only_here { "this host" } else { "the chosen hosts" };
        match &self.existing {
            None => Some(format!("The new volume {name} brings the values to {hosts}.")),
            Some(volume) if volume.spec.as_ref() == Some(&self.spec) => None,
            Some(_) => Some(format!("The hosts of the volume {name} change.")),
        }
    }

    /// Checks the permissions that a dry run of the write does not, so that the import stops early.
    pub(super) async fn require_permissions(
        &self,
        client: &Client,
        folder: &Folder,
    ) -> Result<(), Failure> {
        let pattern = format!("{folder}*");
        let permissions = [
            (Verb::Read, Kind::Secret, format!("secret/{pattern}")),
            (Verb::Use, Kind::Secret, format!("secret/{pattern}")),
            (Verb::Write, Kind::Service, format!("volume/{}", self.name())),
        ];

        for (verb, kind, object) in permissions {
            let (_, name) = object.split_once('/').unwrap_or_default();
            if !client.can_i((verb, kind, name), None).await?.allowed {
                return Err(Failure::new(format_args!(
                    "you may not {verb} {object}, so nothing was changed. See why: coffer can-i --explain {verb} '{object}'"
                )));
            }
        }
        Ok(())
    }

    /// Creates or changes the volume, and checks that it has a value for each of these paths.
    pub(super) async fn apply(
        &self,
        client: &Client,
        paths: &BTreeSet<&str>,
    ) -> Result<(), Failure> {
        match &self.existing {
            None => client.create_volume(self.spec.clone()).await?,
            Some(volume) if volume.spec.as_ref() == Some(&self.spec) => {}
            Some(_) => {
                // Only the placement differs. Read the volume again, because storing the values has
                // changed its version.
                let current = client.inspect_volume(self.name()).await?;
                let placement = self.spec.placement.clone();
                let spec = VolumeSpec { placement, ..current.spec.unwrap_or_default() };
                client.update_volume(spec, current.version_index, false).await?;
            }
        }

        let wait = VolumeWaitArgs { detach: false, quiet: true };
        let volume = wait_for_nodes(client, wait, self.name()).await?;

        let grants = volume.spec.iter().flat_map(|spec| &spec.grants);
        let delivered: BTreeSet<_> = grants.map(|grant| grant.target.as_str()).collect();
        if let Some(path) = paths.difference(&delivered).next() {
            return Err(Failure::new(format_args!(
                "the volume does not get {path}, so no file was changed. \
                 See why: coffer volume inspect --pretty {}",
                self.name()
            )));
        }
        if volume.nodes.iter().all(|node| node.id != self.node) {
            let text = "the volume is not on this host, so the app cannot start here";
            out::notice("warning: ", text);
        }
        Ok(())
    }
}

/// Turns `prod/shop/` into `prod-shop`.
fn default_name(folder: &Folder) -> String {
    let name = folder.as_str().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    name.trim_matches('-').to_owned()
}

/// Returns the tag of an existing volume, unless that volume is another app's.
fn tag_of(volume: &Volume, folder: &Folder, is_in_use: bool) -> Result<Tag, Failure> {
    let name = name_of(volume);
    let Environment { folders, placeholder_tag, .. } = environment(volume);

    match Tag::parse(&placeholder_tag) {
        Some(tag) if folders == [folder.as_str()] => Ok(tag),
        Some(_) if is_in_use => Err(Failure::new(format_args!(
            "this app's values are in {}: pass that as --prefix",
            folders.concat()
        ))),
        _ => Err(Failure::new(format_args!(
            "the volume {name} exists, and is not this app's: choose another name with --volume"
        ))),
    }
}

/// Returns the ID of this host's node. A worker's client talks to a manager, which is not `self`.
async fn local_node(host: &Host, client: &Client) -> Result<String, Failure> {
    if host.context().is_none() {
        return Ok(client.resolve_self("self").await?);
    }

    let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let node = client.inspect_node(&hostname).await.map_err(|error| {
        Failure::from(error).with_note("Run this command on a host that is in the cluster.")
    })?;

    // Any worker can claim a host name.
    if node.unconfirmed {
        return Err(Failure::new(format_args!(
            "node {0} calls itself {hostname}. If that is this host, run: coffer node confirm {0}",
            node.id
        )));
    }
    Ok(node.id)
}
