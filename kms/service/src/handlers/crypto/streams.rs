//! `EncryptStream` and `DecryptStream`: process data of any length in constant memory, for callers that do not use the
//! Chancery client.
//!
//! The first message is handled as an ordinary [`Query`], with the same authorization, lease check and audit record as
//! any key operation. Its response is a stream that a task writes. Before sending each message, the task checks the
//! lease, the caller's permission and the key version again. It reads more input only when the client has made room for
//! the previous output. A second audit record holds the outcome and is written before the last message is sent.

use std::sync::Arc;

use ::kms::{Ciphertext, CiphertextKind, HEADER_BYTES, StreamDecryptor, StreamEncryptor, Usage};
use audit::{Detail, DetailValue, Outcome};
use crypto::SecretBytes;
use futures::{StreamExt as _, TryStreamExt as _};
use kernel::common::limiter::{ConcurrencyLimiter, Permit};
use kernel::common::resource_name;
use kernel::node::Node;
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::pipeline::access::Access;
use kernel::pipeline::audit_scope::{AuditScope, outcome};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::denied_versions::DeniedVersions;
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::stream::{MessageStream, StreamRequest};
use kernel::pipeline::target::Target;
use proto::kms::v1 as wire;
use proto::rpc::BidiStreaming;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::task_tracker::TaskTrackerToken;
use transport::checksums::Checksummed;
use types::{Action, KeyName, NamespaceName, Reason, Refusal};

use super::encryption::{
    AssociatedData, ContextPseudonyms, ciphertext_key_name, ciphertext_target, is_version_missing,
};
use super::key_material::{MaterialCache, is_key_missing, material, require_version};
use super::key_usage::{KeyUse, consume_exact, reauthorize};
use crate::limits;
use crate::{KmsFeature, wire as kms};

/// Encrypts or decrypts the data of a stream.
trait StreamCipher: Send + 'static {
    type Input: Checksummed + Send + 'static;
    type Output: Checksummed + Send + 'static;

    /// Extracts the data from a message other than the first.
    fn extract_data(message: Self::Input) -> Result<SecretBytes, Refusal>;
    fn process(&mut self, data: &[u8], out: &mut Vec<u8>) -> Result<(), Refusal>;
    fn finalize(self, out: &mut Vec<u8>) -> Result<(), Refusal>;
}

impl StreamCipher for StreamEncryptor {
    type Input = wire::EncryptStreamRequest;
    type Output = wire::EncryptStreamResponse;

    fn extract_data(message: wire::EncryptStreamRequest) -> Result<SecretBytes, Refusal> {
        let data = SecretBytes::from_vec(message.plaintext);
        message.start.map_or(Ok(data), |_| Err(duplicate_start()))
    }

    fn process(&mut self, data: &[u8], out: &mut Vec<u8>) -> Result<(), Refusal> {
        self.update(data, out)
    }

    fn finalize(self, out: &mut Vec<u8>) -> Result<(), Refusal> {
        self.finish(out)
    }
}

impl StreamCipher for StreamDecryptor {
    type Input = wire::DecryptStreamRequest;
    type Output = wire::DecryptStreamResponse;

    fn extract_data(message: wire::DecryptStreamRequest) -> Result<SecretBytes, Refusal> {
        let data = SecretBytes::from_vec(message.ciphertext);
        message.start.map_or(Ok(data), |_| Err(duplicate_start()))
    }

    fn process(&mut self, data: &[u8], out: &mut Vec<u8>) -> Result<(), Refusal> {
        self.update(data, out)
    }

    fn finalize(self, out: &mut Vec<u8>) -> Result<(), Refusal> {
        self.finish(out)
    }
}

/// The state of a running stream: its caller, operation and key version.
struct StreamSession {
    node: Arc<Node>,
    unsealed: Arc<UnsealedNode>,
    caller: Caller,
    action: Action,
    target: Target,
    key: (NamespaceName, KeyName),
    version: u32,
    /// Number of input bytes processed.
    bytes: u64,
    /// The denied key version that aborted the stream, if any.
    denied_versions: DeniedVersions,
    _permit: Permit,
    /// Makes a node that is being removed wait for this stream, as for any other call.
    _call_token: TaskTrackerToken,
}

/// The channels to and from the caller.
struct StreamChannels<C: StreamCipher> {
    requests: MessageStream<C::Input>,
    responses: mpsc::Sender<Result<C::Output, Refusal>>,
    /// Signals that the final message is being sent. Without this signal, the end of the stream must not be reported as
    /// success.
    finished: oneshot::Sender<()>,
    /// Wraps output bytes in a response message.
    to_response: Box<dyn Fn(Vec<u8>) -> C::Output + Send>,
}

/// Reserved channel capacity for the final message.
type SendPermit<C> = mpsc::OwnedPermit<Result<<C as StreamCipher>::Output, Refusal>>;

/// The reason why a stream ended early.
enum StreamAbort {
    Refused(Refusal),
    /// The caller disconnected or lost its connection.
    Disconnected,
}

impl From<Refusal> for StreamAbort {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl StreamSession {
    fn new(context: &QueryContext<'_>, permit: Permit, action: Action, version: u32) -> Result<Self, Refusal> {
        Ok(Self {
            node: Arc::clone(context.node),
            unsealed: context.node.unsealed()?,
            caller: context.caller.clone(),
            action,
            target: context.target.clone(),
            key: context.target.key()?,
            version,
            bytes: 0,
            denied_versions: DeniedVersions::default(),
            _permit: permit,
            _call_token: context.node.in_flight_requests.token(),
        })
    }

    fn query_context(&self, state: StateView) -> QueryContext<'_> {
        let Self { node, unsealed, caller, target, denied_versions, .. } = self;
        QueryContext { node, unsealed, state, caller, target, denied_versions }
    }

    /// Checks that the lease is valid and the caller may still use the key version.
    ///
    /// This runs before each message is sent, so no output leaves the node after a disable has been acknowledged.
    fn recheck_access(&self) -> Result<(), Refusal> {
        self.unsealed.check_serving()?;
        let context = self.query_context(self.unsealed.state());
        let (ns, key) = &self.key;
        reauthorize(&context, &self.target, (ns, key))?;
        require_version(&context, ns, key, self.version).map(drop)
    }

    /// Consumes byte quota for data to encrypt. The stream counts as one use, which was consumed when it started.
    ///
    /// Quota is consumed in pieces no larger than the maximum unary plaintext. A larger request could be refused while
    /// the key still has too much quota left to be due for rotation.
    async fn consume_quota(&self, data: &[u8]) -> Result<(), Refusal> {
        if self.action != Action::EncryptStream {
            return Ok(());
        }
        let (ns, key) = &self.key;
        let key_use = KeyUse { action: self.action, target: &self.target, key: (ns, key), version: Some(self.version) };
        for chunk in data.chunks(limits::UNARY_PLAINTEXT_BYTES_MAX) {
            let amount = Usage { uses: 0, bytes: chunk.len() as u64 };
            consume_exact(&self.query_context(self.unsealed.state()), key_use, amount).await?;
        }
        Ok(())
    }

    /// Runs the stream to completion, and writes the audit record before reporting the outcome to the caller.
    /// `data` is the input of the first message, and `out` is the output so far.
    async fn run<C: StreamCipher>(
        mut self,
        cipher: C,
        data: SecretBytes,
        out: Vec<u8>,
        mut channels: StreamChannels<C>,
    ) {
        let stop = self.unsealed.stop.clone();
        let result = tokio::select! {
            result = self.process_input(cipher, data, out, &mut channels) => result,
            () = stop.cancelled() => Err(Refusal::new(Reason::Sealed, "the node was sealed during the request").into()),
        };
        let (audit_outcome, completion) = match &result {
            Ok(_) => (Outcome::Allow, "completed"),
            Err(StreamAbort::Refused(refusal)) => (outcome(refusal.reason), "aborted"),
            Err(StreamAbort::Disconnected) => (Outcome::Allow, "aborted"),
        };
        let detail = Detail::new().text("stream", completion).count("bytes", self.bytes);
        let mut entry = AuditScope::new(&self.node, self.action);
        entry.denied_versions = std::mem::take(&mut self.denied_versions);
        let recorded =
            entry.record(&self.unsealed, &self.caller, Some(&self.target), None, audit_outcome, detail).await;
        // Release the unsealed node now, so that a stalled client cannot keep its keys in memory or delay sealing.
        drop(self);
        let refusal = match (result, recorded) {
            (Err(StreamAbort::Disconnected), _) => return,
            (Ok((permit, last)), Ok(())) => {
                let _ = channels.finished.send(());
                permit.send(Ok(last));
                return;
            }
            (Err(StreamAbort::Refused(refusal)), _) | (Ok(_), Err(refusal)) => refusal,
        };
        let permit = tokio::select! {
            biased;
            permit = with_idle_timeout(channels.responses.reserve()) => permit,
            () = stop.cancelled() => return,
        };
        if let Ok(Ok(permit)) = permit {
            let _ = channels.finished.send(());
            permit.send(Err(refusal));
        }
    }

    /// Processes all input, and returns the final message unsent, with a permit to send it.
    async fn process_input<C: StreamCipher>(
        &mut self,
        mut cipher: C,
        mut data: SecretBytes,
        mut out: Vec<u8>,
        channels: &mut StreamChannels<C>,
    ) -> Result<(SendPermit<C>, C::Output), StreamAbort> {
        loop {
            self.consume_quota(data.expose()).await?;
            out.reserve(data.len());
            cipher.process(data.expose(), &mut out)?;
            self.bytes += data.len() as u64;
            if !out.is_empty() {
                let permit =
                    with_idle_timeout(channels.responses.reserve()).await?.map_err(|_| StreamAbort::Disconnected)?;
                // Check after reserving capacity, so that a slow client cannot receive data based on an outdated check.
                self.recheck_access()?;
                permit.send(Ok(channels.to_response(std::mem::take(&mut out))));
            }
            let next = with_idle_timeout(channels.requests.try_next()).await?;
            if channels.responses.is_closed() {
                // On the request stream, a disconnect looks the same as the end of the input.
                return Err(StreamAbort::Disconnected);
            }
            let Some(message) = next? else { break };
            message.verify_checksums()?;
            data = C::extract_data(message)?;
        }
        cipher.finalize(&mut out)?;
        let permit = with_idle_timeout(channels.responses.clone().reserve_owned())
            .await?
            .map_err(|_| StreamAbort::Disconnected)?;
        self.recheck_access()?;
        Ok((permit, channels.to_response(out)))
    }
}

impl<C: StreamCipher> StreamChannels<C> {
    fn to_response(&self, bytes: Vec<u8>) -> C::Output {
        let mut message = (self.to_response)(bytes);
        message.add_checksums();
        message
    }
}

/// Applies the idle timeout, so that a caller that neither sends nor reads cannot hold its permit forever.
async fn with_idle_timeout<T>(future: impl Future<Output = T>) -> Result<T, Refusal> {
    let idle_timeout = limits::CRYPTO_STREAM_IDLE_TIMEOUT;
    tokio::time::timeout(idle_timeout.to_std(), future).await.map_err(|_| {
        let text =
            format!("the stream was closed after being idle for {} s: start a new stream", idle_timeout.0 / 1_000);
        Refusal::new(Reason::LimitExceeded, text)
    })
}

fn missing_start() -> Refusal {
    Refusal::invalid("`start` is missing from the first message")
}

fn duplicate_start() -> Refusal {
    Refusal::invalid("`start` is only allowed in the first message: start a new stream")
}

/// Returns a response stream that spawns `run` when it is first polled, which ensures that the start is audited before
/// the outcome.
///
/// If the task stops without signaling completion, the stream ends with an error, because gRPC would otherwise report
/// success.
fn spawn_on_first_poll<T: Send + 'static>(
    context: &QueryContext<'_>,
    run: impl Future<Output = ()> + Send + 'static,
    responses: mpsc::Receiver<Result<T, Refusal>>,
    finished: oneshot::Receiver<()>,
) -> MessageStream<T> {
    let tasks = context.unsealed.tasks.clone();
    let start = async move {
        tasks.spawn(run);
        let interruption = async move {
            let text = "the stream was interrupted and its output is incomplete: start a new stream";
            finished.await.err().map(|_| Err(Refusal::new(Reason::Conflict, text)))
        };
        ReceiverStream::new(responses).chain(futures::stream::once(interruption).filter_map(std::future::ready))
    };
    Box::pin(futures::stream::once(start).flatten())
}

/// Returns the audit details for the start of a stream.
fn start_detail(version: u32, pseudonym: Option<[u8; 32]>) -> Detail {
    let detail = Detail::new().text("stream", "started").count("version", u64::from(version));
    pseudonym.into_iter().fold(detail, |detail, pseudonym| detail.with("context", DetailValue::Hmac(pseudonym)))
}

impl Query<KmsFeature, BidiStreaming> for StreamRequest<wire::EncryptStreamRequest> {
    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        let start = self.first.as_ref().ok().and_then(|first| first.start.as_ref());
        start.is_some_and(|start| is_key_missing(state, &start.name))
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        let start = self.first.as_ref().map_err(Clone::clone)?.start.as_ref().ok_or_else(missing_start)?;
        Target::resolve_key(state, &start.name)
    }

    fn accesses(&self, _state: &StateView, _caller: &Caller, target: &Target) -> Vec<Access> {
        let start = self.first.iter().filter_map(|first| first.start.as_ref());
        Access::for_contexts(Self::ACTION, target, start.map(|start| &start.context))
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let first = self.first?;
        first.verify_checksums()?;
        let start = first.start.ok_or_else(missing_start)?;
        start.verify_checksums()?;
        let (ns, key) = context.target.key()?;
        let associated_data = AssociatedData::new(&ns, start.context, start.additional_authenticated_data)?;
        let key_use = KeyUse { action: Self::ACTION, target: context.target, key: (&ns, &key), version: None };
        let permit =
            context.node.local::<OpenStreams>().0.try_acquire_as(&context.caller.principal, &context.tenant())?;
        let (current, version) = consume_exact(context, key_use, Usage { uses: 1, bytes: 0 }).await?;
        let material = material(&current, &ns, &key, version)?;
        let mut header = Vec::with_capacity(HEADER_BYTES);
        let encryptor =
            StreamEncryptor::new(&material, &associated_data.binding()?, crypto::entropy::array(), &mut header)?;
        let (responses, response_rx) = mpsc::channel(1);
        let (finished, finished_rx) = oneshot::channel();
        let to_response =
            Box::new(move |ciphertext| wire::EncryptStreamResponse { ciphertext, version, ciphertext_crc32c: None });
        let session = StreamSession::new(&current, permit, Self::ACTION, version)?;
        let channels = StreamChannels::<StreamEncryptor> { requests: self.rest, responses, finished, to_response };
        let run = session.run(encryptor, SecretBytes::from_vec(first.plaintext), header, channels);
        let stream = spawn_on_first_poll(context, run, response_rx, finished_rx);
        Ok((stream, start_detail(version, ContextPseudonyms::new(&current).pseudonym(associated_data)?)))
    }
}

impl Query<KmsFeature, BidiStreaming> for StreamRequest<wire::DecryptStreamRequest> {
    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        self.first.as_ref().is_ok_and(|first| is_version_missing(state, &first.ciphertext))
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        let first = self.first.as_ref().map_err(Clone::clone)?;
        let start = first.start.as_ref().ok_or_else(missing_start)?;
        ciphertext_target(state, &start.parent, &first.ciphertext, CiphertextKind::Stream)
    }

    fn accesses(&self, _state: &StateView, _caller: &Caller, target: &Target) -> Vec<Access> {
        let start = self.first.iter().filter_map(|first| first.start.as_ref());
        Access::for_contexts(Self::ACTION, target, start.map(|start| &start.context))
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let first = self.first?;
        first.verify_checksums()?;
        let start = first.start.ok_or_else(missing_start)?;
        start.verify_checksums()?;
        if first.ciphertext.len() < HEADER_BYTES {
            let text =
                format!("the first message must contain at least the first {HEADER_BYTES} bytes of the ciphertext");
            return Err(Refusal::invalid(text));
        }
        let ns = resource_name::namespace(&start.parent)?;
        let key = ciphertext_key_name(&context.state, &ns, &first.ciphertext, CiphertextKind::Stream)?;
        let Ciphertext { header, body } = Ciphertext::parse(&first.ciphertext)?;
        let associated_data = AssociatedData::new(&ns, start.context, start.additional_authenticated_data)?;
        let version = header.version;
        let name = kms::key_name(&ns, &key);
        let binding = associated_data.binding()?;
        let mut materials = MaterialCache::new(context, (&ns, &key));
        let material = materials.get_for_input(version, |material| material.matches_commitment(&binding, &header))?;
        let decryptor = StreamDecryptor::new(&material, &binding, &header)?;
        let (responses, response_rx) = mpsc::channel(1);
        let (finished, finished_rx) = oneshot::channel();
        let to_response = Box::new(move |plaintext| wire::DecryptStreamResponse {
            plaintext,
            key: name.clone(),
            version,
            plaintext_crc32c: None,
        });
        let permit =
            context.node.local::<OpenStreams>().0.try_acquire_as(&context.caller.principal, &context.tenant())?;
        let session = StreamSession::new(context, permit, Self::ACTION, version)?;
        let channels = StreamChannels::<StreamDecryptor> { requests: self.rest, responses, finished, to_response };
        let run = session.run(decryptor, SecretBytes::from_vec(body.to_vec()), Vec::new(), channels);
        let stream = spawn_on_first_poll(context, run, response_rx, finished_rx);
        Ok((stream, start_detail(version, ContextPseudonyms::new(context).pseudonym(associated_data)?)))
    }
}

/// Limits concurrent encryption and decryption streams.
struct OpenStreams(ConcurrencyLimiter);

impl Default for OpenStreams {
    fn default() -> Self {
        Self(ConcurrencyLimiter::new("streams", limits::CRYPTO_STREAMS_MAX, limits::CRYPTO_STREAMS_PER_CALLER_MAX))
    }
}
