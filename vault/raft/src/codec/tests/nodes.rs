//! Sample actions on nodes, keys and the cluster.

use super::*;

/// Returns sample actions on nodes, keys and the cluster, each with the name of its golden file.
pub(super) fn node_actions() -> Vec<(&'static str, Action)> {
    let node = NodeId::from_entropy([2; 17]);
    let pin = Some(KeyPin([5; 32]));
    vec![
        ("want-epoch-after", Action::Keys(KeysAction::WantEpochAfter(Epoch(1)))),
        ("use-key", Action::Keys(KeysAction::UseEpoch(sample_use_epoch()))),
        ("drop-epochs-before", Action::Keys(KeysAction::DropEpochsBefore(Epoch(2)))),
        ("admit-node", Action::Node(NodeAction::Admit(Box::new(full_node())))),
        ("renew-node", Action::Node(NodeAction::Renew(node, issued(), None))),
        ("renew-node-proven", Action::Node(NodeAction::Renew(node, issued(), pin))),
        ("renew-engine", Action::Node(NodeAction::Renew(node, workers::issued_to_engine(), pin))),
        ("admit-engine", Action::Node(NodeAction::Admit(Box::new(workers::node_with_engine())))),
        (
            "describe-node",
            Action::Node(NodeAction::Describe(node, Box::new(workers::worker_description()))),
        ),
        (
            "describe-node-silent",
            Action::Node(NodeAction::Describe(
                node,
                Box::new(workers::description_without_engine()),
            )),
        ),
        ("admit-node-token", Action::Node(NodeAction::Admit(Box::new(node_by_token())))),
        ("create-token", Action::Cluster(ClusterAction::CreateToken(new_token()))),
        ("create-token-bound", Action::Cluster(ClusterAction::CreateToken(bound_token()))),
        ("revoke-token", Action::Cluster(ClusterAction::RevokeToken(token_id()))),
        ("end-former-keys", Action::Node(NodeAction::RetireOldKeys(node, KeyPin([5; 32])))),
        ("request-renewal", Action::Node(NodeAction::RequestRenewal(node))),
        ("let-return", Action::Node(NodeAction::Reenroll(node, 1_900_000_000))),
        (
            "place-manager",
            Action::Node(NodeAction::DescribeManager(node, workers::manager_description())),
        ),
        (
            "place-manager-machine",
            Action::Node(NodeAction::DescribeManager(node, workers::manager_with_machine())),
        ),
        ("update-node", Action::Node(NodeAction::Update(node_update()))),
        ("confirm-node", Action::Node(NodeAction::Confirm(node, workers::confirmed_attributes()))),
        (
            "admit-node-confirmed",
            Action::Node(NodeAction::Admit(Box::new(workers::confirmed_node()))),
        ),
        ("remove-node", Action::Node(NodeAction::Remove(node, true))),
        ("stand-alone", Action::Cluster(ClusterAction::ForceNewCluster(node))),
        ("report-nodes", Action::Node(NodeAction::Report(vec![(node, NodeStatus::Down)]))),
        ("rotate-token", Action::Cluster(ClusterAction::RotateToken(Role::Manager, sealed(11)))),
        ("autolock-on", Action::Keys(KeysAction::SetAutolock(Some(sealed(12))))),
        ("autolock-off", Action::Keys(KeysAction::SetAutolock(None))),
        ("rotate-unlock-key", Action::Keys(KeysAction::RotateUnlockKey(sealed(13)))),
        (
            "activate-unlock-key",
            Action::Keys(KeysAction::ActivateUnlockKey(VersionedUnlockKey {
                version: 2,
                key: sealed(13),
            })),
        ),
        ("backups-on", Action::Cluster(ClusterAction::Backup(BackupChange::Set(Some(schedule()))))),
        ("backups-off", Action::Cluster(ClusterAction::Backup(BackupChange::Set(None)))),
        ("ask-backup", Action::Cluster(ClusterAction::Backup(BackupChange::Request(node)))),
        (
            "backup-made",
            Action::Cluster(ClusterAction::Backup(BackupChange::Report(
                pending_backup(),
                Ok((7, 900)),
            ))),
        ),
        (
            "backup-failed",
            Action::Cluster(ClusterAction::Backup(BackupChange::Report(
                pending_backup(),
                Err("no room".into()),
            ))),
        ),
    ]
}
