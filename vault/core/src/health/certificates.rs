//! Warnings about workload certificates and their CA.

use super::{CERTIFICATES_SHOWN, SERVICES_SHOWN, Topic, Warning, first_and_list, truncated_list};
use crate::state::CertificateProblems;
use crate::time::format_approximate_duration;

/// Returns a worker's warning about the services and volumes whose certificates have expired on it.
pub fn local_expiry_warning(holders: &[String]) -> Option<Warning> {
    let list = truncated_list(holders, SERVICES_SHOWN);
    (!holders.is_empty()).then(|| {
        Warning::advisory(
            format!("these services or volumes hold an expired certificate on this node: {list}"),
            "certificates are renewed once this node reaches the managers; check its connection and its clock",
            Topic::for_objects("certificates-expired", holders),
        )
    })
}

/// Adds the warnings. None is urgent, because the cluster itself does not use these certificates.
pub(super) fn warn(problems: &CertificateProblems, warnings: &mut Vec<Warning>) {
    if let Some((first, list)) = first_and_list(&problems.failing, SERVICES_SHOWN) {
        warnings.push(Warning::advisory(
            format!("certificates for these services are not being renewed or reloaded: {list}"),
            format!("see why, and when they expire: coffer cert ps {first}"),
            Topic::for_objects("certificates-failing", &problems.failing),
        ));
    }

    if !problems.unloaded.is_empty() {
        let list = truncated_list(&problems.unloaded, SERVICES_SHOWN);
        warnings.push(Warning::advisory(
            format!("these services or volumes may still be using an expiring or revoked certificate: {list}"),
            "find the stale programs with coffer cert ps NAME, and restart them; then have them notified of renewals (docs/how-to/https.md)",
            Topic::for_objects("certificates-not-loaded", &problems.unloaded),
        ));
    }

    if !problems.cut_off.is_empty() {
        let holders: Vec<_> =
            problems.cut_off.iter().map(|(service, node)| format!("{service} on {node}")).collect();
        let list = truncated_list(&holders, SERVICES_SHOWN);
        warnings.push(Warning::advisory(
            format!("these may still be running with an expired certificate, on nodes that are down: {list}"),
            "reconnect those nodes so that they can renew. If one is gone for good, remove it with coffer node rm",
            Topic::for_objects("certificates-cut-off", &holders),
        ));
    }

    if !problems.overdue.is_empty() {
        let names: Vec<_> = problems.overdue.iter().map(|(_, name)| name.clone()).collect();
        let list = truncated_list(&names, CERTIFICATES_SHOWN);
        warnings.push(Warning::advisory(
            format!("certificates for these names expire soon and have not been renewed: {list}"),
            "find their requesters with coffer cert ls; then renew them, or revoke those that are no longer needed",
            Topic::for_objects("certificates-overdue", &names),
        ));
    }

    warn_about_authority(problems, warnings);
    warn_about_acme_keys(problems, warnings);
}

/// Warns if the workload CA is expiring or exposed, or if its rotation is stalled.
fn warn_about_authority(problems: &CertificateProblems, warnings: &mut Vec<Warning>) {
    if let Some(left_secs) = problems.ca_left_secs {
        let status = match left_secs {
            0 => "has expired".to_owned(),
            _ => format!("expires in {}", format_approximate_duration(left_secs)),
        };
        warnings.push(Warning::advisory(
            format!("the signing CA for workloads {status}"),
            "install a new one with coffer cert ca import, or run: coffer cert ca rotate --root",
            Topic::for_cluster("workload-ca-expiry"),
        ));
    }

    if problems.is_ca_exposed {
        warnings.push(Warning::advisory(
            "anyone with a former manager's disk can sign certificates for workloads",
            "complete a rotation (coffer cert ca rotate --root), \
             or import a new CA and have the old one revoked",
            Topic::for_cluster("workload-ca-exposed"),
        ));
    }

    if problems.is_rotation_stalled {
        warnings.push(Warning::advisory(
            "a new root for workloads has been waiting for over a day",
            "see what it is waiting for: coffer cert ca",
            Topic::for_cluster("workload-ca-stalled"),
        ));
    }
}

fn warn_about_acme_keys(problems: &CertificateProblems, warnings: &mut Vec<Warning>) {
    let revoked: Vec<_> = problems.revoked_keys.iter().map(|(_, id)| id.to_string()).collect();
    if let Some((first, list)) = first_and_list(&revoked, CERTIFICATES_SHOWN) {
        warnings.push(Warning::advisory(
            format!("these ACME keys were revoked or removed, but their certificates are still valid: {list}"),
            format!("give your own clients a new key, and then run: coffer cert revoke --requester 'acme {first}'"),
            Topic::for_objects("acme-keys-revoked", &revoked),
        ));
    }

    let restored: Vec<_> = problems.restored_keys.iter().map(|(_, id)| id.to_string()).collect();
    if let Some((first, list)) = first_and_list(&restored, CERTIFICATES_SHOWN) {
        warnings.push(Warning::advisory(
            format!("these ACME keys are suspended since the restore, so their clients cannot renew: {list}"),
            format!("remove those that you had removed or revoked (coffer cert acme ls), and resume the others: coffer cert acme resume {first}"),
            Topic::for_objects("acme-keys-restored", &restored),
        ));
    }
}
