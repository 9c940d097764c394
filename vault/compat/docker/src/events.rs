//! The `/events` endpoint, which streams events from the swarm and the local engine as JSON values.

use std::collections::BTreeMap;
use std::error::Error;

use coffer_core::state::filter::KeyValueFilters;
use coffer_proto::v1;
use futures_util::stream::{self, BoxStream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::{Request, StatusCode};
use serde_json::{Value, json};
use tokio_stream::StreamExt as _;

use crate::calls::{self, rpc};
use crate::http_error::HttpError;
use crate::query::Query;
use crate::response::{HttpResult, build_response};
use crate::{Backend, time};

/// The object types that the swarm emits events for. Each type is also the name of a filter.
const KINDS: &[&str] = &["secret", "config", "node", "service"];
/// The object types that the engine emits events for.
const ENGINE_KINDS: &[&str] = &["container", "image", "volume", "network", "plugin", "daemon"];
/// The maximum size of an engine event, including all of its container's labels.
const LINE_BYTES_MAX: usize = 1 << 20;

/// A stream of chunks, each made up of complete lines.
type Lines = BoxStream<'static, Result<Vec<u8>, Box<dyn Error + Send + Sync>>>;

/// Streams events from the swarm, the engine or both, depending on the filters. If both sources are
/// requested and one is unavailable, streams events from the other.
pub(crate) async fn follow(
    backend: &Backend,
    query: &Query,
    request: Request<Incoming>,
) -> HttpResult {
    let filter_names = [&["type", "event", "scope", "label"], KINDS, ENGINE_KINDS].concat();
    let filters = query.parse_filters(&filter_names)?;
    let lines = if !can_match(&filters, "local", ENGINE_KINDS, KINDS) {
        swarm_events(backend, query, filters).await?
    } else if !can_match(&filters, "swarm", KINDS, ENGINE_KINDS) {
        engine_events(backend, request).await?
    } else {
        match (swarm_events(backend, query, filters).await, engine_events(backend, request).await) {
            (Ok(swarm), Ok(engine)) if query.text("until").is_empty() => {
                merge_until_either_ends(swarm, engine)
            }
            (Ok(swarm), Ok(engine)) => Box::pin(swarm.merge(engine)),
            (Ok(lines), Err(_)) | (Err(_), Ok(lines)) => lines,
            (Err(error), Err(_)) => return Err(error),
        }
    };
    let frames = lines.map(|lines| lines.map(|lines| Frame::data(Bytes::from(lines))));
    Ok(build_response(StatusCode::OK, "application/json", StreamBody::new(frames).boxed_unsync()))
}

/// Returns whether the filters can match an event with this scope and one of these types.
fn can_match(filters: &KeyValueFilters, scope: &str, kinds: &[&str], other_kinds: &[&str]) -> bool {
    filters.matches("scope", |requested| requested == scope)
        && filters.matches("type", |kind| kinds.contains(&kind))
        && other_kinds.iter().all(|kind| filters.matches(kind, |_| false))
}

/// Merges two streams into one that ends as soon as either input ends. A client reconnects when its
/// stream ends, but would not notice if only one source stopped.
fn merge_until_either_ends(first: Lines, second: Lines) -> Lines {
    let with_end = |lines: Lines| lines.map(Some).chain(stream::iter([None]));
    Box::pin(with_end(first).merge(with_end(second)).map_while(|lines| lines))
}

async fn engine_events(backend: &Backend, request: Request<Incoming>) -> Result<Lines, HttpError> {
    let engine = backend.engine.as_ref().ok_or_else(HttpError::no_engine)?;
    let (head, body) = engine.forward(request).await?.into_parts();
    if head.status != StatusCode::OK {
        let text = "the Docker Engine on this machine rejected the request for events: check the API version";
        return Err(HttpError::new(head.status, text));
    }
    let mut buffer = Vec::new();
    Ok(Box::pin(body.into_data_stream().map(move |chunk| {
        buffer.extend_from_slice(&chunk?);
        let lines = drain_local_events(&mut buffer);
        if buffer.len() > LINE_BYTES_MAX {
            return Err("an event from the Docker Engine is too large".into());
        }
        Ok(lines)
    })))
}

/// Drains all complete lines from the buffer. Skips the engine's swarm events, which belong to a
/// different swarm.
fn drain_local_events(buffer: &mut Vec<u8>) -> Vec<u8> {
    let end = buffer.iter().rposition(|byte| *byte == b'\n').map_or(0, |position| position + 1);
    let lines: Vec<u8> = buffer.drain(..end).collect();
    let is_local = |line: &&[u8]| {
        serde_json::from_slice::<Value>(line).is_ok_and(|event| event["scope"] != "swarm")
    };
    lines.split_inclusive(|byte| *byte == b'\n').filter(is_local).flatten().copied().collect()
}

async fn swarm_events(
    backend: &Backend,
    query: &Query,
    filters: KeyValueFilters,
) -> Result<Lines, HttpError> {
    let since = time::parse(query.text("since"))?;
    let until = time::parse(query.text("until"))?;
    // With `since`, replay the past events that are still retained.
    let after = since.map(|_| 0);
    let request = v1::WatchEventsRequest { after, only_past: false, until };
    let events = rpc(calls::events(&backend.calls).watch(request)).await?;

    let is_match = move |event: &v1::Event| {
        since.is_none_or(|since| event.at >= since)
            && until.is_none_or(|until| event.at <= until)
            && matches_filters(&filters, event)
    };
    let lines = events.filter_map(move |event| match event {
        Ok(event) if is_match(&event) => Some(Ok(format_event(&event).into_bytes())),
        Ok(_) => None,
        Err(status) => Some(Err(Box::<dyn Error + Send + Sync>::from(status))),
    });
    Ok(Box::pin(lines))
}

fn matches_filters(filters: &KeyValueFilters, event: &v1::Event) -> bool {
    let kind = event.kind().word();
    if !KINDS.contains(&kind) || !can_match(filters, "swarm", &[kind], ENGINE_KINDS) {
        return false;
    }

    // A filter that is named after one type of object excludes all the other types.
    let is_object = |reference: &str| reference == event.id || reference == event.name;
    KINDS.iter().all(|&name| filters.matches(name, |value| name == kind && is_object(value)))
        && filters.matches("event", |action| action == event.action().word())
        && filters.matches_labels("label", &attributes(event))
}

fn attributes(event: &v1::Event) -> BTreeMap<String, String> {
    let name = ("name".to_owned(), event.name.clone());
    event.changes.clone().into_iter().chain([name]).collect()
}

fn format_event(event: &v1::Event) -> String {
    let object = json!({
        "Type": event.kind().word(),
        "Action": event.action().word(),
        "Actor": { "ID": event.id, "Attributes": attributes(event) },
        "scope": "swarm",
        "time": event.at / 1_000_000_000,
        "timeNano": event.at,
    });
    format!("{object}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_select_the_event_sources() {
        for (key, value, expected) in [
            ("label", "a=b", (true, true)),
            ("type", "secret", (true, false)),
            ("service", "web", (true, false)),
            ("scope", "swarm", (true, false)),
            ("type", "container", (false, true)),
            ("container", "web", (false, true)),
            ("scope", "local", (false, true)),
        ] {
            let filters =
                KeyValueFilters::new(vec![(key.to_owned(), value.to_owned())], &[key]).unwrap();
            let swarm = can_match(&filters, "swarm", KINDS, ENGINE_KINDS);
            let engine = can_match(&filters, "local", ENGINE_KINDS, KINDS);
            assert_eq!((swarm, engine), expected, "{key}={value}");
        }
    }

    #[test]
    fn only_complete_local_engine_events_are_forwarded() {
        let mut buffer = b"{\"scope\":\"local\"}\n{\"scope\":\"swarm\"}\n{\"sco".to_vec();
        assert_eq!(drain_local_events(&mut buffer), b"{\"scope\":\"local\"}\n");
        assert_eq!(buffer, b"{\"sco");
    }
}
