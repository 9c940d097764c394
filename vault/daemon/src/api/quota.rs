//! Per-caller memory quotas, which cover incomplete messages, running calls and unread responses
//! across all of a caller's connections. Root and managers have no quota, because they control the
//! daemon anyway.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use coffer_core::limits::{CALLER_QUOTA_KIB, MESSAGE_RECEIVE_TIMEOUT};
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::number::saturate;
use coffer_os::cpu_share::CpuShare;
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
pub(super) const HEAD_BYTES: usize = 5;

/// One quota per caller, in KiB.
#[derive(Clone, Default)]
pub(super) struct Quotas(Arc<PerKey<LimitKey, Semaphore>>);

/// The memory and time limits for one call.
#[derive(Clone, Copy)]
pub(super) struct CallLimits {
    /// The maximum message size.
    pub max_bytes: usize,
    /// The minimum reservation, which covers the call itself, its headers and its queues.
    pub min_kib: usize,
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
    fn grow_to(&self, kib: usize) -> Result<(), Status> {
        let mut permit = self.permit.lock();
        let current_kib = permit.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let extra_kib = saturate::<u32>(kib.saturating_sub(current_kib));
        let Ok(extra) = Arc::clone(&self.quota).try_acquire_many_owned(extra_kib) else {
            return Err(Status::resource_exhausted(
                "too many large requests in progress: wait for some of them to finish",
            ));
        };
        match permit.as_mut() {
            Some(permit) => permit.merge(extra),
            None => *permit = Some(extra),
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
fn reserve_frame(
    frame: Frame<Bytes>,
    reservation: &Arc<Reservation>,
) -> Result<Frame<Bytes>, Status> {
    if let Some(data) = frame.data_ref() {
        reservation.grow_to(data.len().div_ceil(1 << 10))?;
    }
    Ok(frame.map_data(|data| Bytes::from_owner(ReservedBytes(data, Arc::clone(reservation)))))
}

impl Quotas {
    /// Returns a caller's quota.
    pub(super) fn for_caller(&self, key: LimitKey) -> Arc<Semaphore> {
        self.0.get_or_create(key, || Semaphore::new(CALLER_QUOTA_KIB))
    }

    /// Like `for_caller`, but without a payer, as for root, the quota is unlimited.
    pub(super) fn for_payer(&self, payer: Option<LimitKey>) -> Arc<Semaphore> {
        match payer {
            Some(key) => self.for_caller(key),
            None => Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
        }
    }

    /// Reserves memory for a call and its incoming messages.
    pub(super) fn meter(
        &self,
        key: LimitKey,
        limits: CallLimits,
        body: Body,
    ) -> Result<(Body, Arc<Reservation>), Status> {
        let reservation = Reservation { quota: self.for_caller(key), permit: Mutex::default() };
        reservation.grow_to(limits.min_kib)?;
        let reservation = Arc::new(reservation);
        let metered = MeteredRequest {
            body,
            max_bytes: limits.max_bytes,
            reserved: Arc::clone(&reservation),
            partial_header: Vec::new(),
            missing_bytes: 0,
            surplus: None,
            is_awaited: limits.is_prompt,
            started_at: limits.is_prompt.then(Instant::now),
            timer: None,
        };
        Ok((Body::new(metered), reservation))
    }
}

/// A request body that counts against a quota. Memory for a message is reserved when its header
/// arrives, because that is when the decoder allocates the whole message.
struct MeteredRequest {
    body: Body,
    max_bytes: usize,
    reserved: Arc<Reservation>,
    /// The part of the next header that has arrived.
    partial_header: Vec<u8>,
    /// Bytes of the current message that have not arrived.
    missing_bytes: usize,
    /// The data that arrived after the end of a message, in the same frame. It is passed on
    /// separately, or the decoder would double its buffer beyond the reservation.
    surplus: Option<Bytes>,
    /// Whether a message is expected or partially received.
    is_awaited: bool,
    /// The time at which the call started, if the first message's timeout is measured from then. It
    /// is cleared once that message has arrived.
    started_at: Option<Instant>,
    /// The deadline timer, created lazily because most messages arrive immediately.
    timer: Option<Pin<Box<Sleep>>>,
}

impl MeteredRequest {
    /// Tracks gRPC message boundaries in the incoming data, and reserves memory for each message
    /// whose header is complete. Fails if a message exceeds the size limit or the caller's quota.
    fn track_messages(&mut self, mut data: &[u8]) -> Result<(), Status> {
        while !data.is_empty() {
            if self.missing_bytes > 0 {
                let consumed = self.missing_bytes.min(data.len());
                self.missing_bytes -= consumed;
                data = &data[consumed..];
                continue;
            }

            // A header may be split across frames.
            let needed = HEAD_BYTES - self.partial_header.len();
            let (header_part, rest) = data.split_at(needed.min(data.len()));
            self.partial_header.extend_from_slice(header_part);
            data = rest;

            // Once the header is complete, the length of its message is known.
            if let [_compression, length @ ..] = self.partial_header.as_slice()
                && let Ok(length) = <[u8; 4]>::try_from(length)
            {
                self.missing_bytes = saturate::<usize>(u32::from_be_bytes(length));
                self.partial_header.clear();
                self.reserve(self.missing_bytes)?;
            }
        }

        // No deadline applies between messages, so a stream may stay idle.
        self.is_awaited = self.missing_bytes > 0 || !self.partial_header.is_empty();
        if !self.is_awaited {
            self.timer = None;
            self.started_at = None;
        }
        Ok(())
    }

    /// Reserves memory for a message. A call holds enough for its largest message so far.
    fn reserve(&self, length: usize) -> Result<(), Status> {
        if length > self.max_bytes {
            let max = self.max_bytes;
            return Err(Status::out_of_range(format!(
                "message is {length} bytes, but the limit is {max}"
            )));
        }
        self.reserved.grow_to(length.div_ceil(1 << 10))
    }
}

impl hyper::body::Body for MeteredRequest {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(surplus) = self.surplus.take() {
            return Poll::Ready(Some(Ok(Frame::data(surplus))));
        }

        // A caller must not hold its reservation forever by sending only part of a message.
        let poll = Pin::new(&mut self.body).poll_frame(context);
        if poll.is_pending() && self.is_awaited {
            let deadline = self.started_at.unwrap_or_else(Instant::now) + MESSAGE_RECEIVE_TIMEOUT;
            self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        }
        if self.timer.as_mut().is_some_and(|timer| timer.as_mut().poll(context).is_ready()) {
            return Poll::Ready(Some(Err(Status::deadline_exceeded(
                "the message did not arrive in time",
            ))));
        }

        let mut frame = ready!(poll);
        if let Some(Ok(frame)) = &mut frame
            && let Some(data) = frame.data_mut()
        {
            // If a message whose header arrived in an earlier frame ends inside this one, hold back
            // the bytes after it for the next poll. See `surplus` for the reason.
            let message_end = self.missing_bytes;
            self.track_messages(data)?;
            let ends_in_frame = 0 < message_end && message_end < data.len();
            if ends_in_frame {
                self.surplus = Some(data.split_off(message_end));
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.surplus.is_none() && self.body.is_end_stream()
    }
}

/// Extends the reservation to cover the response, and holds it until the response is sent. A stream
/// produces each message only when there is room to send it.
pub(super) async fn meter_response(
    response: Response<Body>,
    reservation: Arc<Reservation>,
) -> Response<Body> {
    let (head, mut body) = response.into_parts();
    let first = match poll_fn(|context| Poll::Ready(Pin::new(&mut body).poll_frame(context))).await
    {
        Poll::Ready(Some(Ok(frame))) => match reserve_frame(frame, &reservation) {
            Ok(frame) => Poll::Ready(Some(Ok(frame))),
            Err(status) => return status.into_http(),
        },
        other => other,
    };
    Response::from_parts(head, Body::new(MeteredResponse { first, body, reserved: reservation }))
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
pub(super) fn charge_response(response: Response<Body>, cpu_share: CpuShare) -> Response<Body> {
    response.map(|body| Body::new(ChargedBody(body, cpu_share)))
}

struct ChargedBody(Body, CpuShare);

impl hyper::body::Body for ChargedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self(body, cpu_share) = &mut *self;
        cpu_share.poll(context, |context| Pin::new(body).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: CallLimits = CallLimits { max_bytes: 4 << 20, min_kib: 0, is_prompt: false };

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
            let chunk = self.0.remove(0);
            Poll::Ready(Some(Ok(Frame::data(chunk.into()))))
        }
    }

    fn head(length: usize) -> Vec<u8> {
        [&[0][..], &u32::try_from(length).unwrap().to_be_bytes()].concat()
    }

    /// Feeds chunks to a metered call until they run out or the call is rejected.
    async fn feed(
        quotas: &Quotas,
        key: LimitKey,
        chunks: Vec<Vec<u8>>,
    ) -> (Result<(), tonic::Code>, Arc<Reservation>) {
        let count = chunks.len();
        let (mut body, reservation) = quotas
            .meter(key, LIMITS, Body::new(ScriptedBody(chunks)))
            .expect("the quota is not exhausted");
        for _ in 0..count {
            let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
            if let Err(status) = frame.expect("the body has another frame") {
                return (Err(status.code()), reservation);
            }
        }
        (Ok(()), reservation)
    }

    // Covers cases 50, 52 in docs/attacks.md.
    #[tokio::test]
    async fn quota_is_shared_by_a_callers_calls() {
        let quotas = Quotas::default();
        let max_bytes = 4 << 20;
        let user = LimitKey::User(1);
        let other_user = LimitKey::User(2);
        let mut reservations = Vec::new();
        for _ in 0..CALLER_QUOTA_KIB / (max_bytes >> 10) {
            // Split the header across two chunks.
            let first = head(max_bytes)[..2].to_vec();
            let second = head(max_bytes)[2..].to_vec();
            let (result, reservation) = feed(&quotas, user, vec![first, second]).await;
            assert_eq!(result, Ok(()));
            reservations.push(reservation);
        }
        let exhausted = Err(tonic::Code::ResourceExhausted);
        assert_eq!(feed(&quotas, user, vec![head(1)]).await.0, exhausted);
        assert_eq!(feed(&quotas, other_user, vec![head(max_bytes)]).await.0, Ok(()));
        reservations.pop();
        // A call with many messages reserves only enough for the largest.
        let short_message = [head(9), vec![0; 9]].concat();
        let messages = vec![head(max_bytes), vec![0; max_bytes], short_message.repeat(1_000)];
        assert_eq!(feed(&quotas, user, messages).await.0, Ok(()));
        let too_long = vec![head(max_bytes + 1)];
        assert_eq!(feed(&quotas, other_user, too_long).await.0, Err(tonic::Code::OutOfRange));
    }

    // Covers case 52 in docs/attacks.md.
    #[tokio::test]
    async fn last_frame_of_a_message_holds_no_later_data() {
        let next_message = [head(2), vec![2; 2]].concat();
        let chunks = vec![[head(4), vec![1]].concat(), [&[1; 3], &next_message[..]].concat()];
        let body = Body::new(ScriptedBody(chunks.clone()));
        let (mut body, _) = Quotas::default().meter(LimitKey::Certified, LIMITS, body).unwrap();
        for expected in [&chunks[0][..], &[1; 3], &next_message] {
            let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
            assert_eq!(frame.unwrap().unwrap().into_data().unwrap(), expected);
        }
    }

    // Covers case 50 in docs/attacks.md.
    #[tokio::test]
    async fn unread_responses_count_against_the_quota() {
        let quotas = Quotas::default();
        let key = LimitKey::User(1);
        let response_bytes = 4 << 20;
        let respond = async || {
            let (_, reservation) =
                quotas.meter(key, LIMITS, Body::empty()).expect("the quota is not exhausted");
            meter_response(
                Response::new(Body::new(ScriptedBody(vec![vec![0; response_bytes]]))),
                reservation,
            )
            .await
        };
        let mut unread = Vec::new();
        for _ in 0..CALLER_QUOTA_KIB / (response_bytes >> 10) {
            let response = respond().await;
            assert!(!response.headers().contains_key("grpc-status"));
            unread.push(response);
        }
        let refused = respond().await;
        let code = i32::from(tonic::Code::ResourceExhausted).to_string();
        assert_eq!(refused.headers()["grpc-status"], code.as_str());
        // A frame handed to HTTP/2 still counts until it is sent.
        let mut body = unread.pop().unwrap().into_body();
        let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
        drop(body);
        assert!(respond().await.headers().contains_key("grpc-status"));
        drop(frame);
        assert!(!respond().await.headers().contains_key("grpc-status"));
    }

    // Covers case 52 in docs/attacks.md.
    #[tokio::test(start_paused = true)]
    async fn incomplete_message_times_out() {
        let short_message = [head(9), vec![0; 9]].concat();
        for (is_prompt, chunks, times_out) in [
            (false, vec![], false),
            (true, vec![], true),
            (true, vec![&short_message[..]], false),
            (false, vec![&short_message[..3]], true),
            (false, vec![&short_message[..3], &short_message[3..]], false),
            (false, vec![&short_message[..], &short_message[..10]], true),
        ] {
            let expected = times_out.then_some(tonic::Code::DeadlineExceeded);
            assert_eq!(
                stall_error(CallLimits { is_prompt, ..LIMITS }, &chunks).await,
                expected,
                "{chunks:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn first_message_deadline_includes_admission_time() {
        let limits = CallLimits { is_prompt: true, ..LIMITS };
        let empty_body = Body::new(ScriptedBody(Vec::new()));
        let start = Instant::now();
        let (mut body, _) =
            Quotas::default().meter(LimitKey::Certified, limits, empty_body).unwrap();
        sleep_until(start + MESSAGE_RECEIVE_TIMEOUT / 2).await;
        poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await.unwrap().unwrap_err();
        assert_eq!(start.elapsed().as_secs(), MESSAGE_RECEIVE_TIMEOUT.as_secs());
    }

    /// Returns the error, if any, for a call that sends these chunks and then stalls.
    async fn stall_error(limits: CallLimits, chunks: &[&[u8]]) -> Option<tonic::Code> {
        let body = Body::new(ScriptedBody(chunks.iter().map(|part| part.to_vec()).collect()));
        let (mut body, _) = Quotas::default().meter(LimitKey::Certified, limits, body).unwrap();
        let mut next = async || poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
        for _ in chunks {
            next()
                .await
                .expect("the body has another frame")
                .expect("the frame arrives before the deadline");
        }
        let last_frame =
            tokio::time::timeout(2 * MESSAGE_RECEIVE_TIMEOUT, next()).await.ok().flatten();
        last_frame.map(|frame| frame.unwrap_err().code())
    }
}
