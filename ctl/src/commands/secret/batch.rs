//! One change to several secrets under a prefix, and the command that undoes it.

use std::collections::BTreeMap;
use std::time::Duration;

use coffer_core::secret::Class;
use coffer_core::state::Transfer;
use coffer_core::words::quoted;
use coffer_proto::v1;
use tokio::time::Instant;

use super::wait::{self, Goal};
use crate::args::folders::ChangeWaitArgs;
use crate::client::{Client, Labels, ReadSecret, print_notices};
use crate::codec::Wiped;
use crate::commands::{verdict, volume};
use crate::exit::Failure;
use crate::{out, signals};

/// The version in an undo command that stands for a secret that did not exist.
pub(super) const ABSENT: &str = "none";
const REMOVE: &str = "remove";

pub(crate) struct Batch {
    prefix: String,
    /// The labels of new secrets.
    pub labels: Labels,
    request: Wiped<v1::RotateSecretsRequest>,
    /// A verb and the previous version for each name, which is relative to the prefix.
    steps: BTreeMap<String, (&'static str, Option<u32>)>,
    /// The folder that the secrets are moved from.
    moved_from: Option<String>,
}

impl Batch {
    pub(crate) fn new(prefix: &str) -> Self {
        Self {
            prefix: prefix.to_owned(),
            labels: Labels::new(),
            request: Wiped(v1::RotateSecretsRequest::default()),
            steps: BTreeMap::new(),
            moved_from: None,
        }
    }

    pub(super) fn forced_if(mut self, force: bool) -> Self {
        self.request.0.force = force;
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    pub(super) fn removes(&self) -> bool {
        self.steps.values().any(|(verb, _)| *verb == REMOVE)
    }

    /// Records a step, and returns its full name and the message to add it to.
    fn step(
        &mut self,
        verb: &'static str,
        name: &str,
        previous: Option<u32>,
    ) -> (String, &mut v1::SecretBatch) {
        self.steps.insert(name.to_owned(), (verb, previous));
        (format!("{}{name}", self.prefix), self.request.0.batch.get_or_insert_default())
    }

    /// Creates or rotates a secret. Returns `false` if it already has the value.
    pub(crate) fn set(&mut self, name: &str, value: &[u8], existing: Option<&ReadSecret>) -> bool {
        // Copy the value only where it goes straight into the request, which is wiped on drop.
        match existing {
            Some(secret) if secret.value.expose() == value => return false,
            Some(secret) => self.rotate(name, value.to_vec(), secret),
            None => self.create(name, value.to_vec()),
        }
        true
    }

    fn rotate(&mut self, name: &str, value: Vec<u8>, secret: &ReadSecret) {
        let (reference, _) = self.step("change", name, Some(secret.number));
        let expected = secret.version_index;
        let version = v1::NewVersion { reference, value, expected, ..Default::default() };
        self.request.0.versions.push(version);
    }

    fn create(&mut self, name: &str, value: Vec<u8>) {
        let labels = self.labels.clone();
        let (name, batch) = self.step("add", name, None);
        let spec = Some(v1::SecretSpec { name, labels, ..Default::default() });
        batch.created.push(v1::NewValue { spec, value, ..Default::default() });
    }

    pub(super) fn remove(&mut self, name: &str, current: u32, version_index: u64) {
        let (name, batch) = self.step(REMOVE, name, Some(current));
        batch.removed.insert(name, version_index);
    }

    pub(super) fn restore(&mut self, name: &str, number: u32, current: Option<u32>) {
        let (name, batch) = self.step("restore", name, current);
        batch.restored.insert(name, number);
    }

    pub(super) fn transfer(&mut self, transfer: Transfer, folder: &str, name: &str) {
        self.moved_from = (transfer == Transfer::Move).then(|| folder.to_owned());
        self.transfer_to(transfer, format!("{folder}{name}"), name);
    }

    pub(super) fn transfer_to(&mut self, transfer: Transfer, source: String, name: &str) {
        let is_move = transfer == Transfer::Move;
        let (target, batch) = self.step(if is_move { "move" } else { "copy" }, name, None);
        let pairs = if is_move { &mut batch.moved } else { &mut batch.copied };
        pairs.push(v1::TransferRequest { source, target });
    }

    /// No template may block an undo. The managers know that for a batch that restores versions, in
    /// which `force` only allows exposed ones.
    pub(super) fn mark_as_undo(&mut self, force: bool) {
        let request = &mut self.request.0;
        request.force =
            force || request.batch.as_ref().is_none_or(|batch| batch.restored.is_empty());
    }

    pub(crate) async fn send(
        &self,
        client: &Client,
        is_dry_run: bool,
    ) -> Result<v1::FolderNotices, Failure> {
        let mut request = Wiped(self.request.0.clone());
        request.0.batch.get_or_insert_default().dry_run = is_dry_run;
        Ok(client.change_secrets(request).await?)
    }

    /// Shows which names would change, and who would get them.
    pub(super) async fn preview(&self, client: &Client) -> Result<(), Failure> {
        for (name, (verb, _)) in &self.steps {
            out::progress(format_args!("{verb:<8}{name}"))?;
        }
        print_notices(&self.send(client, true).await?);
        Ok(())
    }

    pub(super) async fn apply(
        &self,
        client: &Client,
        wait: Option<ChangeWaitArgs>,
    ) -> Result<(), Failure> {
        let notices = self.send(client, false).await?;
        out::line(self.undo_text())?;
        match wait {
            Some(wait) => self.wait(client, &notices, wait).await,
            None => Ok(()),
        }
    }

    /// Waits for the volumes that follow the folder, and then for any other holders.
    pub(crate) async fn wait(
        &self,
        client: &Client,
        notices: &v1::FolderNotices,
        args: ChangeWaitArgs,
    ) -> Result<(), Failure> {
        let Some(goal) = args.wait else { return Ok(()) };
        signals::explain_interrupt("coffer volume ps".to_owned());

        let deadline = Instant::now() + Duration::from_nanos(args.timeout);
        for id in &notices.volumes {
            volume::wait_for_holders(client, id, goal, deadline).await?;
        }
        for (name, _) in self.steps.iter().filter(|(_, (verb, _))| *verb != REMOVE) {
            let name = format!("{}{name}", self.prefix);
            let verdict = client.inspect_secret(Class::Secret, &name).await?.verdict;
            if !verdict::satisfies(&verdict.unwrap_or_default(), goal) {
                let goal = Goal { canary: false, holders: Some(goal) };
                wait::until(client, Class::Secret, &[(&name, 0)], goal, deadline - Instant::now())
                    .await?;
            }
        }
        Ok(())
    }

    pub(crate) fn undo_text(&self) -> String {
        let prefix = quoted(&self.prefix);
        let command = if let Some(source) = &self.moved_from {
            format!("mv {prefix} {}", quoted(source))
        } else {
            let targets = self.steps.iter().map(|(name, (_, previous))| match previous {
                Some(number) => quoted(format!("{name}@{number}")),
                None => quoted(format!("{name}@{ABSENT}")),
            });
            let separator =
                if self.steps.keys().any(|name| name.starts_with('-')) { " --" } else { "" };
            let targets = targets.collect::<Vec<_>>().join(" ");
            format!("rollback --prefix={prefix}{separator} {targets}")
        };
        format!("Saved as one change. To undo it:\n  coffer secret {command}")
    }
}
