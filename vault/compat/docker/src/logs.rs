//! Task logs. Lines from stdout and stderr are multiplexed, each with a header that gives its
//! stream and length.

use std::collections::BTreeMap;
use std::error::Error;

use coffer_core::number::saturate;
use coffer_proto::v1;
use http_body_util::{BodyExt, StreamBody};
use hyper::StatusCode;
use hyper::body::{Bytes, Frame};
use tokio_stream::StreamExt as _;

use crate::calls::{self, rpc};
use crate::http_error::HttpError;
use crate::query::Query;
use crate::response::{self, HttpResult, build_response};
use crate::{Backend, nodes, services, tasks, time};

/// The first API version in which multiplexed streams have their own content type.
const MULTIPLEXED_SINCE: u32 = 42;

// Docker's numbers for the streams.
const STDOUT: u8 = 1;
const STDERR: u8 = 2;

/// The client's options for selecting and formatting log lines.
struct LogOptions {
    /// The selected streams: 1 for standard output, 2 for standard error.
    streams: Vec<u8>,
    timestamps: bool,
    details: bool,
    /// Whether to omit the headers, as clients expect for TTY output.
    is_raw: bool,
    /// If set, only this task's lines are returned.
    task: Option<String>,
    service: String,
    /// Node IDs by hostname, because log lines identify their node by hostname.
    nodes: BTreeMap<String, String>,
}

pub(crate) async fn service_logs(
    backend: &Backend,
    reference: &str,
    query: &Query,
    version: u32,
) -> HttpResult {
    let service = services::find(backend, reference).await?;
    follow(backend, service.id, service.spec.task.has_tty(), None, query, version).await
}

pub(crate) async fn task_logs(
    backend: &Backend,
    reference: &str,
    query: &Query,
    version: u32,
) -> HttpResult {
    // Match the TTY setting shown in the task's template, because clients use it to decode the
    // stream.
    let (task, is_raw) =
        response::with_list_quota(backend, tasks::find_with_tty(backend, reference)).await?.0;
    follow(backend, task.service_id, is_raw, Some(task.id), query, version).await
}

/// Streams the logs of a service, or of one `task`. `is_raw` turns off multiplexing.
async fn follow(
    backend: &Backend,
    service: String,
    is_raw: bool,
    task: Option<String>,
    query: &Query,
    version: u32,
) -> HttpResult {
    let mut streams = Vec::new();
    for (name, number) in [("stdout", STDOUT), ("stderr", STDERR)] {
        if query.flag(name) {
            streams.push(number);
        }
    }
    if streams.is_empty() {
        return Err(HttpError::bad_request("Bad parameters: you must choose at least one stream"));
    }

    let tail = match query.text("tail") {
        "" | "all" => None,
        lines if let Ok(count) = lines.parse() => Some(count),
        _ => return Err(HttpError::bad_request("invalid tail: expected a number or 'all'")),
    };
    let request = v1::LogsRequest {
        reference: service.clone(),
        follow: query.flag("follow"),
        tail,
        since: time::parse(query.text("since"))?.unwrap_or(0),
    };

    let nodes = nodes::fetch_all(backend).await?.nodes.into_iter();
    let options = LogOptions {
        streams,
        timestamps: query.flag("timestamps"),
        details: query.flag("details"),
        is_raw,
        task,
        service,
        nodes: nodes.map(|node| (node.hostname, node.id)).collect(),
    };

    let lines = rpc(calls::services(&backend.calls).logs(request)).await?;
    let frames = lines.filter_map(move |line| match line {
        Ok(line) => options.frame(&line).map(|bytes| Ok(Frame::data(Bytes::from(bytes)))),
        Err(status) => Some(Err(Box::<dyn Error + Send + Sync>::from(status))),
    });

    let content_type = if version >= MULTIPLEXED_SINCE && !is_raw {
        "application/vnd.docker.multiplexed-stream"
    } else {
        "application/vnd.docker.raw-stream"
    };
    Ok(build_response(StatusCode::OK, content_type, StreamBody::new(frames).boxed_unsync()))
}

impl LogOptions {
    /// Formats a line as Docker does. Returns `None` if the client did not ask for it.
    fn frame(&self, line: &v1::LogsChunk) -> Option<Vec<u8>> {
        let stream = match line.stream() {
            v1::LogStream::Stderr => STDERR,
            v1::LogStream::Stdout | v1::LogStream::Unknown => STDOUT,
        };
        if !self.streams.contains(&stream) {
            return None;
        }
        if self.task.as_ref().is_some_and(|task| *task != line.task_id) {
            return None;
        }

        let mut text = Vec::new();
        if self.timestamps {
            text.extend_from_slice(time::rfc3339_fixed_width(line.at).as_bytes());
            text.push(b' ');
        }
        if self.details {
            let node = self.nodes.get(&line.node_hostname).map_or("", String::as_str);
            let details = format!(
                "com.docker.swarm.node.id={node},com.docker.swarm.service.id={},com.docker.swarm.task.id={} ",
                self.service, line.task_id
            );
            text.extend_from_slice(details.as_bytes());
        }

        text.extend_from_slice(&line.line);
        text.push(b'\n');

        if self.is_raw {
            return Some(text);
        }
        // A multiplexed frame starts with the stream, three zeros and the length.
        let length = saturate::<u32>(text.len()).to_be_bytes();
        Some([&[stream, 0, 0, 0], &length[..], &text].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_frame_has_stream_length_and_details() {
        let options = LogOptions {
            streams: vec![2],
            timestamps: true,
            details: true,
            is_raw: false,
            task: None,
            service: "s".to_owned(),
            nodes: [("host".to_owned(), "n".to_owned())].into(),
        };
        let mut line = v1::LogsChunk {
            task_id: "t".to_owned(),
            node_hostname: "host".to_owned(),
            line: b"hi".to_vec(),
            ..v1::LogsChunk::default()
        };
        line.set_stream(v1::LogStream::Stderr);
        let frame = options.frame(&line).unwrap();
        let text = "1970-01-01T00:00:00.000000000Z com.docker.swarm.node.id=n,\
                    com.docker.swarm.service.id=s,com.docker.swarm.task.id=t hi\n";
        assert_eq!(frame[..8], [2, 0, 0, 0, 0, 0, 0, u8::try_from(text.len()).unwrap()]);
        assert_eq!(String::from_utf8(frame[8..].to_vec()).unwrap(), text);
        line.set_stream(v1::LogStream::Stdout);
        assert!(options.frame(&line).is_none());
    }
}
