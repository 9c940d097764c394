//! Stack networks. A service that lists none joins `default`. In each network, the service's key is
//! an alias for it.

use std::collections::BTreeMap;

use coffer_core::service::{Attachment, Network};

use super::yaml_node::{ComposeError, YamlNode};

const DEFAULT: &str = "default";

/// A map from Compose network keys to network names.
pub(super) struct Networks(BTreeMap<String, String>);

impl Networks {
    pub(super) fn read(
        members: Vec<(&str, YamlNode<'_>)>,
        stack: &str,
        warnings: &mut Vec<String>,
    ) -> Result<Self, ComposeError> {
        let mut names = BTreeMap::from([(DEFAULT.to_owned(), format!("{stack}_{DEFAULT}"))]);
        for (key, place) in members {
            names.insert(key.to_owned(), name_of(key, &place, stack)?);
            warn_about_ignored_keys(
                &place,
                &["name", "external", "driver", "attachable"],
                warnings,
            )?;
        }
        Ok(Self(names))
    }

    /// Returns a service's network mode and attachments.
    pub(super) fn of_service(
        &self,
        key: &str,
        service: &YamlNode<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<(Network, Vec<Attachment>), ComposeError> {
        if let Some(mode) = service.member("network_mode") {
            let network = Network::predefined(&mode.text()?);
            return Ok((
                network.ok_or_else(|| mode.type_error("host, none or bridge"))?,
                Vec::new(),
            ));
        }
        let mut joined = Vec::new();
        match service.member("networks") {
            Some(networks) if networks.is_mapping() => {
                for (name, place) in networks.members()? {
                    warn_about_ignored_keys(&place, &["aliases"], warnings)?;
                    let aliases = place.member("aliases").map(|list| list.texts()).transpose()?;
                    joined.push((name.to_owned(), aliases.unwrap_or_default()));
                }
            }
            Some(networks) => {
                joined.extend(networks.texts()?.into_iter().map(|one| (one, Vec::new())));
            }
            None => {}
        }
        if joined.is_empty() {
            joined.push((DEFAULT.to_owned(), Vec::new()));
        }
        // Sort the list so that reordering it does not replace every task.
        joined.sort();
        let (mut network, mut attachments) = (Network::default(), Vec::new());
        for (known, mut aliases) in joined {
            let name = self.0.get(&known).ok_or_else(|| {
                service.refused(format_args!("network {known} is not defined in the file"))
            })?;
            if let Some(predefined) = Network::predefined(name) {
                network = predefined;
                continue;
            }
            aliases.push(key.to_owned());
            let attachment = Attachment::parse(name.clone(), aliases);
            attachments.push(attachment.map_err(|error| service.refused(error))?);
        }
        Ok((network, attachments))
    }
}

fn name_of(key: &str, place: &YamlNode<'_>, stack: &str) -> Result<String, ComposeError> {
    let name_in = |place: &YamlNode<'_>| place.member("name").map(|name| name.text()).transpose();
    // An unset variable produces an empty name.
    let name = name_in(place)?.filter(|name| !name.is_empty());
    if let Some(external) = place.member("external") {
        let older = name_in(&external)?;
        if older.is_some() || external.boolean()? {
            return Ok(older.or(name).unwrap_or_else(|| key.to_owned()));
        }
    }
    Ok(name.unwrap_or_else(|| format!("{stack}_{key}")))
}

fn warn_about_ignored_keys(
    place: &YamlNode<'_>,
    known: &[&str],
    warnings: &mut Vec<String>,
) -> Result<(), ComposeError> {
    let members = if place.is_mapping() { place.members()? } else { Vec::new() };
    for (_, member) in members.iter().filter(|(name, _)| !known.contains(name)) {
        let path = member.path();
        warnings.push(format!(
            "{path} is ignored: networks are plain per-node bridges with outbound access"
        ));
    }
    Ok(())
}
