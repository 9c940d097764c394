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

/// The service or task whose log is requested.
struct Source {
    service: String,
    /// If set, only this task's lines are returned.
    task: Option<String>,
    /// Whether to omit the headers, as clients expect for TTY output.
    is_raw: bool,
}

/// The output streams that the client has selected.
struct Streams {
    stdout: bool,
    stderr: bool,
}

/// The client's options for selecting and formatting log lines.
struct LogOptions {
    source: Source,
    streams: Streams,
    timestamps: bool,
    details: bool,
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
    let source = Source { service: service.id, task: None, is_raw: service.spec.task.has_tty() };
    follow(backend, source, query, version).await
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
    let source = Source { service: task.service_id, task: Some(task.id), is_raw };
    follow(backend, source, query, version).await
}

/// Streams the lines of `source` that the query selects.
async fn follow(backend: &Backend, source: Source, query: &Query, version: u32) -> HttpResult {
    let streams = Streams { stdout: query.flag("stdout"), stderr: query.flag("stderr") };
    if !streams.stdout && !streams.stderr {
        return Err(HttpError::bad_request("Bad parameters: you must choose at least one stream"));
    }

    let tail = match query.text("tail") {
        "" | "all" => None,
        lines if let Ok(count) = lines.parse() => Some(count),
        _ => return Err(HttpError::bad_request("invalid tail: expected a number or 'all'")),
    };
    // The request covers the whole service. `LogOptions::frame` drops the lines of other tasks.
    let request = v1::LogsRequest {
        reference: source.service.clone(),
        follow: query.flag("follow"),
        tail,
        since: time::parse(query.text("since"))?.unwrap_or(0),
    };

    let content_type = if version >= MULTIPLEXED_SINCE && !source.is_raw {
        "application/vnd.docker.multiplexed-stream"
    } else {
        "application/vnd.docker.raw-stream"
    };

    let nodes = nodes::fetch_all(backend).await?.nodes.into_iter();
    let options = LogOptions {
        source,
        streams,
        timestamps: query.flag("timestamps"),
        details: query.flag("details"),
        nodes: nodes.map(|node| (node.hostname, node.id)).collect(),
    };

    let lines = rpc(calls::services(&backend.calls).logs(request)).await?;
    let frames = lines.filter_map(move |line| match line {
        Ok(line) => options.frame(&line).map(|bytes| Ok(Frame::data(Bytes::from(bytes)))),
        Err(status) => Some(Err(Box::<dyn Error + Send + Sync>::from(status))),
    });

    Ok(build_response(StatusCode::OK, content_type, StreamBody::new(frames).boxed_unsync()))
}

impl LogOptions {
    /// Formats a line as Docker does. Returns `None` if the client did not ask for it.
    fn frame(&self, line: &v1::LogsChunk) -> Option<Vec<u8>> {
        let Source { service, task, is_raw } = &self.source;
        let is_stderr = line.stream() == v1::LogStream::Stderr;
        let is_selected = if is_stderr { self.streams.stderr } else { self.streams.stdout };
        let is_other_task = task.as_ref().is_some_and(|task| *task != line.task_id);
        if !is_selected || is_other_task {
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
                "com.docker.swarm.node.id={node},com.docker.swarm.service.id={service},\
                 com.docker.swarm.task.id={} ",
                line.task_id
            );
            text.extend_from_slice(details.as_bytes());
        }

        text.extend_from_slice(&line.line);
        text.push(b'\n');

        if *is_raw {
            return Some(text);
        }
        // A multiplexed frame starts with the stream, three zeros and the length.
        let stream = if is_stderr { STDERR } else { STDOUT };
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
            source: Source { service: "s".to_owned(), task: None, is_raw: false },
            streams: Streams { stdout: false, stderr: true },
            timestamps: true,
            details: true,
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
