//! Tickets: somebody on a manager lets one worker run one command, with secrets that nobody there could ask for.

use std::collections::BTreeMap;
use std::sync::Arc;

use pki::token::JoinToken;
use vault_core::access::Call;
use vault_core::access::Verb;
use vault_core::command::{Action, Actor, Refusal};
use vault_core::id::{NodeId, ServiceId, TokenId};
use vault_core::labels::Labels;
use vault_core::name::ServiceName;
use vault_core::node::Role;
use vault_core::service::{
    Follow, Grant, Placement, RestartCondition, RestartPolicy, ServiceSpec, SpecError,
    TICKET_LABEL, TaskSpec, UpdateRules,
};
use vault_core::task::TaskStatus;
use vault_core::token::{Purpose, Redeem, Standing, TokenDigest};
use vault_core::versioned::Class;
use zeroize::Zeroizing;

use super::{CallError, Manager, RequestContext, TokenRefused, TokenWanted};
use crate::os::entropy;

/// How the text begins, where that of a join token has its own word.
const WORD: &str = "TICKET-";
const TOKENS_WORD: &str = "SWMTKN-";

/// Why a ticket is not taken.
#[derive(Debug, thiserror::Error)]
pub enum TicketRefused {
    #[error(
        "this is no ticket for this node. One is made on a manager: coffer ticket create --node {0} --secret NAME"
    )]
    Unknown(String),
    #[error("ticket {0} is {1}: have another one made")]
    Worthless(TokenId, Standing),
    #[error("this node runs no ticket command with this ID")]
    NotRunning,
    #[error(transparent)]
    Spec(#[from] SpecError),
    #[error(transparent)]
    Call(#[from] CallError),
}

impl Manager {
    /// Makes a ticket for a worker. Its text is nowhere else from then on.
    pub async fn create_ticket(
        &self,
        asked: RequestContext,
        reference: &str,
        grants: Vec<Grant>,
        ttl_secs: u64,
    ) -> Result<(TokenId, Zeroizing<String>), TokenRefused> {
        let view = self.read().await?;
        let node = view.state.find_node(reference).map_err(CallError::from)?;
        if node.role == Role::Manager || node.engine.is_some() {
            return Err(TokenRefused::NoWorker(node.hostname.clone()));
        }
        let rights = self.rights(&view.state, &asked);
        let is_missing = |grant: &&Grant| {
            let object = view.state.of_class(grant.class).get(grant.object);
            let object = object.filter(|one| rights.may(Verb::See, grant.class, one.name.as_str()));
            object.is_none_or(|object| object.resolve(&grant.version).is_none())
        };
        let missing = |class: Class| {
            let missing = grants.iter().filter(|grant| grant.class == class).filter(is_missing);
            missing.map(|grant| grant.name.to_string()).collect::<Vec<_>>()
        };
        let (secrets, configs) = (missing(Class::Secret), missing(Class::Config));
        if !secrets.is_empty() {
            let refusal = Refusal::GrantedSecretsMissing { names: secrets };
            return Err(CallError::from(refusal).into());
        }
        if !configs.is_empty() {
            let refusal = Refusal::GrantedConfigsMissing { names: configs };
            return Err(CallError::from(refusal).into());
        }
        // What no command could be given is said here, not to whoever brings the ticket.
        let task = TaskSpec {
            command: vec!["command".to_owned()],
            grants: grants.clone(),
            ..TaskSpec::default()
        };
        service_of(node.id, task)?;
        let wanted = TokenWanted {
            role: Role::Worker,
            ttl_secs: Some(ttl_secs),
            uses_max: Some(1),
            purpose: Purpose::Ticket { node: node.id, grants },
        };
        let (id, text) = self.create_token(asked, wanted).await?;
        Ok((id, Zeroizing::new(text.replacen(TOKENS_WORD, WORD, 1))))
    }

    /// Has a node run the command that it shows a ticket for. `uid` is who asked for it there.
    pub async fn redeem(
        &self,
        (node, uid): (NodeId, u32),
        text: &str,
        task: TaskSpec,
    ) -> Result<ServiceId, TicketRefused> {
        let view = self.read().await?;
        let hostname = view.state.node(node).map_or_else(String::new, |node| node.hostname.clone());
        let unknown = || TicketRefused::Unknown(hostname.clone());
        let text = text.trim().strip_prefix(WORD).ok_or_else(unknown)?;
        let text = Zeroizing::new(format!("{TOKENS_WORD}{text}"));
        let token = JoinToken::parse(&text).map_err(|_| unknown())?;
        let cluster = view.state.cluster().ok_or_else(|| CallError::from(Refusal::NoCluster))?;
        let digest = TokenDigest(token.secret.digest(cluster.id.as_str()));
        let ticket = view.state.tokens().with_digest(&digest).ok_or_else(unknown)?;
        let grants = ticket.purpose.granted_to(node).ok_or_else(unknown)?;
        let standing = ticket.standing(view.state.clock().max(self.now()));
        if standing != Standing::Good {
            return Err(TicketRefused::Worthless(ticket.id, standing));
        }
        // What is granted has to fit the rest, such as the command's environment.
        let task = TaskSpec { grants: grants.to_vec(), ..task };
        let (service, spec) = (ServiceId::from_entropy(entropy::random()), service_of(node, task)?);
        let spec = Box::new(spec);
        let call = Call::TicketsRun.number();
        let actor = Some(Actor { uid, call, node: Some(node), ..Actor::NOBODY });
        let redeem = Redeem { digest, node, service, spec };
        self.act_for(
            RequestContext { actor, ..RequestContext::default() },
            Action::RedeemTicket(redeem),
        )
        .await?;
        Ok(service)
    }

    /// Ends what a ticket let a node run, if it still does, and says how it ended.
    pub async fn finish_ticket(
        &self,
        node: NodeId,
        service: ServiceId,
    ) -> Result<Option<TaskStatus>, TicketRefused> {
        let view = self.read().await?;
        let found = view.state.services().get(service.object());
        let label = found.and_then(|found| found.spec.labels.as_map().get(TICKET_LABEL));
        if label.map(String::as_str) != Some(node.as_str()) {
            return Err(TicketRefused::NotRunning);
        }
        let tasks = view.state.tasks().of_service(service);
        let last = tasks.max_by_key(|task| task.created_index).map(|task| task.status.clone());
        self.act(Action::RemoveService(service)).await?;
        Ok(last)
    }
}

/// What a ticket lets a node run: a service of one task, once, on this node.
fn service_of(node: NodeId, mut task: TaskSpec) -> Result<ServiceSpec, SpecError> {
    // A command that runs once is not begun anew by a rotation.
    task.settle_follow(Follow::Pinned);
    let [first, second, third, fourth] = entropy::random();
    let name = format!("ticket-{first:02x}{second:02x}{third:02x}{fourth:02x}");
    let labels = BTreeMap::from([(TICKET_LABEL.to_owned(), node.to_string())]);
    let spec = ServiceSpec {
        name: ServiceName::parse(&name).expect("it is a plain word"),
        labels: Labels::parse(labels).expect("they are short"),
        task: Arc::new(task),
        replicas: 1,
        is_global: false,
        placement: Placement::parse(&[format!("node.id=={node}")], &[]).expect("it is one"),
        restart: RestartPolicy { condition: RestartCondition::Never, ..RestartPolicy::default() },
        update: UpdateRules::default(),
        rollback: UpdateRules::default(),
    };
    spec.checked()
}
