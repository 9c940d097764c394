//! Tests of the webhook's queue, messages and schedule of deliveries.

use serde_json::{Value, json};

use super::*;
use crate::health::{HealthFacts, ManagerFacts, Topic, Warning, local_warnings};
use crate::id::ClusterId;
use crate::state::tests::sealed;

const KEY: &str = "whsec_AAECAwQFBgcICQoLDA0ODxAREhMUFRYX";
const NOTHING: [&str; 0] = [];

static_assertions::assert_not_impl_any!(Endpoint: std::fmt::Debug, Clone, PartialEq);

fn cluster() -> ClusterId {
    ClusterId::from_entropy(Default::default())
}

fn event(secret: &str) -> QueuedEvent {
    let message = Message::rotation_failed(cluster(), Timestamp::default(), secret, "it failed");
    QueuedEvent { source: secret.to_owned(), message }
}

/// A manager with a receiver and a clock. The receiver fails on the word "blocked".
struct Sender {
    webhook: Webhook,
    outbox: Outbox,
    facts: HealthFacts,
    term: Option<u64>,
    response: Attempt,
    can_write: bool,
    last: Value,
}

impl Sender {
    fn new() -> Self {
        Self {
            webhook: Webhook::new(sealed(), 1, Vec::new()),
            outbox: Outbox::default(),
            facts: HealthFacts {
                has_leader: true,
                hostname: "a".into(),
                root_expiry_secs: u64::MAX,
                founded_secs: u64::MAX,
                memory_budget: 1_000,
                ..HealthFacts::default()
            },
            term: Some(1),
            response: Attempt::Delivered,
            can_write: true,
            last: Value::Null,
        }
    }

    /// Advances the clock, and returns the type of each attempted message.
    fn run(&mut self, secs: u64) -> Vec<String> {
        (0..secs).filter_map(|_| self.step()).collect()
    }

    fn step(&mut self) -> Option<String> {
        self.facts.now_secs += 1;
        let secs = self.facts.now_secs;
        if self.outbox.needs_check(self.facts.has_leader && self.term.is_none(), secs) {
            self.outbox.observe(cluster(), &self.webhook, &self.facts, self.term, secs);
        }
        let message = self.outbox.next_message(&self.webhook, secs)?;
        let blocked = message.body().contains("blocked").then(|| Attempt::Failed("403".into()));
        self.outbox.record_attempt(
            &message,
            blocked.unwrap_or_else(|| self.response.clone()),
            secs,
        );
        if let Some(progress) = self.outbox.progress(&self.webhook).filter(|_| self.can_write) {
            self.webhook.record(progress, Timestamp::default());
            self.outbox.mark_progress_applied();
        }
        self.last = serde_json::from_str(message.body()).unwrap();
        self.last["type"].as_str().map(str::to_owned)
    }
}

#[test]
fn changing_numbers_and_brief_gaps_are_not_reported() {
    let mut sender = Sender::new();
    for (used, secs, expected) in [
        (900, 3, &[][..]),
        (0, 20, &[]),
        (900, 8, &["warning.began"]),
        (950, 20, &[]),
        (0, 6, &[]),
        (960, 20, &[]),
        (0, 20, &["warning.ended"]),
    ] {
        sender.facts.memory_used = used;
        assert_eq!(sender.run(secs), expected, "{used} for {secs} s");
    }
}

#[test]
fn flapping_warning_is_rate_limited_and_finally_resolved() {
    let mut sender = Sender::new();
    let mut sent = 0;
    for round in 0..40 {
        sender.facts.is_rotating = round % 2 == 0;
        sent += sender.run(15).len();
    }
    assert!((6..=16).contains(&sent), "{sent}");
    sender.run(70);
    assert_eq!(sender.last["type"], "warning.ended");
}

#[test]
fn added_name_is_reported_despite_a_flood() {
    let mut sender = Sender::new();
    sender.facts.services.crashing = vec!["blog-1".into()];
    assert_eq!(sender.run(10), ["warning.began"]);
    sender.facts.services.crashing.extend((2..200).map(|number| format!("blog-{number}")));
    sender.facts.services.crashing.push("shop".into());
    assert_eq!(sender.run(10), ["warning.changed"]);
    assert!(sender.last["text"].as_str().unwrap().contains(" shop"), "{}", sender.last);
    sender.facts.services.crashing.pop();
    assert_eq!(sender.run(20), ["warning.changed"]);
    assert_eq!(sender.last["data"]["removed"], json!(["shop"]));
}

#[test]
fn new_leader_repeats_nothing_and_reports_missed_ends() {
    let mut sender = Sender::new();
    sender.facts.services.crashing = vec!["web".into()];
    assert_eq!(sender.run(10), ["warning.began"]);
    sender.term = Some(2);
    assert_eq!(sender.run(60), NOTHING);
    sender.term = Some(3);
    sender.facts.services.crashing.clear();
    assert_eq!(sender.run(20), NOTHING);
    assert_eq!(sender.run(20), ["warning.ended"]);
}

#[test]
fn unresponsive_managers_warning_stays_active() {
    let mut sender = Sender::new();
    let text = String::new();
    let hint = String::new();
    let topic = Topic::for_manager("disk-full", "b");
    sender.facts.peer_warnings = vec![Warning { text, hint, is_urgent: true, topic }];
    assert_eq!(sender.run(10), ["warning.began"]);
    sender.facts.peer_warnings.clear();
    sender.facts.managers = vec![ManagerFacts {
        hostname: "b".into(),
        has_missed_call: true,
        certificate_expiry_secs: u64::MAX,
        ..ManagerFacts::default()
    }];
    assert_eq!(sender.run(60), NOTHING);
    sender.facts.managers[0].has_missed_call = false;
    assert_eq!(sender.run(20), ["warning.ended"]);
}

#[test]
fn follower_reports_only_the_missing_leader() {
    let mut sender = Sender { term: None, ..Sender::new() };
    (sender.facts.has_leader, sender.facts.is_rotating) = (false, true);
    sender.webhook.queue.push(event("db"));
    assert_eq!(sender.run(20), ["warning.began"]);
    sender.facts.has_leader = true;
    assert_eq!(sender.run(20), ["warning.ended"]);
    assert_eq!(sender.last["data"]["warning"], "no-leader/a");
}

#[test]
fn messages_are_sent_once_while_writes_fail() {
    let mut sender = Sender { can_write: false, ..Sender::new() };
    sender.facts.disk_reserve = 1;
    sender.webhook.queue.push(event("db"));
    assert_eq!(sender.run(60), ["rotation.failed", "warning.began"]);
}

#[test]
fn outage_backs_off_and_loses_nothing() {
    let mut sender = Sender { response: Attempt::Failed("down".into()), ..Sender::new() };
    sender.webhook.queue.push(event("db"));
    sender.facts.is_rotating = true;
    assert_eq!(sender.run(64).len(), 7);
    sender.facts.is_rotating = false;
    assert_eq!(sender.run(120).len(), 2);
    assert_eq!(sender.webhook.status.failure.as_deref(), Some("down"));
    sender.response = Attempt::Delivered;
    assert_eq!(sender.run(70), ["warning.began", "rotation.failed", "warning.ended"]);
    assert_eq!(sender.webhook.status, DeliveryStatus { delivered: 3, ..Default::default() });
}

#[test]
fn failing_messages_are_overtaken_and_then_dropped() {
    let mut sender = Sender::new();
    sender.facts.services.crashing = vec!["blocked".into()];
    sender.webhook.queue.push(event("blocked"));
    sender.run(600);
    sender.facts.is_rotating = true;
    for (delivered, name) in [(1, "db"), (2, "web")] {
        sender.run(300);
        assert_eq!(
            (sender.webhook.status.delivered, sender.webhook.status.dropped),
            (delivered, 0)
        );
        sender.webhook.queue.push(event(name));
    }
    sender.run(300);
    assert_eq!((sender.webhook.status.delivered, sender.webhook.status.dropped), (3, 2));
    assert_eq!(sender.run(300), NOTHING);
}

#[test]
fn identical_warnings_are_tracked_for_each_manager() {
    for memory_used in [900, 1_000] {
        let mut sender = Sender::new();
        for name in ["b", "c"] {
            let hostname = name.into();
            let forged = Some("node".into());
            let facts = HealthFacts { hostname, memory_used, forged, ..Sender::new().facts };
            sender.facts.peer_warnings.extend(local_warnings(&facts));
        }
        assert_eq!(sender.run(10), ["warning.began"; 4]);
        assert_eq!(sender.webhook.reported.keys().filter(|id| id.ends_with("/c")).count(), 2);
    }
}

#[test]
fn prefixes_take_turns() {
    let mut sender = Sender::new();
    sender.webhook.queue.extend((0..200).map(|number| event(&format!("shed-{number}"))));
    sender.webhook.queue.push(event("shop"));
    sender.run(2);
    assert_eq!(sender.last["data"]["secret"], "shop");
}

#[test]
fn repeated_failures_of_a_secret_are_merged_and_rate_limited() {
    let mut sender = Sender::new();
    for _ in 0..100 {
        sender.webhook.supersede(event("db"), Timestamp::default());
        sender.run(1);
    }
    assert_eq!((sender.webhook.status.delivered, sender.webhook.queue.len()), (7, 1));
}

#[test]
fn long_listing_delays_only_itself() {
    let mut sender = Sender::new();
    sender.facts.services.crashing = (0..60_000).map(|number| format!("s{number}")).collect();
    sender.facts.memory_used = 900;
    assert_eq!(sender.run(12), ["warning.began"]);
    assert_eq!(sender.last["data"]["warning"], "memory-low/a");
    assert_eq!(sender.run(12), ["warning.began"]);
    sender.facts.services.crashing.clear();
    assert_eq!(sender.run(6), NOTHING);
    assert_eq!(sender.run(6), ["warning.ended"]);
}

#[test]
fn full_queue_drops_only_the_busiest_prefix() {
    let mut webhook = Webhook::new(sealed(), 1, Vec::new());
    for number in 0..300 {
        let name = if number % 30 == 0 { "shop-db".into() } else { format!("shed-{number}") };
        webhook.enqueue(event(&name), Timestamp::default());
    }
    assert_eq!((webhook.queue.len(), webhook.status.dropped), (QUEUE_EVENTS_MAX, 44));
    assert_eq!(webhook.queue.iter().filter(|event| event.source == "shop-db").count(), 10);
}

#[test]
fn progress_for_a_replaced_endpoint_is_ignored() {
    let mut webhook = Webhook::new(sealed(), 2, vec![event("db")]);
    let finished = [event("db").message.id().to_owned()].into();
    webhook.record(Progress { version: 1, finished, ..Progress::default() }, Timestamp::default());
    assert_eq!(webhook.queue, [event("db")]);
}

#[test]
fn text_cannot_mention_people_or_disguise_links() {
    let reason = "<!here> & @all\n[a](b) db@standby";
    let message = Message::rotation_failed(cluster(), Timestamp::default(), "db", reason);
    assert!(message.body().contains("&lt;!here&gt; &amp; @\u{200b}all [a] (b) db@standby"));
}

#[test]
fn unsafe_endpoints_are_rejected() {
    for (url, key, ca, expected) in [
        ("https://chat.example/a?b", KEY, "one\ntwo", None),
        ("http://[::1]:80/a", KEY, "", None),
        ("http://10.0.0.1:80/", KEY, "", Some(EndpointError::Unencrypted)),
        ("http://127.0.0.1/", KEY, "", Some(EndpointError::Unencrypted)),
        ("http://127.0.0.1:80/", KEY, "pem", Some(EndpointError::Ca)),
        ("https://chat.example/", "whsec_AAAA", "", Some(EndpointError::Key)),
    ] {
        let stored = Endpoint::parse(url, key, ca).map(|endpoint| endpoint.to_plaintext());
        let opened = stored.map(|value| Endpoint::from_plaintext(&value).unwrap().to_plaintext());
        let text = format!("{url}\n{key}\n{ca}").into_bytes();
        assert_eq!(
            opened.map(|plaintext| plaintext.expose().to_vec()),
            expected.map_or(Ok(text), Err),
            "{url}"
        );
    }
}
