//! Calls for JWT issuers and machine logins.

use coffer_core::access::Issuer;
use coffer_proto::{api, v1};

use super::{CallError, Client};
pub(crate) use coffer_proto::v1::add_login_request::Method as NewLoginMethod;
pub(crate) use coffer_proto::v1::{
    AccessToken, AddLoginRequest as NewLogin, AddLoginResponse as AddedLogin, ListedIssuer,
};

impl Client {
    pub(crate) async fn add_login(&self, login: NewLogin) -> Result<AddedLogin, CallError> {
        self.call(api::access::ADD_LOGIN, login).await
    }

    pub(crate) async fn set_issuer(&self, issuer: &Issuer) -> Result<(), CallError> {
        let request = v1::SetIssuerRequest { issuer: issuer.to_line() };
        self.call(api::access::SET_ISSUER, request).await.map(drop)
    }

    pub(crate) async fn issuers(&self) -> Result<Vec<ListedIssuer>, CallError> {
        Ok(self.call(api::access::LIST_ISSUERS, v1::ListIssuersRequest {}).await?.issuers)
    }

    pub(crate) async fn remove_issuer(&self, name: &str, force: bool) -> Result<(), CallError> {
        let request = v1::RemoveIssuerRequest { name: name.to_owned(), force };
        self.call(api::access::REMOVE_ISSUER, request).await.map(drop)
    }
}
