//! Per-caller memory quotas, which cover incomplete messages, running calls and unread responses
//! across all of a caller's connections. Root and managers have no quota, because they control the
//! daemon anyway.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use coffer_core::limits::{CALLER_QUOTA_KIB, MESSAGE_RECEIVE_TIMEOUT};
use coffer_core::node::connection_slots::LimitKey;
use coffer_os::cpu_share::Pace;
use coffer_os::per_key::PerKey;
use hyper::body::{Body as _, Frame};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Bytes;
use tonic::codegen::http::Response;

/// The size of a gRPC message header, which holds a compression flag and the length.
const HEAD_BYTES: usize = 5;

/// One quota per caller, in KiB.
#[derive(Clone, Default)]
pub(super) struct Quotas(Arc<PerKey<LimitKey, Semaphore>>);

/// The memory and time limits for one call.
#[derive(Clone, Copy)]
pub(super) struct CallLimits {
    /// The maximum message size.
    pub longest: usize,
    /// The minimum reservation, which covers the call itself, its headers and its queues.
    pub least_kib: usize,
    /// Whether the first message's timeout starts with the call rather than with its first byte.
    pub is_prompt: bool,
}

/// The memory reserved for a call until its response has been sent.
pub(super) struct Reservation {
    quota: Arc<Semaphore>,
    permit: Mutex<Option<OwnedSemaphorePermit>>,
}

impl Reservation {
    /// Returns the memory to the quota while the call waits. Its response reserves memory again.
    pub(super) fn release(&self) {
        *self.permit.lock() = None;
    }

    /// Grows the reservation to at least `kib`.
    fn hold(&self, kib: usize) -> Result<(), Status> {
        let mut permit = self.permit.lock();
        let has = permit.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let more = u32::try_from(kib.saturating_sub(has)).unwrap_or(u32::MAX);
        let Ok(more) = Arc::clone(&self.quota).try_acquire_many_owned(more) else {
            return Err(Status::resource_exhausted(
                "too many large requests in progress: wait for some of them to finish",
            ));
        };
        match permit.as_mut() {
            Some(permit) => permit.merge(more),
            None => *permit = Some(more),
        }
        Ok(())
    }
}

/// A response chunk that keeps the reservation alive until it is sent.
struct ReservedBytes(
    Bytes,
    #[expect(dead_code, reason = "only held to keep the reservation alive")] Arc<Reservation>,
);

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Ties a frame to the reservation. HTTP/2 takes a whole frame as soon as one byte can be sent, and
/// buffers it until the peer reads it.
fn reserve_frame(frame: Frame<Bytes>, reserved: &Arc<Reservation>) -> Result<Frame<Bytes>, Status> {
    if let Some(data) = frame.data_ref() {
        reserved.hold(data.len().div_ceil(1 << 10))?;
    }
    Ok(frame.map_data(|data| Bytes::from_owner(ReservedBytes(data, Arc::clone(reserved)))))
}

impl Quotas {
    /// Returns a caller's quota.
    pub(super) fn of(&self, key: LimitKey) -> Arc<Semaphore> {
        self.0.of(key, || Semaphore::new(CALLER_QUOTA_KIB))
    }

    /// Reserves memory for a call and its incoming messages.
    pub(super) fn meter(
        &self,
        key: LimitKey,
        terms: CallLimits,
        body: Body,
    ) -> Result<(Body, Arc<Reservation>), Status> {
        let reserved = Reservation { quota: self.of(key), permit: Mutex::default() };
        reserved.hold(terms.least_kib)?;
        let reserved = Arc::new(reserved);
        let metered = Metered {
            body,
            longest: terms.longest,
            reserved: Arc::clone(&reserved),
            head: Vec::new(),
            missing: 0,
            is_awaited: terms.is_prompt,
            begun: terms.is_prompt.then(Instant::now),
            late: None,
        };
        Ok((Body::new(metered), reserved))
    }
}

/// A request body that counts against a quota. Memory for a message is reserved when its header
/// arrives, because that is when the decoder allocates the whole message.
struct Metered {
    body: Body,
    longest: usize,
    reserved: Arc<Reservation>,
    /// The part of the next header that has arrived.
    head: Vec<u8>,
    /// Bytes of the current message that have not arrived.
    missing: usize,
    /// Whether a message is expected or partially received.
    is_awaited: bool,
    /// The time at which the call started, if the first message's timeout is measured from then. It
    /// is cleared once that message has arrived.
    begun: Option<Instant>,
    /// The deadline timer, created lazily because most messages arrive immediately.
    late: Option<Pin<Box<Sleep>>>,
}

impl Metered {
    /// Tracks gRPC message boundaries in the incoming data.
    fn follow(&mut self, mut data: &[u8]) -> Result<(), Status> {
        while !data.is_empty() {
            if self.missing > 0 {
                let more = self.missing.min(data.len());
                (self.missing, data) = (self.missing - more, &data[more..]);
                continue;
            }
            let (head, rest) = data.split_at(data.len().min(HEAD_BYTES - self.head.len()));
            self.head.extend_from_slice(head);
            data = rest;
            if let [_, length @ ..] = self.head.as_slice()
                && let Ok(length) = <[u8; 4]>::try_from(length)
            {
                self.missing = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
                self.head.clear();
                self.reserve(self.missing)?;
            }
        }
        self.is_awaited = self.missing > 0 || !self.head.is_empty();
        if !self.is_awaited {
            (self.late, self.begun) = (None, None);
        }
        Ok(())
    }

    /// Reserves memory for a message. A call holds enough for its largest message so far.
    fn reserve(&self, length: usize) -> Result<(), Status> {
        if length > self.longest {
            let most = self.longest;
            return Err(Status::out_of_range(format!(
                "message is {length} bytes, but the limit is {most}"
            )));
        }
        self.reserved.hold(length.div_ceil(1 << 10))
    }
}

impl hyper::body::Body for Metered {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if polled.is_pending() && self.is_awaited {
            let deadline = self.begun.unwrap_or_else(Instant::now) + MESSAGE_RECEIVE_TIMEOUT;
            self.late.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        }
        if self.late.as_mut().is_some_and(|late| late.as_mut().poll(context).is_ready()) {
            return Poll::Ready(Some(Err(Status::deadline_exceeded(
                "the message did not arrive in time",
            ))));
        }
        let frame = ready!(polled);
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            self.follow(data)?;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

/// Extends the reservation to cover the response, and holds it until the response is sent. A stream
/// produces each message only when there is room to send it.
pub(super) async fn meter_response(
    response: Response<Body>,
    reserved: Arc<Reservation>,
) -> Response<Body> {
    let (head, mut body) = response.into_parts();
    let first = match poll_fn(|context| Poll::Ready(Pin::new(&mut body).poll_frame(context))).await
    {
        Poll::Ready(Some(Ok(frame))) => match reserve_frame(frame, &reserved) {
            Ok(frame) => Poll::Ready(Some(Ok(frame))),
            Err(refused) => return refused.into_http(),
        },
        other => other,
    };
    Response::from_parts(head, Body::new(MeteredResponse { first, body, reserved }))
}

/// A response body that has not been sent yet.
struct MeteredResponse {
    /// The result of the first poll: a frame, or the end of the body.
    first: Poll<Option<Result<Frame<Bytes>, Status>>>,
    body: Body,
    reserved: Arc<Reservation>,
}

impl hyper::body::Body for MeteredResponse {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match std::mem::replace(&mut self.first, Poll::Pending) {
            Poll::Ready(first) => Poll::Ready(first),
            Poll::Pending => {
                let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
                Poll::Ready(frame.map(|frame| reserve_frame(frame?, &self.reserved)))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.first {
            Poll::Ready(first) => first.is_none(),
            Poll::Pending => self.body.is_end_stream(),
        }
    }
}

/// Charges the caller for the CPU time spent on the response body, such as a stream.
pub(super) fn paced(response: Response<Body>, pace: Pace) -> Response<Body> {
    response.map(|body| Body::new(Paced(body, pace)))
}

struct Paced(Body, Pace);

impl hyper::body::Body for Paced {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self(body, pace) = &mut *self;
        pace.poll(context, |context| Pin::new(body).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERMS: CallLimits = CallLimits { longest: 4 << 20, least_kib: 0, is_prompt: false };

    /// A body that yields the given chunks and then stays pending.
    struct ScriptedBody(Vec<Vec<u8>>);

    impl hyper::body::Body for ScriptedBody {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _context: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            if self.0.is_empty() {
                return Poll::Pending;
            }
            let said = self.0.remove(0);
            Poll::Ready(Some(Ok(Frame::data(said.into()))))
        }
    }

    fn head(length: usize) -> Vec<u8> {
        [&[0][..], &u32::try_from(length).unwrap().to_be_bytes()].concat()
    }

    /// Feeds chunks to a metered call until they run out or the call is rejected.
    async fn feed(
        quotas: &Quotas,
        key: LimitKey,
        said: Vec<Vec<u8>>,
    ) -> (Result<(), tonic::Code>, Arc<Reservation>) {
        let count = said.len();
        let (mut body, reserved) = quotas
            .meter(key, TERMS, Body::new(ScriptedBody(said)))
            .expect("the quota is not exhausted");
        for _ in 0..count {
            let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
            if let Err(status) = frame.expect("the body has another frame") {
                return (Err(status.code()), reserved);
            }
        }
        (Ok(()), reserved)
    }

    // Covers cases 50, 52 in docs/attacks.md.
    #[tokio::test]
    async fn quota_is_shared_by_a_callers_calls() {
        let quotas = Quotas::default();
        let longest = 4 << 20;
        let one = LimitKey::User(1);
        let other = LimitKey::User(2);
        let mut all = Vec::new();
        for _ in 0..CALLER_QUOTA_KIB / (longest >> 10) {
            // Split the header across two chunks.
            let first = head(longest)[..2].to_vec();
            let second = head(longest)[2..].to_vec();
            let (heard, reserved) = feed(&quotas, one, vec![first, second]).await;
            assert_eq!(heard, Ok(()));
            all.push(reserved);
        }
        let refused = Err(tonic::Code::ResourceExhausted);
        assert_eq!(feed(&quotas, one, vec![head(1)]).await.0, refused);
        assert_eq!(feed(&quotas, other, vec![head(longest)]).await.0, Ok(()));
        all.pop();
        // A call with many messages reserves only enough for the largest.
        let short = [head(9), vec![0; 9]].concat();
        let messages = vec![head(longest), vec![0; longest], short.repeat(1_000)];
        assert_eq!(feed(&quotas, one, messages).await.0, Ok(()));
        let too_long = vec![head(longest + 1)];
        assert_eq!(feed(&quotas, other, too_long).await.0, Err(tonic::Code::OutOfRange));
    }

    // Covers case 50 in docs/attacks.md.
    #[tokio::test]
    async fn unread_responses_count_against_the_quota() {
        let quotas = Quotas::default();
        let key = LimitKey::User(1);
        let large = 4 << 20;
        let answered = async || {
            let (_, reserved) =
                quotas.meter(key, TERMS, Body::empty()).expect("the quota is not exhausted");
            meter_response(Response::new(Body::new(ScriptedBody(vec![vec![0; large]]))), reserved)
                .await
        };
        let mut unread = Vec::new();
        for _ in 0..CALLER_QUOTA_KIB / (large >> 10) {
            let response = answered().await;
            assert!(!response.headers().contains_key("grpc-status"));
            unread.push(response);
        }
        let refused = answered().await;
        let code = i32::from(tonic::Code::ResourceExhausted).to_string();
        assert_eq!(refused.headers()["grpc-status"], code.as_str());
        // A frame handed to HTTP/2 still counts until it is sent.
        let mut given = unread.pop().unwrap().into_body();
        let frame = poll_fn(|context| Pin::new(&mut given).poll_frame(context)).await;
        drop(given);
        assert!(answered().await.headers().contains_key("grpc-status"));
        drop(frame);
        assert!(!answered().await.headers().contains_key("grpc-status"));
    }

    // Covers case 52 in docs/attacks.md.
    #[tokio::test(start_paused = true)]
    async fn incomplete_message_times_out() {
        let short = [head(9), vec![0; 9]].concat();
        for (is_prompt, said, is_late) in [
            (false, vec![], false),
            (true, vec![], true),
            (true, vec![&short[..]], false),
            (false, vec![&short[..3]], true),
            (false, vec![&short[..3], &short[3..]], false),
            (false, vec![&short[..], &short[..10]], true),
        ] {
            let expected = is_late.then_some(tonic::Code::DeadlineExceeded);
            assert_eq!(
                stall_error(CallLimits { is_prompt, ..TERMS }, &said).await,
                expected,
                "{said:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn first_message_deadline_includes_admission_time() {
        let terms = CallLimits { is_prompt: true, ..TERMS };
        let silence = Body::new(ScriptedBody(Vec::new()));
        let begun = Instant::now();
        let (mut body, _) = Quotas::default().meter(LimitKey::Certified, terms, silence).unwrap();
        sleep_until(begun + MESSAGE_RECEIVE_TIMEOUT / 2).await;
        poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await.unwrap().unwrap_err();
        assert_eq!(begun.elapsed().as_secs(), MESSAGE_RECEIVE_TIMEOUT.as_secs());
    }

    /// Returns the error, if any, for a call that sends these chunks and then stalls.
    async fn stall_error(terms: CallLimits, said: &[&[u8]]) -> Option<tonic::Code> {
        let body = Body::new(ScriptedBody(said.iter().map(|part| part.to_vec()).collect()));
        let (mut body, _) = Quotas::default().meter(LimitKey::Certified, terms, body).unwrap();
        let mut next = async || poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
        for _ in said {
            next()
                .await
                .expect("the body has another frame")
                .expect("the frame arrives before the deadline");
        }
        let ended = tokio::time::timeout(2 * MESSAGE_RECEIVE_TIMEOUT, next()).await.ok().flatten();
        ended.map(|frame| frame.unwrap_err().code())
    }
}
