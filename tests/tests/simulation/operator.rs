//! A simulated operator that issues random commands through any manager, back to back, and often
//! without waiting for the previous one. A manager's disk is wiped only after its demotion has
//! succeeded.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use coffer_core::id::NodeId;
use coffer_core::node::Role;
use coffer_core::state::State;

use crate::commands::Shell;
use crate::stage::{MANAGERS_MAX, MachineRequest, lock, now_ms, one_in, pick, random_below, stage};
use crate::task::{self, Outcome, pause, wait_until};

/// The maximum time that the operator waits for a command to finish before issuing the next one, in
/// milliseconds.
const WAIT_MS: u64 = 2_000;

type Procedure = Pin<Box<dyn Future<Output = Outcome>>>;

/// The simulated operator, which tracks the commands that are still running.
#[derive(Default)]
pub struct Operator {
    /// Whether the operator issues new commands.
    pub is_active: bool,
    running: Vec<Procedure>,
    next_ms: u64,
    notes: OperatorState,
}

/// The state that the operator shares between commands.
#[derive(Clone, Default)]
struct OperatorState(Rc<RefCell<OperatorStateInner>>);

#[derive(Default)]
struct OperatorStateInner {
    /// For each node, how many promotions were requested, and how many of them succeeded.
    promotions: BTreeMap<NodeId, (u64, u64)>,
    /// The machine of a manager that is running `cluster leave --force`. It stays set until the
    /// manager's demotion is confirmed.
    leaver: Option<usize>,
}

/// Forms a cluster of managers and one worker.
pub async fn form_cluster(managers: usize) -> Outcome {
    wait_until(|| stage().nodes().all(|node| stage().daemon(node).is_some())).await;
    Shell::uninterrupted(0).init(one_in(4)).await?;
    for node in 1..=managers {
        let role = if node < managers { Role::Manager } else { Role::Worker };
        Shell::uninterrupted(node).join(0, role).await?;
    }
    Ok(())
}

impl Operator {
    /// Polls the running commands, and issues the next one when it is due.
    pub fn step(&mut self) {
        self.running.retain_mut(|procedure| task::poll(procedure.as_mut()).is_none());
        if self.running.is_empty() {
            self.next_ms = self.next_ms.min(now_ms() + 100);
        }
        if !self.is_active || now_ms() < self.next_ms || self.leaving_manager().is_some() {
            return;
        }
        if let Some(procedure) = self.choose() {
            self.running.push(procedure);
            self.next_ms = now_ms() + random_below(if one_in(3) { 50 } else { WAIT_MS });
        }
    }

    /// Returns whether no command is running.
    pub fn is_idle(&self) -> bool {
        self.running.is_empty() && lock(&stage().commands).iter().all(|call| call.is_finished())
    }

    /// Returns the machine of a manager that may be in the middle of `cluster leave --force`.
    pub fn leaving_manager(&self) -> Option<usize> {
        self.notes.0.borrow().leaver
    }

    /// Picks a command that applies to the cluster according to one manager's node list, which may
    /// be outdated.
    fn choose(&self) -> Option<Procedure> {
        let via_node = pick(&stage().managers())?;
        let state = stage().manager(via_node)?.consensus().view().state;

        let ids_with_role = |role| -> Vec<NodeId> {
            state.nodes().filter(|node| node.role == role).map(|node| node.id).collect()
        };
        let managers = ids_with_role(Role::Manager);
        let workers = ids_with_role(Role::Worker);
        let has_capacity = managers.len() < MANAGERS_MAX;
        let manager = pick(&managers)?;
        let worker = pick(&workers);
        // Occasionally pick a worker whose machine is gone.
        let candidate = worker.filter(|id| stage().machine_of(*id).is_some() || one_in(4));

        let shell = Shell::interruptible(via_node);
        let notes = self.notes.clone();
        let is_off = |node: usize| stage().machines[node].stays_down.load(Ordering::Relaxed);
        if stage().nodes().any(is_off) && one_in(3) {
            // Renew keys while a manager is down, so that it misses the new ones.
            return Some(Box::pin(shell.renew(manager)));
        }

        Some(match random_below(30) {
            0..5 => {
                let is_empty =
                    |node: &usize| lock(&stage().machines[*node].disk).cluster().is_none();
                let node = pick(&stage().nodes().filter(is_empty).collect::<Vec<_>>())?;
                let role = if has_capacity && one_in(2) { Role::Manager } else { Role::Worker };
                Box::pin(Shell::interruptible(node).join(via_node, role))
            }
            5..9 if has_capacity => Box::pin(notes.promote(shell, candidate?)),
            9..13 if managers.len() > 1 => Box::pin(notes.demote(shell, manager)),
            13 | 14 => Box::pin(notes.replace(shell, manager, candidate?)),
            15 => Box::pin(remove(shell, worker?)),
            16 => Box::pin(Shell::interruptible(stage().machine_of(worker?)?).leave(false)),
            17..20 => self.leave(via_node, &state)?,
            20..23 => Box::pin(shell.renew(if one_in(4) { worker? } else { manager })),
            23 => Box::pin(shell.rotate_root()),
            24 | 25 => Box::pin(shell.rotate_data_key()),
            26 | 27 => match state.cluster()?.unlock_key {
                Some(_) if one_in(2) => Box::pin(shell.rotate_unlock_key()),
                Some(_) => Box::pin(shell.set_autolock(false)),
                None => Box::pin(shell.set_autolock(true)),
            },
            28 => Box::pin(move_machine(stage().random_node())),
            _ => return None,
        })
    }

    /// Runs `cluster leave --force` on a manager. The command erases the disk even if the other
    /// managers are unreachable, so it is issued only if the cluster can afford to lose that disk
    /// or no fault is active.
    fn leave(&self, node: usize, state: &State) -> Option<Procedure> {
        let id = stage().manager(node)?.node_id();
        let remaining = state.managers().filter(|node| node.desired_role() == Role::Manager);
        let desired_voters: BTreeSet<u64> = remaining.filter_map(|node| node.raft_id).collect();
        let others: Vec<usize> = stage().nodes().filter(|other| *other != node).collect();

        let ledger = lock(&stage().ledger);
        let is_steady =
            self.is_idle() && desired_voters.len() > 1 && ledger.sets() == [desired_voters].into();
        let is_spare = ledger.has_majority(&others);
        let is_calm = !stage().has_active_fault.load(Ordering::Relaxed)
            && stage().lossy_until_ms.load(Ordering::Relaxed) <= now_ms()
            && ledger.sets().into_iter().flatten().all(|voter| {
                let manager = ledger.machine_of(voter).and_then(|machine| stage().manager(machine));
                manager.is_some_and(|manager| manager.consensus().raft_status().leader.is_some())
            });

        if !is_steady || !(is_spare || is_calm) {
            return None;
        }

        let notes = self.notes.clone();
        let shell = if is_spare { Shell::interruptible(node) } else { Shell::uninterrupted(node) };
        notes.0.borrow_mut().leaver = Some(node);
        stage().are_faults_paused.store(!is_spare, Ordering::Relaxed);

        Some(Box::pin(async move {
            let outcome = shell.leave(true).await;
            stage().are_faults_paused.store(false, Ordering::Relaxed);
            // Demote the node explicitly, because the other managers may not know that it has left.
            while any_shell().await.set_role(id, Role::Worker).await.is_err() {
                pause(200).await;
            }
            notes.0.borrow_mut().leaver = None;
            outcome
        }))
    }
}

impl OperatorState {
    fn promotions(&self, id: NodeId) -> (u64, u64) {
        self.0.borrow().promotions.get(&id).copied().unwrap_or_default()
    }

    async fn promote(self, shell: Shell, id: NodeId) -> Outcome {
        self.0.borrow_mut().promotions.entry(id).or_default().0 += 1;
        shell.set_role(id, Role::Manager).await?;
        self.0.borrow_mut().promotions.entry(id).or_default().1 += 1;
        Ok(())
    }

    /// Demotes a manager, and sometimes wipes its disk as soon as the demotion succeeds.
    async fn demote(self, shell: Shell, id: NodeId) -> Outcome {
        let (_, finished) = self.promotions(id);
        shell.set_role(id, Role::Worker).await?;
        if one_in(2) {
            return Ok(());
        }
        if self.promotions(id).0 > finished {
            // A pending promotion could still take effect after the demotion, so remove the node
            // before wiping it.
            any_shell().await.remove(id).await?;
        }
        wipe(id);
        Ok(())
    }

    /// Runs `node promote new; node demote old`.
    async fn replace(self, shell: Shell, old: NodeId, new: NodeId) -> Outcome {
        self.clone().promote(shell, new).await.ok();
        self.demote(shell, old).await
    }
}

/// Removes a worker. Its machine is then wiped, told to leave, or left running.
async fn remove(shell: Shell, id: NodeId) -> Outcome {
    shell.remove(id).await?;
    match (random_below(3), stage().machine_of(id)) {
        (0, _) => wipe(id),
        (1, Some(node)) => Shell::interruptible(node).leave(true).await?,
        _ => {}
    }
    Ok(())
}

fn wipe(id: NodeId) {
    if let Some(node) = stage().machine_of(id) {
        *lock(&stage().machines[node].request) = Some(MachineRequest::Wipe);
    }
}

async fn move_machine(node: usize) -> Outcome {
    lock(&stage().machines[node].request).get_or_insert(MachineRequest::Move);
    *lock(&stage().succeeded).entry("move").or_default() += 1;
    Ok(())
}

/// Returns a shell on any manager, once one is running.
async fn any_shell() -> Shell {
    wait_until(|| !stage().managers().is_empty()).await;
    Shell::uninterrupted(pick(&stage().managers()).expect("a manager is running"))
}
