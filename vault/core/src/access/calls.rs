//! A single table of every API call and the kinds of caller that may make it.
//!
//! For users, the table gives only the minimum right that a call requires. Access to specific names
//! is checked later, against the command or the results.

use super::role::Kind::{Access, Audit, Cluster, Config, Node, Secret, Service};
use super::role::Verb::{Read, Remove, See, Write};
use super::role::{Kind, Verb};

/// The kind of caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The root user on the daemon's host.
    Root,
    /// The user that runs a rootless daemon. It has root's authority over that daemon, but not over
    /// any host.
    Owner,
    /// Any other user with access to the socket, or a client with a certificate signed by
    /// `--tls-ca`.
    Operator,
    /// A client on `--api-addr` that has only proved possession of a key. The cluster state
    /// determines whether that key has a session.
    Remote,
    /// A Raft member that authenticated with its peer key on the peer link.
    Manager,
    /// A node of either role that authenticated with a certificate whose key is in its node record.
    Worker,
    /// A caller with a manager certificate for this cluster whose key is not in any node record.
    /// Anyone with the root CA key can create such a certificate.
    Certified,
    /// Any other caller.
    Stranger,
}

/// The rule that determines which callers may make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// Only root. The string explains why.
    Root(&'static str),
    /// Root, and anyone with write access to the cluster. The string explains why.
    Admin(&'static str),
    /// Any operator, regardless of bindings. These calls affect only this machine, at times when it
    /// cannot read the bindings.
    Socket,
    /// Anyone who has this right on at least one name.
    Right(Verb, Kind),
    /// Any operator or logged-in user.
    Known,
    /// Any remote client with a key.
    Login,
    Managers,
    /// Any node in the cluster.
    Nodes,
    /// Any node, even if its record has not been replicated here yet. The handler itself checks for
    /// a known key.
    Certified,
    /// Anyone who can reach the node port. The handler either requires a token or reveals nothing
    /// secret.
    Anybody,
}

const ALL_SECRETS: Who = Who::Root("it exposes or replaces every secret in the cluster");
const ROOT_CERTIFICATE: Who = Who::Admin("the root certificate decides which nodes are managers");
const SETTINGS: Who = Who::Admin("autolock and the other settings apply to the whole swarm");
const UNLOCK_KEY: Who = Who::Admin("the unlock key decrypts the managers' disks");
const OTHER_CLUSTER: Who =
    Who::Root("joining lets the other cluster's root user run anything on this machine");

/// Generates `Call` and `CALLS` from one table. A duplicate number or path is a compile error.
macro_rules! calls {
    ($($name:ident = $number:literal, $path:literal, $who:expr;)*) => {
        /// An API call that this daemon serves. Call numbers are stored in the audit log and are
        /// never reused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Call { $($name,)* }

        /// Every call, with its number, gRPC path and access rule.
        pub const CALLS: &[(Call, u16, &str, Who)] = &[$((Call::$name, $number, $path, $who),)*];

        #[deny(unreachable_patterns)]
        impl Call {
            /// Looks up a call by its gRPC path.
            pub fn from_path(path: &str) -> Option<Self> {
                match path { $($path => Some(Self::$name),)* _ => None }
            }

            /// Looks up a call by its number in the audit log.
            pub fn from_number(number: u16) -> Option<Self> {
                match number { $($number => Some(Self::$name),)* _ => None }
            }

            /// Returns the call's number in the audit log.
            pub fn number(self) -> u16 {
                match self { $(Self::$name => $number,)* }
            }

            /// Returns the call's gRPC path.
            pub fn path(self) -> &'static str {
                match self { $(Self::$name => $path,)* }
            }

            /// Returns the call's access rule.
            pub fn who(self) -> Who {
                match self { $(Self::$name => $who,)* }
            }
        }
    };
}

calls! {
    SwarmInit = 1, "/coffer.v1.Swarm/Init", Who::Socket;
    SwarmInspect = 2, "/coffer.v1.Swarm/Inspect", Who::Right(See, Cluster);
    SwarmJoinTokens = 3, "/coffer.v1.Swarm/JoinTokens", Who::Right(Write, Node);
    SwarmRotateKeys = 4, "/coffer.v1.Swarm/RotateKeys", Who::Right(Write, Node);
    SwarmKeyStatus = 5, "/coffer.v1.Swarm/KeyStatus", Who::Right(See, Cluster);
    SwarmWatchKeys = 270, "/coffer.v1.Swarm/WatchKeys", Who::Right(See, Cluster);
    SwarmJoin = 6, "/coffer.v1.Swarm/Join", OTHER_CLUSTER;
    SwarmLeave = 7, "/coffer.v1.Swarm/Leave", Who::Socket;
    SwarmRotateToken = 8, "/coffer.v1.Swarm/RotateToken", Who::Right(Write, Node);
    SwarmStatus = 9, "/coffer.v1.Swarm/Status", Who::Right(See, Cluster);
    SwarmUpdate = 16, "/coffer.v1.Swarm/Update", SETTINGS;
    SwarmUnlockKey = 17, "/coffer.v1.Swarm/UnlockKey", UNLOCK_KEY;
    SwarmActivateUnlockKey = 400, "/coffer.v1.Swarm/ActivateUnlockKey", UNLOCK_KEY;
    SwarmUnlock = 18, "/coffer.v1.Swarm/Unlock", Who::Socket;
    SwarmAwaitLock = 19, "/coffer.v1.Swarm/AwaitLock", Who::Right(Write, Node);
    NodesList = 10, "/coffer.v1.Nodes/List", Who::Right(See, Node);
    NodesInspect = 11, "/coffer.v1.Nodes/Inspect", Who::Right(See, Node);
    NodesUpdate = 12, "/coffer.v1.Nodes/Update", Who::Right(Write, Node);
    NodesRemove = 13, "/coffer.v1.Nodes/Remove", Who::Right(Remove, Node);
    NodesReenroll = 14, "/coffer.v1.Nodes/Reenroll", Who::Right(Write, Node);
    NodesRenew = 410, "/coffer.v1.Nodes/Renew", Who::Right(Write, Node);
    NodesConfirm = 52, "/coffer.v1.Nodes/Confirm", Who::Right(Write, Node);
    SecretsCreate = 20, "/coffer.v1.Secrets/Create", Who::Right(Write, Secret);
    SecretsList = 21, "/coffer.v1.Secrets/List", Who::Right(See, Secret);
    SecretsInspect = 22, "/coffer.v1.Secrets/Inspect", Who::Right(See, Secret);
    SecretsRemove = 23, "/coffer.v1.Secrets/Remove", Who::Right(Remove, Secret);
    SecretsRotate = 24, "/coffer.v1.Secrets/Rotate", Who::Right(Write, Secret);
    SecretsActivate = 25, "/coffer.v1.Secrets/Activate", Who::Right(Write, Secret);
    SecretsRollback = 26, "/coffer.v1.Secrets/Rollback", Who::Right(Write, Secret);
    SecretsDestroy = 27, "/coffer.v1.Secrets/Destroy", Who::Right(Remove, Secret);
    SecretsUpdate = 28, "/coffer.v1.Secrets/Update", Who::Right(Write, Secret);
    SecretsRead = 29, "/coffer.v1.Secrets/Read", Who::Right(Read, Secret);
    TokensCreate = 30, "/coffer.v1.Tokens/Create", Who::Right(Write, Node);
    TokensList = 31, "/coffer.v1.Tokens/List", Who::Right(See, Cluster);
    TokensRevoke = 32, "/coffer.v1.Tokens/Revoke", Who::Right(Write, Node);
    CertificatesLog = 33, "/coffer.v1.Certificates/Log", Who::Right(See, Cluster);
    CertificatesVerifyLog = 34, "/coffer.v1.Certificates/VerifyLog", Who::Right(See, Cluster);
    CertificatesCrl = 35, "/coffer.v1.Certificates/Crl", Who::Right(See, Cluster);
    RootsRotate = 36, "/coffer.v1.Roots/Rotate", ROOT_CERTIFICATE;
    RootsStatus = 37, "/coffer.v1.Roots/Status", Who::Right(See, Cluster);
    RootsWatch = 271, "/coffer.v1.Roots/Watch", Who::Right(See, Cluster);
    RootsAbort = 38, "/coffer.v1.Roots/Abort", ROOT_CERTIFICATE;
    RootsSignBy = 39, "/coffer.v1.Roots/SignBy", ROOT_CERTIFICATE;
    ConfigsCreate = 40, "/coffer.v1.Configs/Create", Who::Right(Write, Config);
    ConfigsList = 41, "/coffer.v1.Configs/List", Who::Right(See, Config);
    ConfigsInspect = 42, "/coffer.v1.Configs/Inspect", Who::Right(See, Config);
    ConfigsRemove = 43, "/coffer.v1.Configs/Remove", Who::Right(Remove, Config);
    ConfigsRotate = 44, "/coffer.v1.Configs/Rotate", Who::Right(Write, Config);
    ConfigsActivate = 45, "/coffer.v1.Configs/Activate", Who::Right(Write, Config);
    ConfigsRollback = 46, "/coffer.v1.Configs/Rollback", Who::Right(Write, Config);
    ConfigsDestroy = 47, "/coffer.v1.Configs/Destroy", Who::Right(Remove, Config);
    ConfigsUpdate = 48, "/coffer.v1.Configs/Update", Who::Right(Write, Config);
    ServicesCreate = 60, "/coffer.v1.Services/CreateService", Who::Right(Write, Service);
    ServicesList = 61, "/coffer.v1.Services/ListServices", Who::Right(See, Service);
    ServicesInspect = 62, "/coffer.v1.Services/InspectService", Who::Right(See, Service);
    ServicesTasks = 63, "/coffer.v1.Services/Tasks", Who::Right(See, Service);
    ServicesWatch = 272, "/coffer.v1.Services/Watch", Who::Right(See, Service);
    ServicesRemove = 64, "/coffer.v1.Services/Remove", Who::Right(Remove, Service);
    ServicesLogs = 65, "/coffer.v1.Services/Logs", Who::Right(Read, Service);
    ServicesUpdate = 66, "/coffer.v1.Services/UpdateService", Who::Right(Write, Service);
    ServicesRollback = 67, "/coffer.v1.Services/Rollback", Who::Right(Write, Service);
    ServicesKill = 68, "/coffer.v1.Services/Kill", Who::Admin("it overrides the service's stop grace period");
    EventsWatch = 80, "/coffer.v1.Events/Watch", Who::Right(See, Secret);
    AuditQuery = 90, "/coffer.v1.Audit/Query", Who::Right(Read, Audit);
    AuditVerify = 91, "/coffer.v1.Audit/Verify", Who::Right(Read, Audit);
    AuditCheckpoint = 320, "/coffer.v1.Audit/Checkpoint", Who::Right(Read, Audit);
    BackupSave = 100, "/coffer.v1.Backup/Save", ALL_SECRETS;
    BackupInspect = 101, "/coffer.v1.Backup/Inspect", ALL_SECRETS;
    BackupVerify = 102, "/coffer.v1.Backup/Verify", ALL_SECRETS;
    BackupRestore = 103, "/coffer.v1.Backup/Restore", ALL_SECRETS;
    BackupSchedule = 104, "/coffer.v1.Backup/Schedule", ALL_SECRETS;
    AccessChallenge = 110, "/coffer.v1.Access/Challenge", Who::Login;
    AccessLogin = 111, "/coffer.v1.Access/Login", Who::Login;
    AccessLogout = 112, "/coffer.v1.Access/Logout", Who::Known;
    AccessWhoAmI = 113, "/coffer.v1.Access/WhoAmI", Who::Known;
    AccessCanI = 114, "/coffer.v1.Access/CanI", Who::Known;
    AccessWho = 115, "/coffer.v1.Access/Who", Who::Right(See, Access);
    AccessList = 116, "/coffer.v1.Access/List", Who::Right(See, Access);
    AccessGrant = 117, "/coffer.v1.Access/Grant", Who::Right(Write, Access);
    AccessRevoke = 118, "/coffer.v1.Access/Revoke", Who::Right(Write, Access);
    AccessInvite = 119, "/coffer.v1.Access/Invite", Who::Right(Write, Access);
    AccessUpdateIdentity = 120, "/coffer.v1.Access/UpdateIdentity", Who::Right(Write, Access);
    AccessUpdateGroup = 121, "/coffer.v1.Access/UpdateGroup", Who::Right(Write, Access);
    AccessRemove = 122, "/coffer.v1.Access/Remove", Who::Right(Write, Access);
    AccessLoginLine = 123, "/coffer.v1.Access/LoginLine", Who::Known;
    AccessAddLogin = 300, "/coffer.v1.Access/AddLogin", Who::Right(Write, Access);
    AccessSetIssuer = 301, "/coffer.v1.Access/SetIssuer", Who::Right(Write, Cluster);
    AccessListIssuers = 302, "/coffer.v1.Access/ListIssuers", Who::Right(See, Access);
    AccessRemoveIssuer = 303, "/coffer.v1.Access/RemoveIssuer", Who::Right(Write, Cluster);
    RaftVote = 200, "/coffer.v1.Raft/Vote", Who::Managers;
    RaftHeartbeat = 201, "/coffer.v1.Raft/Heartbeat", Who::Managers;
    RaftAppend = 202, "/coffer.v1.Raft/Append", Who::Managers;
    RaftSnapshot = 203, "/coffer.v1.Raft/Snapshot", Who::Managers;
    RaftHandOver = 204, "/coffer.v1.Raft/HandOver", Who::Managers;
    RaftReadIndex = 205, "/coffer.v1.Raft/ReadIndex", Who::Managers;
    RaftPropose = 206, "/coffer.v1.Raft/Propose", Who::Managers;
    ManagersAdmit = 210, "/coffer.v1.Managers/Admit", Who::Certified;
    ManagersKeyring = 211, "/coffer.v1.Managers/Keyring", Who::Managers;
    ManagersRenew = 216, "/coffer.v1.Managers/Renew", Who::Managers;
    PeersProbe = 217, "/coffer.v1.Peers/Probe", Who::Anybody;
    ManagersHello = 213, "/coffer.v1.Managers/Hello", Who::Managers;
    ManagersList = 215, "/coffer.v1.Managers/List", Who::Certified;
    ManagersLogs = 214, "/coffer.v1.Managers/Logs", Who::Managers;
    ManagersReport = 260, "/coffer.v1.Managers/Report", Who::Managers;
    ManagersReadAudit = 321, "/coffer.v1.Managers/ReadAudit", Who::Managers;
    ManagersCheckAudit = 322, "/coffer.v1.Managers/CheckAudit", Who::Managers;
    ManagersPublishAudit = 323, "/coffer.v1.Managers/PublishAudit", Who::Managers;
    AuditRelay = 324, "/coffer.v1.AuditRelay/Serve", Who::Nodes;
    CaRoot = 220, "/docker.swarmkit.v1.CA/GetRootCACertificate", Who::Anybody;
    CaIssue = 222, "/docker.swarmkit.v1.NodeCA/IssueNodeCertificate", Who::Anybody;
    CaStatus = 223, "/docker.swarmkit.v1.NodeCA/NodeCertificateStatus", Who::Anybody;
    DispatcherSession = 230, "/docker.swarmkit.v1.Dispatcher/Session", Who::Nodes;
    DispatcherHeartbeat = 231, "/docker.swarmkit.v1.Dispatcher/Heartbeat", Who::Nodes;
    DispatcherTaskStatus = 232, "/docker.swarmkit.v1.Dispatcher/UpdateTaskStatus", Who::Nodes;
    DispatcherAssignments = 233, "/docker.swarmkit.v1.Dispatcher/Assignments", Who::Nodes;
    LogsListen = 240, "/docker.swarmkit.v1.LogBroker/ListenSubscriptions", Who::Nodes;
    LogsPublish = 241, "/docker.swarmkit.v1.LogBroker/PublishLogs", Who::Nodes;
    RequestsCreate = 340, "/coffer.v1.Requests/Create", Who::Known;
    RequestsList = 341, "/coffer.v1.Requests/List", Who::Known;
    RequestsApprove = 342, "/coffer.v1.Requests/Approve", Who::Right(Write, Access);
    RequestsDeny = 343, "/coffer.v1.Requests/Deny", Who::Right(Write, Access);
    RequestsWithdraw = 344, "/coffer.v1.Requests/Withdraw", Who::Known;
    PolicyExport = 345, "/coffer.v1.Policy/Export", Who::Right(See, Access);
    PolicyPlan = 346, "/coffer.v1.Policy/Plan", Who::Right(See, Access);
    PolicyApply = 347, "/coffer.v1.Policy/Apply", Who::Right(Write, Access);
    PolicyReach = 348, "/coffer.v1.Policy/Reach", Who::Right(See, Access);
}

impl Who {
    /// Returns the right that users need under this rule, if any.
    pub fn right(self) -> Option<(Verb, Kind)> {
        if let Self::Right(verb, kind) = self {
            return Some((verb, kind));
        }
        matches!(self, Self::Admin(_)).then_some((Write, Cluster))
    }
}

impl Caller {
    /// Returns whether the daemon runs as this user, who therefore already has access to all its
    /// data.
    pub fn owns_daemon(self) -> bool {
        matches!(self, Self::Root | Self::Owner)
    }
}

/// Returns whether this kind of caller may make the call at all. Users also need the required
/// rights.
pub fn may(caller: Caller, call: Call) -> bool {
    let is_operator = caller.owns_daemon() || caller == Caller::Operator;
    match call.who() {
        Who::Root(_) => caller.owns_daemon(),
        Who::Socket => is_operator,
        Who::Admin(_) | Who::Right(..) | Who::Known => is_operator || caller == Caller::Remote,
        Who::Login => caller == Caller::Remote,
        Who::Managers => caller == Caller::Manager,
        Who::Nodes => matches!(caller, Caller::Manager | Caller::Worker),
        Who::Certified => matches!(caller, Caller::Manager | Caller::Worker | Caller::Certified),
        Who::Anybody => !(is_operator || caller == Caller::Remote),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Case 8.
    #[test]
    fn call_numbers_and_paths_are_unique() {
        for (call, number, path, _) in CALLS {
            assert_eq!(Call::from_number(*number), Some(*call));
            assert_eq!(Call::from_path(path), Some(*call));
            assert_eq!((call.number(), call.path()), (*number, *path));
        }
    }

    #[test]
    fn each_rule_admits_only_its_kinds_of_caller() {
        use Caller::{Certified, Manager, Operator, Owner, Remote, Root, Stranger, Worker};
        for (call, _, _, who) in CALLS {
            let expected: &[Caller] = match who {
                Who::Root(_) => &[Root, Owner],
                Who::Socket => &[Root, Owner, Operator],
                Who::Admin(_) | Who::Right(..) | Who::Known => &[Root, Owner, Operator, Remote],
                Who::Login => &[Remote],
                Who::Managers => &[Manager],
                Who::Nodes => &[Manager, Worker],
                Who::Certified => &[Manager, Worker, Certified],
                Who::Anybody => &[Manager, Worker, Certified, Stranger],
            };
            for caller in [Root, Owner, Operator, Remote, Manager, Worker, Certified, Stranger] {
                assert_eq!(may(caller, *call), expected.contains(&caller), "{caller:?} {call:?}");
            }
        }
    }

    // Case 70.
    #[test]
    fn cluster_critical_calls_require_root_or_admin() {
        let of = |is: fn(&Who) -> bool| {
            CALLS.iter().filter(|(.., who)| is(who)).map(|(call, ..)| *call).collect::<Vec<_>>()
        };
        let roots = [
            Call::SwarmJoin,
            Call::BackupSave,
            Call::BackupInspect,
            Call::BackupVerify,
            Call::BackupRestore,
            Call::BackupSchedule,
        ];
        assert_eq!(of(|who| matches!(who, Who::Root(_))), roots);
        // Root can delegate these by granting the admin role over all names.
        let admins = [
            Call::SwarmUpdate,
            Call::SwarmUnlockKey,
            Call::SwarmActivateUnlockKey,
            Call::RootsRotate,
            Call::RootsAbort,
            Call::RootsSignBy,
            Call::ServicesKill,
        ];
        assert_eq!(of(|who| matches!(who, Who::Admin(_))), admins);
    }

    // Case 8.
    #[test]
    fn unauthenticated_callers_can_only_probe_and_request_certificates() {
        let open = CALLS.iter().filter(|(call, ..)| may(Caller::Stranger, *call));
        let open: Vec<_> = open.map(|(call, ..)| *call).collect();
        assert_eq!(open, [Call::PeersProbe, Call::CaRoot, Call::CaIssue, Call::CaStatus]);
        assert_eq!(Call::from_path("/coffer.v1.Secrets/Reveal"), None);
    }
}
