pub(crate) trait Access: Send + Sync + 'static {
    fn challenge(&self, request: Request<coffer_proto::v1::ChallengeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChallengeResponse>> + Send { not_faked(request) }
    fn login(&self, request: Request<coffer_proto::v1::LoginRequest>) -> impl Future<Output = Reply<coffer_proto::v1::LoginResponse>> + Send { not_faked(request) }
    fn logout(&self, request: Request<coffer_proto::v1::LogoutRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { not_faked(request) }
    fn who_am_i(&self, request: Request<coffer_proto::v1::WhoAmIRequest>) -> impl Future<Output = Reply<coffer_proto::v1::WhoAmIResponse>> + Send { not_faked(request) }
    fn can_i(&self, request: Request<coffer_proto::v1::CanIRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CanIResponse>> + Send { not_faked(request) }
    fn who(&self, request: Request<coffer_proto::v1::WhoRequest>) -> impl Future<Output = Reply<coffer_proto::v1::WhoResponse>> + Send { not_faked(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListAccessRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListAccessResponse>> + Send { not_faked(request) }
    fn grant(&self, request: Request<coffer_proto::v1::GrantRequest>) -> impl Future<Output = Reply<coffer_proto::v1::GrantResponse>> + Send { not_faked(request) }
    fn revoke(&self, request: Request<coffer_proto::v1::RevokeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { not_faked(request) }
    fn invite(&self, request: Request<coffer_proto::v1::InviteRequest>) -> impl Future<Output = Reply<coffer_proto::v1::InviteResponse>> + Send { not_faked(request) }
    fn update_identity(&self, request: Request<coffer_proto::v1::UpdateIdentityRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { not_faked(request) }
    fn update_group(&self, request: Request<coffer_proto::v1::UpdateGroupRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { not_faked(request) }
    fn remove(&self, request: Request<coffer_proto::v1::RemoveIdentityRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { not_faked(request) }
    fn login_line(&self, request: Request<coffer_proto::v1::LoginLineRequest>) -> impl Future<Output = Reply<coffer_proto::v1::LoginLineResponse>> + Send { not_faked(request) }
    fn add_login(&self, request: Request<coffer_proto::v1::AddLoginRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AddLoginResponse>> + Send { not_faked(request) }
    fn set_issuer(&self, request: Request<coffer_proto::v1::SetIssuerRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { not_faked(request) }
    fn list_issuers(&self, request: Request<coffer_proto::v1::ListIssuersRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListIssuersResponse>> + Send { not_faked(request) }
    fn remove_issuer(&self, request: Request<coffer_proto::v1::RemoveIssuerRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { not_faked(request) }
}
impl<T: Access> coffer_proto::v1::access_server::Access for WithDefaults<T> {
    fn challenge(&self, request: Request<coffer_proto::v1::ChallengeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChallengeResponse>> + Send { self.0.challenge(request) }
    fn login(&self, request: Request<coffer_proto::v1::LoginRequest>) -> impl Future<Output = Reply<coffer_proto::v1::LoginResponse>> + Send { self.0.login(request) }
    fn logout(&self, request: Request<coffer_proto::v1::LogoutRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { self.0.logout(request) }
    fn who_am_i(&self, request: Request<coffer_proto::v1::WhoAmIRequest>) -> impl Future<Output = Reply<coffer_proto::v1::WhoAmIResponse>> + Send { self.0.who_am_i(request) }
    fn can_i(&self, request: Request<coffer_proto::v1::CanIRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CanIResponse>> + Send { self.0.can_i(request) }
    fn who(&self, request: Request<coffer_proto::v1::WhoRequest>) -> impl Future<Output = Reply<coffer_proto::v1::WhoResponse>> + Send { self.0.who(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListAccessRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListAccessResponse>> + Send { self.0.list(request) }
    fn grant(&self, request: Request<coffer_proto::v1::GrantRequest>) -> impl Future<Output = Reply<coffer_proto::v1::GrantResponse>> + Send { self.0.grant(request) }
    fn revoke(&self, request: Request<coffer_proto::v1::RevokeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { self.0.revoke(request) }
    fn invite(&self, request: Request<coffer_proto::v1::InviteRequest>) -> impl Future<Output = Reply<coffer_proto::v1::InviteResponse>> + Send { self.0.invite(request) }
    fn update_identity(&self, request: Request<coffer_proto::v1::UpdateIdentityRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { self.0.update_identity(request) }
    fn update_group(&self, request: Request<coffer_proto::v1::UpdateGroupRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { self.0.update_group(request) }
    fn remove(&self, request: Request<coffer_proto::v1::RemoveIdentityRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { self.0.remove(request) }
    fn login_line(&self, request: Request<coffer_proto::v1::LoginLineRequest>) -> impl Future<Output = Reply<coffer_proto::v1::LoginLineResponse>> + Send { self.0.login_line(request) }
    fn add_login(&self, request: Request<coffer_proto::v1::AddLoginRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AddLoginResponse>> + Send { self.0.add_login(request) }
    fn set_issuer(&self, request: Request<coffer_proto::v1::SetIssuerRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { self.0.set_issuer(request) }
    fn list_issuers(&self, request: Request<coffer_proto::v1::ListIssuersRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListIssuersResponse>> + Send { self.0.list_issuers(request) }
    fn remove_issuer(&self, request: Request<coffer_proto::v1::RemoveIssuerRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { self.0.remove_issuer(request) }
}
pub(crate) trait Sessions: Send + Sync + 'static {
    fn login(&self, request: Request<coffer_proto::v1::SessionLoginRequest>) -> impl Future<Output = Reply<coffer_proto::v1::BearerSession>> + Send { not_faked(request) }
    fn lookup(&self, request: Request<coffer_proto::v1::OwnSessionRequest>) -> impl Future<Output = Reply<coffer_proto::v1::BearerSession>> + Send { not_faked(request) }
    fn create(&self, request: Request<coffer_proto::v1::CreateSessionRequest>) -> impl Future<Output = Reply<coffer_proto::v1::BearerSession>> + Send { not_faked(request) }
    fn renew(&self, request: Request<coffer_proto::v1::RenewSessionRequest>) -> impl Future<Output = Reply<coffer_proto::v1::BearerSession>> + Send { not_faked(request) }
    fn revoke(&self, request: Request<coffer_proto::v1::RevokeSessionRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { not_faked(request) }
}
impl<T: Sessions> coffer_proto::v1::sessions_server::Sessions for WithDefaults<T> {
    fn login(&self, request: Request<coffer_proto::v1::SessionLoginRequest>) -> impl Future<Output = Reply<coffer_proto::v1::BearerSession>> + Send { self.0.login(request) }
    fn lookup(&self, request: Request<coffer_proto::v1::OwnSessionRequest>) -> impl Future<Output = Reply<coffer_proto::v1::BearerSession>> + Send { self.0.lookup(request) }
    fn create(&self, request: Request<coffer_proto::v1::CreateSessionRequest>) -> impl Future<Output = Reply<coffer_proto::v1::BearerSession>> + Send { self.0.create(request) }
    fn renew(&self, request: Request<coffer_proto::v1::RenewSessionRequest>) -> impl Future<Output = Reply<coffer_proto::v1::BearerSession>> + Send { self.0.renew(request) }
    fn revoke(&self, request: Request<coffer_proto::v1::RevokeSessionRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { self.0.revoke(request) }
}
pub(crate) trait Cluster: Send + Sync + 'static {
    fn init(&self, request: Request<coffer_proto::v1::InitRequest>) -> impl Future<Output = Reply<coffer_proto::v1::InitResponse>> + Send { not_faked(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::InspectClusterRequest>) -> impl Future<Output = Reply<coffer_proto::v1::InspectClusterResponse>> + Send { not_faked(request) }
    fn join(&self, request: Request<coffer_proto::v1::JoinRequest>) -> impl Future<Output = Reply<coffer_proto::v1::JoinResponse>> + Send { not_faked(request) }
    fn leave(&self, request: Request<coffer_proto::v1::LeaveRequest>) -> impl Future<Output = Reply<coffer_proto::v1::LeaveResponse>> + Send { not_faked(request) }
    fn rotate_token(&self, request: Request<coffer_proto::v1::RotateTokenRequest>) -> impl Future<Output = Reply<coffer_proto::v1::JoinTokensResponse>> + Send { not_faked(request) }
    fn status(&self, request: Request<coffer_proto::v1::StatusRequest>) -> impl Future<Output = Reply<coffer_proto::v1::StatusResponse>> + Send { not_faked(request) }
    fn time(&self, request: Request<coffer_proto::v1::TimeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::TimeResponse>> + Send { not_faked(request) }
    fn update(&self, request: Request<coffer_proto::v1::UpdateClusterRequest>) -> impl Future<Output = Reply<coffer_proto::v1::UpdateClusterResponse>> + Send { not_faked(request) }
    fn unlock_key(&self, request: Request<coffer_proto::v1::UnlockKeyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::UnlockKeyResponse>> + Send { not_faked(request) }
    fn activate_unlock_key(&self, request: Request<coffer_proto::v1::ActivateUnlockKeyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ActivateUnlockKeyResponse>> + Send { not_faked(request) }
    fn unlock(&self, request: Request<coffer_proto::v1::UnlockRequest>) -> impl Future<Output = Reply<coffer_proto::v1::UnlockResponse>> + Send { not_faked(request) }
    fn await_lock(&self, request: Request<coffer_proto::v1::AwaitLockRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AwaitLockResponse>> + Send { not_faked(request) }
    fn api_port(&self, request: Request<coffer_proto::v1::ApiPortRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ApiPortResponse>> + Send { not_faked(request) }
    fn join_tokens(&self, request: Request<coffer_proto::v1::JoinTokensRequest>) -> impl Future<Output = Reply<coffer_proto::v1::JoinTokensResponse>> + Send { not_faked(request) }
    fn rotate_keys(&self, request: Request<coffer_proto::v1::RotateKeysRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RotateKeysResponse>> + Send { not_faked(request) }
    fn key_status(&self, request: Request<coffer_proto::v1::KeyStatusRequest>) -> impl Future<Output = Reply<coffer_proto::v1::KeyStatusResponse>> + Send { not_faked(request) }
    fn watch_keys(&self, request: Request<coffer_proto::v1::KeyStatusRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::KeyStatusResponse>>> + Send { not_faked(request) }
}
impl<T: Cluster> coffer_proto::v1::cluster_server::Cluster for WithDefaults<T> {
    fn init(&self, request: Request<coffer_proto::v1::InitRequest>) -> impl Future<Output = Reply<coffer_proto::v1::InitResponse>> + Send { self.0.init(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::InspectClusterRequest>) -> impl Future<Output = Reply<coffer_proto::v1::InspectClusterResponse>> + Send { self.0.inspect(request) }
    fn join(&self, request: Request<coffer_proto::v1::JoinRequest>) -> impl Future<Output = Reply<coffer_proto::v1::JoinResponse>> + Send { self.0.join(request) }
    fn leave(&self, request: Request<coffer_proto::v1::LeaveRequest>) -> impl Future<Output = Reply<coffer_proto::v1::LeaveResponse>> + Send { self.0.leave(request) }
    fn rotate_token(&self, request: Request<coffer_proto::v1::RotateTokenRequest>) -> impl Future<Output = Reply<coffer_proto::v1::JoinTokensResponse>> + Send { self.0.rotate_token(request) }
    fn status(&self, request: Request<coffer_proto::v1::StatusRequest>) -> impl Future<Output = Reply<coffer_proto::v1::StatusResponse>> + Send { self.0.status(request) }
    fn time(&self, request: Request<coffer_proto::v1::TimeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::TimeResponse>> + Send { self.0.time(request) }
    fn update(&self, request: Request<coffer_proto::v1::UpdateClusterRequest>) -> impl Future<Output = Reply<coffer_proto::v1::UpdateClusterResponse>> + Send { self.0.update(request) }
    fn unlock_key(&self, request: Request<coffer_proto::v1::UnlockKeyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::UnlockKeyResponse>> + Send { self.0.unlock_key(request) }
    fn activate_unlock_key(&self, request: Request<coffer_proto::v1::ActivateUnlockKeyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ActivateUnlockKeyResponse>> + Send { self.0.activate_unlock_key(request) }
    fn unlock(&self, request: Request<coffer_proto::v1::UnlockRequest>) -> impl Future<Output = Reply<coffer_proto::v1::UnlockResponse>> + Send { self.0.unlock(request) }
    fn await_lock(&self, request: Request<coffer_proto::v1::AwaitLockRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AwaitLockResponse>> + Send { self.0.await_lock(request) }
    fn api_port(&self, request: Request<coffer_proto::v1::ApiPortRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ApiPortResponse>> + Send { self.0.api_port(request) }
    fn join_tokens(&self, request: Request<coffer_proto::v1::JoinTokensRequest>) -> impl Future<Output = Reply<coffer_proto::v1::JoinTokensResponse>> + Send { self.0.join_tokens(request) }
    fn rotate_keys(&self, request: Request<coffer_proto::v1::RotateKeysRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RotateKeysResponse>> + Send { self.0.rotate_keys(request) }
    fn key_status(&self, request: Request<coffer_proto::v1::KeyStatusRequest>) -> impl Future<Output = Reply<coffer_proto::v1::KeyStatusResponse>> + Send { self.0.key_status(request) }
    type WatchKeysStream = BoxStream<coffer_proto::v1::KeyStatusResponse>;
    fn watch_keys(&self, request: Request<coffer_proto::v1::KeyStatusRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::KeyStatusResponse>>> + Send { self.0.watch_keys(request) }
}
pub(crate) trait Tokens: Send + Sync + 'static {
    fn create(&self, request: Request<coffer_proto::v1::CreateTokenRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CreateTokenResponse>> + Send { not_faked(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListTokensRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListTokensResponse>> + Send { not_faked(request) }
    fn revoke(&self, request: Request<coffer_proto::v1::RevokeTokenRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
}
impl<T: Tokens> coffer_proto::v1::tokens_server::Tokens for WithDefaults<T> {
    fn create(&self, request: Request<coffer_proto::v1::CreateTokenRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CreateTokenResponse>> + Send { self.0.create(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListTokensRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListTokensResponse>> + Send { self.0.list(request) }
    fn revoke(&self, request: Request<coffer_proto::v1::RevokeTokenRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.revoke(request) }
}
pub(crate) trait NodeCerts: Send + Sync + 'static {
    fn log(&self, request: Request<coffer_proto::v1::CertificateLogRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CertificateLogResponse>> + Send { not_faked(request) }
    fn verify_log(&self, request: Request<coffer_proto::v1::VerifyCertificateLogRequest>) -> impl Future<Output = Reply<coffer_proto::v1::VerifyCertificateLogResponse>> + Send { not_faked(request) }
    fn crl(&self, request: Request<coffer_proto::v1::CrlRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CrlResponse>> + Send { not_faked(request) }
    fn timeline(&self, request: Request<coffer_proto::v1::TimelineRequest>) -> impl Future<Output = Reply<coffer_proto::v1::TimelineResponse>> + Send { not_faked(request) }
}
impl<T: NodeCerts> coffer_proto::v1::node_certs_server::NodeCerts for WithDefaults<T> {
    fn log(&self, request: Request<coffer_proto::v1::CertificateLogRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CertificateLogResponse>> + Send { self.0.log(request) }
    fn verify_log(&self, request: Request<coffer_proto::v1::VerifyCertificateLogRequest>) -> impl Future<Output = Reply<coffer_proto::v1::VerifyCertificateLogResponse>> + Send { self.0.verify_log(request) }
    fn crl(&self, request: Request<coffer_proto::v1::CrlRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CrlResponse>> + Send { self.0.crl(request) }
    fn timeline(&self, request: Request<coffer_proto::v1::TimelineRequest>) -> impl Future<Output = Reply<coffer_proto::v1::TimelineResponse>> + Send { self.0.timeline(request) }
}
pub(crate) trait Nodes: Send + Sync + 'static {
    fn list(&self, request: Request<coffer_proto::v1::ListNodesRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListNodesResponse>> + Send { not_faked(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::InspectNodeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::InspectNodeResponse>> + Send { not_faked(request) }
    fn update(&self, request: Request<coffer_proto::v1::UpdateNodeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn confirm(&self, request: Request<coffer_proto::v1::ConfirmNodeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn remove(&self, request: Request<coffer_proto::v1::RemoveNodeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn reenroll(&self, request: Request<coffer_proto::v1::ReenrollNodeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ReenrollNodeResponse>> + Send { not_faked(request) }
    fn renew(&self, request: Request<coffer_proto::v1::RenewNodeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
}
impl<T: Nodes> coffer_proto::v1::nodes_server::Nodes for WithDefaults<T> {
    fn list(&self, request: Request<coffer_proto::v1::ListNodesRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListNodesResponse>> + Send { self.0.list(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::InspectNodeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::InspectNodeResponse>> + Send { self.0.inspect(request) }
    fn update(&self, request: Request<coffer_proto::v1::UpdateNodeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.update(request) }
    fn confirm(&self, request: Request<coffer_proto::v1::ConfirmNodeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.confirm(request) }
    fn remove(&self, request: Request<coffer_proto::v1::RemoveNodeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.remove(request) }
    fn reenroll(&self, request: Request<coffer_proto::v1::ReenrollNodeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ReenrollNodeResponse>> + Send { self.0.reenroll(request) }
    fn renew(&self, request: Request<coffer_proto::v1::RenewNodeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.renew(request) }
}
pub(crate) trait Secrets: Send + Sync + 'static {
    fn read(&self, request: Request<coffer_proto::v1::ReadValuesRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ReadValuesResponse>> + Send { not_faked(request) }
    fn create(&self, request: Request<coffer_proto::v1::CreateSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CreateSecretsResponse>> + Send { not_faked(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListSecretsResponse>> + Send { not_faked(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::InspectSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::InspectSecretResponse>> + Send { not_faked(request) }
    fn remove(&self, request: Request<coffer_proto::v1::RemoveSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn list_deleted(&self, request: Request<coffer_proto::v1::ListSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListDeletedResponse>> + Send { not_faked(request) }
    fn undelete(&self, request: Request<coffer_proto::v1::UndeleteSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn purge(&self, request: Request<coffer_proto::v1::RemoveSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::PurgeSecretResponse>> + Send { not_faked(request) }
    fn plan_transfer(&self, request: Request<coffer_proto::v1::PlanTransferRequest>) -> impl Future<Output = Reply<coffer_proto::v1::TransferPlan>> + Send { not_faked(request) }
    fn rename(&self, request: Request<coffer_proto::v1::TransferRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn copy(&self, request: Request<coffer_proto::v1::TransferRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn schedule(&self, request: Request<coffer_proto::v1::ScheduleSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn unschedule(&self, request: Request<coffer_proto::v1::ScheduledSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn start_round(&self, request: Request<coffer_proto::v1::ScheduledSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn cancel_round(&self, request: Request<coffer_proto::v1::ScheduledSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn rotate(&self, request: Request<coffer_proto::v1::RotateSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RotateSecretsResponse>> + Send { not_faked(request) }
    fn activate(&self, request: Request<coffer_proto::v1::ActivateSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn rollback(&self, request: Request<coffer_proto::v1::RollbackSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RollbackSecretsResponse>> + Send { not_faked(request) }
    fn destroy(&self, request: Request<coffer_proto::v1::DestroyVersionRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn update(&self, request: Request<coffer_proto::v1::UpdateSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
}
impl<T: Secrets> coffer_proto::v1::secrets_server::Secrets for WithDefaults<T> {
    fn read(&self, request: Request<coffer_proto::v1::ReadValuesRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ReadValuesResponse>> + Send { self.0.read(request) }
    fn create(&self, request: Request<coffer_proto::v1::CreateSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CreateSecretsResponse>> + Send { self.0.create(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListSecretsResponse>> + Send { self.0.list(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::InspectSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::InspectSecretResponse>> + Send { self.0.inspect(request) }
    fn remove(&self, request: Request<coffer_proto::v1::RemoveSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.remove(request) }
    fn list_deleted(&self, request: Request<coffer_proto::v1::ListSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListDeletedResponse>> + Send { self.0.list_deleted(request) }
    fn undelete(&self, request: Request<coffer_proto::v1::UndeleteSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.undelete(request) }
    fn purge(&self, request: Request<coffer_proto::v1::RemoveSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::PurgeSecretResponse>> + Send { self.0.purge(request) }
    fn plan_transfer(&self, request: Request<coffer_proto::v1::PlanTransferRequest>) -> impl Future<Output = Reply<coffer_proto::v1::TransferPlan>> + Send { self.0.plan_transfer(request) }
    fn rename(&self, request: Request<coffer_proto::v1::TransferRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.rename(request) }
    fn copy(&self, request: Request<coffer_proto::v1::TransferRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.copy(request) }
    fn schedule(&self, request: Request<coffer_proto::v1::ScheduleSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.schedule(request) }
    fn unschedule(&self, request: Request<coffer_proto::v1::ScheduledSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.unschedule(request) }
    fn start_round(&self, request: Request<coffer_proto::v1::ScheduledSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.start_round(request) }
    fn cancel_round(&self, request: Request<coffer_proto::v1::ScheduledSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.cancel_round(request) }
    fn rotate(&self, request: Request<coffer_proto::v1::RotateSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RotateSecretsResponse>> + Send { self.0.rotate(request) }
    fn activate(&self, request: Request<coffer_proto::v1::ActivateSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.activate(request) }
    fn rollback(&self, request: Request<coffer_proto::v1::RollbackSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RollbackSecretsResponse>> + Send { self.0.rollback(request) }
    fn destroy(&self, request: Request<coffer_proto::v1::DestroyVersionRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.destroy(request) }
    fn update(&self, request: Request<coffer_proto::v1::UpdateSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.update(request) }
}
pub(crate) trait Configs: Send + Sync + 'static {
    fn create(&self, request: Request<coffer_proto::v1::CreateSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CreateSecretsResponse>> + Send { not_faked(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListSecretsResponse>> + Send { not_faked(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::InspectSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::InspectSecretResponse>> + Send { not_faked(request) }
    fn remove(&self, request: Request<coffer_proto::v1::RemoveSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn rotate(&self, request: Request<coffer_proto::v1::RotateSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RotateSecretsResponse>> + Send { not_faked(request) }
    fn activate(&self, request: Request<coffer_proto::v1::ActivateSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn rollback(&self, request: Request<coffer_proto::v1::RollbackSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RollbackSecretsResponse>> + Send { not_faked(request) }
    fn destroy(&self, request: Request<coffer_proto::v1::DestroyVersionRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn update(&self, request: Request<coffer_proto::v1::UpdateSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
}
impl<T: Configs> coffer_proto::v1::configs_server::Configs for WithDefaults<T> {
    fn create(&self, request: Request<coffer_proto::v1::CreateSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CreateSecretsResponse>> + Send { self.0.create(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListSecretsResponse>> + Send { self.0.list(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::InspectSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::InspectSecretResponse>> + Send { self.0.inspect(request) }
    fn remove(&self, request: Request<coffer_proto::v1::RemoveSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.remove(request) }
    fn rotate(&self, request: Request<coffer_proto::v1::RotateSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RotateSecretsResponse>> + Send { self.0.rotate(request) }
    fn activate(&self, request: Request<coffer_proto::v1::ActivateSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.activate(request) }
    fn rollback(&self, request: Request<coffer_proto::v1::RollbackSecretsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RollbackSecretsResponse>> + Send { self.0.rollback(request) }
    fn destroy(&self, request: Request<coffer_proto::v1::DestroyVersionRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.destroy(request) }
    fn update(&self, request: Request<coffer_proto::v1::UpdateSecretRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.update(request) }
}
pub(crate) trait Events: Send + Sync + 'static {
    fn watch(&self, request: Request<coffer_proto::v1::WatchEventsRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::Event>>> + Send { not_faked(request) }
}
impl<T: Events> coffer_proto::v1::events_server::Events for WithDefaults<T> {
    type WatchStream = BoxStream<coffer_proto::v1::Event>;
    fn watch(&self, request: Request<coffer_proto::v1::WatchEventsRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::Event>>> + Send { self.0.watch(request) }
}
pub(crate) trait Backup: Send + Sync + 'static {
    fn save(&self, request: Request<coffer_proto::v1::SaveBackupRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::SaveBackupResponse>>> + Send { not_faked(request) }
    fn restore(&self, request: Request<Streaming<coffer_proto::v1::BackupPiece>>) -> impl Future<Output = Reply<coffer_proto::v1::RestoreBackupResponse>> + Send { not_faked(request) }
    fn restore_secrets(&self, request: Request<Streaming<coffer_proto::v1::BackupPiece>>) -> impl Future<Output = Reply<coffer_proto::v1::RestoreSecretsResponse>> + Send { not_faked(request) }
    fn schedule(&self, request: Request<coffer_proto::v1::ScheduleBackupsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ScheduleBackupsResponse>> + Send { not_faked(request) }
    fn finish_restore(&self, request: Request<coffer_proto::v1::FinishRestoreRequest>) -> impl Future<Output = Reply<coffer_proto::v1::FinishRestoreResponse>> + Send { not_faked(request) }
}
impl<T: Backup> coffer_proto::v1::backup_server::Backup for WithDefaults<T> {
    type SaveStream = BoxStream<coffer_proto::v1::SaveBackupResponse>;
    fn save(&self, request: Request<coffer_proto::v1::SaveBackupRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::SaveBackupResponse>>> + Send { self.0.save(request) }
    fn restore(&self, request: Request<Streaming<coffer_proto::v1::BackupPiece>>) -> impl Future<Output = Reply<coffer_proto::v1::RestoreBackupResponse>> + Send { self.0.restore(request) }
    fn restore_secrets(&self, request: Request<Streaming<coffer_proto::v1::BackupPiece>>) -> impl Future<Output = Reply<coffer_proto::v1::RestoreSecretsResponse>> + Send { self.0.restore_secrets(request) }
    fn schedule(&self, request: Request<coffer_proto::v1::ScheduleBackupsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ScheduleBackupsResponse>> + Send { self.0.schedule(request) }
    fn finish_restore(&self, request: Request<coffer_proto::v1::FinishRestoreRequest>) -> impl Future<Output = Reply<coffer_proto::v1::FinishRestoreResponse>> + Send { self.0.finish_restore(request) }
}
pub(crate) trait Services: Send + Sync + 'static {
    fn create_service(&self, request: Request<coffer_proto::v1::CreateServiceRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CreateServiceResponse>> + Send { not_faked(request) }
    fn list_services(&self, request: Request<coffer_proto::v1::ListServicesRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListServicesResponse>> + Send { not_faked(request) }
    fn inspect_service(&self, request: Request<coffer_proto::v1::InspectServiceRequest>) -> impl Future<Output = Reply<coffer_proto::v1::InspectServiceResponse>> + Send { not_faked(request) }
    fn tasks(&self, request: Request<coffer_proto::v1::ListTasksRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListTasksResponse>> + Send { not_faked(request) }
    fn watch(&self, request: Request<coffer_proto::v1::InspectServiceRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::ServiceAndTasks>>> + Send { not_faked(request) }
    fn update_service(&self, request: Request<coffer_proto::v1::UpdateServiceRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn rollback(&self, request: Request<coffer_proto::v1::RollbackServiceRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn remove(&self, request: Request<coffer_proto::v1::RemoveServiceRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RemoveServiceResponse>> + Send { not_faked(request) }
    fn kill(&self, request: Request<coffer_proto::v1::KillTasksRequest>) -> impl Future<Output = Reply<coffer_proto::v1::KillTasksResponse>> + Send { not_faked(request) }
    fn logs(&self, request: Request<coffer_proto::v1::LogsRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::LogsChunk>>> + Send { not_faked(request) }
    fn attach(&self, request: Request<Streaming<coffer_proto::v1::AttachInput>>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::AttachOutput>>> + Send { not_faked(request) }
}
impl<T: Services> coffer_proto::v1::services_server::Services for WithDefaults<T> {
    fn create_service(&self, request: Request<coffer_proto::v1::CreateServiceRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CreateServiceResponse>> + Send { self.0.create_service(request) }
    fn list_services(&self, request: Request<coffer_proto::v1::ListServicesRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListServicesResponse>> + Send { self.0.list_services(request) }
    fn inspect_service(&self, request: Request<coffer_proto::v1::InspectServiceRequest>) -> impl Future<Output = Reply<coffer_proto::v1::InspectServiceResponse>> + Send { self.0.inspect_service(request) }
    fn tasks(&self, request: Request<coffer_proto::v1::ListTasksRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListTasksResponse>> + Send { self.0.tasks(request) }
    type WatchStream = BoxStream<coffer_proto::v1::ServiceAndTasks>;
    fn watch(&self, request: Request<coffer_proto::v1::InspectServiceRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::ServiceAndTasks>>> + Send { self.0.watch(request) }
    fn update_service(&self, request: Request<coffer_proto::v1::UpdateServiceRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.update_service(request) }
    fn rollback(&self, request: Request<coffer_proto::v1::RollbackServiceRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.rollback(request) }
    fn remove(&self, request: Request<coffer_proto::v1::RemoveServiceRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RemoveServiceResponse>> + Send { self.0.remove(request) }
    fn kill(&self, request: Request<coffer_proto::v1::KillTasksRequest>) -> impl Future<Output = Reply<coffer_proto::v1::KillTasksResponse>> + Send { self.0.kill(request) }
    type LogsStream = BoxStream<coffer_proto::v1::LogsChunk>;
    fn logs(&self, request: Request<coffer_proto::v1::LogsRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::LogsChunk>>> + Send { self.0.logs(request) }
    type AttachStream = BoxStream<coffer_proto::v1::AttachOutput>;
    fn attach(&self, request: Request<Streaming<coffer_proto::v1::AttachInput>>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::AttachOutput>>> + Send { self.0.attach(request) }
}
pub(crate) trait Roots: Send + Sync + 'static {
    fn rotate(&self, request: Request<coffer_proto::v1::RotateRootRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RotateRootResponse>> + Send { not_faked(request) }
    fn status(&self, request: Request<coffer_proto::v1::RootStatusRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RootStatusResponse>> + Send { not_faked(request) }
    fn watch(&self, request: Request<coffer_proto::v1::RootStatusRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::RootStatusResponse>>> + Send { not_faked(request) }
    fn abort(&self, request: Request<coffer_proto::v1::AbortRootRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AbortRootResponse>> + Send { not_faked(request) }
    fn sign_by(&self, request: Request<coffer_proto::v1::SignByRequest>) -> impl Future<Output = Reply<coffer_proto::v1::SignByResponse>> + Send { not_faked(request) }
}
impl<T: Roots> coffer_proto::v1::roots_server::Roots for WithDefaults<T> {
    fn rotate(&self, request: Request<coffer_proto::v1::RotateRootRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RotateRootResponse>> + Send { self.0.rotate(request) }
    fn status(&self, request: Request<coffer_proto::v1::RootStatusRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RootStatusResponse>> + Send { self.0.status(request) }
    type WatchStream = BoxStream<coffer_proto::v1::RootStatusResponse>;
    fn watch(&self, request: Request<coffer_proto::v1::RootStatusRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::RootStatusResponse>>> + Send { self.0.watch(request) }
    fn abort(&self, request: Request<coffer_proto::v1::AbortRootRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AbortRootResponse>> + Send { self.0.abort(request) }
    fn sign_by(&self, request: Request<coffer_proto::v1::SignByRequest>) -> impl Future<Output = Reply<coffer_proto::v1::SignByResponse>> + Send { self.0.sign_by(request) }
}
pub(crate) trait AcmeKeys: Send + Sync + 'static {
    fn create(&self, request: Request<coffer_proto::v1::CreateAcmeKeyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CreateAcmeKeyResponse>> + Send { not_faked(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListAcmeKeysRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListAcmeKeysResponse>> + Send { not_faked(request) }
    fn remove(&self, request: Request<coffer_proto::v1::RemoveAcmeKeyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn resume(&self, request: Request<coffer_proto::v1::ResumeAcmeKeyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
}
impl<T: AcmeKeys> coffer_proto::v1::acme_keys_server::AcmeKeys for WithDefaults<T> {
    fn create(&self, request: Request<coffer_proto::v1::CreateAcmeKeyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CreateAcmeKeyResponse>> + Send { self.0.create(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListAcmeKeysRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListAcmeKeysResponse>> + Send { self.0.list(request) }
    fn remove(&self, request: Request<coffer_proto::v1::RemoveAcmeKeyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.remove(request) }
    fn resume(&self, request: Request<coffer_proto::v1::ResumeAcmeKeyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.resume(request) }
}
pub(crate) trait Acme: Send + Sync + 'static {
    fn nonce(&self, request: Request<coffer_proto::v1::AcmeNonceRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AcmeNonce>> + Send { not_faked(request) }
    fn submit(&self, request: Request<coffer_proto::v1::AcmeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AcmeResponse>> + Send { not_faked(request) }
    fn renewal(&self, request: Request<coffer_proto::v1::AcmeRenewalRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AcmeRenewal>> + Send { not_faked(request) }
}
impl<T: Acme> coffer_proto::v1::acme_server::Acme for WithDefaults<T> {
    fn nonce(&self, request: Request<coffer_proto::v1::AcmeNonceRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AcmeNonce>> + Send { self.0.nonce(request) }
    fn submit(&self, request: Request<coffer_proto::v1::AcmeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AcmeResponse>> + Send { self.0.submit(request) }
    fn renewal(&self, request: Request<coffer_proto::v1::AcmeRenewalRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AcmeRenewal>> + Send { self.0.renewal(request) }
}
pub(crate) trait Audit: Send + Sync + 'static {
    fn query(&self, request: Request<coffer_proto::v1::AuditQuery>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::AuditResponse>>> + Send { not_faked(request) }
    fn verify(&self, request: Request<coffer_proto::v1::VerifyAuditRequest>) -> impl Future<Output = Reply<coffer_proto::v1::VerifyAuditResponse>> + Send { not_faked(request) }
    fn checkpoint(&self, request: Request<coffer_proto::v1::CheckpointRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CheckpointResponse>> + Send { not_faked(request) }
}
impl<T: Audit> coffer_proto::v1::audit_server::Audit for WithDefaults<T> {
    type QueryStream = BoxStream<coffer_proto::v1::AuditResponse>;
    fn query(&self, request: Request<coffer_proto::v1::AuditQuery>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::AuditResponse>>> + Send { self.0.query(request) }
    fn verify(&self, request: Request<coffer_proto::v1::VerifyAuditRequest>) -> impl Future<Output = Reply<coffer_proto::v1::VerifyAuditResponse>> + Send { self.0.verify(request) }
    fn checkpoint(&self, request: Request<coffer_proto::v1::CheckpointRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CheckpointResponse>> + Send { self.0.checkpoint(request) }
}
pub(crate) trait ConsulStatus: Send + Sync + 'static {
    fn describe(&self, request: Request<coffer_proto::v1::ConsulStatusRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ConsulStatusResponse>> + Send { not_faked(request) }
}
impl<T: ConsulStatus> coffer_proto::v1::consul_status_server::ConsulStatus for WithDefaults<T> {
    fn describe(&self, request: Request<coffer_proto::v1::ConsulStatusRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ConsulStatusResponse>> + Send { self.0.describe(request) }
}
pub(crate) trait Catalog: Send + Sync + 'static {
    fn services(&self, request: Request<coffer_proto::v1::CatalogRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CatalogServicesResponse>> + Send { not_faked(request) }
    fn instances(&self, request: Request<coffer_proto::v1::CatalogInstancesRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CatalogResponse>> + Send { not_faked(request) }
    fn nodes(&self, request: Request<coffer_proto::v1::CatalogRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CatalogResponse>> + Send { not_faked(request) }
}
impl<T: Catalog> coffer_proto::v1::catalog_server::Catalog for WithDefaults<T> {
    fn services(&self, request: Request<coffer_proto::v1::CatalogRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CatalogServicesResponse>> + Send { self.0.services(request) }
    fn instances(&self, request: Request<coffer_proto::v1::CatalogInstancesRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CatalogResponse>> + Send { self.0.instances(request) }
    fn nodes(&self, request: Request<coffer_proto::v1::CatalogRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CatalogResponse>> + Send { self.0.nodes(request) }
}
pub(crate) trait Kv: Send + Sync + 'static {
    fn get(&self, request: Request<coffer_proto::v1::KvGetRequest>) -> impl Future<Output = Reply<coffer_proto::v1::KvValue>> + Send { not_faked(request) }
    fn put(&self, request: Request<coffer_proto::v1::KvPutRequest>) -> impl Future<Output = Reply<coffer_proto::v1::KvValue>> + Send { not_faked(request) }
    fn mark(&self, request: Request<coffer_proto::v1::KvMarkRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::KvPath>) -> impl Future<Output = Reply<coffer_proto::v1::KvMetadata>> + Send { not_faked(request) }
    fn configure(&self, request: Request<coffer_proto::v1::KvConfigureRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn remove(&self, request: Request<coffer_proto::v1::KvPath>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn list(&self, request: Request<coffer_proto::v1::KvListRequest>) -> impl Future<Output = Reply<coffer_proto::v1::KvListResponse>> + Send { not_faked(request) }
}
impl<T: Kv> coffer_proto::v1::kv_server::Kv for WithDefaults<T> {
    fn get(&self, request: Request<coffer_proto::v1::KvGetRequest>) -> impl Future<Output = Reply<coffer_proto::v1::KvValue>> + Send { self.0.get(request) }
    fn put(&self, request: Request<coffer_proto::v1::KvPutRequest>) -> impl Future<Output = Reply<coffer_proto::v1::KvValue>> + Send { self.0.put(request) }
    fn mark(&self, request: Request<coffer_proto::v1::KvMarkRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.mark(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::KvPath>) -> impl Future<Output = Reply<coffer_proto::v1::KvMetadata>> + Send { self.0.inspect(request) }
    fn configure(&self, request: Request<coffer_proto::v1::KvConfigureRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.configure(request) }
    fn remove(&self, request: Request<coffer_proto::v1::KvPath>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.remove(request) }
    fn list(&self, request: Request<coffer_proto::v1::KvListRequest>) -> impl Future<Output = Reply<coffer_proto::v1::KvListResponse>> + Send { self.0.list(request) }
}
pub(crate) trait Mounts: Send + Sync + 'static {
    fn list(&self, request: Request<coffer_proto::v1::ListMountsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListMountsResponse>> + Send { not_faked(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::MountRequest>) -> impl Future<Output = Reply<coffer_proto::v1::KvMount>> + Send { not_faked(request) }
    fn configure(&self, request: Request<coffer_proto::v1::ConfigureMountRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn remove(&self, request: Request<coffer_proto::v1::MountRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
}
impl<T: Mounts> coffer_proto::v1::mounts_server::Mounts for WithDefaults<T> {
    fn list(&self, request: Request<coffer_proto::v1::ListMountsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListMountsResponse>> + Send { self.0.list(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::MountRequest>) -> impl Future<Output = Reply<coffer_proto::v1::KvMount>> + Send { self.0.inspect(request) }
    fn configure(&self, request: Request<coffer_proto::v1::ConfigureMountRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.configure(request) }
    fn remove(&self, request: Request<coffer_proto::v1::MountRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.remove(request) }
}
pub(crate) trait ConsulKv: Send + Sync + 'static {
    fn get(&self, request: Request<coffer_proto::v1::ConsulGetRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ConsulGetResponse>> + Send { not_faked(request) }
    fn list(&self, request: Request<coffer_proto::v1::ConsulListRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ConsulListResponse>> + Send { not_faked(request) }
    fn put(&self, request: Request<coffer_proto::v1::ConsulPutRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ConsulChangeResponse>> + Send { not_faked(request) }
    fn delete(&self, request: Request<coffer_proto::v1::ConsulDeleteRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ConsulChangeResponse>> + Send { not_faked(request) }
}
impl<T: ConsulKv> coffer_proto::v1::consul_kv_server::ConsulKv for WithDefaults<T> {
    fn get(&self, request: Request<coffer_proto::v1::ConsulGetRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ConsulGetResponse>> + Send { self.0.get(request) }
    fn list(&self, request: Request<coffer_proto::v1::ConsulListRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ConsulListResponse>> + Send { self.0.list(request) }
    fn put(&self, request: Request<coffer_proto::v1::ConsulPutRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ConsulChangeResponse>> + Send { self.0.put(request) }
    fn delete(&self, request: Request<coffer_proto::v1::ConsulDeleteRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ConsulChangeResponse>> + Send { self.0.delete(request) }
}
pub(crate) trait Requests: Send + Sync + 'static {
    fn create(&self, request: Request<coffer_proto::v1::CreateAccessRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CreateAccessResponse>> + Send { not_faked(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListAccessRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListRequestsResponse>> + Send { not_faked(request) }
    fn approve(&self, request: Request<coffer_proto::v1::CloseAccessRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessRequest>> + Send { not_faked(request) }
    fn deny(&self, request: Request<coffer_proto::v1::CloseAccessRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessRequest>> + Send { not_faked(request) }
    fn withdraw(&self, request: Request<coffer_proto::v1::CloseAccessRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessRequest>> + Send { not_faked(request) }
}
impl<T: Requests> coffer_proto::v1::requests_server::Requests for WithDefaults<T> {
    fn create(&self, request: Request<coffer_proto::v1::CreateAccessRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CreateAccessResponse>> + Send { self.0.create(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListAccessRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListRequestsResponse>> + Send { self.0.list(request) }
    fn approve(&self, request: Request<coffer_proto::v1::CloseAccessRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessRequest>> + Send { self.0.approve(request) }
    fn deny(&self, request: Request<coffer_proto::v1::CloseAccessRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessRequest>> + Send { self.0.deny(request) }
    fn withdraw(&self, request: Request<coffer_proto::v1::CloseAccessRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessRequest>> + Send { self.0.withdraw(request) }
}
pub(crate) trait Policy: Send + Sync + 'static {
    fn export(&self, request: Request<coffer_proto::v1::ExportPolicyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ExportPolicyResponse>> + Send { not_faked(request) }
    fn plan(&self, request: Request<coffer_proto::v1::PlanPolicyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::PolicyPlan>> + Send { not_faked(request) }
    fn apply(&self, request: Request<coffer_proto::v1::ApplyPolicyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { not_faked(request) }
    fn exposure(&self, request: Request<coffer_proto::v1::ExposureRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::ExposureResponse>>> + Send { not_faked(request) }
    fn list_cases(&self, request: Request<coffer_proto::v1::ListAccessRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListCasesResponse>> + Send { not_faked(request) }
    fn change_case(&self, request: Request<coffer_proto::v1::ChangeCaseRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeCaseResponse>> + Send { not_faked(request) }
}
impl<T: Policy> coffer_proto::v1::policy_server::Policy for WithDefaults<T> {
    fn export(&self, request: Request<coffer_proto::v1::ExportPolicyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ExportPolicyResponse>> + Send { self.0.export(request) }
    fn plan(&self, request: Request<coffer_proto::v1::PlanPolicyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::PolicyPlan>> + Send { self.0.plan(request) }
    fn apply(&self, request: Request<coffer_proto::v1::ApplyPolicyRequest>) -> impl Future<Output = Reply<coffer_proto::v1::AccessChanged>> + Send { self.0.apply(request) }
    type ExposureStream = BoxStream<coffer_proto::v1::ExposureResponse>;
    fn exposure(&self, request: Request<coffer_proto::v1::ExposureRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::ExposureResponse>>> + Send { self.0.exposure(request) }
    fn list_cases(&self, request: Request<coffer_proto::v1::ListAccessRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListCasesResponse>> + Send { self.0.list_cases(request) }
    fn change_case(&self, request: Request<coffer_proto::v1::ChangeCaseRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeCaseResponse>> + Send { self.0.change_case(request) }
}
pub(crate) trait Monitor: Send + Sync + 'static {
    fn heartbeats(&self, request: Request<coffer_proto::v1::MonitorRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::MonitorHeartbeat>>> + Send { not_faked(request) }
    fn overview(&self, request: Request<coffer_proto::v1::MonitorRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::ClusterOverview>>> + Send { not_faked(request) }
}
impl<T: Monitor> coffer_proto::v1::monitor_server::Monitor for WithDefaults<T> {
    type HeartbeatsStream = BoxStream<coffer_proto::v1::MonitorHeartbeat>;
    fn heartbeats(&self, request: Request<coffer_proto::v1::MonitorRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::MonitorHeartbeat>>> + Send { self.0.heartbeats(request) }
    type OverviewStream = BoxStream<coffer_proto::v1::ClusterOverview>;
    fn overview(&self, request: Request<coffer_proto::v1::MonitorRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::ClusterOverview>>> + Send { self.0.overview(request) }
}
pub(crate) trait Public: Send + Sync + 'static {
    fn health(&self, request: Request<coffer_proto::v1::PublicHealthRequest>) -> impl Future<Output = Reply<coffer_proto::v1::PublicHealth>> + Send { not_faked(request) }
    fn download(&self, request: Request<coffer_proto::v1::CaFileRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CaFileResponse>> + Send { not_faked(request) }
}
impl<T: Public> coffer_proto::v1::public_server::Public for WithDefaults<T> {
    fn health(&self, request: Request<coffer_proto::v1::PublicHealthRequest>) -> impl Future<Output = Reply<coffer_proto::v1::PublicHealth>> + Send { self.0.health(request) }
    fn download(&self, request: Request<coffer_proto::v1::CaFileRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CaFileResponse>> + Send { self.0.download(request) }
}
pub(crate) trait Registrations: Send + Sync + 'static {
    fn register(&self, request: Request<coffer_proto::spec::v1::InstanceSpec>) -> impl Future<Output = Reply<coffer_proto::v1::RegistrationResponse>> + Send { not_faked(request) }
    fn deregister(&self, request: Request<coffer_proto::v1::DeregisterRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RegistrationResponse>> + Send { not_faked(request) }
    fn update_check(&self, request: Request<coffer_proto::v1::UpdateCheckRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RegistrationResponse>> + Send { not_faked(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListRegistrationsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListRegistrationsResponse>> + Send { not_faked(request) }
}
impl<T: Registrations> coffer_proto::v1::registrations_server::Registrations for WithDefaults<T> {
    fn register(&self, request: Request<coffer_proto::spec::v1::InstanceSpec>) -> impl Future<Output = Reply<coffer_proto::v1::RegistrationResponse>> + Send { self.0.register(request) }
    fn deregister(&self, request: Request<coffer_proto::v1::DeregisterRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RegistrationResponse>> + Send { self.0.deregister(request) }
    fn update_check(&self, request: Request<coffer_proto::v1::UpdateCheckRequest>) -> impl Future<Output = Reply<coffer_proto::v1::RegistrationResponse>> + Send { self.0.update_check(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListRegistrationsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListRegistrationsResponse>> + Send { self.0.list(request) }
}
pub(crate) trait Rollouts: Send + Sync + 'static {
    fn watch_secret(&self, request: Request<coffer_proto::v1::InspectSecretRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::Rollout>>> + Send { not_faked(request) }
    fn watch_config(&self, request: Request<coffer_proto::v1::InspectSecretRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::Rollout>>> + Send { not_faked(request) }
}
impl<T: Rollouts> coffer_proto::v1::rollouts_server::Rollouts for WithDefaults<T> {
    type WatchSecretStream = BoxStream<coffer_proto::v1::Rollout>;
    fn watch_secret(&self, request: Request<coffer_proto::v1::InspectSecretRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::Rollout>>> + Send { self.0.watch_secret(request) }
    type WatchConfigStream = BoxStream<coffer_proto::v1::Rollout>;
    fn watch_config(&self, request: Request<coffer_proto::v1::InspectSecretRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::Rollout>>> + Send { self.0.watch_config(request) }
}
pub(crate) trait Volumes: Send + Sync + 'static {
    fn create_volume(&self, request: Request<coffer_proto::v1::CreateVolumeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn update_volume(&self, request: Request<coffer_proto::v1::UpdateVolumeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn list_volumes(&self, request: Request<coffer_proto::v1::ListVolumesRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListVolumesResponse>> + Send { not_faked(request) }
    fn inspect_volume(&self, request: Request<coffer_proto::v1::InspectVolumeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::Volume>> + Send { not_faked(request) }
    fn watch_volume(&self, request: Request<coffer_proto::v1::InspectVolumeRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::Volume>>> + Send { not_faked(request) }
    fn evict_volume(&self, request: Request<coffer_proto::v1::EvictVolumeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn remove_volume(&self, request: Request<coffer_proto::v1::RemoveVolumeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
}
impl<T: Volumes> coffer_proto::v1::volumes_server::Volumes for WithDefaults<T> {
    fn create_volume(&self, request: Request<coffer_proto::v1::CreateVolumeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.create_volume(request) }
    fn update_volume(&self, request: Request<coffer_proto::v1::UpdateVolumeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.update_volume(request) }
    fn list_volumes(&self, request: Request<coffer_proto::v1::ListVolumesRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListVolumesResponse>> + Send { self.0.list_volumes(request) }
    fn inspect_volume(&self, request: Request<coffer_proto::v1::InspectVolumeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::Volume>> + Send { self.0.inspect_volume(request) }
    type WatchVolumeStream = BoxStream<coffer_proto::v1::Volume>;
    fn watch_volume(&self, request: Request<coffer_proto::v1::InspectVolumeRequest>) -> impl Future<Output = Reply<BoxStream<coffer_proto::v1::Volume>>> + Send { self.0.watch_volume(request) }
    fn evict_volume(&self, request: Request<coffer_proto::v1::EvictVolumeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.evict_volume(request) }
    fn remove_volume(&self, request: Request<coffer_proto::v1::RemoveVolumeRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.remove_volume(request) }
}
pub(crate) trait Webhook: Send + Sync + 'static {
    fn set(&self, request: Request<coffer_proto::v1::SetWebhookRequest>) -> impl Future<Output = Reply<coffer_proto::v1::SetWebhookResponse>> + Send { not_faked(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::WebhookRequest>) -> impl Future<Output = Reply<coffer_proto::v1::WebhookState>> + Send { not_faked(request) }
    fn test(&self, request: Request<coffer_proto::v1::WebhookRequest>) -> impl Future<Output = Reply<coffer_proto::v1::WebhookResponse>> + Send { not_faked(request) }
    fn remove(&self, request: Request<coffer_proto::v1::WebhookRequest>) -> impl Future<Output = Reply<coffer_proto::v1::WebhookResponse>> + Send { not_faked(request) }
}
impl<T: Webhook> coffer_proto::v1::webhook_server::Webhook for WithDefaults<T> {
    fn set(&self, request: Request<coffer_proto::v1::SetWebhookRequest>) -> impl Future<Output = Reply<coffer_proto::v1::SetWebhookResponse>> + Send { self.0.set(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::WebhookRequest>) -> impl Future<Output = Reply<coffer_proto::v1::WebhookState>> + Send { self.0.inspect(request) }
    fn test(&self, request: Request<coffer_proto::v1::WebhookRequest>) -> impl Future<Output = Reply<coffer_proto::v1::WebhookResponse>> + Send { self.0.test(request) }
    fn remove(&self, request: Request<coffer_proto::v1::WebhookRequest>) -> impl Future<Output = Reply<coffer_proto::v1::WebhookResponse>> + Send { self.0.remove(request) }
}
pub(crate) trait Certs: Send + Sync + 'static {
    fn sign(&self, request: Request<coffer_proto::v1::SignCertRequest>) -> impl Future<Output = Reply<coffer_proto::v1::SignCertResponse>> + Send { not_faked(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListCertsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListCertsResponse>> + Send { not_faked(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::InspectCertRequest>) -> impl Future<Output = Reply<coffer_proto::v1::Cert>> + Send { not_faked(request) }
    fn revoke(&self, request: Request<coffer_proto::v1::RevokeCertRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn renew(&self, request: Request<coffer_proto::v1::RenewCertsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn tasks(&self, request: Request<coffer_proto::v1::TaskCertsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::TaskCertsResponse>> + Send { not_faked(request) }
}
impl<T: Certs> coffer_proto::v1::certs_server::Certs for WithDefaults<T> {
    fn sign(&self, request: Request<coffer_proto::v1::SignCertRequest>) -> impl Future<Output = Reply<coffer_proto::v1::SignCertResponse>> + Send { self.0.sign(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListCertsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListCertsResponse>> + Send { self.0.list(request) }
    fn inspect(&self, request: Request<coffer_proto::v1::InspectCertRequest>) -> impl Future<Output = Reply<coffer_proto::v1::Cert>> + Send { self.0.inspect(request) }
    fn revoke(&self, request: Request<coffer_proto::v1::RevokeCertRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.revoke(request) }
    fn renew(&self, request: Request<coffer_proto::v1::RenewCertsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.renew(request) }
    fn tasks(&self, request: Request<coffer_proto::v1::TaskCertsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::TaskCertsResponse>> + Send { self.0.tasks(request) }
}
pub(crate) trait CertProfiles: Send + Sync + 'static {
    fn put(&self, request: Request<coffer_proto::v1::PutCertProfileRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListCertProfilesRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListCertProfilesResponse>> + Send { not_faked(request) }
    fn remove(&self, request: Request<coffer_proto::v1::RemoveCertProfileRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { not_faked(request) }
}
impl<T: CertProfiles> coffer_proto::v1::cert_profiles_server::CertProfiles for WithDefaults<T> {
    fn put(&self, request: Request<coffer_proto::v1::PutCertProfileRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.put(request) }
    fn list(&self, request: Request<coffer_proto::v1::ListCertProfilesRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ListCertProfilesResponse>> + Send { self.0.list(request) }
    fn remove(&self, request: Request<coffer_proto::v1::RemoveCertProfileRequest>) -> impl Future<Output = Reply<coffer_proto::v1::ChangeResponse>> + Send { self.0.remove(request) }
}
pub(crate) trait CertAuthority: Send + Sync + 'static {
    fn roots(&self, request: Request<coffer_proto::v1::CertRootsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CertRootsResponse>> + Send { not_faked(request) }
    fn status(&self, request: Request<coffer_proto::v1::CertAuthorityRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CertAuthorityStatus>> + Send { not_faked(request) }
    fn rotate(&self, request: Request<coffer_proto::v1::RotateCertAuthorityRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CertAuthorityStatus>> + Send { not_faked(request) }
    fn request(&self, request: Request<coffer_proto::v1::CertAuthorityRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CertAuthorityCsr>> + Send { not_faked(request) }
    fn import(&self, request: Request<coffer_proto::v1::ImportCertAuthorityRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CertAuthorityStatus>> + Send { not_faked(request) }
}
impl<T: CertAuthority> coffer_proto::v1::cert_authority_server::CertAuthority for WithDefaults<T> {
    fn roots(&self, request: Request<coffer_proto::v1::CertRootsRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CertRootsResponse>> + Send { self.0.roots(request) }
    fn status(&self, request: Request<coffer_proto::v1::CertAuthorityRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CertAuthorityStatus>> + Send { self.0.status(request) }
    fn rotate(&self, request: Request<coffer_proto::v1::RotateCertAuthorityRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CertAuthorityStatus>> + Send { self.0.rotate(request) }
    fn request(&self, request: Request<coffer_proto::v1::CertAuthorityRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CertAuthorityCsr>> + Send { self.0.request(request) }
    fn import(&self, request: Request<coffer_proto::v1::ImportCertAuthorityRequest>) -> impl Future<Output = Reply<coffer_proto::v1::CertAuthorityStatus>> + Send { self.0.import(request) }
}
