//! Implements openraft's network traits for sending RPCs to peers.
//!
//! Appends use a single pipelined stream, and unary calls use openraft's timeouts. Errors are mapped to the two cases
//! that openraft distinguishes: timeout, and unreachable (which triggers a backoff).

use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use openraft::errors::{RPCError, Timeout, Unreachable};
use openraft::network::{Backoff, NetBackoff, NetStreamAppend, NetTransferLeader, NetVote, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory};
use proto::raft::v1 as wire;
use tonic::transport::Channel;
use tonic::{Code, Status};
use types::NodeId;
use wire::peer_service_client::PeerServiceClient;

use super::admission::peer_request;
use super::auth::AuthenticatedChannel;
use super::convert;
use super::pool::ConnectionPool;
use crate::member::Member;
use crate::storage::snapshot::SnapshotStore;
use crate::type_config::TypeConfig;

/// Creates a [`Network`] for each peer and kind of traffic.
#[derive(Clone)]
pub(crate) struct NetworkFactory {
    pub(crate) pool: ConnectionPool,
    pub(crate) snapshots: SnapshotStore,
    /// Timeout for opening an append stream, including connection setup.
    pub(crate) open_timeout: Duration,
}

/// RPC client for one peer.
pub(crate) struct Network {
    pub(super) target: NodeId,
    channel: Channel,
    /// Separate channel, so that votes and leadership transfers never queue behind entries.
    control_client: Channel,
    pub(super) factory: NetworkFactory,
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, node: &Member) -> Network {
        let channels = self.pool.peer_channels(NodeId(target), node);
        Network {
            target: NodeId(target),
            channel: channels.bulk,
            control_client: channels.control,
            factory: self.clone(),
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Network {
        let channels = self.pool.peer_channels(NodeId(target), node);
        let channel = channels.control.clone();
        Network { target: NodeId(target), channel, control_client: channels.control, factory: self.clone() }
    }
}

impl Network {
    pub(super) fn request<T>(&self, message: T) -> tonic::Request<T> {
        peer_request(self.factory.pool.local_node(), self.target, message)
    }

    fn control_client(&self) -> PeerServiceClient<AuthenticatedChannel> {
        self.factory.pool.client(self.target, self.control_client.clone())
    }

    pub(super) fn bulk_client(&self) -> PeerServiceClient<AuthenticatedChannel> {
        self.factory.pool.client(self.target, self.channel.clone())
    }

    /// Runs `call` with openraft's hard timeout. The peer may need two syncs to respond, and giving up early can cause
    /// an extra election.
    async fn call_with_timeout<T>(
        &self,
        action: RPCTypes,
        option: &RPCOption,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, RPCError<TypeConfig>> {
        match tokio::time::timeout(option.hard_ttl(), call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(self.rpc_error(action, option.hard_ttl(), &status)),
            Err(_) => Err(self.timeout_error(action, option.hard_ttl()).into()),
        }
    }

    pub(super) fn rpc_error(&self, action: RPCTypes, timeout: Duration, status: &Status) -> RPCError<TypeConfig> {
        match status.code() {
            Code::DeadlineExceeded => self.timeout_error(action, timeout).into(),
            // Treat every other status as unreachable, so that openraft backs off. A transport failure can have several
            // status codes, and a peer that refused a request is unlikely to accept it soon.
            _ => Unreachable::from_string(format!("{}: {}", self.target, format_status(status))).into(),
        }
    }

    pub(super) fn timeout_error(&self, action: RPCTypes, timeout: Duration) -> Timeout<TypeConfig> {
        Timeout { action, id: self.factory.pool.local_node().node.0, target: self.target.0, timeout }
    }
}

impl NetBackoff<TypeConfig> for Network {
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

impl NetStreamAppend<TypeConfig> for Network {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendItem>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            // Poll the input before doing anything that can fail. Otherwise openraft skips its backoff and spins on a
            // dead peer.
            let Some(first) = input.next().await else {
                return Ok(futures::stream::empty().boxed());
            };
            let requests = futures::stream::once(async move { first }).chain(input);
            // End the stream and log the error if an entry cannot be encoded. openraft will resend it.
            let requests = requests.map(|request| convert::to_append(&request)).take_while(|request| {
                if let Err(error) = request {
                    tracing::error!(%error, "failed to encode an entry for replication");
                }
                futures::future::ready(request.is_ok())
            });
            let request = self.request(requests.filter_map(|request| futures::future::ready(request.ok())));
            let mut client = self.bulk_client();
            let timeout = self.factory.open_timeout.max(option.soft_ttl());
            let replies = match tokio::time::timeout(timeout, client.append(request)).await {
                Ok(Ok(response)) => response.into_inner(),
                Ok(Err(status)) => return Err(self.rpc_error(RPCTypes::AppendEntries, timeout, &status)),
                Err(_) => return Err(self.timeout_error(RPCTypes::AppendEntries, timeout).into()),
            };
            let network = &*self;
            let replies = replies.map(move |reply| {
                reply
                    .and_then(convert::from_append_reply)
                    .map_err(|status| network.rpc_error(RPCTypes::AppendEntries, timeout, &status))
            });
            Ok(replies.boxed())
        })
    }
}

type AppendItem = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

impl NetVote<TypeConfig> for Network {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let mut client = self.control_client();
        let call = client.vote(self.request(convert::to_vote(&rpc)));
        let reply = self.call_with_timeout(RPCTypes::Vote, &option, call).await?;
        convert::from_vote_reply(reply).map_err(|status| self.rpc_error(RPCTypes::Vote, option.hard_ttl(), &status))
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let mut client = self.control_client();
        let call = client.pre_vote(self.request(convert::to_vote(&rpc)));
        let reply = self.call_with_timeout(RPCTypes::Vote, &option, call).await?;
        convert::from_vote_reply(reply).map_err(|status| self.rpc_error(RPCTypes::Vote, option.hard_ttl(), &status))
    }
}

impl NetTransferLeader<TypeConfig> for Network {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let mut client = self.control_client();
        let call = client.transfer_leader(self.request(convert::to_transfer(&req)));
        let reply = self.call_with_timeout(RPCTypes::TransferLeader, &option, call).await?;
        convert::from_transfer_reply(reply)
            .map_err(|status| self.rpc_error(RPCTypes::TransferLeader, option.hard_ttl(), &status))
    }
}

/// Formats a status with its chain of sources, because tonic's own message is often just "transport error".
fn format_status(status: &Status) -> String {
    let mut text = format!("{:?}: {}", status.code(), status.message());
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        text.push_str(": ");
        text.push_str(&error.to_string());
        source = error.source();
    }
    text
}
