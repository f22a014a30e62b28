//! Request tracing: sampling, W3C Trace Context, and the queue of finished spans (docs/operate/monitoring.md).
//!
//! A sampled request runs inside its server span, which is a task-local value. [`child`] does nothing outside one. Span
//! names and attributes are static strings, so a span cannot hold anything from a request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use config::SampleRatio;
use daemon::keyed_limiter::SourceLimiter;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

use crate::limits::{TRACE_QUEUE_SPANS_MAX, TRACES_REQUESTED_PER_SECOND_MAX};

const TRACEPARENT: &str = "traceparent";
static TRACEPARENT_HEADER: HeaderName = HeaderName::from_static(TRACEPARENT);

tokio::task_local! {
    /// The server span of the request that is being polled.
    static CURRENT: (Arc<Tracer>, TraceParent);
}

/// Decides which requests are traced, and holds their spans until they are exported.
#[derive(Debug)]
pub struct Tracer {
    ratio: SampleRatio,
    /// Limits the traces that clients ask for, because the decision is made before they are authenticated.
    requested: SourceLimiter,
    queue: Mutex<Vec<SpanData>>,
    dropped: Counter,
}

/// The content of a `traceparent` header: a trace, and a span in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TraceParent {
    /// Identifies the trace.
    pub trace_id: [u8; 16],
    /// Identifies the span within the trace.
    pub span_id: [u8; 8],
    is_sampled: bool,
}

/// A span in progress. Dropping it ends it.
#[derive(Debug)]
pub struct Span {
    tracer: Arc<Tracer>,
    started: Instant,
    data: SpanData,
}

/// What is exported about a span.
#[derive(Clone, Copy, Debug)]
pub struct SpanData {
    /// The IDs of the span and its trace.
    pub id: TraceParent,
    /// The parent's span ID, if it has a parent.
    pub parent_id: Option<[u8; 8]>,
    /// The operation or stage.
    pub name: &'static str,
    /// The span's role in a call.
    pub kind: SpanKind,
    /// The start, since the Unix epoch.
    pub start: Duration,
    /// How long it lasted.
    pub duration: Duration,
    /// The error reason, if the request failed.
    pub error: Option<&'static str>,
}

/// The role of a span.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SpanKind {
    /// A request that this node received, with the name of its front end.
    Server(&'static str),
    /// A call to another node.
    Client,
    /// A step on this node.
    Internal,
}

/// Starts a span for a step of the current request, if that is traced. It is boxed to keep requests' futures small.
pub(crate) fn child(name: &'static str) -> Option<Box<Span>> {
    start_child(name, SpanKind::Internal)
}

/// Starts a span for a call to another node, if the current request is traced, and names it in the call's metadata.
pub(crate) fn forward(metadata: &mut MetadataMap) -> Option<Box<Span>> {
    let span = start_child("forward", SpanKind::Client)?;
    let TraceParent { trace_id, span_id, .. } = span.data.id;
    let header = format!("00-{}-{}-01", hex::encode(trace_id), hex::encode(span_id));
    metadata.insert(TRACEPARENT, header.parse::<AsciiMetadataValue>().ok()?);
    Some(span)
}

impl Tracer {
    /// Creates a tracer that counts in `dropped` the spans for which its queue has no room.
    pub fn new(ratio: SampleRatio, dropped: Counter) -> Arc<Self> {
        let requested = SourceLimiter::new(TRACES_REQUESTED_PER_SECOND_MAX);
        Arc::new(Self { ratio, requested, queue: Mutex::default(), dropped })
    }

    /// Starts the server span of a client's request, if it is sampled. The client decides, up to a rate limit.
    pub(crate) fn start_request(
        self: &Arc<Self>,
        name: &'static str,
        front_end: &'static str,
        source: Option<SocketAddr>,
        parent: Option<TraceParent>,
    ) -> Option<Span> {
        let is_sampled = match parent {
            Some(parent) if !parent.is_sampled => false,
            Some(_) if self.requested.allow(source) => true,
            _ => self.ratio.includes(u32::from_le_bytes(crypto::entropy::array())),
        };
        is_sampled.then(|| self.start(name, SpanKind::Server(front_end), parent))
    }

    /// Starts the server span of a request that another node has sampled and forwarded.
    pub fn start_forwarded(self: &Arc<Self>, name: &'static str, headers: &HeaderMap) -> Option<Span> {
        let parent = TraceParent::from_headers(headers)?;
        Some(self.start(name, SpanKind::Server("peer"), Some(parent)))
    }

    /// Removes and returns the finished spans.
    pub fn take(&self) -> Vec<SpanData> {
        std::mem::take(&mut *self.queue.lock())
    }

    fn start(self: &Arc<Self>, name: &'static str, kind: SpanKind, parent: Option<TraceParent>) -> Span {
        let trace_id = parent.map_or_else(crypto::entropy::array::<16>, |parent| parent.trace_id);
        let data = SpanData {
            id: TraceParent { trace_id, span_id: crypto::entropy::array(), is_sampled: true },
            parent_id: parent.map(|parent| parent.span_id),
            name,
            kind,
            start: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
            duration: Duration::ZERO,
            error: None,
        };
        Span { tracer: Arc::clone(self), started: Instant::now(), data }
    }
}

impl TraceParent {
    /// Parses the `traceparent` header (W3C Trace Context §3.2). Returns `None` if it is absent or invalid.
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let mut fields = headers.get(&TRACEPARENT_HEADER)?.to_str().ok()?.split('-');
        let [version] = parse_hex::<1>(fields.next()?)?;
        let trace_id = parse_hex::<16>(fields.next()?)?;
        let span_id = parse_hex::<8>(fields.next()?)?;
        let [flags] = parse_hex::<1>(fields.next()?)?;
        // Later versions may add fields.
        let is_valid_version = version != 0xff && (version != 0 || fields.next().is_none());
        let is_valid = is_valid_version && trace_id != [0; 16] && span_id != [0; 8];
        is_valid.then_some(Self { trace_id, span_id, is_sampled: flags & 1 == 1 })
    }
}

impl Span {
    /// Runs a request inside this span. `reason` returns the error reason to record.
    pub fn wrap<'a, T: Send + 'a, E: Send + 'a>(
        mut self,
        request: BoxFuture<'a, Result<T, E>>,
        reason: fn(&E) -> &'static str,
    ) -> BoxFuture<'a, Result<T, E>> {
        // This remains if the future is dropped, because the client disconnected or its deadline passed.
        self.data.error = Some("CANCELED");
        let request = CURRENT.scope((Arc::clone(&self.tracer), self.data.id), request);
        Box::pin(async move {
            let result = request.await;
            self.data.error = result.as_ref().err().map(reason);
            drop(self);
            result
        })
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        self.data.duration = self.started.elapsed();
        let mut queue = self.tracer.queue.lock();
        if queue.len() < TRACE_QUEUE_SPANS_MAX {
            queue.push(self.data);
        } else {
            self.tracer.dropped.inc();
        }
    }
}

fn start_child(name: &'static str, kind: SpanKind) -> Option<Box<Span>> {
    CURRENT.try_with(|(tracer, parent)| Box::new(tracer.start(name, kind, Some(*parent)))).ok()
}

/// Parses exactly `N` bytes in lowercase hexadecimal.
fn parse_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    (!text.bytes().any(|byte| byte.is_ascii_uppercase())).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLED: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    fn parse(header: &str) -> Option<TraceParent> {
        TraceParent::from_headers(&HeaderMap::from_iter([(TRACEPARENT_HEADER.clone(), header.parse().unwrap())]))
    }

    fn new_tracer(ratio: f64) -> Arc<Tracer> {
        Tracer::new(SampleRatio::try_from(ratio).unwrap(), Counter::default())
    }

    #[test]
    fn invalid_traceparent_is_ignored() {
        assert!(parse(SAMPLED).is_some_and(|parent| parent.is_sampled && parent.trace_id[0] == 0x4b));
        assert!(parse(&format!("01{}-more", &SAMPLED[2..])).is_some());
        for header in [
            format!("{SAMPLED}-more"),
            format!("ff{}", &SAMPLED[2..]),
            SAMPLED.to_uppercase(),
            SAMPLED.replace("00f067aa0ba902b7", "0000000000000000"),
            SAMPLED.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32)),
        ] {
            assert_eq!(parse(&header), None, "{header}");
        }
        assert!((0..SAMPLED.len()).all(|length| parse(&SAMPLED[..length]).is_none()));
    }

    #[tokio::test(start_paused = true)]
    async fn clients_decide_sampling_up_to_a_limit() {
        let count = |ratio, header: &str| {
            let tracer = new_tracer(ratio);
            (0..1_000).filter(|_| tracer.start_request("A.B", "grpc", None, parse(header)).is_some()).count() as u64
        };
        assert_eq!((count(0.0, ""), count(1.0, "")), (0, 1_000));
        assert!((300..700).contains(&count(0.5, "")));
        assert_eq!(count(1.0, &SAMPLED.replace("-01", "-00")), 0);
        assert!(count(0.0, SAMPLED).abs_diff(TRACES_REQUESTED_PER_SECOND_MAX) <= 1);
    }

    #[tokio::test]
    async fn forwarded_request_continues_the_trace() {
        let follower = new_tracer(0.0);
        let leader = new_tracer(0.0);
        let request = async {
            let mut metadata = MetadataMap::new();
            let _span = forward(&mut metadata);
            drop(leader.start_forwarded("A.B", &metadata.into_headers()));
            Err::<(), &'static str>("NO_QUORUM")
        };
        let span = follower.start_request("A.B", "grpc", None, parse(SAMPLED)).unwrap();
        assert!(span.wrap(Box::pin(request), |reason| *reason).await.is_err());
        assert!(child("outside a request").is_none());

        let spans = [follower.take(), leader.take()].concat();
        let [forwarding, received, executed] = spans[..] else { panic!("{spans:?}") };
        let client = parse(SAMPLED).unwrap();
        assert!(spans.iter().all(|span| span.id.trace_id == client.trace_id));
        assert_eq!((received.parent_id, received.error), (Some(client.span_id), Some("NO_QUORUM")));
        assert_eq!(forwarding.parent_id, Some(received.id.span_id));
        assert_eq!(executed.parent_id, Some(forwarding.id.span_id));
    }

    #[test]
    fn full_queue_drops_and_counts() {
        let tracer = new_tracer(1.0);
        for _ in 0..TRACE_QUEUE_SPANS_MAX + 3 {
            drop(tracer.start_request("A.B", "grpc", None, None));
        }
        assert_eq!((tracer.take().len(), tracer.dropped.get()), (TRACE_QUEUE_SPANS_MAX, 3));
    }
}
