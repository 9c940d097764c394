//! A short label for each rejection reason, for use in metrics. Labels never include object names.

use crate::state::command::Refusal;

/// Returns the label for a rejection.
pub fn of(refusal: &Refusal) -> &'static str {
    match refusal {
        Refusal::ClusterExists => "cluster_exists",
        Refusal::NoCluster => "no_cluster",
        Refusal::NameTaken { .. } => "name_taken",
        Refusal::NotFound { .. } => "not_found",
        Refusal::Ambiguous { .. } => "ambiguous",
        Refusal::AmbiguousNode { .. } => "ambiguous_node",
        Refusal::RootOnly { .. } => "root_only",
        Refusal::InUse { .. } => "in_use",
        Refusal::BreaksGrants { .. } => "breaks_grants",
        Refusal::GrantedSecretsMissing { .. } => "granted_secrets_missing",
        Refusal::GrantedConfigsMissing { .. } => "granted_configs_missing",
        Refusal::OutOfSequence => "out_of_sequence",
        Refusal::NoRename { .. } => "no_rename",
        Refusal::NoPreviousSpec { .. } => "no_previous_spec",
        Refusal::OldKey => "old_key",
        Refusal::NumberTaken => "number_taken",
        Refusal::NoVersion { .. } => "no_version",
        Refusal::NoPrevious { .. } => "no_previous",
        Refusal::VersionNeeded { .. } => "version_needed",
        Refusal::VersionHeld { .. } => "version_held",
        Refusal::TooManyLabels { .. } => "too_many_labels",
        Refusal::NamedTwice { .. } => "named_twice",
        Refusal::LastManager => "last_manager",
        Refusal::DemotionInProgress { .. } => "demotion_in_progress",
        Refusal::QuorumLoss => "quorum_loss",
        Refusal::NoLabel { .. } => "no_label",
        Refusal::NodeIsManager { .. } => "node_is_manager",
        Refusal::NodeIsNotDown { .. } => "node_is_not_down",
        Refusal::NodeIsEngine { .. } => "node_is_engine",
        Refusal::TooManyNodes { .. } => "too_many_nodes",
        Refusal::RoleChanged { .. } => "role_changed",
        Refusal::KeyRetired { .. } => "key_retired",
        Refusal::KeyTaken => "key_taken",
        Refusal::TokenInvalid { .. } => "token_invalid",
        Refusal::TooManyTokens { .. } => "too_many_tokens",
        Refusal::TokenChanges => "token_changes",
        Refusal::Root(_) => "root_rotation",
        Refusal::Access(_) => "access",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::join_token::JoinTokenStatus;
    use crate::cluster::root::RootRefusal;
    use crate::id::{NodeId, TokenId};
    use crate::name::SecretName;
    use crate::secret::VersionRef;
    use crate::state::command::ObjectKind;

    fn refusals() -> [Refusal; 34] {
        let kind = ObjectKind::Secret;
        let name = SecretName::parse("a").unwrap();
        let id = NodeId::from_entropy([1; 17]);
        let number = 1;
        let text = String::new;
        let token = TokenId::from_entropy([1; 17]);
        let secret_name = || name.clone();
        [
            Refusal::ClusterExists,
            Refusal::NoCluster,
            Refusal::NameTaken { kind, name: text() },
            Refusal::NotFound { kind, reference: text() },
            Refusal::Ambiguous { kind, reference: text(), matches: 2 },
            Refusal::AmbiguousNode { reference: text(), nodes: vec![] },
            Refusal::RootOnly { what: text() },
            Refusal::InUse { kind, name: secret_name(), services: vec![] },
            Refusal::GrantedSecretsMissing { names: vec![] },
            Refusal::GrantedConfigsMissing { names: vec![] },
            Refusal::OutOfSequence,
            Refusal::NoRename { name: text() },
            Refusal::NoPreviousSpec { name: text() },
            Refusal::OldKey,
            Refusal::NumberTaken,
            Refusal::NoVersion { kind, name: secret_name(), version: VersionRef::Number(1) },
            Refusal::NoPrevious { kind, name: secret_name() },
            Refusal::VersionNeeded { kind, name: secret_name(), number, reason: text() },
            Refusal::VersionHeld { kind, name: secret_name(), number, holders: vec![], others: 0 },
            Refusal::TooManyLabels { kind, name: secret_name() },
            Refusal::NamedTwice { kind, name: secret_name() },
            Refusal::LastManager,
            Refusal::QuorumLoss,
            Refusal::NoLabel { key: text() },
            Refusal::NodeIsManager { id },
            Refusal::NodeIsNotDown { id },
            Refusal::NodeIsEngine { id },
            Refusal::TooManyNodes { max: 1 },
            Refusal::RoleChanged { id },
            Refusal::KeyRetired { id },
            Refusal::KeyTaken,
            Refusal::TokenInvalid { id: token, status: JoinTokenStatus::UsedUp },
            Refusal::TooManyTokens { max: 1 },
            Refusal::TokenChanges,
        ]
    }

    #[test]
    fn reason_label_matches_variant_name() {
        for refusal in refusals() {
            let debug = format!("{refusal:?}");
            let name = debug.split(' ').next().unwrap();
            let chars = name.chars().flat_map(|c| {
                let separator = c.is_uppercase().then_some('_');
                separator.into_iter().chain([c.to_ascii_lowercase()])
            });
            let label: String = chars.collect();
            assert_eq!(of(&refusal), label.trim_start_matches('_'));
        }
        assert_eq!(of(&Refusal::Root(RootRefusal::Running)), "root_rotation");
    }
}
