//! Sample commands that end canaries and report volumes.

use coffer_core::cluster::restore::RestoreChange;
use coffer_core::secret::canary::{Decision, Failure};
use coffer_core::service::holder::HolderReport;
use coffer_core::service::volume::{
    HolderFailure, HolderKind, OnRotation, Proof, ReportedHolder, Restart, VolumeReport, VolumeUse,
};
use coffer_core::state::command::{SecretAction, ServiceAction};

use super::{Action, Class, NodeId, ObjectId, held_versions};

fn report() -> VolumeReport {
    let holder = |(kind, on_rotation, proof)| ReportedHolder {
        kind,
        name: "web".into(),
        held: held_versions(),
        on_rotation,
        opened: held_versions(),
        is_unobserved: true,
        is_delivery_only: true,
        proof,
        image: "sha256:0".into(),
        awaits_restart: true,
        dependency: "db".into(),
        missing_volume: "bank".into(),
        mistake: "y".into(),
        missing_value: "PW".into(),
        overridden: "A, B".into(),
        has_copies: true,
        has_old_variables: true,
        lacks_variables: true,
        failure: Some(HolderFailure {
            reason: "x".into(),
            is_repeated: true,
            is_skipped: true,
            is_blamed: true,
            is_recovering: true,
            is_down: true,
            is_dismissed: true,
            worked_with: held_versions(),
        }),
    };
    let kinds = [
        (HolderKind::Unit, OnRotation::Restart, Proof::Pending),
        (HolderKind::Container, OnRotation::Signal, Proof::Brief),
        (HolderKind::Container, OnRotation::Nothing, Proof::Full),
    ];
    let volume = |restart| VolumeUse {
        is_truncated: true,
        is_rollback: true,
        next: "container web".into(),
        is_needed: true,
        volume: "shop".into(),
        shown: held_versions(),
        holders: kinds.map(holder).into(),
        restart,
    };
    let restarts = [Restart::Idle, Restart::Wanted, Restart::Granted];
    VolumeReport {
        needs_driver: true,
        newer_files: vec!["shop/pw".into()],
        serves_docker: true,
        tasks_unaudited: false,
        volumes_unaudited: true,
        blind_spot: "cannot ask Docker".into(),
        volumes: restarts.map(volume).into(),
    }
}

pub(super) fn actions() -> Vec<(&'static str, Action)> {
    let end_canary = |failure| {
        let targets = vec![(ObjectId::from_entropy([4; 17]), 2)];
        Action::Secret(SecretAction::EndCanary(Box::new(Decision {
            class: Class::Config,
            targets,
            failure,
        })))
    };
    let failure = Failure { service: "web".into(), reason: "it exited".into() };
    let node = NodeId::from_entropy([2; 17]);
    vec![
        ("canary-passed", end_canary(None)),
        ("canary-failed", end_canary(Some(failure))),
        ("evict-volume", Action::Service(ServiceAction::Evict(node.object().into(), node))),
        ("confirm-restored-nodes", RestoreChange::ConfirmNodes.into()),
        ("accept-restored-versions", RestoreChange::AcceptVersions.into()),
        ("report-second-claim", RestoreChange::ReportSecondClaim(node).into()),
        (
            "report-volumes",
            Action::Service(ServiceAction::ReportHolders(vec![
                (node, HolderReport::Volumes(report())),
                (node, HolderReport::Tasks(vec![(node.object().into(), held_versions())])),
            ])),
        ),
        (
            "leave-stopped",
            Action::Service(ServiceAction::LeaveStopped(node.object().into(), "web".into())),
        ),
        ("skip-failing", Action::Service(ServiceAction::SkipFailing(node.object().into()))),
    ]
}
