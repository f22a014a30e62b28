//! Message streams of the streaming RPCs.

use futures::TryStreamExt as _;
use futures::stream::BoxStream;
use types::{Reason, Refusal};

/// A stream of messages. A refusal ends it.
pub type MessageStream<T> = BoxStream<'static, Result<T, Refusal>>;

/// A request stream with its first message, which says what to authorize.
pub struct StreamRequest<M> {
    /// For a bidirectional stream, an error here is reported after authentication, so that it is audited.
    pub first: Result<M, Refusal>,
    /// The messages after the first.
    pub rest: MessageStream<M>,
}

impl<M> StreamRequest<M> {
    /// Waits for the first message, subject to the call's timeout.
    pub(super) async fn read_first(mut messages: MessageStream<M>) -> Self {
        let ended = || Refusal::new(Reason::InvalidArgument, "the stream ended before its first message");
        let first = messages.try_next().await.and_then(|first| first.ok_or_else(ended));
        Self { first, rest: messages }
    }
}
