//! Who may call what: every call and every kind of caller, in one table.

/// A call that this daemon answers. The numbers stand in the audit and are never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    SwarmInit,
    SwarmInspect,
    SwarmJoinTokens,
    SwarmRotateKeys,
    SwarmKeyStatus,
    SwarmJoin,
    SwarmLeave,
    SwarmRotateToken,
    SwarmStatus,
    SwarmUpdate,
    SwarmUnlockKey,
    SwarmUnlock,
    SwarmAwaitLock,
    NodesList,
    NodesInspect,
    NodesUpdate,
    NodesRemove,
    NodesReenroll,
    NodesConfirm,
    SecretsCreate,
    SecretsList,
    SecretsInspect,
    SecretsRemove,
    SecretsRotate,
    SecretsActivate,
    SecretsRollback,
    SecretsDestroy,
    SecretsUpdate,
    TokensCreate,
    TokensList,
    TokensRevoke,
    TicketsCreate,
    TicketsRun,
    CertificatesLog,
    CertificatesVerifyLog,
    CertificatesCrl,
    RootsRotate,
    RootsStatus,
    RootsAbort,
    RootsSignBy,
    ConfigsCreate,
    ConfigsList,
    ConfigsInspect,
    ConfigsRemove,
    ConfigsRotate,
    ConfigsActivate,
    ConfigsRollback,
    ConfigsDestroy,
    ConfigsUpdate,
    ServicesCreate,
    ServicesList,
    ServicesInspect,
    ServicesTasks,
    ServicesRemove,
    ServicesLogs,
    ServicesUpdate,
    ServicesRollback,
    EventsWatch,
    AuditTail,
    AuditVerify,
    AuditOpens,
    BackupSave,
    BackupInspect,
    BackupVerify,
    BackupRestore,
    BackupSchedule,
    RaftVote,
    RaftHeartbeat,
    RaftAppend,
    RaftSnapshot,
    RaftHandOver,
    RaftReadIndex,
    RaftPropose,
    ManagersAdmit,
    ManagersKeyring,
    ManagersKeepKeys,
    ManagersHello,
    ManagersList,
    ManagersLogs,
    ManagersReport,
    CaRoot,
    CaUnlockKey,
    CaIssue,
    CaStatus,
    DispatcherSession,
    DispatcherHeartbeat,
    DispatcherTaskStatus,
    DispatcherAssignments,
    LogsListen,
    LogsPublish,
    TicketsRedeem,
    TicketsFinish,
}

/// Who calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Root of the host that the daemon runs on.
    Root,
    /// The user of a daemon that runs without root: root of that daemon, and of no host.
    Owner,
    /// Somebody else whom the socket's mode let in: a member of the group `coffer`.
    Operator,
    /// A node that proved itself, and whose record says that it is a manager.
    Manager,
    /// A node that proved itself, and whose record says that it is a worker.
    Worker,
    /// Has a manager's certificate of this cluster, and no record or trusted manager knows its key. Whoever has the
    /// root's key can make one.
    Certified,
    /// Anybody else.
    Stranger,
}

/// Who may make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// Root alone. The text says why.
    Root(&'static str),
    /// Those whom the socket let in.
    Operators,
    Managers,
    /// Every node of the cluster.
    Nodes,
    /// Managers that find each other again, and nodes that look for them: the call itself asks for a key that it knows.
    Certified,
    /// Everybody who reaches the node port: the call itself asks for a token, or tells nothing secret.
    Anybody,
}

const ALL_SECRETS: Who = Who::Root("it gives away, or puts in place, every secret of the cluster");
const ROOT_CERTIFICATE: Who = Who::Root("the root certificate decides which nodes are managers");
const UNLOCK_KEY: Who = Who::Root("the unlock key opens the managers' disks");

/// All calls: number, path on the wire, and who may make them.
pub const CALLS: &[(Call, u16, &str, Who)] = &[
    (Call::SwarmInit, 1, "/coffer.v1.Swarm/Init", Who::Operators),
    (Call::SwarmInspect, 2, "/coffer.v1.Swarm/Inspect", Who::Operators),
    (Call::SwarmJoinTokens, 3, "/coffer.v1.Swarm/JoinTokens", Who::Operators),
    (Call::SwarmRotateKeys, 4, "/coffer.v1.Swarm/RotateKeys", Who::Operators),
    (Call::SwarmKeyStatus, 5, "/coffer.v1.Swarm/KeyStatus", Who::Operators),
    (
        Call::SwarmJoin,
        6,
        "/coffer.v1.Swarm/Join",
        Who::Root("root of the other cluster may run anything on this machine from then on"),
    ),
    (Call::SwarmLeave, 7, "/coffer.v1.Swarm/Leave", Who::Operators),
    (Call::SwarmRotateToken, 8, "/coffer.v1.Swarm/RotateToken", Who::Operators),
    (Call::SwarmStatus, 9, "/coffer.v1.Swarm/Status", Who::Operators),
    (Call::SwarmUpdate, 16, "/coffer.v1.Swarm/Update", UNLOCK_KEY),
    (Call::SwarmUnlockKey, 17, "/coffer.v1.Swarm/UnlockKey", UNLOCK_KEY),
    (Call::SwarmUnlock, 18, "/coffer.v1.Swarm/Unlock", Who::Operators),
    (Call::SwarmAwaitLock, 19, "/coffer.v1.Swarm/AwaitLock", Who::Operators),
    (Call::NodesList, 10, "/coffer.v1.Nodes/List", Who::Operators),
    (Call::NodesInspect, 11, "/coffer.v1.Nodes/Inspect", Who::Operators),
    (Call::NodesUpdate, 12, "/coffer.v1.Nodes/Update", Who::Operators),
    (Call::NodesRemove, 13, "/coffer.v1.Nodes/Remove", Who::Operators),
    (Call::NodesReenroll, 14, "/coffer.v1.Nodes/Reenroll", Who::Operators),
    (Call::NodesConfirm, 52, "/coffer.v1.Nodes/Confirm", Who::Operators),
    (Call::SecretsCreate, 20, "/coffer.v1.Secrets/Create", Who::Operators),
    (Call::SecretsList, 21, "/coffer.v1.Secrets/List", Who::Operators),
    (Call::SecretsInspect, 22, "/coffer.v1.Secrets/Inspect", Who::Operators),
    (Call::SecretsRemove, 23, "/coffer.v1.Secrets/Remove", Who::Operators),
    (Call::SecretsRotate, 24, "/coffer.v1.Secrets/Rotate", Who::Operators),
    (Call::SecretsActivate, 25, "/coffer.v1.Secrets/Activate", Who::Operators),
    (Call::SecretsRollback, 26, "/coffer.v1.Secrets/Rollback", Who::Operators),
    (Call::SecretsDestroy, 27, "/coffer.v1.Secrets/Destroy", Who::Operators),
    (Call::SecretsUpdate, 28, "/coffer.v1.Secrets/Update", Who::Operators),
    (Call::TokensCreate, 30, "/coffer.v1.Tokens/Create", Who::Operators),
    (Call::TokensList, 31, "/coffer.v1.Tokens/List", Who::Operators),
    (Call::TokensRevoke, 32, "/coffer.v1.Tokens/Revoke", Who::Operators),
    (Call::TicketsCreate, 50, "/coffer.v1.Tickets/CreateTicket", Who::Operators),
    (Call::TicketsRun, 51, "/coffer.v1.Tickets/Run", Who::Operators),
    (Call::CertificatesLog, 33, "/coffer.v1.Certificates/Log", Who::Operators),
    (Call::CertificatesVerifyLog, 34, "/coffer.v1.Certificates/VerifyLog", Who::Operators),
    (Call::CertificatesCrl, 35, "/coffer.v1.Certificates/Crl", Who::Operators),
    (Call::RootsRotate, 36, "/coffer.v1.Roots/Rotate", ROOT_CERTIFICATE),
    (Call::RootsStatus, 37, "/coffer.v1.Roots/Status", Who::Operators),
    (Call::RootsAbort, 38, "/coffer.v1.Roots/Abort", ROOT_CERTIFICATE),
    (Call::RootsSignBy, 39, "/coffer.v1.Roots/SignBy", ROOT_CERTIFICATE),
    (Call::ConfigsCreate, 40, "/coffer.v1.Configs/Create", Who::Operators),
    (Call::ConfigsList, 41, "/coffer.v1.Configs/List", Who::Operators),
    (Call::ConfigsInspect, 42, "/coffer.v1.Configs/Inspect", Who::Operators),
    (Call::ConfigsRemove, 43, "/coffer.v1.Configs/Remove", Who::Operators),
    (Call::ConfigsRotate, 44, "/coffer.v1.Configs/Rotate", Who::Operators),
    (Call::ConfigsActivate, 45, "/coffer.v1.Configs/Activate", Who::Operators),
    (Call::ConfigsRollback, 46, "/coffer.v1.Configs/Rollback", Who::Operators),
    (Call::ConfigsDestroy, 47, "/coffer.v1.Configs/Destroy", Who::Operators),
    (Call::ConfigsUpdate, 48, "/coffer.v1.Configs/Update", Who::Operators),
    (Call::ServicesCreate, 60, "/coffer.v1.Services/CreateService", Who::Operators),
    (Call::ServicesList, 61, "/coffer.v1.Services/ListServices", Who::Operators),
    (Call::ServicesInspect, 62, "/coffer.v1.Services/InspectService", Who::Operators),
    (Call::ServicesTasks, 63, "/coffer.v1.Services/Tasks", Who::Operators),
    (Call::ServicesRemove, 64, "/coffer.v1.Services/Remove", Who::Operators),
    (Call::ServicesLogs, 65, "/coffer.v1.Services/Logs", Who::Operators),
    (Call::ServicesUpdate, 66, "/coffer.v1.Services/UpdateService", Who::Operators),
    (Call::ServicesRollback, 67, "/coffer.v1.Services/Rollback", Who::Operators),
    (Call::EventsWatch, 80, "/coffer.v1.Events/Watch", Who::Operators),
    (Call::AuditTail, 90, "/coffer.v1.Audit/Tail", Who::Operators),
    (Call::AuditVerify, 91, "/coffer.v1.Audit/Verify", Who::Operators),
    (Call::AuditOpens, 92, "/coffer.v1.Audit/Opens", Who::Operators),
    (Call::BackupSave, 100, "/coffer.v1.Backup/Save", ALL_SECRETS),
    (Call::BackupInspect, 101, "/coffer.v1.Backup/Inspect", ALL_SECRETS),
    (Call::BackupVerify, 102, "/coffer.v1.Backup/Verify", ALL_SECRETS),
    (Call::BackupRestore, 103, "/coffer.v1.Backup/Restore", ALL_SECRETS),
    (Call::BackupSchedule, 104, "/coffer.v1.Backup/Schedule", ALL_SECRETS),
    (Call::RaftVote, 200, "/coffer.v1.Raft/Vote", Who::Managers),
    (Call::RaftHeartbeat, 201, "/coffer.v1.Raft/Heartbeat", Who::Managers),
    (Call::RaftAppend, 202, "/coffer.v1.Raft/Append", Who::Managers),
    (Call::RaftSnapshot, 203, "/coffer.v1.Raft/Snapshot", Who::Managers),
    (Call::RaftHandOver, 204, "/coffer.v1.Raft/HandOver", Who::Managers),
    (Call::RaftReadIndex, 205, "/coffer.v1.Raft/ReadIndex", Who::Managers),
    (Call::RaftPropose, 206, "/coffer.v1.Raft/Propose", Who::Managers),
    (Call::ManagersAdmit, 210, "/coffer.v1.Managers/Admit", Who::Certified),
    (Call::ManagersKeyring, 211, "/coffer.v1.Managers/Keyring", Who::Managers),
    (Call::ManagersKeepKeys, 212, "/coffer.v1.Managers/KeepKeys", Who::Managers),
    (Call::ManagersHello, 213, "/coffer.v1.Managers/Hello", Who::Nodes),
    (Call::ManagersList, 215, "/coffer.v1.Managers/List", Who::Certified),
    (Call::ManagersLogs, 214, "/coffer.v1.Managers/Logs", Who::Managers),
    (Call::ManagersReport, 260, "/coffer.v1.Managers/Report", Who::Nodes),
    (Call::CaRoot, 220, "/docker.swarmkit.v1.CA/GetRootCACertificate", Who::Anybody),
    (Call::CaUnlockKey, 221, "/docker.swarmkit.v1.CA/GetUnlockKey", Who::Managers),
    (Call::CaIssue, 222, "/docker.swarmkit.v1.NodeCA/IssueNodeCertificate", Who::Anybody),
    (Call::CaStatus, 223, "/docker.swarmkit.v1.NodeCA/NodeCertificateStatus", Who::Anybody),
    (Call::DispatcherSession, 230, "/docker.swarmkit.v1.Dispatcher/Session", Who::Nodes),
    (Call::DispatcherHeartbeat, 231, "/docker.swarmkit.v1.Dispatcher/Heartbeat", Who::Nodes),
    (
        Call::DispatcherTaskStatus,
        232,
        "/docker.swarmkit.v1.Dispatcher/UpdateTaskStatus",
        Who::Nodes,
    ),
    (Call::DispatcherAssignments, 233, "/docker.swarmkit.v1.Dispatcher/Assignments", Who::Nodes),
    (Call::LogsListen, 240, "/docker.swarmkit.v1.LogBroker/ListenSubscriptions", Who::Nodes),
    (Call::LogsPublish, 241, "/docker.swarmkit.v1.LogBroker/PublishLogs", Who::Nodes),
    (Call::TicketsRedeem, 250, "/coffer.v1.Errands/Redeem", Who::Nodes),
    (Call::TicketsFinish, 251, "/coffer.v1.Errands/Finish", Who::Nodes),
];

impl Call {
    /// The call with this path on the wire.
    pub fn from_path(path: &str) -> Option<Self> {
        CALLS.iter().find(|(_, _, known, _)| *known == path).map(|(call, ..)| *call)
    }

    /// The call with this number in the audit.
    pub fn from_number(number: u16) -> Option<Self> {
        CALLS.iter().find(|(_, known, ..)| *known == number).map(|(call, ..)| *call)
    }

    /// The number in the audit.
    pub fn number(self) -> u16 {
        CALLS.iter().find(|(call, ..)| *call == self).map_or(0, |(_, number, ..)| *number)
    }

    /// The path on the wire.
    pub fn path(self) -> &'static str {
        CALLS.iter().find(|(call, ..)| *call == self).map_or("", |(_, _, path, _)| path)
    }
}

impl Caller {
    /// Whether the daemon runs as this user: everything that it has is this user's already.
    pub fn owns_daemon(self) -> bool {
        matches!(self, Self::Root | Self::Owner)
    }
}

/// Why a call is for root alone, if it is.
pub fn why_root(call: Call) -> Option<&'static str> {
    CALLS.iter().find_map(|(known, _, _, who)| match who {
        Who::Root(why) if *known == call => Some(*why),
        Who::Root(_)
        | Who::Operators
        | Who::Managers
        | Who::Nodes
        | Who::Certified
        | Who::Anybody => None,
    })
}

/// Whether this caller may make this call. Without an entry in the table nobody may.
pub fn may(caller: Caller, call: Call) -> bool {
    let entry = CALLS.iter().find(|(known, ..)| *known == call);
    let Some((_, _, _, who)) = entry else { return false };
    match who {
        Who::Root(_) => caller.owns_daemon(),
        Who::Operators => caller.owns_daemon() || caller == Caller::Operator,
        Who::Managers => caller == Caller::Manager,
        Who::Nodes => matches!(caller, Caller::Manager | Caller::Worker),
        Who::Certified => matches!(caller, Caller::Manager | Caller::Worker | Caller::Certified),
        Who::Anybody => !(caller.owns_daemon() || caller == Caller::Operator),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Case 8.
    #[test]
    fn every_entry_has_a_number_and_a_path_of_its_own() {
        for (call, number, path, _) in CALLS {
            assert_eq!(Call::from_number(*number), Some(*call));
            assert_eq!(Call::from_path(path), Some(*call));
            assert_eq!((call.number(), call.path()), (*number, *path));
        }
    }

    #[test]
    fn callers_may_make_the_calls_of_their_kind_alone() {
        for (call, _, _, who) in CALLS {
            let (root, operator, manager, worker, certified, stranger) = match who {
                Who::Root(_) => (true, false, false, false, false, false),
                Who::Operators => (true, true, false, false, false, false),
                Who::Managers => (false, false, true, false, false, false),
                Who::Nodes => (false, false, true, true, false, false),
                Who::Certified => (false, false, true, true, true, false),
                Who::Anybody => (false, false, true, true, true, true),
            };
            for (caller, expected) in [
                (Caller::Root, root),
                (Caller::Owner, root),
                (Caller::Operator, operator),
                (Caller::Manager, manager),
                (Caller::Worker, worker),
                (Caller::Certified, certified),
                (Caller::Stranger, stranger),
            ] {
                assert_eq!(may(caller, *call), expected, "{caller:?} {call:?}");
            }
        }
    }

    // Case 70.
    #[test]
    fn root_alone_makes_the_calls_that_are_worth_the_whole_cluster() {
        let refused = CALLS.iter().filter(|(call, _, _, who)| {
            *who != Who::Managers && may(Caller::Root, *call) && !may(Caller::Operator, *call)
        });
        let refused: Vec<_> = refused.map(|(call, ..)| *call).collect();
        let expected = [
            Call::SwarmJoin,
            Call::SwarmUpdate,
            Call::SwarmUnlockKey,
            Call::RootsRotate,
            Call::RootsAbort,
            Call::RootsSignBy,
            Call::BackupSave,
            Call::BackupInspect,
            Call::BackupVerify,
            Call::BackupRestore,
            Call::BackupSchedule,
        ];
        assert_eq!(refused, expected);
        for (call, ..) in CALLS {
            assert_eq!(why_root(*call).is_some(), expected.contains(call), "{call:?}");
        }
    }

    // Case 8.
    #[test]
    fn a_stranger_may_ask_for_the_root_and_for_a_certificate_and_no_more() {
        let open = CALLS.iter().filter(|(call, ..)| may(Caller::Stranger, *call));
        let open: Vec<_> = open.map(|(call, ..)| *call).collect();
        assert_eq!(open, [Call::CaRoot, Call::CaIssue, Call::CaStatus]);
        assert_eq!(Call::from_path("/coffer.v1.Secrets/Reveal"), None);
    }
}
