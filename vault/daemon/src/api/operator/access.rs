//! The `Access` service: identities, permissions and logins.

use coffer_core::access::{
    Binding, IdentityChange, Kind, Permissions, Policy, PolicyChange, RequiredPermission, Role,
    Verb,
};
use coffer_core::limits::{IDENTITIES_MAX, INVITATION_NS};
use coffer_core::name::{Folded, Named};
use coffer_core::number::saturate;
use coffer_core::state::State;
use coffer_core::state::command::{Action, Actor};
use coffer_core::state::table::Table;
use coffer_core::time::Timestamp;
use coffer_core::token_bucket::Rate;
use coffer_manager::RequestContext;
use coffer_os::entropy;
use coffer_pki::token::TokenSecret;
use coffer_proto::v1;
use coffer_proto::v1::access_server::Access;
use tonic::{Request, Response, Status};

use super::identities::{
    self, decode_binding, encode_binding, expiry_from_nanos, expiry_to_nanos, name_from,
    new_identity_change, parse_required_permission,
};
use super::{login, trust};
use crate::api::Reply;
use crate::api::convert::{self, nanos, non_empty, request_context};
use crate::api::errors::OrStatus as _;
use crate::node::Daemon;

/// The maximum number of identities listed as able to grant a permission.
const GRANTERS_SHOWN: usize = 5;
/// The maximum number of permission holders in one response.
const HOLDERS_MAX: usize = IDENTITIES_MAX / 2;

type AccessChangeResult = Reply<v1::AccessChanged>;

impl Daemon {
    async fn change_access(
        &self,
        context: RequestContext,
        change: PolicyChange,
    ) -> AccessChangeResult {
        let index = self.manager()?.act_for(context, Action::Access(change)).await?.index;
        Ok(Response::new(v1::AccessChanged { index }))
    }
}

impl Access for Daemon {
    async fn challenge(
        &self,
        request: Request<v1::ChallengeRequest>,
    ) -> Reply<v1::ChallengeResponse> {
        let context = request_context(&request);
        let manager = self.manager()?;
        Box::pin(login::begin(&manager, &context, request.into_inner())).await.map(Response::new)
    }

    async fn login(&self, request: Request<v1::LoginRequest>) -> Reply<v1::LoginResponse> {
        let context = request_context(&request);
        let manager = self.manager()?;
        login::log_in(&manager, context, request.into_inner()).await.map(Response::new)
    }

    async fn logout(&self, request: Request<v1::LogoutRequest>) -> AccessChangeResult {
        let context = request_context(&request);
        let key = login::caller_key(&context)?;
        self.change_access(context, PolicyChange::Logout(key)).await
    }

    async fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> Reply<v1::WhoAmIResponse> {
        let context = request_context(&request);
        let (manager, view, _) = self.view_for(&request).await?;
        let permissions = manager.permissions(&view.state, &context);
        let identity = permissions.identity();

        let mut limits = Vec::new();
        for (operation, remaining) in manager.remaining_allowances(&context, &permissions) {
            let Rate { burst, every_secs } = operation.rate();
            let operation = operation.display_name().to_owned();
            limits.push(v1::RateLimit { operation, remaining, burst, every_secs });
        }

        // The first of an identity's names is its own, and the others are its groups.
        let groups = permissions.names().skip(usize::from(identity.is_some()));
        let actor = context.actor.unwrap_or(Actor::CLUSTER);
        Ok(Response::new(v1::WhoAmIResponse {
            identity: identity.map_or_default(|identity| identity.name.to_string()),
            login: describe_login(&view.state, &permissions, &actor),
            is_root: permissions.is_root(),
            is_suspended: identity.is_some_and(|identity| identity.is_suspended),
            groups: groups.map(str::to_owned).collect(),
            bindings: permissions.bindings().map(encode_binding).collect(),
            session_until: permissions.session().map_or(0, |session| nanos(session.until)),
            identity_until: identity.map_or(0, |identity| expiry_to_nanos(identity.until)),
            cluster_id: manager.membership().cluster.to_string(),
            limits,
            now: nanos(manager.now()),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }))
    }

    async fn can_i(&self, request: Request<v1::CanIRequest>) -> Reply<v1::CanIResponse> {
        let context = request_context(&request);
        let (manager, view, _) = self.view_for(&request).await?;
        let v1::CanIRequest { verb, kind, name, identity } = request.into_inner();
        let required = parse_required_permission(&verb, &kind, &name)?;

        let policy = view.state.policy();
        let now = manager.now();
        let caller_permissions = manager.permissions(&view.state, &context);

        // Asking about another identity requires a permission of its own.
        let is_about_caller = identity.is_empty();
        let permissions = if is_about_caller {
            caller_permissions.clone()
        } else {
            caller_permissions.require(&permission_to_query(&required)).or_status()?;
            let identity_name = name_from(&identity)?;
            policy.permissions_of_name(policy.require_name(&identity_name).or_status()?, now)
        };

        let allowed = permissions.require(&required).is_ok();
        let mut response = v1::CanIResponse { allowed, ..v1::CanIResponse::default() };
        if allowed {
            let binding = permissions.binding_for(&required);
            response.binding = if is_about_caller {
                binding.map(encode_binding)
            } else {
                binding.map(|binding| visible_binding(&caller_permissions, binding))
            };
            response.services = caller_permissions.services_changed_by(&view.state, &required);
        } else {
            // Say which roles would help, and who can grant them.
            response.roles =
                Role::allowing(required.verb, required.kind).map(|role| role.to_string()).collect();
            let granters = policy.granters(&required, now, GRANTERS_SHOWN);
            response.granters = granters.iter().map(ToString::to_string).collect();
        }
        Ok(Response::new(response))
    }

    async fn who(&self, request: Request<v1::WhoRequest>) -> Reply<v1::WhoResponse> {
        let (manager, view, permissions) = self.view_for(&request).await?;
        let v1::WhoRequest { verb, kind, name } = request.into_inner();
        let required = parse_required_permission(&verb, &kind, &name)?;
        permissions.require(&permission_to_query(&required)).or_status()?;
        let mut all_holders = view.state.policy().holders(&required, manager.now()).map(|holder| {
            v1::PermissionHolder {
                identity: holder.identity.to_string(),
                binding: Some(visible_binding(&permissions, &holder.binding)),
                by_use: holder.is_by_use,
            }
        });
        let holders = all_holders.by_ref().take(HOLDERS_MAX).collect();
        let is_read = (required.verb, required.kind) == (Verb::Read, Kind::Secret);
        let subscribers = permissions.subscribers(&view.state, is_read.then_some(name.as_str()));
        Ok(Response::new(v1::WhoResponse {
            holders,
            is_truncated: all_holders.next().is_some(),
            subscribers: subscribers.map(|(description, _)| description).collect(),
        }))
    }

    async fn list(&self, request: Request<v1::ListAccessRequest>) -> Reply<v1::ListAccessResponse> {
        let (manager, view, permissions) = self.view_for(&request).await?;
        // Do not convert the cursor to lowercase, because the names of an OIDC provider's groups
        // are case-sensitive.
        let after = &request.get_ref().after;
        let limit = convert::page_size(request.get_ref().limit);
        let state = &view.state;
        let now = manager.now();
        let visible = state.policy().names_after(after).into_iter().filter_map(|name| {
            Some((name.to_string(), identities::encode_identity(state, &permissions, &name, now)?))
        });
        let (identities, next) = convert::paginate(limit, visible);
        Ok(Response::new(v1::ListAccessResponse { identities, next, index: state.index() }))
    }

    async fn grant(&self, request: Request<v1::GrantRequest>) -> Reply<v1::GrantResponse> {
        let context = request_context(&request);
        let (manager, view, permissions) = self.view_for(&request).await?;
        let v1::GrantRequest { binding, dry_run } = request.into_inner();
        let binding = decode_binding(binding)?;
        let state = &view.state;

        let change = PolicyChange::Grant(binding.clone());
        let index = if dry_run {
            preview_change(state, &permissions, &change, manager.now())?;
            state.index()
        } else {
            manager.act_for(context, Action::Access(change)).await?.index
        };

        // `state` is from before the grant, so it still has the expiry time that was replaced.
        let mut bindings = state.policy().bindings_of(binding.identity.as_str()).iter();
        let replaced = bindings.find(|existing| {
            existing.eq_ignoring_expiry(&binding) && manager.now() < existing.until
        });

        // These counts need no filtering, because a caller who may grant the binding may also see
        // everything that it covers.
        let mut response = Response::new(v1::GrantResponse {
            index,
            replaced_until: replaced.map(|existing| expiry_to_nanos(existing.until)),
            identities: count(state.policy().members(&binding.identity)),
            secrets: count_covered(&binding, Kind::Secret, state.secrets()),
            configs: count_covered(&binding, Kind::Config, state.configs()),
            services: count_covered(&binding, Kind::Service, state.services()),
        });

        if dry_run {
            response.extensions_mut().insert(convert::DryRun);
        }
        Ok(response)
    }

    async fn revoke(&self, request: Request<v1::RevokeRequest>) -> AccessChangeResult {
        let context = request_context(&request);
        let binding = decode_binding(request.into_inner().binding)?;
        self.change_access(context, PolicyChange::Revoke(binding)).await
    }

    async fn invite(&self, request: Request<v1::InviteRequest>) -> Reply<v1::InviteResponse> {
        let context = request_context(&request);
        let (manager, view, permissions) = self.view_for(&request).await?;
        let v1::InviteRequest { name, role, names, until, addr } = request.into_inner();

        let has_binding = !role.is_empty() || !names.is_empty() || until != 0;
        let grant = has_binding.then(|| {
            decode_binding(Some(v1::Binding { identity: name.clone(), role, names, until }))
        });

        let code = TokenSecret::new(entropy::random());
        let invite = Some(manager.code_digest(&code));
        let change =
            IdentityChange { invite, grant: grant.transpose()?, ..new_identity_change(&name)? };
        let action = Action::Access(PolicyChange::Identity(Box::new(change)));
        view.state.authorize(&permissions, &action, manager.now()).or_status()?;

        let addr = login::resolve_login_addr(&manager, &view.state, &addr)?;
        let line = login::build_login_line(&manager, addr, Some(code)).await?;

        let invited_until = nanos(manager.now().plus(INVITATION_NS));
        let index = manager.act_for(context, action).await?.index;
        Ok(Response::new(v1::InviteResponse { line, invited_until, index }))
    }

    async fn update_identity(
        &self,
        request: Request<v1::UpdateIdentityRequest>,
    ) -> AccessChangeResult {
        let context = request_context(&request);
        let (_, view, _) = self.view_for(&request).await?;
        let request = request.into_inner();

        let mut change = IdentityChange {
            is_suspended: request.suspended,
            keeps_acme_keys: request.keep_acme_keys,
            until: request.until.map(expiry_from_nanos),
            ..new_identity_change(&request.name)?
        };
        if let Some(user) = non_empty(&request.add_user) {
            change.add_login = Some(identities::parse_local_user(&view.state, user)?);
        }
        if let Some(login) = non_empty(&request.remove_login) {
            change.remove_login = Some(identities::parse_login(&view.state, login)?);
        }
        if let Some(id) = non_empty(&request.remove_token) {
            change.remove_token =
                Some(identities::find_token_digest(&view.state, &change.name, id));
        }

        self.change_access(context, PolicyChange::Identity(Box::new(change))).await
    }

    async fn update_group(&self, request: Request<v1::UpdateGroupRequest>) -> AccessChangeResult {
        let context = request_context(&request);
        let v1::UpdateGroupRequest { name, add, remove } = request.into_inner();
        let add = identities::members_from(&add)?;
        let remove = identities::members_from(&remove)?;
        self.change_access(context, PolicyChange::Group { name: name_from(&name)?, add, remove })
            .await
    }

    async fn remove(&self, request: Request<v1::RemoveIdentityRequest>) -> AccessChangeResult {
        let context = request_context(&request);
        let name = name_from(&request.get_ref().name)?;
        self.change_access(context, PolicyChange::Remove(name)).await
    }

    async fn add_login(
        &self,
        request: Request<v1::AddLoginRequest>,
    ) -> Reply<v1::AddLoginResponse> {
        let context = request_context(&request);
        let manager = self.manager()?;
        Box::pin(trust::add_login(&manager, context, request.into_inner())).await.map(Response::new)
    }

    async fn set_issuer(&self, request: Request<v1::SetIssuerRequest>) -> AccessChangeResult {
        let context = request_context(&request);
        let manager = self.manager()?;
        let issuer = trust::decode_issuer(request.get_ref())?;
        let index = Box::pin(manager.set_issuer(context, issuer)).await?;
        Ok(Response::new(v1::AccessChanged { index }))
    }

    async fn list_issuers(
        &self,
        request: Request<v1::ListIssuersRequest>,
    ) -> Reply<v1::ListIssuersResponse> {
        let (manager, view, permissions) = self.view_for(&request).await?;
        permissions.require(&RequiredPermission::on_all(Verb::See, Kind::Access)).or_status()?;
        Ok(Response::new(v1::ListIssuersResponse {
            issuers: trust::issuer_messages(&manager, view.state.policy()),
        }))
    }

    async fn remove_issuer(&self, request: Request<v1::RemoveIssuerRequest>) -> AccessChangeResult {
        let context = request_context(&request);
        let v1::RemoveIssuerRequest { name, force } = request.into_inner();
        let name = identities::issuer_name_from(&name)?;
        self.change_access(context, PolicyChange::RemoveIssuer { name, force }).await
    }

    async fn login_line(
        &self,
        request: Request<v1::LoginLineRequest>,
    ) -> Reply<v1::LoginLineResponse> {
        let context = request_context(&request);
        let (manager, view, _) = self.view_for(&request).await?;
        let v1::LoginLineRequest { addr, rotate } = request.into_inner();
        let addr = login::resolve_login_addr(&manager, &view.state, &addr)?;
        if rotate {
            manager.set_api_root(context, true).await?;
        }
        Ok(Response::new(v1::LoginLineResponse {
            line: login::build_login_line(&manager, addr, None).await?,
        }))
    }
}

/// Checks that the caller may make a change, and returns the policy that would result from it.
pub(super) fn preview_change(
    state: &State,
    permissions: &Permissions,
    change: &PolicyChange,
    now: Timestamp,
) -> Result<Policy, Status> {
    state.authorize(permissions, &Action::Access(change.clone()), now).or_status()?;
    state.policy().with_change(change, now).or_status()
}

/// Returns the permission required to ask who else has `required`.
fn permission_to_query(required: &RequiredPermission) -> RequiredPermission {
    RequiredPermission { verb: Verb::See, kind: Kind::Access, ..required.clone() }
}

/// Converts another identity's binding. If it covers more names than the caller may see, only the
/// role is shown.
fn visible_binding(permissions: &Permissions, binding: &Binding) -> v1::Binding {
    if permissions.may(Verb::See, Kind::Access, binding.names.as_str()) {
        return encode_binding(binding);
    }
    let identity = "(hidden)".to_owned();
    let names = "(wider)".to_owned();
    v1::Binding { identity, role: binding.role.to_string(), names, until: 0 }
}

fn describe_login(state: &State, permissions: &Permissions, actor: &Actor) -> String {
    let node = actor.node.and_then(|node| state.node(node));
    let host = node.map_or("this manager", |node| node.hostname.as_str());
    match (permissions.session(), &actor.client) {
        (Some(session), _) => session.to_string(),
        (None, Some(client)) => {
            format!("certificate {} of {}", client.serial_text(), client.name())
        }
        (None, None) if permissions.is_root() => format!("root on {host}"),
        (None, None) => format!("user {} on {host}", actor.uid),
    }
}

fn count_covered<T: Named>(binding: &Binding, kind: Kind, table: &Table<T>) -> u64 {
    let candidates = table.named_from(&Folded::of(binding.names.prefix()), None);
    count(candidates.take_while(|(name, _)| binding.allows(Verb::See, kind, name.as_str())))
}

fn count(items: impl Iterator) -> u64 {
    saturate(items.count())
}
