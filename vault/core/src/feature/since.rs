//! The level at which each action came. A new command, or a new meaning of an old one, gets a line here.

use super::{
    CANARIES, DRIVERS, EXTERNAL_CA, IMAGES, JOBS, KEYS_END, Level, PEOPLE, PIPELINES, PLATFORMS,
    RETURNS, RIGHTS, SERVICES, SETTINGS, SILENT_ENGINES, TEMPLATES, TICKETS, VARIABLES,
};
use crate::access::{self, Login, SubjectName};
use crate::command::{Action, ManagerPlace, TaskChange};
use crate::node::Machine;
use crate::root::Step;
use crate::service::{Mode, Placement, RestartPolicy, ServiceSpec, TaskSpec, UpdateRules};
use crate::token::Purpose;

/// The level at which an action came: the cluster must have reached it before it is proposed.
pub fn since(action: &Action) -> Level {
    #[cfg(debug_assertions)]
    if let (Some(level), Action::Update(..)) = (crate::planted::level(), action) {
        return Level(level);
    }
    match action {
        Action::RedeemTicket(redeem) => redeem.spec.task.level().max(TICKETS),
        Action::CreateToken(new) => of_token(&new.purpose),
        Action::Access(step) => of_access(step),
        Action::SetApiRoot(..) | Action::Read(_) => PEOPLE,
        Action::Reenroll(..) | Action::RequestRenewal(_) => RETURNS,
        Action::Audit(_) => PIPELINES,
        Action::Configure(_) => SETTINGS,
        Action::EndFormerKeys(..) => KEYS_END,
        Action::ConfirmNode(..) => RIGHTS,
        Action::Create(_, objects) if objects.iter().any(|object| object.driver.is_some()) => {
            DRIVERS
        }
        Action::Create(_, objects) if objects.iter().any(|object| object.is_template) => TEMPLATES,
        Action::Rotate(_, versions) if versions.iter().any(|one| one.canary > 0) => CANARIES,
        Action::PlaceManager(_, ManagerPlace { machine: Some(machine), .. }) => {
            of_machine(machine).max(IMAGES)
        }
        Action::DescribeNode(_, said) => of_machine(&said.machine),
        Action::CreateCluster(_)
        | Action::Create(..)
        | Action::Remove(..)
        | Action::Rotate(..)
        | Action::Activate(..)
        | Action::Rollback(..)
        | Action::DestroyVersion(..)
        | Action::Update(..)
        | Action::RemoveService(_)
        | Action::EndCanary(_)
        | Action::ReportVolumes(..)
        | Action::ReportTasks(..)
        | Action::AdmitNode(_)
        | Action::RenewNode(..)
        | Action::ChangeSeat(..)
        | Action::PlaceManager(..)
        | Action::UpdateNode(_)
        | Action::RemoveNode(..)
        | Action::ForceNewCluster(_)
        | Action::ReportNodes(_)
        | Action::RotateToken(..)
        | Action::RevokeToken(_)
        | Action::SetAutolock(_)
        | Action::RotateUnlockKey(_)
        | Action::ActivateUnlockKey(_)
        | Action::Backup(_)
        | Action::WantEpochAfter(_)
        | Action::UseEpoch(_)
        | Action::DropEpochsBefore(_)
        | Action::Reseal(_)
        | Action::RaiseLevel(_) => Level::FIRST,
        Action::Root(step) => of_root(step),
        Action::CreateService(_, spec) => of_spec(spec),
        Action::UpdateService(update) => of_spec(&update.spec).max(SERVICES),
        Action::RollbackService(..) => SERVICES,
        Action::ChangeTasks(changes) => {
            changes.iter().map(of_change).fold(Level::FIRST, Level::max)
        }
    }
}

fn of_access(step: &access::Step) -> Level {
    use access::Step;
    let is_told = |name: &SubjectName| name.issuer().is_some();
    let is_later = match step {
        Step::Grant(binding) | Step::Revoke(binding) => is_told(&binding.subject),
        Step::Identity(change) => {
            let mut logins = change.add_login.iter().chain(&change.remove_login);
            is_told(&change.name)
                || change.grant.as_ref().is_some_and(|binding| is_told(&binding.subject))
                || logins.any(|login| matches!(login, Login::Jwt(_)))
                || change.add_token.is_some()
                || change.remove_token.is_some()
        }
        Step::Group { name, add, remove } => is_told(name) || add.iter().chain(remove).any(is_told),
        Step::Remove(name) => is_told(name),
        Step::Login { .. } | Step::Logout(_) => false,
        Step::Request(_)
        | Step::Apply(_)
        | Step::SetIssuer(_)
        | Step::RemoveIssuer { .. }
        | Step::JwtLogin(_)
        | Step::TokenLogin { .. } => true,
    };
    if is_later { PIPELINES } else { PEOPLE }
}

fn of_token(purpose: &Purpose) -> Level {
    match purpose {
        Purpose::Join { returning: None } => Level::FIRST,
        Purpose::Join { returning: Some(_) } => RETURNS,
        Purpose::Ticket { grants, .. } if grants.iter().any(|one| one.variable.is_some()) => {
            VARIABLES
        }
        Purpose::Ticket { .. } => TICKETS,
    }
}

fn of_machine(machine: &Machine) -> Level {
    if machine.engine_silent_since.is_some() { SILENT_ENGINES } else { Level::FIRST }
}

/// Managers alone signed at first.
fn of_root(step: &Step) -> Level {
    match step {
        Step::SignBy(_) => EXTERNAL_CA,
        Step::Begin(begin) if !begin.external.is_empty() || begin.key.is_none() => EXTERNAL_CA,
        Step::Begin(_)
        | Step::Enter(..)
        | Step::Ask(..)
        | Step::Acknowledge(..)
        | Step::Abort(_)
        | Step::Finish(..) => Level(2),
    }
}

/// What the first version knew of services is still said as it said it.
fn of_spec(spec: &ServiceSpec) -> Level {
    let ServiceSpec { name: _, labels: _, replicas: _, task, .. } = spec;
    let TaskSpec { command, env, grants, .. } = task.as_ref();
    let ServiceSpec { mode, placement, restart, update, rollback, .. } = spec;
    let (command, env, grants) = (command.clone(), env.clone(), grants.clone());
    let first = TaskSpec { command, env, grants, ..TaskSpec::default() };
    let is_first = **task == first
        && task.level() == Level::FIRST
        && task.grants.iter().all(|grant| grant.class.is_secret() && grant.variable.is_none())
        && *mode == Mode::Replicated
        && *placement == Placement::default()
        && *restart == RestartPolicy::default()
        && [*update, *rollback] == [UpdateRules::default(); 2];
    let of_placement = if placement.max_per_node > 0 { IMAGES } else { SERVICES };
    let of_platforms = if placement.platforms.is_empty() { SERVICES } else { PLATFORMS };
    let of_mode = if mode.is_job() { JOBS } else { SERVICES };
    let of_all = [of_placement, of_platforms, of_mode].into_iter().fold(task.level(), Level::max);
    if is_first { Level::FIRST } else { of_all }
}

/// The level at which a decision about tasks came.
pub fn of_change(change: &TaskChange) -> Level {
    match change {
        TaskChange::Create(new) if new.attempt == 0 && new.beside.is_empty() => Level::FIRST,
        TaskChange::Create(_) | TaskChange::Orphan(_) | TaskChange::Turn(..) => SERVICES,
        TaskChange::Desire(..) | TaskChange::Forget(_) => Level::FIRST,
    }
}

/// What a node must know to apply an action: a step up is also a question to those who cannot follow.
pub fn needed_to_apply(action: &Action) -> Level {
    if let Action::RaiseLevel(raise) = action { raise.level } else { since(action) }
}

#[cfg(test)]
mod tests {
    use coffer_pki::rotation::{Generation, Manner, Options};
    use coffer_pki::url::HttpsUrl;

    use super::*;
    use crate::command::NewTask;
    use crate::feature::HEALTH;
    use crate::id::{NodeId, ObjectId, ServiceId, TaskId, TokenId};
    use crate::name::VariableName;
    use crate::node::{Described, Role};
    use crate::root::Begin;
    use crate::service::tests::{grant, granting, image, with};
    use crate::service::{Delivery, Grant, Health};
    use crate::state::tests::{create_cluster, create_secret};
    use crate::task::TaskState;
    use crate::time::Timestamp;
    use crate::token::{NewToken, TokenDigest};
    use crate::versioned::Class;

    fn rotation(has_key: bool, external: &[HttpsUrl]) -> Action {
        let Action::CreateCluster(first) = create_cluster() else { unreachable!() };
        Action::Root(Step::Begin(Box::new(Begin {
            id: 1,
            to: Generation(2),
            manner: Manner::Careful,
            options: Options { grace_secs: 30, is_for_all: false },
            certificate: "new".into(),
            key: first.cluster.root_key.filter(|_| has_key),
            link: String::new(),
            back_link: String::new(),
            lifetime_secs: None,
            external: external.to_vec(),
        })))
    }

    #[test]
    fn what_a_command_says_anew_needs_the_level_at_which_it_came() {
        let token = |returning| {
            let (id, digest) = (TokenId::from_entropy([1; 17]), TokenDigest([2; 32]));
            let (role, ttl_secs, uses_max) = (Role::Worker, None, None);
            let purpose = Purpose::Join { returning };
            Action::CreateToken(NewToken { id, role, digest, ttl_secs, uses_max, purpose })
        };
        let describe = |engine_silent_since| {
            let machine = Machine { engine_silent_since, ..Machine::default() };
            let (hostname, engine_version, level) = ("a".into(), "1".into(), Level::FIRST);
            let said = Described { hostname, engine_version, level, machine };
            Action::DescribeNode(NodeId::from_entropy([3; 17]), Box::new(said))
        };
        let outside = [HttpsUrl::parse("https://ca.internal/sign").unwrap()];
        let Action::Create(class, mut objects) = create_secret(1, "a") else { unreachable!() };
        objects[0].is_template = true;
        for (action, expected) in [
            (token(None), Level::FIRST),
            (token(Some(NodeId::from_entropy([3; 17]))), RETURNS),
            (rotation(true, &[]), Level(2)),
            (rotation(true, &outside), EXTERNAL_CA),
            (rotation(false, &[]), EXTERNAL_CA),
            (create_secret(1, "a"), Level::FIRST),
            (describe(None), Level::FIRST),
            (describe(Some(Timestamp::default())), SILENT_ENGINES),
            (Action::Create(class, objects), TEMPLATES),
        ] {
            assert_eq!(since(&action), expected, "{action:?}");
        }
    }

    #[test]
    fn a_service_that_is_a_command_with_secrets_needs_no_newer_managers() {
        let secret = grant(ObjectId::from_entropy([5; 17]), "a", "x");
        let config = Grant { class: Class::Config, ..secret.clone() };
        let first = with(granting("web", vec![secret]), |task| task.env = vec!["A=b".into()]);
        let plain = || first.clone();
        let level =
            |spec| since(&Action::CreateService(ServiceId::from_entropy([6; 17]), Box::new(spec)));
        assert_eq!(level(plain()), Level::FIRST);
        let placement = Placement::parse(&["node.role==worker".to_owned()], &[]).unwrap();
        let restart = RestartPolicy { attempts_max: 1, ..RestartPolicy::default() };
        let rules = UpdateRules { parallelism: 2, ..UpdateRules::default() };
        let health = Some(Health::of(vec!["true".to_owned()]));
        for newest in [
            with(plain(), |task| task.health = health),
            with(plain(), |task| task.delivery = Delivery::Strict),
        ] {
            assert_eq!(level(newest.clone()), HEALTH, "{newest:?}");
            assert_eq!(newest.task.level(), HEALTH, "{newest:?}");
        }
        assert_eq!((level(image()), image().task.level()), (IMAGES, IMAGES));
        for more in [
            with(plain(), |task| task.forced = 1),
            with(plain(), |task| task.grants.push(config)),
            ServiceSpec { mode: Mode::Global, ..plain() },
            ServiceSpec { placement, ..plain() },
            ServiceSpec { restart, ..plain() },
            ServiceSpec { update: rules, ..plain() },
            ServiceSpec { rollback: rules, ..plain() },
        ] {
            assert_eq!(level(more.clone()), SERVICES, "{more:?}");
        }
    }

    #[test]
    fn a_secret_in_an_environment_needs_managers_and_nodes_that_know_of_it() {
        let secret = grant(ObjectId::from_entropy([5; 17]), "a", "x");
        let variable = Some(VariableName::parse("DB").unwrap());
        let in_variable = Grant { variable, ..secret.clone() };
        for (grant, of_ticket, of_task) in
            [(secret, TICKETS, Level::FIRST), (in_variable, VARIABLES, VARIABLES)]
        {
            let spec = granting("web", vec![grant.clone()]);
            assert_eq!(spec.task.level(), of_task, "{grant:?}");
            let create = Action::CreateService(ServiceId::from_entropy([6; 17]), Box::new(spec));
            let ticket = Action::CreateToken(NewToken {
                id: TokenId::from_entropy([1; 17]),
                role: Role::Worker,
                digest: TokenDigest([2; 32]),
                ttl_secs: None,
                uses_max: None,
                purpose: Purpose::Ticket {
                    node: NodeId::from_entropy([3; 17]),
                    grants: vec![grant],
                },
            });
            assert_eq!((since(&create), since(&ticket)), (of_task, of_ticket));
        }
    }

    #[test]
    fn a_plan_needs_the_level_of_its_newest_change() {
        let id = TaskId::from_entropy([1; 17]);
        let new = |attempt, beside| {
            let (service, node) = (ServiceId::from_entropy([2; 17]), NodeId::from_entropy([3; 17]));
            TaskChange::Create(NewTask { id, service, slot: 1, node, attempt, beside })
        };
        for (change, expected) in [
            (new(0, Vec::new()), Level::FIRST),
            (new(1, Vec::new()), SERVICES),
            (new(0, vec![id]), SERVICES),
            (TaskChange::Orphan(id), SERVICES),
            (TaskChange::Desire(id, TaskState::Shutdown), Level::FIRST),
        ] {
            let plan = Action::ChangeTasks(vec![change, TaskChange::Forget(id)]);
            assert_eq!(since(&plan), expected, "{plan:?}");
        }
    }
}
