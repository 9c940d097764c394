/// The path of every call of every service, including those of the node port.
pub const CALL_PATHS: &[&str] = &[
    "/coffer.v1.Access/Challenge",
    "/coffer.v1.Access/Login",
    "/coffer.v1.Access/Logout",
    "/coffer.v1.Access/WhoAmI",
    "/coffer.v1.Access/CanI",
    "/coffer.v1.Access/Who",
    "/coffer.v1.Access/List",
    "/coffer.v1.Access/Grant",
    "/coffer.v1.Access/Revoke",
    "/coffer.v1.Access/Invite",
    "/coffer.v1.Access/UpdateIdentity",
    "/coffer.v1.Access/UpdateGroup",
    "/coffer.v1.Access/Remove",
    "/coffer.v1.Access/LoginLine",
    "/coffer.v1.Access/AddLogin",
    "/coffer.v1.Access/SetIssuer",
    "/coffer.v1.Access/ListIssuers",
    "/coffer.v1.Access/RemoveIssuer",
    "/coffer.v1.Sessions/Login",
    "/coffer.v1.Sessions/Lookup",
    "/coffer.v1.Sessions/Create",
    "/coffer.v1.Sessions/Renew",
    "/coffer.v1.Sessions/Revoke",
    "/coffer.v1.TaskRelay/Offer",
    "/coffer.v1.Cluster/Init",
    "/coffer.v1.Cluster/Inspect",
    "/coffer.v1.Cluster/Join",
    "/coffer.v1.Cluster/Leave",
    "/coffer.v1.Cluster/RotateToken",
    "/coffer.v1.Cluster/Status",
    "/coffer.v1.Cluster/Time",
    "/coffer.v1.Cluster/Update",
    "/coffer.v1.Cluster/UnlockKey",
    "/coffer.v1.Cluster/ActivateUnlockKey",
    "/coffer.v1.Cluster/Unlock",
    "/coffer.v1.Cluster/AwaitLock",
    "/coffer.v1.Cluster/ApiPort",
    "/coffer.v1.Cluster/JoinTokens",
    "/coffer.v1.Cluster/RotateKeys",
    "/coffer.v1.Cluster/KeyStatus",
    "/coffer.v1.Cluster/WatchKeys",
    "/coffer.v1.Tokens/Create",
    "/coffer.v1.Tokens/List",
    "/coffer.v1.Tokens/Revoke",
    "/coffer.v1.NodeCerts/Log",
    "/coffer.v1.NodeCerts/VerifyLog",
    "/coffer.v1.NodeCerts/Crl",
    "/coffer.v1.NodeCerts/Timeline",
    "/coffer.v1.Nodes/List",
    "/coffer.v1.Nodes/Inspect",
    "/coffer.v1.Nodes/Update",
    "/coffer.v1.Nodes/Confirm",
    "/coffer.v1.Nodes/Remove",
    "/coffer.v1.Nodes/Reenroll",
    "/coffer.v1.Nodes/Renew",
    "/coffer.v1.Secrets/Read",
    "/coffer.v1.Secrets/Create",
    "/coffer.v1.Secrets/List",
    "/coffer.v1.Secrets/Inspect",
    "/coffer.v1.Secrets/Remove",
    "/coffer.v1.Secrets/ListDeleted",
    "/coffer.v1.Secrets/Undelete",
    "/coffer.v1.Secrets/Purge",
    "/coffer.v1.Secrets/PlanTransfer",
    "/coffer.v1.Secrets/Rename",
    "/coffer.v1.Secrets/Copy",
    "/coffer.v1.Secrets/Schedule",
    "/coffer.v1.Secrets/Unschedule",
    "/coffer.v1.Secrets/StartRound",
    "/coffer.v1.Secrets/CancelRound",
    "/coffer.v1.Secrets/Rotate",
    "/coffer.v1.Secrets/Activate",
    "/coffer.v1.Secrets/Rollback",
    "/coffer.v1.Secrets/Destroy",
    "/coffer.v1.Secrets/Update",
    "/coffer.v1.Configs/Create",
    "/coffer.v1.Configs/List",
    "/coffer.v1.Configs/Inspect",
    "/coffer.v1.Configs/Remove",
    "/coffer.v1.Configs/Rotate",
    "/coffer.v1.Configs/Activate",
    "/coffer.v1.Configs/Rollback",
    "/coffer.v1.Configs/Destroy",
    "/coffer.v1.Configs/Update",
    "/coffer.v1.Events/Watch",
    "/coffer.v1.Backup/Save",
    "/coffer.v1.Backup/Restore",
    "/coffer.v1.Backup/RestoreSecrets",
    "/coffer.v1.Backup/Schedule",
    "/coffer.v1.Backup/FinishRestore",
    "/coffer.v1.Services/CreateService",
    "/coffer.v1.Services/ListServices",
    "/coffer.v1.Services/InspectService",
    "/coffer.v1.Services/Tasks",
    "/coffer.v1.Services/Watch",
    "/coffer.v1.Services/UpdateService",
    "/coffer.v1.Services/Rollback",
    "/coffer.v1.Services/Remove",
    "/coffer.v1.Services/Kill",
    "/coffer.v1.Services/Logs",
    "/coffer.v1.Services/Attach",
    "/coffer.v1.Roots/Rotate",
    "/coffer.v1.Roots/Status",
    "/coffer.v1.Roots/Watch",
    "/coffer.v1.Roots/Abort",
    "/coffer.v1.Roots/SignBy",
    "/coffer.v1.AcmeKeys/Create",
    "/coffer.v1.AcmeKeys/List",
    "/coffer.v1.AcmeKeys/Remove",
    "/coffer.v1.AcmeKeys/Resume",
    "/coffer.v1.Acme/Nonce",
    "/coffer.v1.Acme/Submit",
    "/coffer.v1.Acme/Renewal",
    "/coffer.v1.Audit/Query",
    "/coffer.v1.Audit/Verify",
    "/coffer.v1.Audit/Checkpoint",
    "/coffer.v1.AuditRelay/Serve",
    "/coffer.v1.ConsulStatus/Describe",
    "/coffer.v1.Catalog/Services",
    "/coffer.v1.Catalog/Instances",
    "/coffer.v1.Catalog/Nodes",
    "/coffer.v1.Kv/Get",
    "/coffer.v1.Kv/Put",
    "/coffer.v1.Kv/Mark",
    "/coffer.v1.Kv/Inspect",
    "/coffer.v1.Kv/Configure",
    "/coffer.v1.Kv/Remove",
    "/coffer.v1.Kv/List",
    "/coffer.v1.Mounts/List",
    "/coffer.v1.Mounts/Inspect",
    "/coffer.v1.Mounts/Configure",
    "/coffer.v1.Mounts/Remove",
    "/coffer.v1.ConsulKv/Get",
    "/coffer.v1.ConsulKv/List",
    "/coffer.v1.ConsulKv/Put",
    "/coffer.v1.ConsulKv/Delete",
    "/coffer.v1.Requests/Create",
    "/coffer.v1.Requests/List",
    "/coffer.v1.Requests/Approve",
    "/coffer.v1.Requests/Deny",
    "/coffer.v1.Requests/Withdraw",
    "/coffer.v1.Policy/Export",
    "/coffer.v1.Policy/Plan",
    "/coffer.v1.Policy/Apply",
    "/coffer.v1.Policy/Exposure",
    "/coffer.v1.Policy/ListCases",
    "/coffer.v1.Policy/ChangeCase",
    "/coffer.v1.Monitor/Heartbeats",
    "/coffer.v1.Monitor/Overview",
    "/coffer.v1.Raft/Vote",
    "/coffer.v1.Raft/Heartbeat",
    "/coffer.v1.Raft/Append",
    "/coffer.v1.Raft/Snapshot",
    "/coffer.v1.Raft/HandOver",
    "/coffer.v1.Raft/ReadIndex",
    "/coffer.v1.Raft/Propose",
    "/coffer.v1.Managers/Admit",
    "/coffer.v1.Managers/Keyring",
    "/coffer.v1.Managers/Renew",
    "/coffer.v1.Managers/Hello",
    "/coffer.v1.Managers/List",
    "/coffer.v1.Managers/Report",
    "/coffer.v1.Managers/Logs",
    "/coffer.v1.Managers/Attach",
    "/coffer.v1.Managers/ReadAudit",
    "/coffer.v1.Managers/CheckAudit",
    "/coffer.v1.Managers/PublishAudit",
    "/coffer.v1.Managers/RestartTtl",
    "/coffer.v1.Peers/Probe",
    "/coffer.v1.Public/Health",
    "/coffer.v1.Public/Download",
    "/coffer.v1.Registrations/Register",
    "/coffer.v1.Registrations/Deregister",
    "/coffer.v1.Registrations/UpdateCheck",
    "/coffer.v1.Registrations/List",
    "/coffer.v1.Rollouts/WatchSecret",
    "/coffer.v1.Rollouts/WatchConfig",
    "/coffer.v1.Volumes/CreateVolume",
    "/coffer.v1.Volumes/UpdateVolume",
    "/coffer.v1.Volumes/ListVolumes",
    "/coffer.v1.Volumes/InspectVolume",
    "/coffer.v1.Volumes/WatchVolume",
    "/coffer.v1.Volumes/EvictVolume",
    "/coffer.v1.Volumes/RemoveVolume",
    "/coffer.v1.Webhook/Set",
    "/coffer.v1.Webhook/Inspect",
    "/coffer.v1.Webhook/Test",
    "/coffer.v1.Webhook/Remove",
    "/coffer.v1.Certs/Sign",
    "/coffer.v1.Certs/List",
    "/coffer.v1.Certs/Inspect",
    "/coffer.v1.Certs/Revoke",
    "/coffer.v1.Certs/Renew",
    "/coffer.v1.Certs/Tasks",
    "/coffer.v1.CertProfiles/Put",
    "/coffer.v1.CertProfiles/List",
    "/coffer.v1.CertProfiles/Remove",
    "/coffer.v1.CertAuthority/Roots",
    "/coffer.v1.CertAuthority/Status",
    "/coffer.v1.CertAuthority/Rotate",
    "/coffer.v1.CertAuthority/Request",
    "/coffer.v1.CertAuthority/Import",
    "/docker.swarmkit.v1.CA/GetRootCACertificate",
    "/docker.swarmkit.v1.NodeCA/IssueNodeCertificate",
    "/docker.swarmkit.v1.NodeCA/NodeCertificateStatus",
    "/docker.swarmkit.v1.Dispatcher/Session",
    "/docker.swarmkit.v1.Dispatcher/Heartbeat",
    "/docker.swarmkit.v1.Dispatcher/UpdateTaskStatus",
    "/docker.swarmkit.v1.Dispatcher/Assignments",
    "/docker.swarmkit.v1.Dispatcher/TaskCertificate",
    "/docker.swarmkit.v1.Dispatcher/ReportCertificates",
    "/docker.swarmkit.v1.LogBroker/ListenSubscriptions",
    "/docker.swarmkit.v1.LogBroker/PublishLogs",
];

/// The services that `route` serves.
pub const USER_SERVICES: &[&str] = &[
    "coffer.v1.Access",
    "coffer.v1.Sessions",
    "coffer.v1.Cluster",
    "coffer.v1.Tokens",
    "coffer.v1.NodeCerts",
    "coffer.v1.Nodes",
    "coffer.v1.Secrets",
    "coffer.v1.Configs",
    "coffer.v1.Events",
    "coffer.v1.Backup",
    "coffer.v1.Services",
    "coffer.v1.Roots",
    "coffer.v1.AcmeKeys",
    "coffer.v1.Acme",
    "coffer.v1.Audit",
    "coffer.v1.ConsulStatus",
    "coffer.v1.Catalog",
    "coffer.v1.Kv",
    "coffer.v1.Mounts",
    "coffer.v1.ConsulKv",
    "coffer.v1.Requests",
    "coffer.v1.Policy",
    "coffer.v1.Monitor",
    "coffer.v1.Public",
    "coffer.v1.Registrations",
    "coffer.v1.Rollouts",
    "coffer.v1.Volumes",
    "coffer.v1.Webhook",
    "coffer.v1.Certs",
    "coffer.v1.CertProfiles",
    "coffer.v1.CertAuthority",
];

/// Passes a call to the service that its path names, or returns `None` if users have no such
/// service.
pub fn route<T>(handler: Arc<T>, call: Call) -> Option<ResponseFuture>
where
    T: v1::access_server::Access
        + v1::sessions_server::Sessions
        + v1::cluster_server::Cluster
        + v1::tokens_server::Tokens
        + v1::node_certs_server::NodeCerts
        + v1::nodes_server::Nodes
        + v1::secrets_server::Secrets
        + v1::configs_server::Configs
        + v1::events_server::Events
        + v1::backup_server::Backup
        + v1::services_server::Services
        + v1::roots_server::Roots
        + v1::acme_keys_server::AcmeKeys
        + v1::acme_server::Acme
        + v1::audit_server::Audit
        + v1::consul_status_server::ConsulStatus
        + v1::catalog_server::Catalog
        + v1::kv_server::Kv
        + v1::mounts_server::Mounts
        + v1::consul_kv_server::ConsulKv
        + v1::requests_server::Requests
        + v1::policy_server::Policy
        + v1::monitor_server::Monitor
        + v1::public_server::Public
        + v1::registrations_server::Registrations
        + v1::rollouts_server::Rollouts
        + v1::volumes_server::Volumes
        + v1::webhook_server::Webhook
        + v1::certs_server::Certs
        + v1::cert_profiles_server::CertProfiles
        + v1::cert_authority_server::CertAuthority,
{
    Some(match call.path().split('/').nth(1)? {
        "coffer.v1.Access" => v1::access_server::AccessRoutes::route(handler, call),
        "coffer.v1.Sessions" => v1::sessions_server::SessionsRoutes::route(handler, call),
        "coffer.v1.Cluster" => v1::cluster_server::ClusterRoutes::route(handler, call),
        "coffer.v1.Tokens" => v1::tokens_server::TokensRoutes::route(handler, call),
        "coffer.v1.NodeCerts" => v1::node_certs_server::NodeCertsRoutes::route(handler, call),
        "coffer.v1.Nodes" => v1::nodes_server::NodesRoutes::route(handler, call),
        "coffer.v1.Secrets" => v1::secrets_server::SecretsRoutes::route(handler, call),
        "coffer.v1.Configs" => v1::configs_server::ConfigsRoutes::route(handler, call),
        "coffer.v1.Events" => v1::events_server::EventsRoutes::route(handler, call),
        "coffer.v1.Backup" => v1::backup_server::BackupRoutes::route(handler, call),
        "coffer.v1.Services" => v1::services_server::ServicesRoutes::route(handler, call),
        "coffer.v1.Roots" => v1::roots_server::RootsRoutes::route(handler, call),
        "coffer.v1.AcmeKeys" => v1::acme_keys_server::AcmeKeysRoutes::route(handler, call),
        "coffer.v1.Acme" => v1::acme_server::AcmeRoutes::route(handler, call),
        "coffer.v1.Audit" => v1::audit_server::AuditRoutes::route(handler, call),
        "coffer.v1.ConsulStatus" => v1::consul_status_server::ConsulStatusRoutes::route(handler, call),
        "coffer.v1.Catalog" => v1::catalog_server::CatalogRoutes::route(handler, call),
        "coffer.v1.Kv" => v1::kv_server::KvRoutes::route(handler, call),
        "coffer.v1.Mounts" => v1::mounts_server::MountsRoutes::route(handler, call),
        "coffer.v1.ConsulKv" => v1::consul_kv_server::ConsulKvRoutes::route(handler, call),
        "coffer.v1.Requests" => v1::requests_server::RequestsRoutes::route(handler, call),
        "coffer.v1.Policy" => v1::policy_server::PolicyRoutes::route(handler, call),
        "coffer.v1.Monitor" => v1::monitor_server::MonitorRoutes::route(handler, call),
        "coffer.v1.Public" => v1::public_server::PublicRoutes::route(handler, call),
        "coffer.v1.Registrations" => v1::registrations_server::RegistrationsRoutes::route(handler, call),
        "coffer.v1.Rollouts" => v1::rollouts_server::RolloutsRoutes::route(handler, call),
        "coffer.v1.Volumes" => v1::volumes_server::VolumesRoutes::route(handler, call),
        "coffer.v1.Webhook" => v1::webhook_server::WebhookRoutes::route(handler, call),
        "coffer.v1.Certs" => v1::certs_server::CertsRoutes::route(handler, call),
        "coffer.v1.CertProfiles" => v1::cert_profiles_server::CertProfilesRoutes::route(handler, call),
        "coffer.v1.CertAuthority" => v1::cert_authority_server::CertAuthorityRoutes::route(handler, call),
        _ => return None,
    })
}

pub mod access {
    use super::*;
    pub const CHALLENGE: Method<crate::v1::ChallengeRequest, crate::v1::ChallengeResponse> = Method::new("/coffer.v1.Access/Challenge");
    pub const LOGIN: Method<crate::v1::LoginRequest, crate::v1::LoginResponse> = Method::new("/coffer.v1.Access/Login");
    pub const LOGOUT: Method<crate::v1::LogoutRequest, crate::v1::AccessChanged> = Method::new("/coffer.v1.Access/Logout");
    pub const WHO_AM_I: Method<crate::v1::WhoAmIRequest, crate::v1::WhoAmIResponse> = Method::new("/coffer.v1.Access/WhoAmI");
    pub const CAN_I: Method<crate::v1::CanIRequest, crate::v1::CanIResponse> = Method::new("/coffer.v1.Access/CanI");
    pub const WHO: Method<crate::v1::WhoRequest, crate::v1::WhoResponse> = Method::new("/coffer.v1.Access/Who");
    pub const LIST: Method<crate::v1::ListAccessRequest, crate::v1::ListAccessResponse> = Method::new("/coffer.v1.Access/List");
    pub const GRANT: Method<crate::v1::GrantRequest, crate::v1::GrantResponse> = Method::new("/coffer.v1.Access/Grant");
    pub const REVOKE: Method<crate::v1::RevokeRequest, crate::v1::AccessChanged> = Method::new("/coffer.v1.Access/Revoke");
    pub const INVITE: Method<crate::v1::InviteRequest, crate::v1::InviteResponse> = Method::new("/coffer.v1.Access/Invite");
    pub const UPDATE_IDENTITY: Method<crate::v1::UpdateIdentityRequest, crate::v1::AccessChanged> = Method::new("/coffer.v1.Access/UpdateIdentity");
    pub const UPDATE_GROUP: Method<crate::v1::UpdateGroupRequest, crate::v1::AccessChanged> = Method::new("/coffer.v1.Access/UpdateGroup");
    pub const REMOVE: Method<crate::v1::RemoveIdentityRequest, crate::v1::AccessChanged> = Method::new("/coffer.v1.Access/Remove");
    pub const LOGIN_LINE: Method<crate::v1::LoginLineRequest, crate::v1::LoginLineResponse> = Method::new("/coffer.v1.Access/LoginLine");
    pub const ADD_LOGIN: Method<crate::v1::AddLoginRequest, crate::v1::AddLoginResponse> = Method::new("/coffer.v1.Access/AddLogin");
    pub const SET_ISSUER: Method<crate::v1::SetIssuerRequest, crate::v1::AccessChanged> = Method::new("/coffer.v1.Access/SetIssuer");
    pub const LIST_ISSUERS: Method<crate::v1::ListIssuersRequest, crate::v1::ListIssuersResponse> = Method::new("/coffer.v1.Access/ListIssuers");
    pub const REMOVE_ISSUER: Method<crate::v1::RemoveIssuerRequest, crate::v1::AccessChanged> = Method::new("/coffer.v1.Access/RemoveIssuer");
}

pub mod sessions {
    use super::*;
    pub const LOGIN: Method<crate::v1::SessionLoginRequest, crate::v1::BearerSession> = Method::new("/coffer.v1.Sessions/Login");
    pub const LOOKUP: Method<crate::v1::OwnSessionRequest, crate::v1::BearerSession> = Method::new("/coffer.v1.Sessions/Lookup");
    pub const CREATE: Method<crate::v1::CreateSessionRequest, crate::v1::BearerSession> = Method::new("/coffer.v1.Sessions/Create");
    pub const RENEW: Method<crate::v1::RenewSessionRequest, crate::v1::BearerSession> = Method::new("/coffer.v1.Sessions/Renew");
    pub const REVOKE: Method<crate::v1::RevokeSessionRequest, crate::v1::AccessChanged> = Method::new("/coffer.v1.Sessions/Revoke");
}

pub mod cluster {
    use super::*;
    pub const INIT: Method<crate::v1::InitRequest, crate::v1::InitResponse> = Method::new("/coffer.v1.Cluster/Init");
    pub const INSPECT: Method<crate::v1::InspectClusterRequest, crate::v1::InspectClusterResponse> = Method::new("/coffer.v1.Cluster/Inspect");
    pub const JOIN: Method<crate::v1::JoinRequest, crate::v1::JoinResponse> = Method::new("/coffer.v1.Cluster/Join");
    pub const LEAVE: Method<crate::v1::LeaveRequest, crate::v1::LeaveResponse> = Method::new("/coffer.v1.Cluster/Leave");
    pub const ROTATE_TOKEN: Method<crate::v1::RotateTokenRequest, crate::v1::JoinTokensResponse> = Method::new("/coffer.v1.Cluster/RotateToken");
    pub const STATUS: Method<crate::v1::StatusRequest, crate::v1::StatusResponse> = Method::new("/coffer.v1.Cluster/Status");
    pub const TIME: Method<crate::v1::TimeRequest, crate::v1::TimeResponse> = Method::new("/coffer.v1.Cluster/Time");
    pub const UPDATE: Method<crate::v1::UpdateClusterRequest, crate::v1::UpdateClusterResponse> = Method::new("/coffer.v1.Cluster/Update");
    pub const UNLOCK_KEY: Method<crate::v1::UnlockKeyRequest, crate::v1::UnlockKeyResponse> = Method::new("/coffer.v1.Cluster/UnlockKey");
    pub const ACTIVATE_UNLOCK_KEY: Method<crate::v1::ActivateUnlockKeyRequest, crate::v1::ActivateUnlockKeyResponse> = Method::new("/coffer.v1.Cluster/ActivateUnlockKey");
    pub const UNLOCK: Method<crate::v1::UnlockRequest, crate::v1::UnlockResponse> = Method::new("/coffer.v1.Cluster/Unlock");
    pub const AWAIT_LOCK: Method<crate::v1::AwaitLockRequest, crate::v1::AwaitLockResponse> = Method::new("/coffer.v1.Cluster/AwaitLock");
    pub const API_PORT: Method<crate::v1::ApiPortRequest, crate::v1::ApiPortResponse> = Method::new("/coffer.v1.Cluster/ApiPort");
    pub const JOIN_TOKENS: Method<crate::v1::JoinTokensRequest, crate::v1::JoinTokensResponse> = Method::new("/coffer.v1.Cluster/JoinTokens");
    pub const ROTATE_KEYS: Method<crate::v1::RotateKeysRequest, crate::v1::RotateKeysResponse> = Method::new("/coffer.v1.Cluster/RotateKeys");
    pub const KEY_STATUS: Method<crate::v1::KeyStatusRequest, crate::v1::KeyStatusResponse> = Method::new("/coffer.v1.Cluster/KeyStatus");
    pub const WATCH_KEYS: Method<crate::v1::KeyStatusRequest, Streaming<crate::v1::KeyStatusResponse>> = Method::new("/coffer.v1.Cluster/WatchKeys");
}

pub mod tokens {
    use super::*;
    pub const CREATE: Method<crate::v1::CreateTokenRequest, crate::v1::CreateTokenResponse> = Method::new("/coffer.v1.Tokens/Create");
    pub const LIST: Method<crate::v1::ListTokensRequest, crate::v1::ListTokensResponse> = Method::new("/coffer.v1.Tokens/List");
    pub const REVOKE: Method<crate::v1::RevokeTokenRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Tokens/Revoke");
}

pub mod node_certs {
    use super::*;
    pub const LOG: Method<crate::v1::CertificateLogRequest, crate::v1::CertificateLogResponse> = Method::new("/coffer.v1.NodeCerts/Log");
    pub const VERIFY_LOG: Method<crate::v1::VerifyCertificateLogRequest, crate::v1::VerifyCertificateLogResponse> = Method::new("/coffer.v1.NodeCerts/VerifyLog");
    pub const CRL: Method<crate::v1::CrlRequest, crate::v1::CrlResponse> = Method::new("/coffer.v1.NodeCerts/Crl");
    pub const TIMELINE: Method<crate::v1::TimelineRequest, crate::v1::TimelineResponse> = Method::new("/coffer.v1.NodeCerts/Timeline");
}

pub mod nodes {
    use super::*;
    pub const LIST: Method<crate::v1::ListNodesRequest, crate::v1::ListNodesResponse> = Method::new("/coffer.v1.Nodes/List");
    pub const INSPECT: Method<crate::v1::InspectNodeRequest, crate::v1::InspectNodeResponse> = Method::new("/coffer.v1.Nodes/Inspect");
    pub const UPDATE: Method<crate::v1::UpdateNodeRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Nodes/Update");
    pub const CONFIRM: Method<crate::v1::ConfirmNodeRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Nodes/Confirm");
    pub const REMOVE: Method<crate::v1::RemoveNodeRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Nodes/Remove");
    pub const REENROLL: Method<crate::v1::ReenrollNodeRequest, crate::v1::ReenrollNodeResponse> = Method::new("/coffer.v1.Nodes/Reenroll");
    pub const RENEW: Method<crate::v1::RenewNodeRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Nodes/Renew");
}

pub mod secrets {
    use super::*;
    pub const READ: Method<crate::v1::ReadValuesRequest, crate::v1::ReadValuesResponse> = Method::new("/coffer.v1.Secrets/Read");
    pub const CREATE: Method<crate::v1::CreateSecretsRequest, crate::v1::CreateSecretsResponse> = Method::new("/coffer.v1.Secrets/Create");
    pub const LIST: Method<crate::v1::ListSecretsRequest, crate::v1::ListSecretsResponse> = Method::new("/coffer.v1.Secrets/List");
    pub const INSPECT: Method<crate::v1::InspectSecretRequest, crate::v1::InspectSecretResponse> = Method::new("/coffer.v1.Secrets/Inspect");
    pub const REMOVE: Method<crate::v1::RemoveSecretRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Secrets/Remove");
    pub const LIST_DELETED: Method<crate::v1::ListSecretsRequest, crate::v1::ListDeletedResponse> = Method::new("/coffer.v1.Secrets/ListDeleted");
    pub const UNDELETE: Method<crate::v1::UndeleteSecretsRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Secrets/Undelete");
    pub const PURGE: Method<crate::v1::RemoveSecretRequest, crate::v1::PurgeSecretResponse> = Method::new("/coffer.v1.Secrets/Purge");
    pub const PLAN_TRANSFER: Method<crate::v1::PlanTransferRequest, crate::v1::TransferPlan> = Method::new("/coffer.v1.Secrets/PlanTransfer");
    pub const RENAME: Method<crate::v1::TransferRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Secrets/Rename");
    pub const COPY: Method<crate::v1::TransferRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Secrets/Copy");
    pub const SCHEDULE: Method<crate::v1::ScheduleSecretRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Secrets/Schedule");
    pub const UNSCHEDULE: Method<crate::v1::ScheduledSecretRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Secrets/Unschedule");
    pub const START_ROUND: Method<crate::v1::ScheduledSecretRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Secrets/StartRound");
    pub const CANCEL_ROUND: Method<crate::v1::ScheduledSecretRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Secrets/CancelRound");
    pub const ROTATE: Method<crate::v1::RotateSecretsRequest, crate::v1::RotateSecretsResponse> = Method::new("/coffer.v1.Secrets/Rotate");
    pub const ACTIVATE: Method<crate::v1::ActivateSecretsRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Secrets/Activate");
    pub const ROLLBACK: Method<crate::v1::RollbackSecretsRequest, crate::v1::RollbackSecretsResponse> = Method::new("/coffer.v1.Secrets/Rollback");
    pub const DESTROY: Method<crate::v1::DestroyVersionRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Secrets/Destroy");
    pub const UPDATE: Method<crate::v1::UpdateSecretRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Secrets/Update");
}

pub mod configs {
    use super::*;
    pub const CREATE: Method<crate::v1::CreateSecretsRequest, crate::v1::CreateSecretsResponse> = Method::new("/coffer.v1.Configs/Create");
    pub const LIST: Method<crate::v1::ListSecretsRequest, crate::v1::ListSecretsResponse> = Method::new("/coffer.v1.Configs/List");
    pub const INSPECT: Method<crate::v1::InspectSecretRequest, crate::v1::InspectSecretResponse> = Method::new("/coffer.v1.Configs/Inspect");
    pub const REMOVE: Method<crate::v1::RemoveSecretRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Configs/Remove");
    pub const ROTATE: Method<crate::v1::RotateSecretsRequest, crate::v1::RotateSecretsResponse> = Method::new("/coffer.v1.Configs/Rotate");
    pub const ACTIVATE: Method<crate::v1::ActivateSecretsRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Configs/Activate");
    pub const ROLLBACK: Method<crate::v1::RollbackSecretsRequest, crate::v1::RollbackSecretsResponse> = Method::new("/coffer.v1.Configs/Rollback");
    pub const DESTROY: Method<crate::v1::DestroyVersionRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Configs/Destroy");
    pub const UPDATE: Method<crate::v1::UpdateSecretRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Configs/Update");
}

pub mod events {
    use super::*;
    pub const WATCH: Method<crate::v1::WatchEventsRequest, Streaming<crate::v1::Event>> = Method::new("/coffer.v1.Events/Watch");
}

pub mod backup {
    use super::*;
    pub const SAVE: Method<crate::v1::SaveBackupRequest, Streaming<crate::v1::SaveBackupResponse>> = Method::new("/coffer.v1.Backup/Save");
    pub const RESTORE: Method<Streaming<crate::v1::BackupPiece>, crate::v1::RestoreBackupResponse> = Method::new("/coffer.v1.Backup/Restore");
    pub const RESTORE_SECRETS: Method<Streaming<crate::v1::BackupPiece>, crate::v1::RestoreSecretsResponse> = Method::new("/coffer.v1.Backup/RestoreSecrets");
    pub const SCHEDULE: Method<crate::v1::ScheduleBackupsRequest, crate::v1::ScheduleBackupsResponse> = Method::new("/coffer.v1.Backup/Schedule");
    pub const FINISH_RESTORE: Method<crate::v1::FinishRestoreRequest, crate::v1::FinishRestoreResponse> = Method::new("/coffer.v1.Backup/FinishRestore");
}

pub mod services {
    use super::*;
    pub const CREATE_SERVICE: Method<crate::v1::CreateServiceRequest, crate::v1::CreateServiceResponse> = Method::new("/coffer.v1.Services/CreateService");
    pub const LIST_SERVICES: Method<crate::v1::ListServicesRequest, crate::v1::ListServicesResponse> = Method::new("/coffer.v1.Services/ListServices");
    pub const INSPECT_SERVICE: Method<crate::v1::InspectServiceRequest, crate::v1::InspectServiceResponse> = Method::new("/coffer.v1.Services/InspectService");
    pub const TASKS: Method<crate::v1::ListTasksRequest, crate::v1::ListTasksResponse> = Method::new("/coffer.v1.Services/Tasks");
    pub const WATCH: Method<crate::v1::InspectServiceRequest, Streaming<crate::v1::ServiceAndTasks>> = Method::new("/coffer.v1.Services/Watch");
    pub const UPDATE_SERVICE: Method<crate::v1::UpdateServiceRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Services/UpdateService");
    pub const ROLLBACK: Method<crate::v1::RollbackServiceRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Services/Rollback");
    pub const REMOVE: Method<crate::v1::RemoveServiceRequest, crate::v1::RemoveServiceResponse> = Method::new("/coffer.v1.Services/Remove");
    pub const KILL: Method<crate::v1::KillTasksRequest, crate::v1::KillTasksResponse> = Method::new("/coffer.v1.Services/Kill");
    pub const LOGS: Method<crate::v1::LogsRequest, Streaming<crate::v1::LogsChunk>> = Method::new("/coffer.v1.Services/Logs");
    pub const ATTACH: Method<Streaming<crate::v1::AttachInput>, Streaming<crate::v1::AttachOutput>> = Method::new("/coffer.v1.Services/Attach");
}

pub mod roots {
    use super::*;
    pub const ROTATE: Method<crate::v1::RotateRootRequest, crate::v1::RotateRootResponse> = Method::new("/coffer.v1.Roots/Rotate");
    pub const STATUS: Method<crate::v1::RootStatusRequest, crate::v1::RootStatusResponse> = Method::new("/coffer.v1.Roots/Status");
    pub const WATCH: Method<crate::v1::RootStatusRequest, Streaming<crate::v1::RootStatusResponse>> = Method::new("/coffer.v1.Roots/Watch");
    pub const ABORT: Method<crate::v1::AbortRootRequest, crate::v1::AbortRootResponse> = Method::new("/coffer.v1.Roots/Abort");
    pub const SIGN_BY: Method<crate::v1::SignByRequest, crate::v1::SignByResponse> = Method::new("/coffer.v1.Roots/SignBy");
}

pub mod acme_keys {
    use super::*;
    pub const CREATE: Method<crate::v1::CreateAcmeKeyRequest, crate::v1::CreateAcmeKeyResponse> = Method::new("/coffer.v1.AcmeKeys/Create");
    pub const LIST: Method<crate::v1::ListAcmeKeysRequest, crate::v1::ListAcmeKeysResponse> = Method::new("/coffer.v1.AcmeKeys/List");
    pub const REMOVE: Method<crate::v1::RemoveAcmeKeyRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.AcmeKeys/Remove");
    pub const RESUME: Method<crate::v1::ResumeAcmeKeyRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.AcmeKeys/Resume");
}

pub mod acme {
    use super::*;
    pub const NONCE: Method<crate::v1::AcmeNonceRequest, crate::v1::AcmeNonce> = Method::new("/coffer.v1.Acme/Nonce");
    pub const SUBMIT: Method<crate::v1::AcmeRequest, crate::v1::AcmeResponse> = Method::new("/coffer.v1.Acme/Submit");
    pub const RENEWAL: Method<crate::v1::AcmeRenewalRequest, crate::v1::AcmeRenewal> = Method::new("/coffer.v1.Acme/Renewal");
}

pub mod audit {
    use super::*;
    pub const QUERY: Method<crate::v1::AuditQuery, Streaming<crate::v1::AuditResponse>> = Method::new("/coffer.v1.Audit/Query");
    pub const VERIFY: Method<crate::v1::VerifyAuditRequest, crate::v1::VerifyAuditResponse> = Method::new("/coffer.v1.Audit/Verify");
    pub const CHECKPOINT: Method<crate::v1::CheckpointRequest, crate::v1::CheckpointResponse> = Method::new("/coffer.v1.Audit/Checkpoint");
}

pub mod consul_status {
    use super::*;
    pub const DESCRIBE: Method<crate::v1::ConsulStatusRequest, crate::v1::ConsulStatusResponse> = Method::new("/coffer.v1.ConsulStatus/Describe");
}

pub mod catalog {
    use super::*;
    pub const SERVICES: Method<crate::v1::CatalogRequest, crate::v1::CatalogServicesResponse> = Method::new("/coffer.v1.Catalog/Services");
    pub const INSTANCES: Method<crate::v1::CatalogInstancesRequest, crate::v1::CatalogResponse> = Method::new("/coffer.v1.Catalog/Instances");
    pub const NODES: Method<crate::v1::CatalogRequest, crate::v1::CatalogResponse> = Method::new("/coffer.v1.Catalog/Nodes");
}

pub mod kv {
    use super::*;
    pub const GET: Method<crate::v1::KvGetRequest, crate::v1::KvValue> = Method::new("/coffer.v1.Kv/Get");
    pub const PUT: Method<crate::v1::KvPutRequest, crate::v1::KvValue> = Method::new("/coffer.v1.Kv/Put");
    pub const MARK: Method<crate::v1::KvMarkRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Kv/Mark");
    pub const INSPECT: Method<crate::v1::KvPath, crate::v1::KvMetadata> = Method::new("/coffer.v1.Kv/Inspect");
    pub const CONFIGURE: Method<crate::v1::KvConfigureRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Kv/Configure");
    pub const REMOVE: Method<crate::v1::KvPath, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Kv/Remove");
    pub const LIST: Method<crate::v1::KvListRequest, crate::v1::KvListResponse> = Method::new("/coffer.v1.Kv/List");
}

pub mod mounts {
    use super::*;
    pub const LIST: Method<crate::v1::ListMountsRequest, crate::v1::ListMountsResponse> = Method::new("/coffer.v1.Mounts/List");
    pub const INSPECT: Method<crate::v1::MountRequest, crate::v1::KvMount> = Method::new("/coffer.v1.Mounts/Inspect");
    pub const CONFIGURE: Method<crate::v1::ConfigureMountRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Mounts/Configure");
    pub const REMOVE: Method<crate::v1::MountRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Mounts/Remove");
}

pub mod consul_kv {
    use super::*;
    pub const GET: Method<crate::v1::ConsulGetRequest, crate::v1::ConsulGetResponse> = Method::new("/coffer.v1.ConsulKv/Get");
    pub const LIST: Method<crate::v1::ConsulListRequest, crate::v1::ConsulListResponse> = Method::new("/coffer.v1.ConsulKv/List");
    pub const PUT: Method<crate::v1::ConsulPutRequest, crate::v1::ConsulChangeResponse> = Method::new("/coffer.v1.ConsulKv/Put");
    pub const DELETE: Method<crate::v1::ConsulDeleteRequest, crate::v1::ConsulChangeResponse> = Method::new("/coffer.v1.ConsulKv/Delete");
}

pub mod requests {
    use super::*;
    pub const CREATE: Method<crate::v1::CreateAccessRequest, crate::v1::CreateAccessResponse> = Method::new("/coffer.v1.Requests/Create");
    pub const LIST: Method<crate::v1::ListAccessRequest, crate::v1::ListRequestsResponse> = Method::new("/coffer.v1.Requests/List");
    pub const APPROVE: Method<crate::v1::CloseAccessRequest, crate::v1::AccessRequest> = Method::new("/coffer.v1.Requests/Approve");
    pub const DENY: Method<crate::v1::CloseAccessRequest, crate::v1::AccessRequest> = Method::new("/coffer.v1.Requests/Deny");
    pub const WITHDRAW: Method<crate::v1::CloseAccessRequest, crate::v1::AccessRequest> = Method::new("/coffer.v1.Requests/Withdraw");
}

pub mod policy {
    use super::*;
    pub const EXPORT: Method<crate::v1::ExportPolicyRequest, crate::v1::ExportPolicyResponse> = Method::new("/coffer.v1.Policy/Export");
    pub const PLAN: Method<crate::v1::PlanPolicyRequest, crate::v1::PolicyPlan> = Method::new("/coffer.v1.Policy/Plan");
    pub const APPLY: Method<crate::v1::ApplyPolicyRequest, crate::v1::AccessChanged> = Method::new("/coffer.v1.Policy/Apply");
    pub const EXPOSURE: Method<crate::v1::ExposureRequest, Streaming<crate::v1::ExposureResponse>> = Method::new("/coffer.v1.Policy/Exposure");
    pub const LIST_CASES: Method<crate::v1::ListAccessRequest, crate::v1::ListCasesResponse> = Method::new("/coffer.v1.Policy/ListCases");
    pub const CHANGE_CASE: Method<crate::v1::ChangeCaseRequest, crate::v1::ChangeCaseResponse> = Method::new("/coffer.v1.Policy/ChangeCase");
}

pub mod monitor {
    use super::*;
    pub const HEARTBEATS: Method<crate::v1::MonitorRequest, Streaming<crate::v1::MonitorHeartbeat>> = Method::new("/coffer.v1.Monitor/Heartbeats");
    pub const OVERVIEW: Method<crate::v1::MonitorRequest, Streaming<crate::v1::ClusterOverview>> = Method::new("/coffer.v1.Monitor/Overview");
}

pub mod public {
    use super::*;
    pub const HEALTH: Method<crate::v1::PublicHealthRequest, crate::v1::PublicHealth> = Method::new("/coffer.v1.Public/Health");
    pub const DOWNLOAD: Method<crate::v1::CaFileRequest, crate::v1::CaFileResponse> = Method::new("/coffer.v1.Public/Download");
}

pub mod registrations {
    use super::*;
    pub const REGISTER: Method<crate::spec::v1::InstanceSpec, crate::v1::RegistrationResponse> = Method::new("/coffer.v1.Registrations/Register");
    pub const DEREGISTER: Method<crate::v1::DeregisterRequest, crate::v1::RegistrationResponse> = Method::new("/coffer.v1.Registrations/Deregister");
    pub const UPDATE_CHECK: Method<crate::v1::UpdateCheckRequest, crate::v1::RegistrationResponse> = Method::new("/coffer.v1.Registrations/UpdateCheck");
    pub const LIST: Method<crate::v1::ListRegistrationsRequest, crate::v1::ListRegistrationsResponse> = Method::new("/coffer.v1.Registrations/List");
}

pub mod rollouts {
    use super::*;
    pub const WATCH_SECRET: Method<crate::v1::InspectSecretRequest, Streaming<crate::v1::Rollout>> = Method::new("/coffer.v1.Rollouts/WatchSecret");
    pub const WATCH_CONFIG: Method<crate::v1::InspectSecretRequest, Streaming<crate::v1::Rollout>> = Method::new("/coffer.v1.Rollouts/WatchConfig");
}

pub mod volumes {
    use super::*;
    pub const CREATE_VOLUME: Method<crate::v1::CreateVolumeRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Volumes/CreateVolume");
    pub const UPDATE_VOLUME: Method<crate::v1::UpdateVolumeRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Volumes/UpdateVolume");
    pub const LIST_VOLUMES: Method<crate::v1::ListVolumesRequest, crate::v1::ListVolumesResponse> = Method::new("/coffer.v1.Volumes/ListVolumes");
    pub const INSPECT_VOLUME: Method<crate::v1::InspectVolumeRequest, crate::v1::Volume> = Method::new("/coffer.v1.Volumes/InspectVolume");
    pub const WATCH_VOLUME: Method<crate::v1::InspectVolumeRequest, Streaming<crate::v1::Volume>> = Method::new("/coffer.v1.Volumes/WatchVolume");
    pub const EVICT_VOLUME: Method<crate::v1::EvictVolumeRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Volumes/EvictVolume");
    pub const REMOVE_VOLUME: Method<crate::v1::RemoveVolumeRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Volumes/RemoveVolume");
}

pub mod webhook {
    use super::*;
    pub const SET: Method<crate::v1::SetWebhookRequest, crate::v1::SetWebhookResponse> = Method::new("/coffer.v1.Webhook/Set");
    pub const INSPECT: Method<crate::v1::WebhookRequest, crate::v1::WebhookState> = Method::new("/coffer.v1.Webhook/Inspect");
    pub const TEST: Method<crate::v1::WebhookRequest, crate::v1::WebhookResponse> = Method::new("/coffer.v1.Webhook/Test");
    pub const REMOVE: Method<crate::v1::WebhookRequest, crate::v1::WebhookResponse> = Method::new("/coffer.v1.Webhook/Remove");
}

pub mod certs {
    use super::*;
    pub const SIGN: Method<crate::v1::SignCertRequest, crate::v1::SignCertResponse> = Method::new("/coffer.v1.Certs/Sign");
    pub const LIST: Method<crate::v1::ListCertsRequest, crate::v1::ListCertsResponse> = Method::new("/coffer.v1.Certs/List");
    pub const INSPECT: Method<crate::v1::InspectCertRequest, crate::v1::Cert> = Method::new("/coffer.v1.Certs/Inspect");
    pub const REVOKE: Method<crate::v1::RevokeCertRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Certs/Revoke");
    pub const RENEW: Method<crate::v1::RenewCertsRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.Certs/Renew");
    pub const TASKS: Method<crate::v1::TaskCertsRequest, crate::v1::TaskCertsResponse> = Method::new("/coffer.v1.Certs/Tasks");
}

pub mod cert_profiles {
    use super::*;
    pub const PUT: Method<crate::v1::PutCertProfileRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.CertProfiles/Put");
    pub const LIST: Method<crate::v1::ListCertProfilesRequest, crate::v1::ListCertProfilesResponse> = Method::new("/coffer.v1.CertProfiles/List");
    pub const REMOVE: Method<crate::v1::RemoveCertProfileRequest, crate::v1::ChangeResponse> = Method::new("/coffer.v1.CertProfiles/Remove");
}

pub mod cert_authority {
    use super::*;
    pub const ROOTS: Method<crate::v1::CertRootsRequest, crate::v1::CertRootsResponse> = Method::new("/coffer.v1.CertAuthority/Roots");
    pub const STATUS: Method<crate::v1::CertAuthorityRequest, crate::v1::CertAuthorityStatus> = Method::new("/coffer.v1.CertAuthority/Status");
    pub const ROTATE: Method<crate::v1::RotateCertAuthorityRequest, crate::v1::CertAuthorityStatus> = Method::new("/coffer.v1.CertAuthority/Rotate");
    pub const REQUEST: Method<crate::v1::CertAuthorityRequest, crate::v1::CertAuthorityCsr> = Method::new("/coffer.v1.CertAuthority/Request");
    pub const IMPORT: Method<crate::v1::ImportCertAuthorityRequest, crate::v1::CertAuthorityStatus> = Method::new("/coffer.v1.CertAuthority/Import");
}
