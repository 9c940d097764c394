//! Describes an audit record as a sentence, such as "alice rotated prod/shop/db to v4".

use coffer_core::words::truncated_list;
use coffer_proto::v1::{AuditObject, AuditRecord};
use coffer_shared::wording::audit as wording;

const OBJECTS_SHOWN: usize = 3;

/// Returns what the caller did or tried to do. The sentence lacks its subject.
pub(super) fn predicate(record: &AuditRecord) -> String {
    let phrase = phrase(record).unwrap_or("make a call between nodes");
    let (verb, rest) = phrase.split_once(' ').unwrap_or((phrase, ""));
    let verb = if record.outcome == 0 { past_tense(verb) } else { format!("tried to {verb}") };

    let Some((before, (noun, after))) =
        rest.split_once('{').and_then(|(before, rest)| Some((before, rest.split_once('}')?)))
    else {
        return format!("{verb} {rest}");
    };
    let (noun, preposition) = noun.split_once('|').unwrap_or((noun, "at"));

    let names = record.objects.iter().filter(|object| !object.name.is_empty());
    let opened = record.open.as_ref().map(|open| open.version);
    let describe = |object: &AuditObject| match opened.unwrap_or_else(|| object.version.into()) {
        0 => object.name.clone(),
        version => format!("{} {preposition} v{version}", object.name),
    };
    let mut names = names.map(describe).collect::<Vec<_>>();

    // A service or volume comes before the secrets that it is granted.
    let holder_kind = noun.strip_prefix("a ").filter(|kind| matches!(*kind, "service" | "volume"));
    if let (Some(kind), Some(name)) = (holder_kind, names.first_mut()) {
        *name = format!("{kind} {name}");
    }
    let is_granted = holder_kind.is_some() && names.len() > 1;
    let granted = if is_granted { names.split_off(1) } else { Vec::new() };

    let objects =
        if names.is_empty() { noun.to_owned() } else { truncated_list(&names, OBJECTS_SHOWN) };
    let with = if is_granted { ", with " } else { "" };
    format!("{verb} {before}{objects}{after}{with}{}", truncated_list(&granted, OBJECTS_SHOWN))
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
    Some(match wording::outcome(record).as_str() {
        "OK" => return None,
        "Gap" => "Gap",
        "PermissionDenied" => "Denied",
        "Unauthenticated" => "Not logged in",
        "NotFound" => "Not found",
        "InvalidArgument" | "AlreadyExists" | "FailedPrecondition" | "Aborted" => "Refused",
        "ResourceExhausted" => "Limit reached",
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
        _ => {
            verb.strip_suffix('y').map_or_else(|| format!("{verb}ed"), |stem| format!("{stem}ied"))
        }
    }
}

/// Returns a phrase that starts with a verb. The record's objects replace the noun in braces, and
/// the word after `|` comes before their versions.
fn phrase(record: &AuditRecord) -> Option<&'static str> {
    let call = record.call.trim_start_matches("/coffer.v1.");
    let has_version = |object: &AuditObject| object.version > 0;
    let (service, method) = call.split_once('/').unwrap_or((call, ""));
    Some(match (service, method) {
        ("open", _) if failure(record) == Some("Gap") => "miss some opens",
        ("open", _) => "open {a file}",
        ("audit", _) => "note an event in the audit log",
        ("canary", _) => "finish the canary of {a secret}",
        ("rotation", _) => "advance the scheduled rotation of {a secret}",
        ("purge", _) | ("Secrets", "Purge") => "purge {a secret}",
        ("certificate issued", _) | ("Certs", "Sign") => "issue a certificate",
        ("certificate revoked", _) | ("Certs", "Revoke") => "revoke a certificate",
        ("workload CA", _) | ("CertAuthority", "Rotate" | "Import") => "change the workload CA",
        ("ACME account", _) => "change an ACME account",
        ("deregistration", _) | ("Registrations", "Deregister") => "deregister an instance",

        // A dry run is not in the Raft log.
        ("Secrets", "Rotate") if record.outcome == 0 && record.index == 0 => {
            "check a change to {secrets}"
        }
        ("Secrets", "Rotate") if !record.objects.iter().all(has_version) => "change {secrets|to}",
        ("Secrets" | "Configs", "Rotate") => "rotate {a value|to}",
        ("Secrets", "Create") => "create {a secret}",
        ("Configs", "Create") => "create {a config}",
        ("Secrets", "Read") | ("Kv", "Get") => "read {a secret}",
        ("Secrets" | "Kv", "List") => "list secrets",
        ("Configs", "List") => "list configs",
        ("Secrets" | "Kv", "Inspect") | ("Rollouts", "WatchSecret") => "look at {a secret}",
        ("Configs", "Inspect") | ("Rollouts", "WatchConfig") => "look at {a config}",
        ("Secrets" | "Kv", "Remove") => "delete {a secret}",
        ("Configs", "Remove") => "delete {a config}",
        ("Secrets", "ListDeleted") => "list the trash",
        ("Secrets", "Undelete") => "undelete {a secret}",
        ("Secrets", "PlanTransfer") => "check a rename or copy of {a secret}",
        ("Secrets", "Rename") => "rename {a secret}",
        ("Secrets", "Copy") => "copy {a secret}",
        ("Secrets", "Schedule") => "set the schedule of {a secret}",
        ("Secrets", "Unschedule") => "remove the schedule of {a secret}",
        ("Secrets", "StartRound") => "start a round of {a secret}",
        ("Secrets", "CancelRound") => "stop a round of {a secret}",
        ("Secrets" | "Configs", "Activate") => "switch {a value|to}",
        ("Secrets" | "Configs", "Rollback") => "roll back {a value|to}",
        ("Secrets" | "Configs", "Destroy") => "destroy a version of {a value}",
        ("Secrets" | "Configs", "Update") | ("Kv", "Configure") => {
            "change the settings of {a value}"
        }
        ("Kv" | "ConsulKv", "Put") => "set {a value|to}",
        ("Kv", "Mark") => "delete, undelete or destroy versions of {a secret}",
        ("Mounts", "List" | "Inspect") => "look at the mounts",
        ("Mounts", _) => "change a mount",
        ("ConsulKv", "Get" | "List") => "read {Consul keys}",
        ("ConsulKv", _) => "delete {Consul keys}",

        ("Services", "CreateService") => "create {a service}",
        ("Services", "UpdateService") => "update {a service}",
        ("Services", "Rollback") => "roll back {a service}",
        ("Services", "Remove") => "remove {a service}",
        ("Services", "Kill") => "kill tasks of {a service}",
        ("Services", "Logs") => "read the logs of {a service}",
        ("Services", "ListServices") => "list services",
        ("Services", _) => "look at {a service}",
        ("Volumes", "CreateVolume") => "create {a volume}",
        ("Volumes", "UpdateVolume") => "update {a volume}",
        ("Volumes", "EvictVolume") => "evict {a volume} from a node",
        ("Volumes", "RemoveVolume") => "remove {a volume}",
        ("Volumes", "ListVolumes") => "list volumes",
        ("Volumes", _) => "look at {a volume}",
        ("Catalog" | "ConsulStatus", _) | ("Registrations", "List") => "look at the catalog",
        ("Registrations", "Register") => "register an instance",
        ("Registrations", _) => "update an instance's check",

        ("Access", "Challenge") => "start a login",
        ("Access" | "Sessions", "Login") => "log in",
        ("Access", "Logout") | ("Sessions", "Revoke") => "end a session",
        ("Access", "WhoAmI") | ("Sessions", "Lookup") => "look at their own login",
        ("Access", "CanI" | "Who") => "check a permission",
        ("Access", "List" | "ListIssuers") | ("Policy", "Export") => "look at the access policy",
        ("Access", "Grant") => "grant a role",
        ("Access", "Revoke") => "revoke a role",
        ("Access", "Invite") => "invite someone",
        ("Access", "UpdateIdentity") => "change an identity",
        ("Access", "UpdateGroup") => "change a group",
        ("Access", "Remove") => "remove an identity or group",
        ("Access", "LoginLine") => "get the login line",
        ("Access", "AddLogin") => "add a login",
        ("Access", "SetIssuer") => "set an issuer",
        ("Access", "RemoveIssuer") => "remove an issuer",
        ("Sessions", "Create") => "create a child token",
        ("Sessions", "Renew") => "renew a session",
        ("Requests", "Create") => "request access",
        ("Requests", "List") => "list access requests",
        ("Requests", "Approve") => "approve a request",
        ("Requests", "Deny") => "deny a request",
        ("Requests", "Withdraw") => "withdraw a request",
        ("Policy", "Plan") => "check a policy file",
        ("Policy", "Apply") => "apply a policy file",
        ("Policy", "Exposure") => "get an exposure report",
        ("Policy", "ListCases") => "list cases",
        ("Policy", "ChangeCase") => "change a case",

        ("Certs", "Renew") => "renew the certificates of {a service}",
        ("Certs" | "NodeCerts", _) => "look at certificates",
        ("CertProfiles", "List") => "list certificate profiles",
        ("CertProfiles", "Put") => "set a certificate profile",
        ("CertProfiles", _) => "remove a certificate profile",
        ("CertAuthority", "Request") => "request a certificate for the workload CA",
        ("CertAuthority", _) | ("Public", "Download") => "look at the workload CA",
        ("AcmeKeys", "Create") => "create an ACME key",
        ("AcmeKeys", "List") => "list ACME keys",
        ("AcmeKeys", "Remove") => "remove an ACME key",
        ("AcmeKeys", _) => "resume an ACME key",
        ("Acme", _) => "make an ACME request",
        ("Roots", "Status" | "Watch") => "look at the root CA",
        ("Roots", "Abort") => "abort the rotation of the root CA",
        ("Roots", _) => "change the root CA",

        ("Cluster", "Init") => "create the cluster",
        ("Cluster", "Join") => "join a cluster",
        ("Cluster", "Leave") => "leave the cluster",
        ("Cluster", "JoinTokens") => "read the join tokens",
        ("Cluster", "RotateToken") => "rotate a join token",
        ("Cluster", "RotateKeys") => "rotate the encryption keys",
        ("Cluster", "Update") => "change the cluster's settings",
        ("Cluster", "Time") => "check or set the cluster's time",
        ("Cluster", "UnlockKey") => "get an unlock key",
        ("Cluster", "ActivateUnlockKey") => "activate an unlock key",
        ("Cluster", "Unlock") => "unlock a manager",
        ("Cluster" | "Monitor" | "Public", _) => "look at the cluster's status",
        ("Nodes", "List") => "list nodes",
        ("Nodes", "Inspect") => "look at {a node}",
        ("Nodes", "Update") => "update {a node}",
        ("Nodes", "Remove") => "remove {a node}",
        ("Nodes", "Reenroll") => "reenroll {a node}",
        ("Nodes", "Renew") => "renew the certificate of {a node}",
        ("Nodes", "Confirm") => "confirm {a node}",
        ("Tokens", "Create") => "create a join token",
        ("Tokens", "List") => "list join tokens",
        ("Tokens", "Revoke") => "revoke a join token",
        ("Backup", "Save") => "save a backup",
        ("Backup", "Schedule") => "schedule backups",
        ("Backup", "FinishRestore") => "finish a restore",
        ("Backup", _) => "restore from a backup",
        ("Webhook", "Set") => "set the webhook",
        ("Webhook", "Remove") => "remove the webhook",
        ("Webhook", _) => "check the webhook",
        ("Events", _) => "watch events",
        ("Audit", "Query") => "search the audit log",
        ("Audit", _) => "verify the audit log",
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
