//! The protocol that clients and nodes use outside of Raft. Each connection carries one request and one response.

use std::io;
use std::time::Duration;

use raft::Member;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use state::{Command, Reply};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::TcpStream;
use types::{KeyName, NodeId, OperatorName, Principal, Refusal, RequestId, TokenId};

use crate::fences::RenewalRequest;

/// Port of the request handler.
pub(crate) const API_PORT: u16 = 7_443;
const FRAME_BYTES_MAX: usize = 1 << 20;

/// A request to a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum SimRequest {
    /// Bootstraps the cluster on this node.
    Bootstrap,
    /// Applies a change on behalf of a client.
    Change { request: RequestId, change: Change },
    /// Asks the leader to propose a prebuilt command, such as a node report.
    Propose { actor: Principal, command: Box<Command> },
    /// Reads a key and an operator's revocation status linearizably.
    Read { key: KeyName, operator: OperatorName },
    /// Changes the membership or transfers leadership.
    Members(MemberChange),
    /// Reads an operator's revocation status from the node's applied state, under its lease and without contacting
    /// other nodes.
    LeaseRead { operator: OperatorName },
    /// Asks the leader for a lease.
    Renew(RenewalRequest),
    /// Sent by the leader to get a node's applied index. The node first waits briefly to apply the given index.
    AwaitApplied(u64),
}

/// A change that a client requests. The handler turns it into a command using the current state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    CreateKey { key: KeyName },
    Rotate { key: KeyName },
    Enroll { operator: OperatorName },
    Revoke { operator: OperatorName },
    CreateJoinToken { token: TokenId },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum MemberChange {
    AddLearner(NodeId, Member),
    Promote(NodeId),
    Remove(NodeId),
    Transfer(NodeId),
}

/// A node's response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum SimResponse {
    /// The result of applying the change.
    Applied(Result<Reply, Refusal>),
    /// The result of a linearizable read.
    Read(ReadResult),
    /// This node is not the leader and proposed nothing. Contains the leader, if known.
    NotLeader(Option<NodeId>),
    /// The request may or may not have taken effect.
    Unknown,
    /// The request succeeded and has no result.
    Done,
    /// Whether the operator is revoked.
    LeaseRead { revoked: bool },
    /// A lease was granted, with its duration and its ID (term and number).
    Granted(Duration, (u64, u64)),
    /// The node's applied index.
    AppliedIndex(u64),
}

/// The state of a key and an operator that a read returned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadResult {
    /// The newest version, or zero if the key does not exist.
    pub(crate) version: u32,
    /// The request that created that version.
    pub(crate) created_by: Option<RequestId>,
    /// Whether the operator was revoked.
    pub(crate) revoked: bool,
}

/// Sends a request to a node and waits for the response.
///
/// # Errors
/// Returns an error if the connection fails or the timeout expires.
pub(crate) async fn call(node: NodeId, request: &SimRequest, timeout: Duration) -> io::Result<SimResponse> {
    let exchange = async {
        let mut stream = TcpStream::connect((host_name(node), API_PORT)).await?;
        send(&mut stream, request).await?;
        receive(&mut stream).await
    };
    tokio::time::timeout(timeout, exchange).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

pub(crate) async fn send(stream: &mut TcpStream, message: &impl Serialize) -> io::Result<()> {
    let bytes = postcard::to_stdvec(message).map_err(io::Error::other)?;
    stream.write_u32(u32::try_from(bytes.len()).map_err(io::Error::other)?).await?;
    stream.write_all(&bytes).await
}

pub(crate) async fn receive<T: DeserializeOwned>(stream: &mut TcpStream) -> io::Result<T> {
    let length = usize::try_from(stream.read_u32().await?).map_err(io::Error::other)?;
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::other("frame exceeds the size limit"));
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    postcard::from_bytes(&bytes).map_err(io::Error::other)
}

/// Returns a node's host name.
pub(crate) fn host_name(node: NodeId) -> String {
    format!("node-{}", node.0)
}
