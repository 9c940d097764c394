//! A signal for closing a connection.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::oneshot;

/// A signal that tells a connection to close.
pub(super) enum CloseSignal {
    Never,
    /// Fires when the channel receives a value.
    Awaited(oneshot::Receiver<()>),
    Fired,
}

impl CloseSignal {
    /// Returns an error if the signal has fired. Otherwise, registers the waker.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if let Self::Awaited(receiver) = self {
            match Pin::new(receiver).poll(context) {
                Poll::Pending => {}
                Poll::Ready(Ok(())) => *self = Self::Fired,
                // The sender was dropped because this manager is stopping.
                Poll::Ready(Err(_)) => *self = Self::Never,
            }
        }
        match self {
            Self::Never | Self::Awaited(_) => Ok(()),
            Self::Fired => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    /// HTTP/2 polls again after an error, and during server shutdown.
    #[test]
    fn close_signal_can_be_polled_repeatedly() {
        let mut context = Context::from_waker(Waker::noop());
        let mut has_fired = |signal: &mut CloseSignal| signal.poll(&mut context).is_err();
        let (sender, receiver) = oneshot::channel();
        let mut signal = CloseSignal::Awaited(receiver);
        assert!(!has_fired(&mut signal));
        sender.send(()).unwrap();
        assert!(has_fired(&mut signal) && has_fired(&mut signal));
        let (sender, receiver) = oneshot::channel();
        let mut signal = CloseSignal::Awaited(receiver);
        drop(sender);
        assert!(!has_fired(&mut signal) && !has_fired(&mut signal));
        let mut never = CloseSignal::Never;
        assert!(!has_fired(&mut never) && !has_fired(&mut never));
    }
}
