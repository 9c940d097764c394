//! Authorizes commands. Each command is checked when the API receives it and again when it is
//! applied.

use std::sync::Arc;

use crate::access::{
    Author, Caller, Credential, IdentityName, Kind, Login, Permissions, PolicyChange, RefusalKind,
    RequiredPermission, SessionOrigin, Verb,
};
use crate::audit::attribution::Attribution;
use crate::cluster::backups::BackupChange;
use crate::id::ServiceId;
use crate::limits::{TOKENS_FOR_ROOT, TOKENS_MAX};
use crate::node::{Node, Role};
#[cfg(any(test, feature = "planted"))]
use crate::planted::{self, Bug};
use crate::secret::Class;
use crate::service::describe_root_only_change;
use crate::service::volume::VOLUME_PREFIX;
use crate::state::State;
use crate::state::command::{
    Action, Actor, ClusterAction, KeysAction, NodeAction, Refusal, SecretAction, ServiceAction,
};
use crate::time::{Timestamp, format_duration};
use crate::webhook::WebhookChange;
use crate::workload::CertAction;

/// The text that replaces a service's name in an error if the caller may not see that service.
const HIDDEN: &str = "(hidden from you)";

/// Says what a change to the policy or to the cluster's settings does, for its audit record. The
/// text is empty for any other action.
fn describe_change(action: &Action) -> String {
    match action {
        Action::Access(change) => change.to_string(),
        Action::Cluster(ClusterAction::Configure(change)) => change.to_string(),
        Action::Cluster(ClusterAction::Backup(BackupChange::Set(Some(schedule)))) => format!(
            "set backup-every={} backup-keep={} backup-recipient={} backup-dir={}",
            format_duration(schedule.every_secs),
            schedule.keep,
            schedule.recipients.join(","),
            schedule.dir
        ),
        Action::Cluster(ClusterAction::Backup(BackupChange::Set(None))) => {
            "set backup-every=0".into()
        }
        Action::Cluster(ClusterAction::Webhook(WebhookChange::Set(_))) => "set the webhook".into(),
        Action::Cluster(ClusterAction::Webhook(WebhookChange::Remove)) => {
            "remove the webhook".into()
        }
        Action::Keys(KeysAction::SetAutolock(key)) => format!("set autolock={}", key.is_some()),
        Action::Secret(_)
        | Action::Service(_)
        | Action::Node(_)
        | Action::Keys(_)
        | Action::Cluster(_)
        | Action::Cert(_)
        | Action::Acme(_)
        | Action::Case(_)
        | Action::Audit(_) => String::new(),
    }
}

impl Permissions {
    /// Returns the caller as the author of what it creates, or `None` for root.
    pub(in crate::state) fn author(
        &self,
        actor: &Actor,
        sponsors: Arc<[IdentityName]>,
    ) -> Option<Author> {
        let name = IdentityName::parse(self.names().next()?).ok()?;
        let credential = match self.session().map(|session| &session.origin) {
            Some(SessionOrigin::SshKey(key)) => Some(Credential::Login(Login::SshKey(*key))),
            Some(SessionOrigin::Jwt(login)) => Some(Credential::Login(Login::Jwt(login.clone()))),
            Some(SessionOrigin::Token(digest)) => Some(Credential::Token(*digest)),
            None => actor
                .node
                .map(|node| Credential::Login(Login::User(node, actor.uid)))
                .filter(|_| actor.client.is_none()),
        };
        Some(Author {
            name,
            credential,
            sponsors,
            is_frozen: false,
            is_cluster_admin: self.may(Verb::Write, Kind::Access, "*"),
        })
    }

    /// Redacts the names of services that the caller may not see from a rejection.
    pub(in crate::state) fn redact(&self, mut refusal: Refusal) -> Refusal {
        let is_visible = |name: &str| self.may(Verb::See, Kind::Service, name);
        if let Refusal::InUse { services, .. } | Refusal::BreaksGrants { services, .. } =
            &mut refusal
        {
            self.hide_services(services);
        }
        if let Refusal::VersionHeld { holders, .. } = &mut refusal {
            for holder in holders.iter_mut().filter(|holder| !is_visible(&holder.service)) {
                HIDDEN.clone_into(&mut holder.service);
            }
        }
        refusal
    }

    /// If `need` is the permission to write a secret or config, returns the services that read that
    /// object. A caller with this right can change how those services behave.
    pub fn services_changed_by(&self, state: &State, need: &RequiredPermission) -> Vec<String> {
        let class =
            [Class::Secret, Class::Config].into_iter().find(|class| need.kind == (*class).into());
        let class = class.filter(|_| need.verb == Verb::Write);
        let object = class.and_then(|class| self.find_secret(state, class, &need.name).ok());
        let granted = object.into_iter().flat_map(|object| state.services_granted(object.id));
        let mut services: Vec<_> = granted.map(|service| service.spec.name.to_string()).collect();
        let subscribers = state
            .subscribers_of(&need.name)
            .filter(|_| class == Some(Class::Secret) && self.may(Verb::See, need.kind, &need.name));
        services.extend(subscribers.map(|id| state.holder_name(id)));
        services.sort();
        services.dedup();
        self.hide_services(&mut services);
        services
    }

    fn hide_services(&self, services: &mut Vec<String>) {
        let count = services.len();
        services.retain(|name| {
            self.may(Verb::See, Kind::Service, name.trim_start_matches(VOLUME_PREFIX))
        });
        services.extend((services.len() < count).then(|| HIDDEN.to_owned()));
    }
}

impl State {
    /// Returns whether a caller has root privileges over the whole cluster. The owner of a rootless
    /// daemon has them only while no manager is known to run as root. Otherwise an unprivileged
    /// user could control other people's machines.
    pub fn is_root(&self, caller: Option<Caller>) -> bool {
        let runs_as_root = |node: &Node| !node.machine.os.is_empty() && !node.machine.is_rootless;
        match caller {
            Some(Caller::Root) => true,
            Some(Caller::Owner) => !self.managers().any(|node| runs_as_root(node)),
            Some(
                Caller::Operator
                | Caller::Remote
                | Caller::Manager
                | Caller::Worker
                | Caller::Certified
                | Caller::Stranger,
            )
            | None => false,
        }
    }

    /// Returns a caller's permissions. The cluster's own commands have no actor and are always
    /// allowed.
    pub fn permissions(&self, actor: Option<&Actor>, now: Timestamp) -> Permissions {
        let Some(actor) = actor.filter(|actor| !self.is_root(actor.caller)) else {
            return Permissions::root();
        };
        let now = now.max(self.clock);
        match (actor.caller, &actor.key) {
            (Some(Caller::Remote), Some(key)) => self.policy.permissions_of_key(key, now),
            (Some(Caller::Operator), _) if actor.client.is_some() => {
                self.policy.permissions_of_tls_ca(now)
            }
            (Some(Caller::Operator | Caller::Owner), _) => self
                .policy
                .permissions_of_user(actor.node.map(|node| Login::User(node, actor.uid)), now),
            _ => Permissions::default(),
        }
    }

    /// Rejects a command if the caller lacks a required permission.
    pub fn authorize(
        &self,
        permissions: &Permissions,
        action: &Action,
        now: Timestamp,
    ) -> Result<(), Refusal> {
        // The rules on who may open or decide an access request apply to root as well.
        if let Action::Access(PolicyChange::Request(change)) = action {
            self.policy.require_permitted_caller(change, permissions, now)?;
        }

        if permissions.is_root() {
            return Ok(());
        }
        // An admin over a profile may revoke its certificates, whichever service they name.
        if let Action::Cert(CertAction::Revoke(serial, _)) = action
            && self.workload.certificate(*serial).is_some_and(|record| permissions.oversees(record))
        {
            return Ok(());
        }

        // Check the permission on the object first, so that no other error reveals a hidden object.
        let mut needs = self.required_permissions(action, now).into_iter().peekable();
        if let Some(object_permission) = needs.next_if(|need| need.kind != Kind::Cluster) {
            permissions.require(&object_permission)?;
        }
        self.refuse_without_root(permissions, action)?;
        needs.try_for_each(|need| permissions.require(&need))?;

        // A caller who is limited to some networks must not be able to escape that limit.
        if let Action::Access(change) = action {
            permissions.require_same_networks(change)?;
        }
        if let Action::Cluster(ClusterAction::Configure(change)) = action
            && change.api.adds_balancers()
            && !permissions.networks().is_empty()
        {
            let text = "your token works only from some networks, so it cannot list load \
                balancers, which can report any address. Log in another way";
            return Err(RefusalKind::Denied.with_message(text).into());
        }

        // The subject of an exposure case must not decide it, even under another name.
        if let Action::Case(action) = action {
            self.require_independent(permissions, action, now)?;
        }

        Ok(())
    }

    /// Returns those who gave a caller the access that it uses for an action.
    pub(in crate::state) fn sponsors_for(
        &self,
        permissions: &Permissions,
        action: &Action,
    ) -> Arc<[IdentityName]> {
        // Values and certificates record no sponsors, and are written too often to look them up.
        let is_frequent = matches!(action, Action::Secret(_) | Action::Cert(_))
            && !matches!(action, Action::Secret(SecretAction::Rotation(_)));
        if is_frequent || permissions.is_root() {
            return Arc::default();
        }
        self.policy.sponsors_of(permissions, &self.required_permissions(action, self.clock))
    }

    /// Authorizes a log entry when it is applied. Returns the caller's permissions, which are then
    /// used to redact the outcome.
    pub(in crate::state) fn authorize_entry(
        &self,
        permissions: Permissions,
        action: &Action,
    ) -> Result<Permissions, Refusal> {
        #[cfg(any(test, feature = "planted"))]
        if planted::on(Bug::PermissionsNotRecheckedAtApply) {
            return Ok(Permissions::root());
        }
        self.authorize(&permissions, action, self.clock).map(|()| permissions)
    }

    /// Returns the details about the caller to record in the audit log. Call this before the
    /// command is applied.
    pub(in crate::state) fn attribute(
        &self,
        permissions: &Permissions,
        action: &Action,
    ) -> Option<Attribution> {
        let now = self.clock;
        let detail = describe_change(action);
        if let Action::Access(step) = action
            && let Some(login) = Attribution::of_login(&self.policy, step, now)
        {
            return Some(Attribution { detail, ..login });
        }
        let needs =
            if permissions.is_root() { Vec::new() } else { self.required_permissions(action, now) };
        let binding = needs.first().and_then(|need| permissions.binding_for(need));
        if let Action::Access(PolicyChange::Request(step)) = action {
            let (detail, note) = self.policy.describe_request(step);
            return Attribution::of(permissions, binding, detail)
                .map(|attribution| Attribution { note, ..attribution });
        }
        let is_logout = matches!(action, Action::Access(PolicyChange::Logout(_)));
        Some(Attribution { is_logout, ..Attribution::of(permissions, binding, detail)? })
    }

    /// Rejects an action that requires root unless the caller is root or an admin over `*`. Such an
    /// admin can add a manager, and is therefore as powerful as root.
    fn refuse_without_root(
        &self,
        permissions: &Permissions,
        action: &Action,
    ) -> Result<(), Refusal> {
        match self.describe_root_only_action(action) {
            Some(_) if permissions.may(Verb::Write, Kind::Cluster, "") => Ok(()),
            Some(operation) if permissions.identity().is_some() => Err(RefusalKind::Denied
                .with_message(format!("only root and admins over '*' may {operation}"))
                .into()),
            Some(operation) => Err(Refusal::RootOnly { what: operation }),
            None => Ok(()),
        }
    }

    /// Returns how many more join tokens can be created. Tokens that are no longer valid do not
    /// count.
    fn free_token_slots(&self) -> usize {
        let live = self.tokens.iter().filter(|token| token.ended_at(self.clock()).is_none());
        TOKENS_MAX.saturating_sub(live.count())
    }

    /// Describes the part of an action that requires root, if any: adding or removing a manager,
    /// changing the root CA or the unlock key, or gaining root-equivalent access to a node.
    /// The text is part of the error message: it names the operation, and then says what to do.
    fn describe_root_only_action(&self, action: &Action) -> Option<String> {
        let find_service = |id: ServiceId| self.services.get(id.object()).map(AsRef::as_ref);
        let operation = match action {
            Action::Service(ServiceAction::Create(_, spec)) => {
                return describe_root_only_change(None, Some(spec));
            }
            Action::Service(ServiceAction::Update(update)) => {
                return describe_root_only_change(find_service(update.id), Some(&update.spec));
            }
            Action::Service(ServiceAction::Rollback(id, _)) => {
                return describe_root_only_change(find_service(*id), None);
            }
            Action::Node(NodeAction::Update(update))
                if let Some(role) = update.role
                    && self.node(update.id).is_none_or(|node| node.desired_role() != role) =>
            {
                "change the role of a node, because a manager has every secret"
            }
            // Re-enrolling issues a token that lets any machine take over the node's identity and
            // confirmed attributes.
            Action::Node(NodeAction::Reenroll(..)) => "re-enroll a node",
            Action::Node(NodeAction::RequestRenewal(_)) => "renew a node's certificate",
            Action::Cluster(ClusterAction::RotateToken(Role::Manager, _)) => {
                "change the managers' join token"
            }
            Action::Cluster(ClusterAction::CreateToken(new)) if new.role == Role::Manager => {
                "create join tokens for managers"
            }
            Action::Cluster(ClusterAction::CreateToken(_))
                if self.free_token_slots() <= TOKENS_FOR_ROOT =>
            {
                "use the last free join token slots"
            }
            Action::Cluster(ClusterAction::RevokeToken(id))
                if self.tokens.get(*id).is_some_and(|token| token.role == Role::Manager) =>
            {
                "revoke join tokens for managers"
            }
            Action::Keys(
                KeysAction::SetAutolock(_)
                | KeysAction::RotateUnlockKey(_)
                | KeysAction::ActivateUnlockKey(_),
            ) => "change autolock and the unlock key",
            Action::Cluster(ClusterAction::Configure(_)) => "change the settings of the cluster",
            Action::Cluster(ClusterAction::Root(_)) => {
                "change the cluster's root certificate or its signer"
            }
            Action::Cluster(ClusterAction::Time(_)) => "change the cluster's time",
            Action::Cluster(ClusterAction::Backup(_)) => {
                "schedule backups, which hold every secret"
            }
            Action::Secret(_)
            | Action::Service(_)
            | Action::Node(_)
            | Action::Keys(_)
            | Action::Cluster(_)
            | Action::Cert(_)
            | Action::Acme(_)
            | Action::Case(_)
            | Action::Access(_)
            | Action::Audit(_) => return None,
        };
        Some(format!("{operation}. Retry as root"))
    }
}
