//! The managers' simulated environment: turmoil's network, plus our own clocks and process exits.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use coffer_os::simulation::{BoxedFuture, Listener, Simulation, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};
use turmoil::net::{TcpListener, TcpStream};

use crate::stage::{NODES_MAX, now_ms, one_in, random_below, stage};

/// A simulated replacement for the operating system.
pub struct SimulatedOs;

struct Port(Arc<TcpListener>);

impl Listener for Port {
    fn accept(&self) -> BoxedFuture<io::Result<(Box<dyn Stream>, SocketAddr)>> {
        let listener = Arc::clone(&self.0);
        Box::pin(async move {
            let (stream, peer) = listener.accept().await?;
            stage().record_event(|| format!("accept {peer}"));
            Ok((ResettableStream::boxed(stream), peer))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// A connection that fails once its node's connections have been reset.
struct ResettableStream {
    inner: TcpStream,
    node: usize,
    resets: u64,
}

impl ResettableStream {
    fn boxed(inner: TcpStream) -> Box<dyn Stream> {
        let node = stage().current().expect("only nodes have connections");
        Box::new(Self {
            inner,
            node,
            resets: stage().machines[node].resets.load(Ordering::Relaxed),
        })
    }

    fn live(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        if stage().machines[self.node].resets.load(Ordering::Relaxed) != self.resets {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        Ok(Pin::new(&mut self.inner))
    }
}

impl AsyncRead for ResettableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.live()?.poll_read(context, buffer)
    }
}

impl AsyncWrite for ResettableStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.live()?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.live()?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.live()?.poll_shutdown(context)
    }
}

impl Simulation for SimulatedOs {
    fn connect(&self, addr: SocketAddr) -> BoxedFuture<io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            if !stage().may_dial(addr) {
                // Block this dial. Otherwise the node would redial forever, and simulated time
                // would not advance.
                std::future::pending::<()>().await;
            }
            let stream = TcpStream::connect(addr).await;
            stage().record_event(|| format!("dial {addr}: {}", stream.is_ok()));
            Ok(ResettableStream::boxed(stream?))
        })
    }

    fn listen(&self, addr: SocketAddr) -> BoxedFuture<io::Result<Arc<dyn Listener>>> {
        Box::pin(async move {
            let listener: Arc<dyn Listener> =
                Arc::new(Port(Arc::new(TcpListener::bind(addr).await?)));
            Ok(listener)
        })
    }

    fn steady(&self) -> Duration {
        Duration::from_nanos(coffer_determinism::now())
    }

    fn flush_latency(&self) -> Duration {
        let Some(node) = stage().current() else { return Duration::ZERO };
        let max_ms = stage().machines[node].flush_ms.load(Ordering::Relaxed);
        // Make one flush in fifty much slower, to simulate a busy disk.
        let millis = if one_in(50) { 10 * max_ms } else { random_below(max_ms + 1) };
        stage().machines[node].flushes_until_ms.fetch_max(now_ms() + millis, Ordering::Relaxed);
        Duration::from_millis(millis)
    }

    fn hostname(&self) -> String {
        stage().current().map_or_else(String::new, crate::node::host)
    }

    fn end(&self, code: i32) {
        stage().record_event(|| format!("exits with {code}"));
        if let Some(node) = stage().current() {
            let machine = &stage().machines[node];
            machine.has_ended.store(true, Ordering::Relaxed);
            if !machine.is_disk_bad.load(Ordering::Relaxed) {
                stage()
                    .record_violation(format!("node {node} exits with {code} on a healthy disk"));
            }
        }
    }
}

/// A subscriber that tracks the running node through turmoil's spans, and optionally prints the
/// nodes' logs.
pub struct NodeSpanSubscriber {
    pub prints_logs: bool,
}

/// A visitor that extracts the node's index from a span.
struct NodeName(usize);

impl Visit for NodeName {
    fn record_str(&mut self, _field: &Field, value: &str) {
        self.0 = usize::from(value.as_bytes()[1] - b'0');
    }

    fn record_debug(&mut self, _field: &Field, _value: &dyn std::fmt::Debug) {}
}

/// The formatted text of a tracing event.
#[derive(Default)]
struct EventText {
    text: String,
}

impl Visit for EventText {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.text += &format!(" {}={value:?}", field.name());
    }
}

impl Subscriber for NodeSpanSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        if metadata.is_span() {
            return metadata.name() == "node" && metadata.target().starts_with("turmoil");
        }
        self.prints_logs
            && *metadata.level() <= Level::INFO
            && !metadata.target().starts_with("turmoil")
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut name = NodeName(NODES_MAX);
        span.record(&mut name);
        Id::from_u64(name.0 as u64 + 1)
    }

    fn record(&self, _span: &Id, _values: &Record<'_>) {}

    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut text_visitor = EventText::default();
        event.record(&mut text_visitor);
        stage().print(&format!(
            "{:>9} {} {}{}",
            coffer_determinism::now() / 1_000,
            stage().current().unwrap_or(NODES_MAX),
            event.metadata().level(),
            text_visitor.text
        ));
    }

    fn enter(&self, span: &Id) {
        let node = usize::try_from(span.into_u64() - 1).expect("the span ID fits in usize");
        stage().enter(Some(node).filter(|node| *node < NODES_MAX));
    }

    fn exit(&self, _span: &Id) {
        stage().enter(None);
    }
}
