//! Clients that write and read a few configs through any manager, and record each request and
//! response.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use coffer_tests::disk::random::SeededRng;
use coffer_tests::messages::{
    CreateSecretsRequest, CreateSecretsResponse, InspectSecretRequest, InspectSecretResponse,
    NewValue, NewVersion, RotateSecretsRequest, RotateSecretsResponse, SecretSpec,
};
use coffer_tests::wait::StopOnDrop;
use coffer_tests::{Node, Wire};
use prost::Message;

use super::history::{Call, CallKind, CallResult};

/// The number of configs that clients read and write.
pub const KEYS: usize = 6;
const CLIENTS: usize = 6;
/// How long a client waits for a response.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between a client's calls. It keeps histories short enough for the linearizability
/// search.
const PAUSE: Duration = Duration::from_millis(15);
/// How long the first write may take after all faults are healed.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the clients until the `action` closure returns. Returns the history of their calls, and a
/// message for each progress check that failed afterward.
pub fn run_during(nodes: &[Node], action: impl FnOnce()) -> (Vec<Call>, Vec<String>) {
    let setup_client = Client::new(nodes, 0, Instant::now());
    let is_over = AtomicBool::new(false);
    let next_value = AtomicU64::new(1);
    let start = setup_client.start;
    let calls = Mutex::new((0..KEYS).map(|key| setup_client.create(key)).collect::<Vec<_>>());

    thread::scope(|scope| {
        for number in 0..CLIENTS {
            let is_over = &is_over;
            let next_value = &next_value;
            let calls = &calls;
            scope.spawn(move || {
                let client_calls = Client::new(nodes, number, start).run(is_over, next_value);
                calls.lock().expect("no client panics").extend(client_calls);
            });
        }
        let _stop_guard = StopOnDrop(&is_over);
        action();
    });

    let mut calls = calls.into_inner().expect("no client panics");
    let mut stuck = Vec::new();
    let final_client = Client::new(nodes, CLIENTS, start);
    for key in 0..KEYS {
        match final_client.write_until_acknowledged(key, key % nodes.len(), &next_value) {
            Some(attempts) => calls.extend(attempts),
            None => {
                stuck.push(format!("key {key}: no progress in {PROGRESS_TIMEOUT:?} without faults"))
            }
        }
        for manager in 0..nodes.len() {
            match final_client.retry(|| final_client.read(key, manager)) {
                Some(call) => calls.push(call),
                None => stuck.push(format!(
                    "manager {manager} serves no reads after the faults were healed"
                )),
            }
        }
    }

    stuck.extend((0..KEYS).filter_map(|key| final_client.find_disagreement(key)));
    (calls, stuck)
}

struct Client {
    number: usize,
    wires: Vec<Wire>,
    start: Instant,
}

fn name(key: usize) -> String {
    format!("register-{key}")
}

fn micros(start: Instant) -> u64 {
    u64::try_from(start.elapsed().as_micros()).expect("the elapsed time fits in u64")
}

impl Client {
    fn new(nodes: &[Node], number: usize, start: Instant) -> Self {
        Self { number, wires: nodes.iter().map(Wire::lazy).collect(), start }
    }

    /// Creates the config `key` with the initial value zero, which no client writes.
    fn create(&self, key: usize) -> Call {
        let spec = Some(SecretSpec { name: name(key) });
        let value = NewValue { spec, value: b"0".to_vec(), version_limit: 100 };
        let request = CreateSecretsRequest { values: vec![value], request_id: Vec::new() };
        let path = "/coffer.v1.Configs/Create";
        let start = micros(self.start);
        let response = self.wires[0].call_within(PROGRESS_TIMEOUT, path, request.encode_to_vec());
        let response =
            response.expect("the manager responds in time").expect("the config is created");
        let response = CreateSecretsResponse::decode(&response[..]).expect("the response decodes");
        let result = Some(CallResult { version: 1, index: response.index });
        let kind = CallKind::Write { value: 0, result };
        let end = micros(self.start);
        Call { client: self.number, manager: 0, key, start, end, kind }
    }

    fn run(self, is_over: &AtomicBool, next_value: &AtomicU64) -> Vec<Call> {
        let mut rng = SeededRng::new(0x1234_5678 + self.number as u64 * 77);
        let mut calls = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            let key = rng.below(KEYS);
            let manager = rng.below(self.wires.len());
            if rng.below(3) == 0 {
                let value = next_value.fetch_add(1, Ordering::Relaxed);
                calls.push(self.write(key, manager, value, rng.bytes(), rng.next_bool()));
            } else {
                calls.extend(self.read(key, manager));
            }
            thread::sleep(PAUSE);
        }
        calls
    }

    /// Writes a value. If that fails and `is_sent_again` is set, sends the same request to the next
    /// manager.
    fn write(
        &self,
        key: usize,
        manager: usize,
        value: u64,
        request_id: [u8; 16],
        is_sent_again: bool,
    ) -> Call {
        let text = value.to_string().into_bytes();
        let version = NewVersion { reference: name(key), value: text, expected: 0 };
        let request = RotateSecretsRequest {
            versions: vec![version],
            keep_pending: false,
            label: String::new(),
            request_id: request_id.to_vec(),
        };

        let start = micros(self.start);
        let send = |manager: usize| {
            let path = "/coffer.v1.Configs/Rotate";
            let bytes = request.encode_to_vec();
            let response = self.wires[manager].call_within(CALL_TIMEOUT, path, bytes)?.ok()?;
            let response = RotateSecretsResponse::decode(&response[..]).ok()?;
            Some(CallResult { version: *response.numbers.first()?, index: response.index })
        };
        let resend = || if is_sent_again { send((manager + 1) % self.wires.len()) } else { None };
        let result = send(manager).or_else(resend);

        let end = if result.is_some() { micros(self.start) } else { u64::MAX };
        let kind = CallKind::Write { value, result };
        Call { client: self.number, manager, key, start, end, kind }
    }

    fn read(&self, key: usize, manager: usize) -> Option<Call> {
        let request = InspectSecretRequest { reference: name(key) };
        let path = "/coffer.v1.Configs/Inspect";
        let bytes = request.encode_to_vec();
        let start = micros(self.start);
        let response = self.wires[manager].call_within(CALL_TIMEOUT, path, bytes)?.ok()?;
        let end = micros(self.start);
        let response = InspectSecretResponse::decode(&response[..]).ok()?;
        let config = response.value?;
        let value = std::str::from_utf8(&config.data).ok()?.parse().ok()?;
        let result = CallResult { version: config.current, index: response.index };
        let kind = CallKind::Read { value, result };
        Some(Call { client: self.number, manager, key, start, end, kind })
    }

    /// Reports any disagreement between the managers about a key, once writes have stopped.
    fn find_disagreement(&self, key: usize) -> Option<String> {
        let request = InspectSecretRequest { reference: name(key) };
        let path = "/coffer.v1.Configs/Inspect";
        let configs = self.wires.iter().map(|wire| {
            self.retry(|| {
                let response =
                    wire.call_within(CALL_TIMEOUT, path, request.encode_to_vec())?.ok()?;
                InspectSecretResponse::decode(&response[..]).ok()?.value
            })
        });
        let configs: Vec<_> = configs.collect();
        let is_same = configs.iter().all(|config| *config == configs[0]);
        (!is_same).then(|| format!("managers disagree about key {key}: {configs:?}"))
    }

    /// Writes until one attempt is acknowledged. Returns all attempts, including the unanswered
    /// ones.
    fn write_until_acknowledged(
        &self,
        key: usize,
        manager: usize,
        next_value: &AtomicU64,
    ) -> Option<Vec<Call>> {
        let mut calls = Vec::new();
        self.retry(|| {
            let value = next_value.fetch_add(1, Ordering::Relaxed);
            let id = coffer_tests::scratch::random_number().to_le_bytes().repeat(2);
            let id = id.try_into().expect("two u64 values are 16 bytes");
            calls.push(self.write(key, manager, value, id, false));
            calls.last().and_then(Call::result)
        })?;
        Some(calls)
    }

    fn retry<T>(&self, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
        let start = Instant::now();
        while start.elapsed() < PROGRESS_TIMEOUT {
            let result = attempt();
            if result.is_some() {
                return result;
            }
            thread::sleep(PAUSE);
        }
        None
    }
}
