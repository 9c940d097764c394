//! `coffer events`: prints one line per change in the cluster, optionally starting from a past log
//! index or time.

use coffer_proto::v1::Event;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::args::{EventsArgs, Since};
use crate::client::{CallError, Client, Labels, RejectionKind};
use crate::exit::Failure;
use crate::host::Host;
use crate::limits::EVENTS_IDLE_TIMEOUT;
use crate::lines::LineFormat;
use crate::{clock, human, out};

const KINDS: &[&str] = &["secret", "config", "service", "volume", "node", "swarm", "token"];
const ACTIONS: &[&str] = &["create", "update", "remove"];

/// An error from `coffer events`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EventsError {
    #[error("invalid filter '{0}'; use type= or event=")]
    UnknownFilter(String),
    #[error("invalid filter '{key}={value}'; use {}", .allowed.join(", "))]
    UnknownValue { key: String, value: String, allowed: &'static [&'static str] },
    #[error(
        "{refusal}\nSome events after that index are no longer retained.\nList the current objects again, then run 'coffer events' for new events, or 'coffer events --since 0' for all retained events."
    )]
    Discarded { refusal: String },
    #[error("cofferd closed the stream; resume with 'coffer events --since {0}'")]
    Ended(u64),
    #[error("cofferd closed the stream before sending any events; run 'coffer events' again")]
    EndedBeforeFirstEvent,
}

/// Prints events until the requested range ends, or indefinitely when following.
pub(crate) async fn watch(host: &Host, args: &EventsArgs) -> Result<(), Failure> {
    let filter = EventFilter::parse(&args.filters)?;
    let span = Span::of(args, clock::now_ns());
    let format = LineFormat::parse(args.format.as_deref())?;

    let client = Client::connect(host).await?;
    // With `--no-follow`, stop at the index that the log has now. There is nothing to print
    // if the range starts after it.
    let end_index = if args.no_follow { Some(client.index().await?) } else { None };
    if span.after.zip(end_index).is_some_and(|(after, end)| after >= end) {
        return Ok(());
    }

    let response = client.events(span.after, args.no_follow, span.until).await;
    let response = response.map_err(explain_out_of_range)?;
    if let Some(text) = span.discarded_events_warning(response.forgotten_until) {
        out::error_line(text);
    }

    let mut events = response.stream;
    // Track the index to resume from if the stream closes. Index 0 means "from the oldest event",
    // so it is not a real position.
    let mut resume_after = span.after.filter(|after| *after > 0);
    loop {
        let next = if args.no_follow {
            // A stream that goes idle has no more past events.
            timeout(EVENTS_IDLE_TIMEOUT, events.next()).await.unwrap_or(Ok(None))
        } else {
            events.next().await
        };
        let Some(event) = next.map_err(explain_out_of_range)? else {
            if args.no_follow || span.is_over(clock::now_ns()) {
                return Ok(());
            }
            let error = resume_after.map_or(EventsError::EndedBeforeFirstEvent, EventsError::Ended);
            return Err(error.into());
        };

        if end_index.is_some_and(|end| event.index > end) || span.is_over(event.at) {
            return Ok(());
        }

        // If the stream closes now, the user must resume from the previous index, because several
        // events can share an index and some of them may not have arrived yet.
        resume_after = Some(event.index.saturating_sub(1));
        if span.has_begun(event.at) && filter.accepts(&event) {
            out::line(render_event(&format, &event)?)?;
        }
    }
}

/// The range of events to show. Times are in Unix nanoseconds.
#[derive(Debug, PartialEq, Eq)]
struct Span {
    /// Show the events after this log index. `None` shows only new events.
    after: Option<u64>,
    since: Option<i64>,
    until: Option<i64>,
}

impl Span {
    fn of(args: &EventsArgs, now: i64) -> Self {
        let until = args.until.map(|moment| moment.resolve(now));
        let (after, since) = match args.since {
            Some(Since::Index(index)) => (Some(index), None),
            Some(Since::Moment(moment)) => (Some(0), Some(moment.resolve(now))),
            // `--until` without `--since` starts at the oldest event.
            None => (until.map(|_| 0), None),
        };
        Self { after, since, until }
    }

    fn has_begun(&self, timestamp: i64) -> bool {
        self.since.is_none_or(|since| timestamp >= since)
    }

    fn is_over(&self, timestamp: i64) -> bool {
        self.until.is_some_and(|until| timestamp > until)
    }

    /// Returns a warning if events in this range have been discarded.
    fn discarded_events_warning(&self, forgotten_until: i64) -> Option<String> {
        let is_missing = self.since.is_some_and(|since| forgotten_until >= since);
        is_missing.then(|| {
            format!(
                "This manager has discarded events up to {}. For older history, run: coffer audit --changes",
                human::rfc3339(forgotten_until)
            )
        })
    }
}

/// Adds a hint to out-of-range errors, and passes other errors through.
fn explain_out_of_range(error: CallError) -> Failure {
    match &error {
        CallError::Refused { refusal: RejectionKind::OutOfRange, .. } => {
            EventsError::Discarded { refusal: error.to_string() }.into()
        }
        _ => error.into(),
    }
}

/// An event filter. For each filter key that was specified, an event must match at least one of the
/// key's values.
#[derive(Debug, Default, PartialEq, Eq)]
struct EventFilter {
    kinds: Vec<String>,
    actions: Vec<String>,
}

impl EventFilter {
    fn parse(filters: &[(String, String)]) -> Result<Self, EventsError> {
        let mut filter = Self::default();
        for (key, value) in filters {
            let (values, allowed) = match key.as_str() {
                "type" => (&mut filter.kinds, KINDS),
                "event" => (&mut filter.actions, ACTIONS),
                _ => return Err(EventsError::UnknownFilter(key.clone())),
            };
            if !allowed.contains(&value.as_str()) {
                let key = key.clone();
                let value = value.clone();
                return Err(EventsError::UnknownValue { key, value, allowed });
            }
            values.push(value.clone());
        }
        Ok(filter)
    }

    fn accepts(&self, event: &Event) -> bool {
        (self.kinds.is_empty() || self.kinds.contains(&event.kind().to_string()))
            && (self.actions.is_empty() || self.actions.contains(&event.action().to_string()))
    }
}

/// Formats an event. As in Docker, JSON keys and template fields differ in capitalization.
fn render_event(format: &LineFormat, event: &Event) -> Result<String, Failure> {
    let fields = match format {
        LineFormat::Json => event_to_json(event, ["scope", "time", "timeNano", "index"]),
        LineFormat::Plain | LineFormat::Filled(_) => {
            event_to_json(event, ["Scope", "Time", "TimeNano", "Index"])
        }
    };
    Ok(format.render(&fields, || format_plain(event))?)
}

/// Returns the object's name and changed fields.
fn attributes(event: &Event) -> Labels {
    let mut attributes = event.changes.clone();
    attributes.insert("name".to_owned(), event.name.clone());
    attributes.extend(event.is_by_root.then(|| ("by".to_owned(), "root".to_owned())));
    attributes
}

fn format_plain(event: &Event) -> String {
    let id = &event.id;
    let kind = event.kind();
    let action = event.action();
    let attributes: Vec<_> =
        attributes(event).iter().map(|(name, value)| format!("{name}={value}")).collect();
    let timestamp = human::rfc3339_fixed(event.at);
    let attributes = attributes.join(", ");
    out::printable(&format!("{timestamp} {kind} {action} {id} ({attributes})"))
}

fn event_to_json(event: &Event, [scope, time, nanos, index]: [&str; 4]) -> Value {
    json!({
        "Type": event.kind().word(),
        "Action": event.action().word(),
        "Actor": {"ID": event.id, "Attributes": attributes(event)},
        scope: "swarm",
        time: event.at.div_euclid(human::NS_PER_SEC),
        nanos: event.at,
        index: event.index,
    })
}

#[cfg(test)]
mod tests {
    use coffer_proto::v1::{EventAction, ObjectKind};

    use super::*;

    fn event(kind: &str, action: &str) -> Event {
        let kind = ObjectKind::from_word(kind).unwrap().into();
        let action = EventAction::from_word(action).unwrap().into();
        let [id, name] = ["i", "n"].map(str::to_owned);
        Event {
            index: 7,
            at: 1_795_206_672_500_000_000,
            kind,
            action,
            id,
            name,
            ..Event::default()
        }
    }

    #[test]
    fn span_includes_both_endpoints() {
        let hour = 3_600_000_000_000;
        let now = 1_795_206_672_000_000_000;
        let span = Span { after: Some(0), since: Some(now - hour), until: Some(now) };
        for (timestamp, has_begun, is_over) in [
            (now - hour - 1, false, false),
            (now - hour, true, false),
            (now, true, false),
            (now + 1, true, true),
        ] {
            assert_eq!(
                (span.has_begun(timestamp), span.is_over(timestamp)),
                (has_begun, is_over),
                "{timestamp}"
            );
        }
        assert_eq!(span.discarded_events_warning(now - hour - 1), None);
        let text = "This manager has discarded events up to 2026-11-20T20:31:12Z. For older history, run: coffer audit --changes";
        assert_eq!(span.discarded_events_warning(now).as_deref(), Some(text));
        let from_an_index = Span { since: None, until: None, ..span };
        assert_eq!(from_an_index.discarded_events_warning(now), None);
        assert!(from_an_index.has_begun(0) && !from_an_index.is_over(i64::MAX));
    }

    fn event_filter(filters: &[(&str, &str)]) -> Result<EventFilter, EventsError> {
        let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        EventFilter::parse(&filters.iter().map(pair).collect::<Vec<_>>())
    }

    #[test]
    fn event_renders_as_text_json_or_template() {
        for (format, expected) in [
            (None, "2026-11-20T20:31:12.500000000Z secret create i (name=n)"),
            (
                Some("json"),
                "{\"Type\":\"secret\",\"Action\":\"create\",\
                 \"Actor\":{\"ID\":\"i\",\"Attributes\":{\"name\":\"n\"}},\"scope\":\"swarm\",\
                 \"time\":1795206672,\"timeNano\":1795206672500000000,\"index\":7}",
            ),
            (Some("{{.Index}} {{.Actor.ID}} {{.TimeNano}}"), "7 i 1795206672500000000"),
        ] {
            let format = LineFormat::parse(format).unwrap();
            assert_eq!(render_event(&format, &event("secret", "create")).unwrap(), expected);
        }
    }

    #[test]
    fn filters_match_any_value_of_every_key() {
        for (filters, kind, action, expected) in [
            (&[][..], "node", "update", true),
            (&[("type", "secret")], "secret", "update", true),
            (&[("type", "secret")], "config", "update", false),
            (&[("type", "secret"), ("type", "config")], "config", "update", true),
            (&[("type", "secret"), ("event", "remove")], "secret", "update", false),
            (&[("event", "create"), ("event", "remove")], "service", "remove", true),
        ] {
            let accepted = event_filter(filters).unwrap().accepts(&event(kind, action));
            assert_eq!(accepted, expected, "{kind} {action} with {filters:?}");
        }
    }

    #[test]
    fn invalid_filters_are_rejected() {
        for (key, value, expected) in [
            ("bogus", "x", "invalid filter 'bogus'; use type= or event="),
            (
                "type",
                "image",
                "invalid filter 'type=image'; use secret, config, service, volume, node, swarm, token",
            ),
            ("event", "", "invalid filter 'event='; use create, update, remove"),
        ] {
            assert_eq!(event_filter(&[(key, value)]).unwrap_err().to_string(), expected);
        }
    }
}
