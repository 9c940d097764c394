//! The networks of a stack. A service that lists no networks joins `default`. In each of its
//! networks, a service can also be reached by its key in the Compose file.

use std::collections::BTreeMap;

use coffer_core::service::{Attachment, Network};

use super::external_name;
use super::yaml_node::{ComposeError, YamlNode};

const DEFAULT: &str = "default";
const KEYS: &[&str] = &["name", "external", "driver", "attachable"];

/// A map from Compose network keys to network names.
pub(super) struct Networks(BTreeMap<String, String>);

impl Networks {
    pub(super) fn read(
        members: Vec<(&str, YamlNode<'_>)>,
        stack: &str,
        warnings: &mut Vec<String>,
    ) -> Result<Self, ComposeError> {
        let mut names = BTreeMap::from([(DEFAULT.to_owned(), format!("{stack}_{DEFAULT}"))]);
        for (key, node) in members {
            names.insert(key.to_owned(), network_name(key, &node, stack)?);
            warn_about_ignored_keys(&node, KEYS, warnings)?;
        }
        Ok(Self(names))
    }

    /// Returns a service's network mode and attachments. `network_mode` takes precedence over
    /// `networks`.
    pub(super) fn read_service_networks(
        &self,
        service_key: &str,
        service: &YamlNode<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<(Network, Vec<Attachment>), ComposeError> {
        if let Some(mode) = service.member("network_mode") {
            let network = Network::predefined(&mode.text()?)
                .ok_or_else(|| mode.type_error("host, none or bridge"))?;
            return Ok((network, Vec::new()));
        }

        let mut joined = service.or_default("networks", |list| read_joined(list, warnings))?;
        if joined.is_empty() {
            joined.push((DEFAULT.to_owned(), Vec::new()));
        }
        // Sort the networks, so that merely reordering them in the file does not change the spec
        // and restart every task.
        joined.sort();

        let mut network = Network::default();
        let mut attachments = Vec::new();
        for (network_key, mut aliases) in joined {
            let Some(name) = self.0.get(&network_key) else {
                let reason = format!("network {network_key} is not defined in the file");
                return Err(service.value_error(reason));
            };

            // `host`, `none` and `bridge` select a network mode instead of adding an attachment.
            if let Some(predefined) = Network::predefined(name) {
                network = predefined;
                continue;
            }

            // Other services reach this one by its key in the file.
            aliases.push(service_key.to_owned());
            let attachment = Attachment::parse(name.clone(), aliases);
            attachments.push(attachment.map_err(|error| service.value_error(error))?);
        }
        Ok((network, attachments))
    }
}

/// Returns the key of each network that a service lists, with the service's aliases in it.
fn read_joined(
    list: &YamlNode<'_>,
    warnings: &mut Vec<String>,
) -> Result<Vec<(String, Vec<String>)>, ComposeError> {
    if !list.is_mapping() {
        return Ok(list.texts()?.into_iter().map(|key| (key, Vec::new())).collect());
    }

    let mut joined = Vec::new();
    for (key, node) in list.members()? {
        warn_about_ignored_keys(&node, &["aliases"], warnings)?;
        joined.push((key.to_owned(), node.or_default("aliases", YamlNode::texts)?));
    }
    Ok(joined)
}

fn network_name(key: &str, node: &YamlNode<'_>, stack: &str) -> Result<String, ComposeError> {
    // Treat an empty name as missing, because an unset variable expands to an empty string.
    let name = node.optional("name", YamlNode::text)?.filter(|name| !name.is_empty());
    let external = external_name(key, node, name.as_deref())?;
    Ok(external.or(name).unwrap_or_else(|| format!("{stack}_{key}")))
}

fn warn_about_ignored_keys(
    node: &YamlNode<'_>,
    supported: &[&str],
    warnings: &mut Vec<String>,
) -> Result<(), ComposeError> {
    let members = if node.is_mapping() { node.members()? } else { Vec::new() };
    for (_, member) in members.iter().filter(|(name, _)| !supported.contains(name)) {
        let path = member.path();
        warnings.push(format!(
            "{path} is ignored: networks are plain per-node bridges with outbound access"
        ));
    }
    Ok(())
}
