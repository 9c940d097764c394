//! Clients that run inside a manager's process. Their calls are recorded even if the manager dies
//! mid-call.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coffer_core::keys::seal::Plaintext;
use coffer_core::labels::Labels;
use coffer_core::name::SecretName;
use coffer_core::secret::expiry::ExpiryChange;
use coffer_core::secret::{Class, VersionLimit};
use coffer_core::state::command::outcome_cache::RequestId;
use coffer_manager::{CallError, Manager, NewSecret, NextVersion, Readers, RequestContext};
use tokio::time::{sleep, timeout};

use crate::history::{Call, CallKind, CallResult};
use crate::stage::{lock, one_in, random_below, stage};

/// The number of configs that clients read and write.
pub const KEYS: usize = 3;
/// How long a client waits for a response.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest pause between a client's calls, in milliseconds.
const PAUSE_MS: u64 = 200;

fn name(key: usize) -> String {
    format!("register-{key}")
}

pub fn new_secret(name: &str) -> NewSecret {
    NewSecret {
        name: SecretName::parse(name).expect("the name is valid"),
        labels: Labels::default(),
        limit: VersionLimit::parse(100).expect("the limit is valid"),
        is_template: false,
        value: Plaintext::new(b"0".to_vec()),
        is_object: false,
        expiry: ExpiryChange::default(),
    }
}

/// Sends the same create request twice, and checks that the retry gets the original response. The
/// clients' regular writes are a poor test of this, because their version numbers hide most
/// duplicates.
pub async fn create_twice(manager: &Manager) {
    let context = RequestContext { request: Some(RequestId([1; 16])), ..RequestContext::default() };
    let create =
        || manager.create_secrets(context.clone(), Class::Config, vec![new_secret("twice")]);
    if let (Ok(_), Err(CallError::Refused(refusal))) = (create().await, create().await) {
        stage().record_violation(format!("a repeated request was applied again: {refusal}"));
    }
}

/// Creates the registers, which are the configs that clients read and write. Each starts with the
/// value zero, which no client writes.
pub async fn create(manager: &Manager) -> Result<(), String> {
    for key in 0..KEYS {
        let draft = new_secret(&name(key));
        let start = stage().next_timestamp();
        let created =
            manager.create_secrets(RequestContext::default(), Class::Config, vec![draft]).await;
        let created = created.map_err(|error| format!("cannot create a register: {error}"))?;
        let result = Some(CallResult { version: 1, index: created.index });
        let end = stage().next_timestamp();
        let kind = CallKind::Write { value: 0, result };
        lock(&stage().calls).push(Call { client: 0, manager: 0, key, start, end, kind });
    }
    Ok(())
}

/// Writes and reads random configs whenever this node is a manager. Runs until the node's process
/// dies.
pub async fn run_client(node: usize) {
    loop {
        sleep(Duration::from_millis(random_below(PAUSE_MS))).await;
        if !stage().has_clients.load(Ordering::Relaxed) {
            continue;
        }
        let Some(client) = Client::for_node(node) else { continue };
        if one_in(3) {
            client.write(random_key()).await;
        } else {
            client.read(random_key()).await;
        }
    }
}

/// Performs one client write through this node, if it is a manager.
pub async fn write_once(node: usize) {
    if let Some(client) = Client::for_node(node) {
        client.write(random_key()).await;
    }
}

fn random_key() -> usize {
    usize::try_from(random_below(KEYS as u64)).expect("the key fits in usize")
}

struct Client {
    manager: Arc<Manager>,
    node: usize,
}

impl Client {
    fn for_node(node: usize) -> Option<Self> {
        Some(Self { manager: stage().manager(node)?, node })
    }

    fn call(&self, key: usize, start: u64, kind: CallKind) -> Call {
        Call { client: self.node, manager: self.node, key, start, end: u64::MAX, kind }
    }

    /// Writes a value that no client has written before to the config `key`.
    async fn write(&self, key: usize) {
        let value = stage().values.fetch_add(1, Ordering::Relaxed);
        let index = {
            let mut calls = lock(&stage().calls);
            calls.push(self.call(
                key,
                stage().next_timestamp(),
                CallKind::Write { value, result: None },
            ));
            calls.len() - 1
        };

        let random_id = || {
            [
                coffer_determinism::next_random().to_le_bytes(),
                coffer_determinism::next_random().to_le_bytes(),
            ]
            .concat()
        };
        let request = one_in(2)
            .then(|| RequestId(random_id().try_into().expect("two u64 values are 16 bytes")));
        let result = if request.is_some() && one_in(2) {
            self.rotate_twice(key, value, request).await
        } else {
            self.rotate(key, value, request).await
        };

        let Some(result) = result else { return };
        stage().acknowledged.fetch_add(1, Ordering::Relaxed);
        stage().record_event(|| format!("client {} wrote {value}: {result:?}", self.node));

        let mut calls = lock(&stage().calls);
        calls[index].kind = CallKind::Write { value, result: Some(result) };
        calls[index].end = stage().next_timestamp();
    }

    async fn rotate(
        &self,
        key: usize,
        value: u64,
        request: Option<RequestId>,
    ) -> Option<CallResult> {
        let next = NextVersion {
            reference: name(key),
            value: Plaintext::new(value.to_string().into_bytes()),
            expected: None,
            is_object: false,
            expires: None,
        };
        let context = RequestContext { request, ..RequestContext::default() };
        let rotation =
            self.manager.rotate_secrets(context, Class::Config, vec![next], Readers::All, None);
        let response = timeout(CALL_TIMEOUT, rotation).await.ok()?.ok()?;
        Some(CallResult { version: response.numbers[0], index: response.index })
    }

    /// Sends a request twice, like a client that timed out. It must take effect only once.
    async fn rotate_twice(
        &self,
        key: usize,
        value: u64,
        request: Option<RequestId>,
    ) -> Option<CallResult> {
        let results =
            tokio::join!(self.rotate(key, value, request), self.rotate(key, value, request));
        if let (Some(first), Some(second)) = results
            && first.version != second.version
        {
            stage().record_violation(format!("one request created both {first:?} and {second:?}"));
        }
        results.0.or(results.1)
    }

    /// Reads the config `key`, and records the result in the call history.
    async fn read(&self, key: usize) {
        let start = stage().next_timestamp();
        let Ok(Ok(view)) = timeout(CALL_TIMEOUT, self.manager.read()).await else { return };
        let Ok(config) = view.state.configs().find(&name(key)) else {
            return stage().record_violation(format!("register {key} is gone"));
        };

        let version = config.current_version().expect("a register has a current version");
        let plaintext = match self.manager.open_version(Class::Config, config.id, version) {
            Ok(plaintext) => plaintext,
            // The data key for this version's epoch has not arrived yet.
            Err(error) => {
                return stage().record_event(|| format!("client {}: {error}", self.node));
            }
        };

        let text = std::str::from_utf8(plaintext.expose()).expect("the value is UTF-8");
        let value = text.parse().expect("the value is a number");
        let result = CallResult { version: version.number, index: view.applied_index() };
        stage().record_event(|| format!("client {} read {value}: {result:?}", self.node));

        let kind = CallKind::Read { value, result };
        let call = Call { end: stage().next_timestamp(), ..self.call(key, start, kind) };
        lock(&stage().calls).push(call);
    }
}
