//! A single table of every API call and the kinds of caller that may make it.
//!
//! For users, the table gives only the minimum permission that a call requires. Access to specific
//! names is checked later, against the command or the results.

use super::role::Kind::{Access, Audit, Cert, Cluster, Config, Node, Secret, Service};
use super::role::Verb::{Read, Register, Remove, See, Use, Write};
use super::role::{Kind, Verb};

/// The kind of caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The root user on the daemon's host.
    Root,
    /// The user that runs a rootless daemon. This user has full control of the daemon, but has no
    /// root privileges on any host.
    Owner,
    /// Any other user with access to the socket, or a client with a certificate signed by
    /// `--tls-ca`.
    Operator,
    /// A client of the remote API (`--api-addr`) that has at most proved that it holds a
    /// private key. The cluster state determines whether that key belongs to a login session.
    Remote,
    /// A Raft member that authenticated with its peer key on the peer link.
    Manager,
    /// A worker or manager that authenticated with a certificate whose key is listed in its node
    /// record.
    Worker,
    /// A caller with a manager certificate for this cluster whose key is not in any node record.
    /// Anyone with the root CA key can create such a certificate.
    Certified,
    /// Any other caller.
    Stranger,
}

/// The rule that determines which callers may make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallRule {
    /// Only root may make the call. The string explains why, and appears in the error message.
    Root(&'static str),
    /// Root and callers with write access to the cluster may make the call. The string explains
    /// why, and appears in the error message.
    Admin(&'static str),
    /// Any operator may make the call, regardless of role bindings. These calls affect only the
    /// local machine, and are needed when the daemon cannot read the bindings.
    Socket,
    /// Any caller that has this right on at least one name may make the call.
    Permission(Verb, Kind),
    /// Any operator or logged-in user.
    Authenticated,
    /// Any remote client, even if it is not logged in. The handler checks its credentials.
    Login,
    Managers,
    /// Any node in the cluster.
    Nodes,
    /// Any node with a certificate for this cluster, even if its record has not been replicated to
    /// this manager yet. The handler itself checks that the node's key is known.
    Certified,
    /// Anyone who can reach the port that nodes connect to. The call's handler either requires a
    /// token or returns only public information.
    AnyPeer,
}

const ALL_SECRETS: CallRule = CallRule::Root("it exposes or replaces every secret in the cluster");
const ROOT_CERTIFICATE: CallRule =
    CallRule::Admin("the root certificate decides which nodes are managers");
const WORKLOAD_CA: CallRule = CallRule::Admin("the workload CA can sign any name");
const SETTINGS: CallRule =
    CallRule::Admin("autolock and the other settings apply to the whole cluster");
const UNLOCK_KEY: CallRule = CallRule::Admin("the unlock key decrypts the managers' disks");
const WEBHOOK: CallRule = CallRule::Admin("the webhook receives warnings for the whole cluster");
const OTHER_CLUSTER: CallRule =
    CallRule::Root("joining lets the other cluster's root user run anything on this machine");

/// Generates `Call` and `CALLS` from one table. A duplicate number or path is a compile error.
macro_rules! calls {
    ($($name:ident = $number:literal, $path:literal, $who:expr;)*) => {
        /// An API call that this daemon serves. Call numbers are stored in the audit log and are
        /// never reused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Call { $($name,)* }

        /// Every call, with its number, gRPC path and access rule.
        pub const CALLS: &[(Call, u16, &str, CallRule)] = &[$((Call::$name, $number, $path, $who),)*];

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
            pub fn rule(self) -> CallRule {
                match self { $(Self::$name => $who,)* }
            }
        }
    };
}

calls! {
    ClusterInit = 1, "/coffer.v1.Cluster/Init", CallRule::Socket;
    ClusterInspect = 2, "/coffer.v1.Cluster/Inspect", CallRule::Permission(See, Cluster);
    ClusterJoinTokens = 3, "/coffer.v1.Cluster/JoinTokens", CallRule::Permission(Write, Node);
    ClusterRotateKeys = 4, "/coffer.v1.Cluster/RotateKeys", CallRule::Permission(Write, Node);
    ClusterKeyStatus = 5, "/coffer.v1.Cluster/KeyStatus", CallRule::Permission(See, Cluster);
    ClusterWatchKeys = 270, "/coffer.v1.Cluster/WatchKeys", CallRule::Permission(See, Cluster);
    ClusterJoin = 6, "/coffer.v1.Cluster/Join", OTHER_CLUSTER;
    ClusterLeave = 7, "/coffer.v1.Cluster/Leave", CallRule::Socket;
    ClusterRotateToken = 8, "/coffer.v1.Cluster/RotateToken", CallRule::Permission(Write, Node);
    ClusterStatus = 9, "/coffer.v1.Cluster/Status", CallRule::Permission(See, Cluster);
    ClusterTime = 480, "/coffer.v1.Cluster/Time", CallRule::Root("the cluster's time decides which credentials work");
    ClusterUpdate = 16, "/coffer.v1.Cluster/Update", SETTINGS;
    ClusterApiPort = 475, "/coffer.v1.Cluster/ApiPort", CallRule::Permission(See, Cluster);
    ClusterUnlockKey = 17, "/coffer.v1.Cluster/UnlockKey", UNLOCK_KEY;
    ClusterActivateUnlockKey = 400, "/coffer.v1.Cluster/ActivateUnlockKey", UNLOCK_KEY;
    ClusterUnlock = 18, "/coffer.v1.Cluster/Unlock", CallRule::Socket;
    ClusterAwaitLock = 19, "/coffer.v1.Cluster/AwaitLock", CallRule::Permission(Write, Node);
    NodesList = 10, "/coffer.v1.Nodes/List", CallRule::Permission(See, Node);
    NodesInspect = 11, "/coffer.v1.Nodes/Inspect", CallRule::Permission(See, Node);
    NodesUpdate = 12, "/coffer.v1.Nodes/Update", CallRule::Permission(Write, Node);
    NodesRemove = 13, "/coffer.v1.Nodes/Remove", CallRule::Permission(Remove, Node);
    NodesReenroll = 14, "/coffer.v1.Nodes/Reenroll", CallRule::Permission(Write, Node);
    NodesRenew = 410, "/coffer.v1.Nodes/Renew", CallRule::Permission(Write, Node);
    NodesConfirm = 52, "/coffer.v1.Nodes/Confirm", CallRule::Permission(Write, Node);
    SecretsCreate = 20, "/coffer.v1.Secrets/Create", CallRule::Permission(Write, Secret);
    SecretsList = 21, "/coffer.v1.Secrets/List", CallRule::Permission(See, Secret);
    SecretsInspect = 22, "/coffer.v1.Secrets/Inspect", CallRule::Permission(See, Secret);
    SecretsRemove = 23, "/coffer.v1.Secrets/Remove", CallRule::Permission(Remove, Secret);
    SecretsListDeleted = 530, "/coffer.v1.Secrets/ListDeleted", CallRule::Permission(See, Secret);
    SecretsUndelete = 531, "/coffer.v1.Secrets/Undelete", CallRule::Permission(Write, Secret);
    SecretsPurge = 532, "/coffer.v1.Secrets/Purge", CallRule::Permission(Remove, Secret);
    SecretsPlanTransfer = 533, "/coffer.v1.Secrets/PlanTransfer", CallRule::Permission(Write, Secret);
    SecretsRename = 534, "/coffer.v1.Secrets/Rename", CallRule::Permission(Remove, Secret);
    SecretsCopy = 535, "/coffer.v1.Secrets/Copy", CallRule::Permission(Write, Secret);
    SecretsSchedule = 600, "/coffer.v1.Secrets/Schedule", CallRule::Permission(Write, Secret);
    SecretsUnschedule = 601, "/coffer.v1.Secrets/Unschedule", CallRule::Permission(Write, Secret);
    SecretsStartRound = 602, "/coffer.v1.Secrets/StartRound", CallRule::Permission(Write, Secret);
    SecretsCancelRound = 603, "/coffer.v1.Secrets/CancelRound", CallRule::Permission(Write, Secret);
    SecretsRotate = 24, "/coffer.v1.Secrets/Rotate", CallRule::Permission(Write, Secret);
    SecretsActivate = 25, "/coffer.v1.Secrets/Activate", CallRule::Permission(Write, Secret);
    SecretsRollback = 26, "/coffer.v1.Secrets/Rollback", CallRule::Permission(Write, Secret);
    SecretsDestroy = 27, "/coffer.v1.Secrets/Destroy", CallRule::Permission(Remove, Secret);
    SecretsUpdate = 28, "/coffer.v1.Secrets/Update", CallRule::Permission(Write, Secret);
    SecretsRead = 29, "/coffer.v1.Secrets/Read", CallRule::Permission(Read, Secret);
    TokensCreate = 30, "/coffer.v1.Tokens/Create", CallRule::Permission(Write, Node);
    TokensList = 31, "/coffer.v1.Tokens/List", CallRule::Permission(See, Cluster);
    TokensRevoke = 32, "/coffer.v1.Tokens/Revoke", CallRule::Permission(Write, Node);
    NodeCertsLog = 33, "/coffer.v1.NodeCerts/Log", CallRule::Permission(See, Cluster);
    NodeCertsVerifyLog = 34, "/coffer.v1.NodeCerts/VerifyLog", CallRule::Permission(See, Cluster);
    NodeCertsCrl = 35, "/coffer.v1.NodeCerts/Crl", CallRule::Permission(See, Cluster);
    NodeCertsTimeline = 680, "/coffer.v1.NodeCerts/Timeline", CallRule::Permission(See, Secret);
    RootsRotate = 36, "/coffer.v1.Roots/Rotate", ROOT_CERTIFICATE;
    RootsStatus = 37, "/coffer.v1.Roots/Status", CallRule::Permission(See, Cluster);
    RootsWatch = 271, "/coffer.v1.Roots/Watch", CallRule::Permission(See, Cluster);
    RootsAbort = 38, "/coffer.v1.Roots/Abort", ROOT_CERTIFICATE;
    RootsSignBy = 39, "/coffer.v1.Roots/SignBy", ROOT_CERTIFICATE;
    CertsSign = 420, "/coffer.v1.Certs/Sign", CallRule::Permission(Use, Cert);
    CertsList = 421, "/coffer.v1.Certs/List", CallRule::Permission(See, Cert);
    CertsInspect = 422, "/coffer.v1.Certs/Inspect", CallRule::Permission(See, Cert);
    CertsRevoke = 423, "/coffer.v1.Certs/Revoke", CallRule::Permission(Remove, Cert);
    CertsRenew = 424, "/coffer.v1.Certs/Renew", CallRule::Permission(Write, Service);
    CertsTasks = 425, "/coffer.v1.Certs/Tasks", CallRule::Permission(See, Service);
    CertProfilesPut = 426, "/coffer.v1.CertProfiles/Put", CallRule::Permission(Write, Cert);
    CertProfilesList = 427, "/coffer.v1.CertProfiles/List", CallRule::Permission(See, Cert);
    CertProfilesRemove = 428, "/coffer.v1.CertProfiles/Remove", CallRule::Permission(Write, Cert);
    CertAuthorityRoots = 429, "/coffer.v1.CertAuthority/Roots", CallRule::Authenticated;
    CertAuthorityStatus = 430, "/coffer.v1.CertAuthority/Status", CallRule::Permission(See, Cert);
    CertAuthorityRotate = 431, "/coffer.v1.CertAuthority/Rotate", WORKLOAD_CA;
    CertAuthorityRequest = 432, "/coffer.v1.CertAuthority/Request", WORKLOAD_CA;
    CertAuthorityImport = 433, "/coffer.v1.CertAuthority/Import", WORKLOAD_CA;
    AcmeKeysCreate = 450, "/coffer.v1.AcmeKeys/Create", CallRule::Permission(Use, Cert);
    AcmeKeysList = 451, "/coffer.v1.AcmeKeys/List", CallRule::Permission(See, Cert);
    AcmeKeysRemove = 452, "/coffer.v1.AcmeKeys/Remove", CallRule::Permission(Remove, Cert);
    AcmeKeysResume = 456, "/coffer.v1.AcmeKeys/Resume", CallRule::Permission(Write, Cert);
    AcmeNonce = 453, "/coffer.v1.Acme/Nonce", CallRule::Login;
    AcmeSubmit = 454, "/coffer.v1.Acme/Submit", CallRule::Login;
    AcmeRenewal = 455, "/coffer.v1.Acme/Renewal", CallRule::Login;
    ConsulStatusDescribe = 700, "/coffer.v1.ConsulStatus/Describe", CallRule::Authenticated;
    PublicHealth = 560, "/coffer.v1.Public/Health", CallRule::Login;
    PublicDownload = 561, "/coffer.v1.Public/Download", CallRule::Login;
    KvGet = 500, "/coffer.v1.Kv/Get", CallRule::Permission(Read, Secret);
    KvPut = 501, "/coffer.v1.Kv/Put", CallRule::Permission(Write, Secret);
    KvMark = 502, "/coffer.v1.Kv/Mark", CallRule::Permission(Remove, Secret);
    KvInspect = 503, "/coffer.v1.Kv/Inspect", CallRule::Permission(See, Secret);
    KvConfigure = 504, "/coffer.v1.Kv/Configure", CallRule::Permission(Write, Secret);
    KvRemove = 505, "/coffer.v1.Kv/Remove", CallRule::Permission(Remove, Secret);
    KvList = 506, "/coffer.v1.Kv/List", CallRule::Permission(See, Secret);
    MountsList = 507, "/coffer.v1.Mounts/List", CallRule::Permission(See, Secret);
    MountsInspect = 508, "/coffer.v1.Mounts/Inspect", CallRule::Permission(See, Secret);
    MountsConfigure = 509, "/coffer.v1.Mounts/Configure", CallRule::Permission(Write, Secret);
    MountsRemove = 510, "/coffer.v1.Mounts/Remove", CallRule::Permission(Remove, Secret);
    ConsulKvGet = 710, "/coffer.v1.ConsulKv/Get", CallRule::Permission(Read, Config);
    ConsulKvList = 711, "/coffer.v1.ConsulKv/List", CallRule::Permission(See, Config);
    ConsulKvPut = 712, "/coffer.v1.ConsulKv/Put", CallRule::Permission(Write, Config);
    ConsulKvDelete = 713, "/coffer.v1.ConsulKv/Delete", CallRule::Permission(Remove, Config);
    ConfigsCreate = 40, "/coffer.v1.Configs/Create", CallRule::Permission(Write, Config);
    ConfigsList = 41, "/coffer.v1.Configs/List", CallRule::Permission(See, Config);
    ConfigsInspect = 42, "/coffer.v1.Configs/Inspect", CallRule::Permission(See, Config);
    ConfigsRemove = 43, "/coffer.v1.Configs/Remove", CallRule::Permission(Remove, Config);
    ConfigsRotate = 44, "/coffer.v1.Configs/Rotate", CallRule::Permission(Write, Config);
    ConfigsActivate = 45, "/coffer.v1.Configs/Activate", CallRule::Permission(Write, Config);
    ConfigsRollback = 46, "/coffer.v1.Configs/Rollback", CallRule::Permission(Write, Config);
    ConfigsDestroy = 47, "/coffer.v1.Configs/Destroy", CallRule::Permission(Remove, Config);
    ConfigsUpdate = 48, "/coffer.v1.Configs/Update", CallRule::Permission(Write, Config);
    RolloutsWatchSecret = 670, "/coffer.v1.Rollouts/WatchSecret", CallRule::Permission(See, Secret);
    RolloutsWatchConfig = 671, "/coffer.v1.Rollouts/WatchConfig", CallRule::Permission(See, Config);
    ServicesCreate = 60, "/coffer.v1.Services/CreateService", CallRule::Permission(Write, Service);
    ServicesList = 61, "/coffer.v1.Services/ListServices", CallRule::Permission(See, Service);
    ServicesInspect = 62, "/coffer.v1.Services/InspectService", CallRule::Permission(See, Service);
    ServicesTasks = 63, "/coffer.v1.Services/Tasks", CallRule::Permission(See, Service);
    CatalogServices = 720, "/coffer.v1.Catalog/Services", CallRule::Permission(See, Service);
    CatalogInstances = 721, "/coffer.v1.Catalog/Instances", CallRule::Permission(See, Service);
    CatalogNodes = 722, "/coffer.v1.Catalog/Nodes", CallRule::Permission(See, Node);
    ServicesWatch = 272, "/coffer.v1.Services/Watch", CallRule::Permission(See, Service);
    ServicesRemove = 64, "/coffer.v1.Services/Remove", CallRule::Permission(Remove, Service);
    ServicesLogs = 65, "/coffer.v1.Services/Logs", CallRule::Permission(Read, Service);
    ServicesAttach = 890, "/coffer.v1.Services/Attach", CallRule::Permission(Read, Service);
    ServicesUpdate = 66, "/coffer.v1.Services/UpdateService", CallRule::Permission(Write, Service);
    ServicesRollback = 67, "/coffer.v1.Services/Rollback", CallRule::Permission(Write, Service);
    VolumesCreate = 800, "/coffer.v1.Volumes/CreateVolume", CallRule::Permission(Write, Service);
    VolumesUpdate = 801, "/coffer.v1.Volumes/UpdateVolume", CallRule::Permission(Write, Service);
    VolumesList = 802, "/coffer.v1.Volumes/ListVolumes", CallRule::Permission(See, Service);
    VolumesInspect = 803, "/coffer.v1.Volumes/InspectVolume", CallRule::Permission(See, Service);
    VolumesWatch = 804, "/coffer.v1.Volumes/WatchVolume", CallRule::Permission(See, Service);
    VolumesEvict = 805, "/coffer.v1.Volumes/EvictVolume", CallRule::Permission(Remove, Service);
    VolumesRemove = 806, "/coffer.v1.Volumes/RemoveVolume", CallRule::Permission(Remove, Service);
    ServicesKill = 68, "/coffer.v1.Services/Kill", CallRule::Admin("it overrides the service's stop grace period");
    RegistrationsRegister = 730, "/coffer.v1.Registrations/Register", CallRule::Permission(Register, Service);
    RegistrationsDeregister = 731, "/coffer.v1.Registrations/Deregister", CallRule::Permission(Register, Service);
    RegistrationsUpdateCheck = 732, "/coffer.v1.Registrations/UpdateCheck", CallRule::Permission(Register, Service);
    RegistrationsList = 733, "/coffer.v1.Registrations/List", CallRule::Permission(See, Service);
    WebhookSet = 620, "/coffer.v1.Webhook/Set", WEBHOOK;
    WebhookInspect = 621, "/coffer.v1.Webhook/Inspect", WEBHOOK;
    WebhookTest = 622, "/coffer.v1.Webhook/Test", WEBHOOK;
    WebhookRemove = 623, "/coffer.v1.Webhook/Remove", WEBHOOK;
    MonitorHeartbeats = 640, "/coffer.v1.Monitor/Heartbeats", CallRule::Authenticated;
    MonitorOverview = 641, "/coffer.v1.Monitor/Overview", CallRule::Authenticated;
    EventsWatch = 80, "/coffer.v1.Events/Watch", CallRule::Permission(See, Secret);
    AuditQuery = 90, "/coffer.v1.Audit/Query", CallRule::Permission(Read, Audit);
    AuditVerify = 91, "/coffer.v1.Audit/Verify", CallRule::Permission(Read, Audit);
    AuditCheckpoint = 320, "/coffer.v1.Audit/Checkpoint", CallRule::Permission(Read, Audit);
    BackupSave = 100, "/coffer.v1.Backup/Save", ALL_SECRETS;
    BackupRestore = 103, "/coffer.v1.Backup/Restore", ALL_SECRETS;
    BackupFinishRestore = 807, "/coffer.v1.Backup/FinishRestore", CallRule::Admin("it decides which nodes and values the restored cluster has");
    BackupRestoreSecrets = 536, "/coffer.v1.Backup/RestoreSecrets", ALL_SECRETS;
    BackupSchedule = 104, "/coffer.v1.Backup/Schedule", ALL_SECRETS;
    AccessChallenge = 110, "/coffer.v1.Access/Challenge", CallRule::Login;
    AccessLogin = 111, "/coffer.v1.Access/Login", CallRule::Login;
    AccessLogout = 112, "/coffer.v1.Access/Logout", CallRule::Authenticated;
    AccessWhoAmI = 113, "/coffer.v1.Access/WhoAmI", CallRule::Authenticated;
    AccessCanI = 114, "/coffer.v1.Access/CanI", CallRule::Authenticated;
    AccessWho = 115, "/coffer.v1.Access/Who", CallRule::Permission(See, Access);
    AccessList = 116, "/coffer.v1.Access/List", CallRule::Permission(See, Access);
    AccessGrant = 117, "/coffer.v1.Access/Grant", CallRule::Permission(Write, Access);
    AccessRevoke = 118, "/coffer.v1.Access/Revoke", CallRule::Permission(Write, Access);
    AccessInvite = 119, "/coffer.v1.Access/Invite", CallRule::Permission(Write, Access);
    AccessUpdateIdentity = 120, "/coffer.v1.Access/UpdateIdentity", CallRule::Permission(Write, Access);
    AccessUpdateGroup = 121, "/coffer.v1.Access/UpdateGroup", CallRule::Permission(Write, Access);
    AccessRemove = 122, "/coffer.v1.Access/Remove", CallRule::Permission(Write, Access);
    AccessLoginLine = 123, "/coffer.v1.Access/LoginLine", CallRule::Authenticated;
    SessionsLogin = 545, "/coffer.v1.Sessions/Login", CallRule::Login;
    SessionsLookup = 546, "/coffer.v1.Sessions/Lookup", CallRule::Authenticated;
    SessionsCreate = 547, "/coffer.v1.Sessions/Create", CallRule::Authenticated;
    SessionsRenew = 548, "/coffer.v1.Sessions/Renew", CallRule::Authenticated;
    SessionsRevoke = 549, "/coffer.v1.Sessions/Revoke", CallRule::Authenticated;
    AccessAddLogin = 300, "/coffer.v1.Access/AddLogin", CallRule::Permission(Write, Access);
    AccessSetIssuer = 301, "/coffer.v1.Access/SetIssuer", CallRule::Permission(Write, Cluster);
    AccessListIssuers = 302, "/coffer.v1.Access/ListIssuers", CallRule::Permission(See, Access);
    AccessRemoveIssuer = 303, "/coffer.v1.Access/RemoveIssuer", CallRule::Permission(Write, Cluster);
    RaftVote = 200, "/coffer.v1.Raft/Vote", CallRule::Managers;
    RaftHeartbeat = 201, "/coffer.v1.Raft/Heartbeat", CallRule::Managers;
    RaftAppend = 202, "/coffer.v1.Raft/Append", CallRule::Managers;
    RaftSnapshot = 203, "/coffer.v1.Raft/Snapshot", CallRule::Managers;
    RaftHandOver = 204, "/coffer.v1.Raft/HandOver", CallRule::Managers;
    RaftReadIndex = 205, "/coffer.v1.Raft/ReadIndex", CallRule::Managers;
    RaftPropose = 206, "/coffer.v1.Raft/Propose", CallRule::Managers;
    ManagersAdmit = 210, "/coffer.v1.Managers/Admit", CallRule::Certified;
    ManagersKeyring = 211, "/coffer.v1.Managers/Keyring", CallRule::Managers;
    ManagersRenew = 216, "/coffer.v1.Managers/Renew", CallRule::Managers;
    PeersProbe = 217, "/coffer.v1.Peers/Probe", CallRule::AnyPeer;
    ManagersHello = 213, "/coffer.v1.Managers/Hello", CallRule::Managers;
    ManagersList = 215, "/coffer.v1.Managers/List", CallRule::AnyPeer;
    ManagersLogs = 214, "/coffer.v1.Managers/Logs", CallRule::Managers;
    ManagersAttach = 891, "/coffer.v1.Managers/Attach", CallRule::Managers;
    ManagersReport = 260, "/coffer.v1.Managers/Report", CallRule::Managers;
    ManagersReadAudit = 321, "/coffer.v1.Managers/ReadAudit", CallRule::Managers;
    ManagersCheckAudit = 322, "/coffer.v1.Managers/CheckAudit", CallRule::Managers;
    ManagersPublishAudit = 323, "/coffer.v1.Managers/PublishAudit", CallRule::Managers;
    ManagersRestartTtl = 734, "/coffer.v1.Managers/RestartTtl", CallRule::Managers;
    AuditRelay = 324, "/coffer.v1.AuditRelay/Serve", CallRule::Nodes;
    TaskRelay = 892, "/coffer.v1.TaskRelay/Offer", CallRule::Nodes;
    CaRoot = 220, "/docker.swarmkit.v1.CA/GetRootCACertificate", CallRule::AnyPeer;
    CaIssue = 222, "/docker.swarmkit.v1.NodeCA/IssueNodeCertificate", CallRule::AnyPeer;
    CaStatus = 223, "/docker.swarmkit.v1.NodeCA/NodeCertificateStatus", CallRule::AnyPeer;
    DispatcherSession = 230, "/docker.swarmkit.v1.Dispatcher/Session", CallRule::Nodes;
    DispatcherHeartbeat = 231, "/docker.swarmkit.v1.Dispatcher/Heartbeat", CallRule::Nodes;
    DispatcherTaskStatus = 232, "/docker.swarmkit.v1.Dispatcher/UpdateTaskStatus", CallRule::Nodes;
    DispatcherAssignments = 233, "/docker.swarmkit.v1.Dispatcher/Assignments", CallRule::Nodes;
    DispatcherTaskCertificate = 470, "/docker.swarmkit.v1.Dispatcher/TaskCertificate", CallRule::Nodes;
    DispatcherReportCertificates = 471, "/docker.swarmkit.v1.Dispatcher/ReportCertificates", CallRule::Nodes;
    LogsListen = 240, "/docker.swarmkit.v1.LogBroker/ListenSubscriptions", CallRule::Nodes;
    LogsPublish = 241, "/docker.swarmkit.v1.LogBroker/PublishLogs", CallRule::Nodes;
    RequestsCreate = 340, "/coffer.v1.Requests/Create", CallRule::Authenticated;
    RequestsList = 341, "/coffer.v1.Requests/List", CallRule::Authenticated;
    RequestsApprove = 342, "/coffer.v1.Requests/Approve", CallRule::Permission(Write, Access);
    RequestsDeny = 343, "/coffer.v1.Requests/Deny", CallRule::Permission(Write, Access);
    RequestsWithdraw = 344, "/coffer.v1.Requests/Withdraw", CallRule::Authenticated;
    PolicyExport = 345, "/coffer.v1.Policy/Export", CallRule::Permission(See, Access);
    PolicyPlan = 346, "/coffer.v1.Policy/Plan", CallRule::Permission(See, Access);
    PolicyApply = 347, "/coffer.v1.Policy/Apply", CallRule::Permission(Write, Access);
    PolicyExposure = 880, "/coffer.v1.Policy/Exposure", CallRule::Permission(See, Secret);
    PolicyListCases = 881, "/coffer.v1.Policy/ListCases", CallRule::Permission(See, Secret);
    PolicyChangeCase = 882, "/coffer.v1.Policy/ChangeCase", CallRule::Permission(See, Secret);
}

impl CallRule {
    /// Returns the permission that users need under this rule, if any.
    pub fn permission(self) -> Option<(Verb, Kind)> {
        if let Self::Permission(verb, kind) = self {
            return Some((verb, kind));
        }
        matches!(self, Self::Admin(_)).then_some((Write, Cluster))
    }
}

impl Caller {
    /// Returns whether the caller is root or the user that the daemon runs as. Such a caller
    /// already has access to all of the daemon's data.
    pub fn owns_daemon(self) -> bool {
        matches!(self, Self::Root | Self::Owner)
    }
}

/// Returns whether this kind of caller may make the call. For users, a separate check also verifies
/// their permissions.
pub fn may_call(caller: Caller, call: Call) -> bool {
    let is_operator = caller.owns_daemon() || caller == Caller::Operator;
    match call.rule() {
        CallRule::Root(_) => caller.owns_daemon(),
        CallRule::Socket => is_operator,
        CallRule::Admin(_) | CallRule::Permission(..) | CallRule::Authenticated => {
            is_operator || caller == Caller::Remote
        }
        CallRule::Login => caller == Caller::Remote,
        CallRule::Managers => caller == Caller::Manager,
        CallRule::Nodes => matches!(caller, Caller::Manager | Caller::Worker),
        CallRule::Certified => {
            matches!(caller, Caller::Manager | Caller::Worker | Caller::Certified)
        }
        CallRule::AnyPeer => !(is_operator || caller == Caller::Remote),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Covers case 8 in docs/attacks.md.
    #[test]
    fn call_numbers_and_paths_are_unique() {
        for (call, number, path, _) in CALLS {
            assert_eq!(Call::from_number(*number), Some(*call));
            assert_eq!(Call::from_path(path), Some(*call));
            assert_eq!((call.number(), call.path()), (*number, *path));
        }
    }

    #[test]
    fn each_call_rule_admits_only_the_intended_callers() {
        use Caller::{Certified, Manager, Operator, Owner, Remote, Root, Stranger, Worker};
        for (call, _, _, rule) in CALLS {
            let expected: &[Caller] = match rule {
                CallRule::Root(_) => &[Root, Owner],
                CallRule::Socket => &[Root, Owner, Operator],
                CallRule::Admin(_) | CallRule::Permission(..) | CallRule::Authenticated => {
                    &[Root, Owner, Operator, Remote]
                }
                CallRule::Login => &[Remote],
                CallRule::Managers => &[Manager],
                CallRule::Nodes => &[Manager, Worker],
                CallRule::Certified => &[Manager, Worker, Certified],
                CallRule::AnyPeer => &[Manager, Worker, Certified, Stranger],
            };
            for caller in [Root, Owner, Operator, Remote, Manager, Worker, Certified, Stranger] {
                assert_eq!(
                    may_call(caller, *call),
                    expected.contains(&caller),
                    "{caller:?} {call:?}"
                );
            }
        }
    }

    // Covers case 70 in docs/attacks.md.
    #[test]
    fn cluster_critical_calls_require_root_or_admin() {
        let calls_where = |predicate: fn(&CallRule) -> bool| {
            CALLS
                .iter()
                .filter(|(.., rule)| predicate(rule))
                .map(|(call, ..)| *call)
                .collect::<Vec<_>>()
        };
        let root_calls = [
            Call::ClusterJoin,
            Call::ClusterTime,
            Call::BackupSave,
            Call::BackupRestore,
            Call::BackupRestoreSecrets,
            Call::BackupSchedule,
        ];
        assert_eq!(calls_where(|rule| matches!(rule, CallRule::Root(_))), root_calls);
        // Root can delegate these calls by granting the admin role over all names.
        let admin_calls = [
            Call::ClusterUpdate,
            Call::ClusterUnlockKey,
            Call::ClusterActivateUnlockKey,
            Call::RootsRotate,
            Call::RootsAbort,
            Call::RootsSignBy,
            Call::CertAuthorityRotate,
            Call::CertAuthorityRequest,
            Call::CertAuthorityImport,
            Call::ServicesKill,
            Call::WebhookSet,
            Call::WebhookInspect,
            Call::WebhookTest,
            Call::WebhookRemove,
            Call::BackupFinishRestore,
        ];
        assert_eq!(calls_where(|rule| matches!(rule, CallRule::Admin(_))), admin_calls);
    }

    // Covers case 8 in docs/attacks.md.
    #[test]
    fn unauthenticated_callers_can_only_probe_and_request_certificates() {
        let public_calls = CALLS.iter().filter(|(call, ..)| may_call(Caller::Stranger, *call));
        let public_calls: Vec<_> = public_calls.map(|(call, ..)| *call).collect();
        assert_eq!(
            public_calls,
            [Call::PeersProbe, Call::ManagersList, Call::CaRoot, Call::CaIssue, Call::CaStatus]
        );
        assert_eq!(Call::from_path("/coffer.v1.Secrets/Reveal"), None);
    }
}
