//! Access control calls. Responses are only displayed, so they are returned without validation.

use coffer_core::access::{IdentityName, Kind, Names, Role, Verb};
use coffer_proto::{api, v1};

use super::{CallError, Client, all_pages, non_empty};
pub(crate) use coffer_proto::v1::{
    Binding, CanIResponse, GrantResponse, Identity, PermissionHolder,
    UpdateIdentityRequest as IdentityChange, WhoAmIResponse,
};

/// Builds a binding message. An `until` of 0 means no expiry.
pub(crate) fn binding(identity: &IdentityName, role: Role, names: &Names, until: i64) -> Binding {
    Binding {
        identity: identity.to_string(),
        role: role.to_string(),
        names: names.to_string(),
        until,
    }
}

impl Client {
    pub(crate) async fn who_am_i(&self) -> Result<WhoAmIResponse, CallError> {
        self.call(api::access::WHO_AM_I, v1::WhoAmIRequest {}).await
    }

    /// Checks whether `identity`, or by default the caller, has a permission.
    pub(crate) async fn can_i(
        &self,
        (verb, kind, name): (Verb, Kind, &str),
        identity: Option<&IdentityName>,
    ) -> Result<CanIResponse, CallError> {
        let verb = verb.to_string();
        let kind = kind.to_string();
        let name = name.to_owned();
        let identity = identity.map_or_default(ToString::to_string);
        self.call(api::access::CAN_I, v1::CanIRequest { verb, kind, name, identity }).await
    }

    /// Returns the identities and groups that have a permission, and whether the list was
    /// truncated.
    pub(crate) async fn who(
        &self,
        (verb, kind, name): (Verb, Kind, &str),
    ) -> Result<v1::WhoResponse, CallError> {
        let request =
            v1::WhoRequest { verb: verb.to_string(), kind: kind.to_string(), name: name.into() };
        self.call(api::access::WHO, request).await
    }

    /// Lists all identities and groups that the caller can see.
    pub(crate) async fn identities(&self) -> Result<Vec<Identity>, CallError> {
        let fetch_page = async |after| {
            let request = v1::ListAccessRequest { limit: 0, after };
            let page = self.call(api::access::LIST, request).await?;
            Ok((page.identities, page.next))
        };
        all_pages("identities", fetch_page).await
    }

    /// Checks a binding and returns what it would cover, without creating it.
    pub(crate) async fn preview_grant(
        &self,
        binding: &Binding,
    ) -> Result<GrantResponse, CallError> {
        let request = v1::GrantRequest { binding: Some(binding.clone()), dry_run: true };
        self.call(api::access::GRANT, request).await
    }

    pub(crate) async fn set_suspended(&self, name: &str, suspended: bool) -> Result<(), CallError> {
        let name = name.to_owned();
        let change = IdentityChange { name, suspended: Some(suspended), ..Default::default() };
        self.call(api::access::UPDATE_IDENTITY, change).await.map(drop)
    }

    /// Creates an invitation and returns its login line and expiry.
    pub(crate) async fn invite(
        &self,
        name: &IdentityName,
        binding: Option<Binding>,
        addr: String,
    ) -> Result<(String, i64), CallError> {
        let Binding { role, names, until, .. } = binding.unwrap_or_default();
        let request = v1::InviteRequest { name: name.to_string(), role, names, until, addr };
        let response = self.call(api::access::INVITE, request).await?;
        Ok((non_empty(response.line, "the login line")?, response.invited_until))
    }

    pub(crate) async fn update_group(
        &self,
        name: &IdentityName,
        add: &[IdentityName],
        remove: &[IdentityName],
    ) -> Result<(), CallError> {
        let [add, remove] =
            [add, remove].map(|members| members.iter().map(ToString::to_string).collect());
        let request = v1::UpdateGroupRequest { name: name.to_string(), add, remove };
        self.call(api::access::UPDATE_GROUP, request).await.map(drop)
    }

    /// Returns the login line for existing users. If `rotate` is set, the API root CA is rotated
    /// first.
    pub(crate) async fn login_line(&self, addr: String, rotate: bool) -> Result<String, CallError> {
        let request = v1::LoginLineRequest { addr, rotate };
        non_empty(self.call(api::access::LOGIN_LINE, request).await?.line, "the login line")
    }
}
