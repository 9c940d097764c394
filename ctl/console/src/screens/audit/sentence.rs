//! Describes an audit record as a sentence, such as "alice rotated prod/shop/db to v4".

use coffer_core::access::Call;
use coffer_core::audit::ClusterAction;
use coffer_core::words::truncated_list;
use coffer_proto::v1::AuditRecord;
use coffer_shared::wording::audit as wording;
use tonic::Code;

const OBJECTS_SHOWN: usize = 3;
/// The `call` of a record about a file that a process opened.
const OPEN: &str = "open";

/// Returns what the caller did or tried to do. The sentence lacks its subject.
pub(super) fn predicate(record: &AuditRecord) -> String {
    let phrase = phrase(record).unwrap_or("make a call between nodes");
    let (verb, rest) = phrase.split_once(' ').unwrap_or((phrase, ""));
    let has_succeeded = wording::code(record) == Code::Ok;
    let verb = if has_succeeded { past_tense(verb) } else { format!("tried to {verb}") };

    let Some((before, rest)) = rest.split_once('{') else { return format!("{verb} {rest}") };
    let (placeholder, after) = rest.split_once('}').expect("every phrase closes its braces");
    let (noun, preposition) = placeholder.split_once('|').unwrap_or((placeholder, "at"));

    let names = object_names(record, preposition);
    let objects = match (noun.strip_prefix("a "), names.as_slice()) {
        (_, []) => format!("{noun}{after}"),
        (Some(kind @ ("service" | "volume")), [name]) => format!("{kind} {name}{after}"),
        // A service or volume comes before the secrets that it is granted.
        (Some(kind @ ("service" | "volume")), [name, granted @ ..]) => {
            format!("{kind} {name}{after}, with {}", truncated_list(granted, OBJECTS_SHOWN))
        }
        (_, names) => format!("{}{after}", truncated_list(names, OBJECTS_SHOWN)),
    };
    format!("{verb} {before}{objects}")
}

/// Names the objects that the reader may see, each with its version if it has one.
fn object_names(record: &AuditRecord, preposition: &str) -> Vec<String> {
    let visible = record.objects.iter().filter(|object| !object.name.is_empty());
    let opened = record.open.as_ref().map(|open| open.version);
    let names = visible.map(|object| match opened.unwrap_or_else(|| object.version.into()) {
        0 => object.name.clone(),
        version => format!("{} {preposition} v{version}", object.name),
    });
    names.collect()
}

pub(super) fn subject(record: &AuditRecord) -> String {
    match wording::who(record) {
        _ if wording::has_no_caller(record) => "The cluster".to_owned(),
        who if who == "-" => "An unidentified caller".to_owned(),
        who => who,
    }
}

/// Names the outcome of a call that did not succeed.
pub(super) fn failure(record: &AuditRecord) -> Option<&'static str> {
    Some(match wording::code(record) {
        Code::Ok if wording::is_gap(record) => "Gap",
        Code::Ok => return None,
        Code::PermissionDenied => "Denied",
        Code::Unauthenticated => "Not logged in",
        Code::NotFound => "Not found",
        Code::InvalidArgument | Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted => {
            "Refused"
        }
        Code::ResourceExhausted => "Limit reached",
        _ => "Failed",
    })
}

fn past_tense(verb: &str) -> String {
    match verb {
        "read" | "set" => verb.to_owned(),
        "get" => "got".to_owned(),
        "leave" => "left".to_owned(),
        "log" => "logged".to_owned(),
        "make" => "made".to_owned(),
        "stop" => "stopped".to_owned(),
        "withdraw" => "withdrew".to_owned(),
        _ if verb.ends_with('e') => format!("{verb}d"),
        _ if let Some(stem) = verb.strip_suffix('y') => format!("{stem}ied"),
        _ => format!("{verb}ed"),
    }
}

/// Returns a phrase that starts with a verb. The record's objects replace the noun in braces, and
/// the word after `|` comes before their versions.
fn phrase(record: &AuditRecord) -> Option<&'static str> {
    if let Some(call) = Call::from_path(&record.call) {
        return call_phrase(call, record);
    }
    if record.call == OPEN {
        return Some(if wording::is_gap(record) { "miss some opens" } else { "open {a file}" });
    }

    Some(match wording::cluster_action(record)? {
        ClusterAction::Other | ClusterAction::RecordsDropped => "note an event in the audit log",
        ClusterAction::Canary => "finish the canary of {a secret}",
        ClusterAction::Rotation => "advance the scheduled rotation of {a secret}",
        ClusterAction::Purge => "purge {a secret}",
        ClusterAction::CertificateIssued => "issue a certificate",
        ClusterAction::CertificateRevoked => "revoke a certificate",
        ClusterAction::WorkloadCa => "change the workload CA",
        ClusterAction::AcmeAccount => "change an ACME account",
        ClusterAction::Deregistration => "deregister an instance",
    })
}

/// Returns the phrase for a call, or `None` if only nodes make that call. See [`phrase`] for the
/// meaning of the braces and of `|`.
fn call_phrase(call: Call, record: &AuditRecord) -> Option<&'static str> {
    // A dry run succeeds without an entry in the Raft log.
    let is_dry_run = wording::code(record) == Code::Ok && record.index == 0;
    let all_have_versions = record.objects.iter().all(|object| object.version > 0);

    Some(match call {
        Call::SecretsRotate if is_dry_run => "check a change to {secrets}",
        // Call it a rotation only if the record names a new version for every secret.
        Call::SecretsRotate if !all_have_versions => "change {secrets|to}",
        Call::SecretsRotate | Call::ConfigsRotate => "rotate {a value|to}",
        Call::SecretsCreate => "create {a secret}",
        Call::ConfigsCreate => "create {a config}",
        Call::SecretsRead | Call::KvGet => "read {a secret}",
        Call::SecretsList | Call::KvList => "list secrets",
        Call::ConfigsList => "list configs",
        Call::SecretsInspect | Call::KvInspect | Call::RolloutsWatchSecret => "look at {a secret}",
        Call::ConfigsInspect | Call::RolloutsWatchConfig => "look at {a config}",
        Call::SecretsRemove | Call::KvRemove => "delete {a secret}",
        Call::ConfigsRemove => "delete {a config}",
        Call::SecretsPurge => "purge {a secret}",
        Call::SecretsListDeleted => "list the trash",
        Call::SecretsUndelete => "undelete {a secret}",
        Call::SecretsPlanTransfer => "check a rename or copy of {a secret}",
        Call::SecretsRename => "rename {a secret}",
        Call::SecretsCopy => "copy {a secret}",
        Call::SecretsSchedule => "set the schedule of {a secret}",
        Call::SecretsUnschedule => "remove the schedule of {a secret}",
        Call::SecretsStartRound => "start a round of {a secret}",
        Call::SecretsCancelRound => "stop a round of {a secret}",
        Call::SecretsActivate | Call::ConfigsActivate => "switch {a value|to}",
        Call::SecretsRollback | Call::ConfigsRollback => "roll back {a value|to}",
        Call::SecretsDestroy | Call::ConfigsDestroy => "destroy a version of {a value}",
        Call::SecretsUpdate | Call::ConfigsUpdate | Call::KvConfigure => {
            "change the settings of {a value}"
        }
        Call::KvPut | Call::ConsulKvPut => "set {a value|to}",
        Call::KvMark => "delete, undelete or destroy versions of {a secret}",
        Call::MountsList | Call::MountsInspect => "look at the mounts",
        Call::MountsConfigure | Call::MountsRemove => "change a mount",
        Call::ConsulKvGet | Call::ConsulKvList => "read {Consul keys}",
        Call::ConsulKvDelete => "delete {Consul keys}",

        Call::ServicesCreate => "create {a service}",
        Call::ServicesUpdate => "update {a service}",
        Call::ServicesRollback => "roll back {a service}",
        Call::ServicesRemove => "remove {a service}",
        Call::ServicesKill => "kill tasks of {a service}",
        Call::ServicesLogs => "read the logs of {a service}",
        Call::ServicesList => "list services",
        Call::ServicesInspect
        | Call::ServicesTasks
        | Call::ServicesWatch
        | Call::ServicesAttach => "look at {a service}",
        Call::VolumesCreate => "create {a volume}",
        Call::VolumesUpdate => "update {a volume}",
        Call::VolumesEvict => "evict {a volume} from a node",
        Call::VolumesRemove => "remove {a volume}",
        Call::VolumesList => "list volumes",
        Call::VolumesInspect | Call::VolumesWatch => "look at {a volume}",
        Call::CatalogServices
        | Call::CatalogInstances
        | Call::CatalogNodes
        | Call::ConsulStatusDescribe
        | Call::RegistrationsList => "look at the catalog",
        Call::RegistrationsDeregister => "deregister an instance",
        Call::RegistrationsRegister => "register an instance",
        Call::RegistrationsUpdateCheck => "update an instance's check",

        Call::AccessChallenge => "start a login",
        Call::AccessLogin | Call::SessionsLogin => "log in",
        Call::AccessLogout | Call::SessionsRevoke => "end a session",
        Call::AccessWhoAmI | Call::SessionsLookup => "look at their own login",
        Call::AccessCanI | Call::AccessWho => "check a permission",
        Call::AccessList | Call::AccessListIssuers | Call::PolicyExport => {
            "look at the access policy"
        }
        Call::AccessGrant => "grant a role",
        Call::AccessRevoke => "revoke a role",
        Call::AccessInvite => "invite someone",
        Call::AccessUpdateIdentity => "change an identity",
        Call::AccessUpdateGroup => "change a group",
        Call::AccessRemove => "remove an identity or group",
        Call::AccessLoginLine => "get the login line",
        Call::AccessAddLogin => "add a login",
        Call::AccessSetIssuer => "set an issuer",
        Call::AccessRemoveIssuer => "remove an issuer",
        Call::SessionsCreate => "create a child token",
        Call::SessionsRenew => "renew a session",
        Call::RequestsCreate => "request access",
        Call::RequestsList => "list access requests",
        Call::RequestsApprove => "approve a request",
        Call::RequestsDeny => "deny a request",
        Call::RequestsWithdraw => "withdraw a request",
        Call::PolicyPlan => "check a policy file",
        Call::PolicyApply => "apply a policy file",
        Call::PolicyExposure => "get an exposure report",
        Call::PolicyListCases => "list cases",
        Call::PolicyChangeCase => "change a case",

        Call::CertsSign => "issue a certificate",
        Call::CertsRevoke => "revoke a certificate",
        Call::CertsRenew => "renew the certificates of {a service}",
        Call::CertsList
        | Call::CertsInspect
        | Call::CertsTasks
        | Call::NodeCertsLog
        | Call::NodeCertsVerifyLog
        | Call::NodeCertsCrl
        | Call::NodeCertsTimeline => "look at certificates",
        Call::CertProfilesList => "list certificate profiles",
        Call::CertProfilesPut => "set a certificate profile",
        Call::CertProfilesRemove => "remove a certificate profile",
        Call::CertAuthorityRotate | Call::CertAuthorityImport => "change the workload CA",
        Call::CertAuthorityRequest => "request a certificate for the workload CA",
        Call::CertAuthorityRoots | Call::CertAuthorityStatus | Call::PublicDownload => {
            "look at the workload CA"
        }
        Call::AcmeKeysCreate => "create an ACME key",
        Call::AcmeKeysList => "list ACME keys",
        Call::AcmeKeysRemove => "remove an ACME key",
        Call::AcmeKeysResume => "resume an ACME key",
        Call::AcmeNonce | Call::AcmeSubmit | Call::AcmeRenewal => "make an ACME request",
        Call::RootsStatus | Call::RootsWatch => "look at the root CA",
        Call::RootsAbort => "abort the rotation of the root CA",
        Call::RootsRotate | Call::RootsSignBy => "change the root CA",

        Call::ClusterInit => "create the cluster",
        Call::ClusterJoin => "join a cluster",
        Call::ClusterLeave => "leave the cluster",
        Call::ClusterJoinTokens => "read the join tokens",
        Call::ClusterRotateToken => "rotate a join token",
        Call::ClusterRotateKeys => "rotate the encryption keys",
        Call::ClusterUpdate => "change the cluster's settings",
        Call::ClusterTime => "check or set the cluster's time",
        Call::ClusterUnlockKey => "get an unlock key",
        Call::ClusterActivateUnlockKey => "activate an unlock key",
        Call::ClusterUnlock => "unlock a manager",
        Call::ClusterInspect
        | Call::ClusterKeyStatus
        | Call::ClusterWatchKeys
        | Call::ClusterStatus
        | Call::ClusterApiPort
        | Call::ClusterAwaitLock
        | Call::MonitorHeartbeats
        | Call::MonitorOverview
        | Call::PublicHealth => "look at the cluster's status",
        Call::NodesList => "list nodes",
        Call::NodesInspect => "look at {a node}",
        Call::NodesUpdate => "update {a node}",
        Call::NodesRemove => "remove {a node}",
        Call::NodesReenroll => "reenroll {a node}",
        Call::NodesRenew => "renew the certificate of {a node}",
        Call::NodesConfirm => "confirm {a node}",
        Call::TokensCreate => "create a join token",
        Call::TokensList => "list join tokens",
        Call::TokensRevoke => "revoke a join token",
        Call::BackupSave => "save a backup",
        Call::BackupSchedule => "schedule backups",
        Call::BackupFinishRestore => "finish a restore",
        Call::BackupRestore | Call::BackupRestoreSecrets => "restore from a backup",
        Call::WebhookSet => "set the webhook",
        Call::WebhookRemove => "remove the webhook",
        Call::WebhookInspect | Call::WebhookTest => "check the webhook",
        Call::EventsWatch => "watch events",
        Call::AuditQuery => "search the audit log",
        Call::AuditVerify | Call::AuditCheckpoint => "verify the audit log",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use coffer_core::access::{CALLS, Caller, may_call};

    use super::*;

    #[test]
    fn every_call_of_a_user_has_a_phrase() {
        for (call, _, path, _) in CALLS {
            let record = AuditRecord { call: (*path).to_owned(), ..Default::default() };
            let is_users = may_call(Caller::Root, *call) || may_call(Caller::Remote, *call);
            assert_eq!(phrase(&record).is_some(), is_users, "{path}");
        }
    }
}
