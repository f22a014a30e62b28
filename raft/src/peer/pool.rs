//! Connections to peers. Each peer has two, so that a snapshot or a large batch never delays a heartbeat or a vote.
//!
//! Connections are established on first use and after a failure. Requests are not retried here.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use proto::raft::v1::peer_service_client::PeerServiceClient;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::{Channel, Endpoint};
use types::{NodeId, limits};

use super::auth::{AuthenticatedChannel, PeerAuthenticator};
use super::{ClientTls, PeerAddresses};
use crate::cipher::LocalNode;
use crate::config::PEER_MESSAGE_BYTES_MAX;
use crate::member::Member;
use crate::system::TcpStream;

/// TCP connect timeout. It is short so that peers reconnect quickly after a partition heals.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the response to an HTTP/2 keepalive ping.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The HTTP/2 windows of a stream and of its connection, in bytes.
type Windows = (u32, u32);
const RAFT_WINDOWS: Windows = (4 * 1_024 * 1_024, 8 * 1_024 * 1_024);
/// Streams that are not read cannot use up the connection's window.
const STREAM_WINDOWS: Windows = (256 * 1_024, 256 * 1_024 * limits::STREAMS_PER_CONNECTION_MAX);

/// This node's connections to its peers. Clones share the same connections.
#[derive(Clone)]
pub(crate) struct ConnectionPool {
    shared: Arc<Shared>,
}

struct Shared {
    local_node: LocalNode,
    /// The runtime that drives all connections, regardless of which task opens them.
    runtime: tokio::runtime::Handle,
    client_tls: ClientTls,
    authenticator: Arc<dyn PeerAuthenticator>,
    channels: Mutex<BTreeMap<NodeId, PeerChannels>>,
    addresses: PeerAddresses,
}

/// The channels to one peer. Each connects when it is first used.
#[derive(Clone)]
pub(crate) struct PeerChannels {
    member: Member,
    /// Carries heartbeats, votes, read index requests and the server's own requests.
    pub(crate) control: Channel,
    /// Carries entries and snapshots.
    pub(crate) bulk: Channel,
    /// Carries the streams that the server relays for its clients.
    pub(crate) streams: Channel,
}

impl ConnectionPool {
    /// Creates a pool whose connections run on the current runtime.
    pub(crate) fn new(local_node: LocalNode, client_tls: ClientTls, authenticator: Arc<dyn PeerAuthenticator>) -> Self {
        let channels = Mutex::default();
        let runtime = tokio::runtime::Handle::current();
        let addresses = PeerAddresses::default();
        Self { shared: Arc::new(Shared { local_node, runtime, client_tls, authenticator, channels, addresses }) }
    }

    pub(crate) fn addresses(&self) -> &PeerAddresses {
        &self.shared.addresses
    }

    pub(crate) fn local_node(&self) -> &LocalNode {
        &self.shared.local_node
    }

    /// Returns a client for node `to` over `channel`. It sends and verifies root key proofs.
    pub(crate) fn client(&self, to: NodeId, channel: Channel) -> PeerServiceClient<AuthenticatedChannel> {
        PeerServiceClient::new(AuthenticatedChannel::new(channel, Arc::clone(&self.shared.authenticator), to))
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
    }

    /// Returns the channels to a peer, recreating them if its address or key has changed.
    pub(crate) fn peer_channels(&self, id: NodeId, member: &Member) -> PeerChannels {
        let mut channels = self.shared.channels.lock();
        if let Some(peer_channels) = channels.get(&id).filter(|peer_channels| peer_channels.member == *member) {
            return peer_channels.clone();
        }
        let [control, bulk, streams] =
            [RAFT_WINDOWS, RAFT_WINDOWS, STREAM_WINDOWS].map(|windows| self.channel(id, member, windows));
        let peer_channels = PeerChannels { member: member.clone(), control, bulk, streams };
        channels.insert(id, peer_channels.clone());
        peer_channels
    }

    fn channel(&self, id: NodeId, member: &Member, (stream_window, connection_window): Windows) -> Channel {
        let tls = Arc::clone(&self.shared.client_tls);
        let member = member.clone();
        let addresses = self.shared.addresses.clone();
        let connector = tower::service_fn(move |_| {
            // Look up the address for each connection, because openraft keeps using the same channel after a peer's
            // address changes.
            let address = addresses.get(id).unwrap_or_else(|| member.address.clone());
            let tls = Arc::clone(&tls);
            let member = Member { address, spki: member.spki };
            async move {
                let tls = tls(id, &member);
                // Connect in a separate task. The channel only polls this future while a request is waiting, and
                // requests can time out before a busy peer completes the handshake.
                let connecting = tokio::spawn(async move { connect(id, &member, tls).await });
                let stream = AbortOnDropHandle::new(connecting).await.map_err(io::Error::other)??;
                Ok::<_, io::Error>(TokioIo::new(stream))
            }
        });
        let _runtime_guard = self.shared.runtime.enter();
        // Use `http` because the connector handles TLS. With `https`, tonic would add its own.
        let mut endpoint = Endpoint::from_static("http://peer");
        if cfg!(feature = "simulation") {
            // h2 forgets a canceled stream after a second of real time, and then answers its late frames with a reset.
            // That extra message would make a simulation depend on the speed of the machine.
            endpoint =
                endpoint.http2_reset_stream_duration(Duration::MAX).http2_max_concurrent_reset_streams(usize::MAX);
        }
        endpoint
            .http2_keep_alive_interval(Duration::from_secs(1))
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(stream_window)
            .initial_connection_window_size(connection_window)
            .connect_with_connector_lazy(connector)
    }
}

async fn connect(
    id: NodeId,
    member: &Member,
    tls: Arc<rustls::ClientConfig>,
) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let timeout_error =
        |step| io::Error::new(io::ErrorKind::TimedOut, format!("{step} with `{}` timed out", member.address));
    let tcp = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(member.address.as_str()));
    let tcp = tcp.await.map_err(|_| timeout_error("connection"))??;
    tcp.set_nodelay(true)?;
    let name = ServerName::try_from(id.to_string()).map_err(io::Error::other)?;
    // Use the same timeout as the listener. Aborting and retrying a handshake costs a busy peer more than waiting for
    // it.
    let handshake =
        tokio::time::timeout(limits::HANDSHAKE_TIMEOUT.to_std(), TlsConnector::from(tls).connect(name, tcp));
    handshake.await.map_err(|_| timeout_error("handshake"))?
}
