//! `dev-workload`: the internal command that the tour's workloads run. It reports events as JSON lines on stdout.
//!
//! A workload knows only the agent's socket and its peer. It gets its SVID from the agent.

mod traffic;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_client::mtls::{self, MtlsConnection};
use chancery_client::proto::kms::v1::{DecryptRequest, EncryptRequest};
use chancery_client::workload::{WorkloadError, X509Svid, watch_x509};
use chancery_client::{Address, Client, Config, Credentials, Error, SpkiHash};
use clap::{Args, Subcommand};
use cli_common::process::stdin_closed;
use cli_common::{Exit, Failure};
use proto::envoy_auth;
use proto::rpc::RpcChannel as _;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use types::{Reason, SpiffeId};

use self::traffic::TrafficArgs;
use crate::dev_cluster::PARENT;
use crate::report::print_line;
use crate::step_error::StepError;
use crate::wait::{PollResult, WAIT_TIMEOUT, poll_until};

/// Pause between the calls of a hostile workload that is not contained yet.
const ATTACK_PAUSE: Duration = Duration::from_millis(200);
/// Maximum size of the peer's message.
const MESSAGE_BYTES_MAX: u64 = 4_096;

/// Arguments of `dev-workload`.
#[derive(Args, Debug)]
pub struct WorkloadArgs {
    /// Path of the agent's socket
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
    /// SPIFFE ID to use if several entries match [default: the first]
    #[arg(long, value_name = "SPIFFE_ID", value_parser = SpiffeId::parse)]
    id: Option<SpiffeId>,
    #[command(subcommand)]
    part: WorkloadCommand,
}

#[derive(Subcommand, Debug)]
enum WorkloadCommand {
    /// Fetch an SVID once
    Fetch,
    /// Accept one connection from the given workload
    Serve {
        #[arg(value_parser = SpiffeId::parse)]
        peer: SpiffeId,
    },
    /// Accept one connection from the given workload, and ask the agent whether policy allows it
    Authorize {
        #[arg(value_parser = SpiffeId::parse)]
        peer: SpiffeId,
    },
    /// Decrypt hexadecimal ciphertexts, authenticating with this workload's SVID
    Decrypt { address: Address, cluster_key_hash: String, ciphertexts: Vec<String> },
    /// Connect to the given workload
    Call {
        #[arg(value_parser = SpiffeId::parse)]
        peer: SpiffeId,
        address: SocketAddr,
    },
    /// Decrypt a hexadecimal ciphertext, try to use another key, and keep decrypting until the cluster refuses
    Attack { address: Address, cluster_key_hash: String, ciphertext: String, key: String },
    /// Keep using keys and calling a peer
    Traffic(TrafficArgs),
}

/// An event that the workload prints to stdout, one per line.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WorkloadEvent {
    /// The workload received an SVID.
    Identity { spiffe_id: String },
    /// The workload is listening at this address.
    Listening { address: SocketAddr },
    /// The workload connected with `peer` and received `message`.
    Exchanged { peer: String, message: String },
    /// The agent refused to issue an SVID, or a node rejected it.
    Refused { reason: String },
    /// The agent cannot answer now, for example because hashing the workload's executable takes too long.
    Unavailable { message: String },
    /// Policy allowed a key operation or a connection.
    Allowed,
    /// Policy denied a key operation or a connection.
    Denied { reason: String },
}

pub(crate) async fn run(args: WorkloadArgs) -> Result<(), Failure> {
    let failed = |error: StepError| Failure::new(Exit::Failed, error.to_string());
    tokio::select! {
        result = execute(args) => result.map_err(failed),
        () = stdin_closed() => Err(Failure::new(Exit::Failed, "stdin was closed")),
    }
}

async fn execute(args: WorkloadArgs) -> Result<(), StepError> {
    let id = args.id.as_ref();
    match args.part {
        WorkloadCommand::Fetch => match fetch(&args.socket, id).await {
            Ok(svid) => emit(&WorkloadEvent::Identity { spiffe_id: svid.spiffe_id }),
            Err(WorkloadError::Refused(Error::Refused { refusal, code: tonic::Code::Unavailable })) => {
                emit(&WorkloadEvent::Unavailable { message: refusal.message })
            }
            Err(WorkloadError::Refused(error)) => {
                let reason = error.reason().unwrap_or(Reason::Internal);
                emit(&WorkloadEvent::Refused { reason: reason.as_str().to_owned() })
            }
            Err(error) => Err(error.into()),
        },
        WorkloadCommand::Serve { peer } => {
            let svid = wait_for_svid(&args.socket, id).await?;
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            emit(&WorkloadEvent::Listening { address: listener.local_addr()? })?;
            let (tcp, _) = listener.accept().await?;
            exchange_messages(mtls::accept(&svid, &peer, tcp).await?, &svid.spiffe_id).await
        }
        WorkloadCommand::Authorize { peer } => {
            let svid = wait_for_svid(&args.socket, id).await?;
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            emit(&WorkloadEvent::Listening { address: listener.local_addr()? })?;
            let connection = mtls::accept(&svid, &peer, listener.accept().await?.0).await?;
            let leaf = connection.stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            emit(&ask_agent(&args.socket, leaf.ok_or_else(|| StepError::new("the peer sent no certificate"))?).await?)
        }
        WorkloadCommand::Decrypt { address, cluster_key_hash, ciphertexts } => {
            wait_for_svid(&args.socket, id).await?;
            let client = connect(&args.socket, id, vec![address], &cluster_key_hash).await?;
            for ciphertext in ciphertexts {
                emit_decision(client.crypto().decrypt(decrypt_request(&ciphertext)?).await)?;
            }
            Ok(())
        }
        WorkloadCommand::Attack { address, cluster_key_hash, ciphertext, key } => {
            wait_for_svid(&args.socket, id).await?;
            let client = connect(&args.socket, id, vec![address], &cluster_key_hash).await?;
            attack(&client, decrypt_request(&ciphertext)?, key).await
        }
        WorkloadCommand::Traffic(traffic) => traffic::run(&args.socket, id, &traffic).await,
        WorkloadCommand::Call { peer, address } => {
            let svid = wait_for_svid(&args.socket, id).await?;
            let tcp = TcpStream::connect(address).await?;
            exchange_messages(mtls::connect(&svid, &peer, tcp).await?, &svid.spiffe_id).await
        }
    }
}

/// Returns a client that authenticates with this workload's SVID.
pub(super) async fn connect(
    socket: &Path,
    id: Option<&SpiffeId>,
    nodes: Vec<Address>,
    cluster_key_hash: &str,
) -> Result<Client, StepError> {
    let hash = SpkiHash::from_hex(cluster_key_hash).ok_or_else(|| StepError::new("invalid cluster key hash"))?;
    let credentials = Credentials::from_workload_api(socket, id).await?;
    Ok(Client::connect(Config::new(nodes, credentials, hash)).await?)
}

fn decrypt_request(ciphertext: &str) -> Result<DecryptRequest, StepError> {
    let ciphertext = hex::decode(ciphertext).map_err(|error| StepError::new(error.to_string()))?;
    Ok(DecryptRequest { parent: PARENT.to_owned(), ciphertext, ..Default::default() })
}

/// Reports whether policy allowed a key operation. Fails for any other error.
fn emit_decision<T>(result: Result<T, Error>) -> Result<(), StepError> {
    match result {
        Ok(_) => emit(&WorkloadEvent::Allowed),
        // A caller that may not see a key is told that it does not exist.
        Err(error) if matches!(error.reason(), Some(Reason::PermissionDenied | Reason::NotFound)) => {
            emit(&WorkloadEvent::Denied { reason: error.to_string() })
        }
        Err(error) => Err(error.into()),
    }
}

/// Makes the `usual` call, tries to use `key`, and then repeats the usual call until its SVID is rejected.
async fn attack(client: &Client, usual: DecryptRequest, key: String) -> Result<(), StepError> {
    let crypto = client.crypto();
    emit_decision(crypto.decrypt(usual.clone()).await)?;
    let request = EncryptRequest { name: key, plaintext: b"probe".to_vec(), ..Default::default() };
    emit_decision(crypto.encrypt(request).await)?;
    // Other errors are retried, because the response may begin in the middle of a call.
    while !crypto.decrypt(usual.clone()).await.is_err_and(|error| error.reason() == Some(Reason::CredentialRejected)) {
        tokio::time::sleep(ATTACK_PAUSE).await;
    }
    emit(&WorkloadEvent::Refused { reason: Reason::CredentialRejected.as_str().to_owned() })
}

/// Asks the agent about a connection with the client certificate `leaf`, as Envoy's `ext_authz` filter does.
pub(super) async fn ask_agent(socket: &Path, leaf: &[u8]) -> Result<WorkloadEvent, StepError> {
    let certificate = url::form_urlencoded::byte_serialize(pem::encode(&pem::Pem::new("CERTIFICATE", leaf)).as_bytes())
        .collect::<String>()
        .replace('+', "%20");
    let source = Some(envoy_auth::Peer { certificate, ..Default::default() });
    let attributes = Some(envoy_auth::AttributeContext { source, ..Default::default() });
    let agent = transport::tls::unix_channel(socket).await;
    let agent = agent.map_err(|error| StepError::new(format!("cannot connect to the agent: {error}")))?;
    let response = agent.unary(envoy_auth::CheckRequest { attributes }).await;
    let response = response.map_err(|status| StepError::new(status.message()))?.into_inner();
    Ok(match response.status.map(|status| tonic::Code::from(status.code)) {
        Some(tonic::Code::Ok) => WorkloadEvent::Allowed,
        code => WorkloadEvent::Denied { reason: code.unwrap_or(tonic::Code::Unknown).to_string() },
    })
}

/// Fetches the SVID for `id`, or else the first one, without retrying.
pub(super) async fn fetch(socket: &Path, id: Option<&SpiffeId>) -> Result<X509Svid, WorkloadError> {
    let svids = watch_x509(socket).await?.next().await?.unwrap_or_default();
    let id = id.map(ToString::to_string);
    let svid = svids.into_iter().find(|svid| id.as_ref().is_none_or(|id| *id == svid.spiffe_id));
    svid.ok_or_else(|| WorkloadError::SvidNotFound(id.unwrap_or_else(|| "any ID".to_owned())))
}

/// Retries until the registration has reached the agent, then reports and returns the SVID.
async fn wait_for_svid(socket: &Path, id: Option<&SpiffeId>) -> Result<X509Svid, StepError> {
    let svid = poll_until(WAIT_TIMEOUT, async || match fetch(socket, id).await {
        Ok(svid) => Ok(PollResult::Ready(svid)),
        Err(error @ (WorkloadError::Refused(_) | WorkloadError::SvidNotFound(_))) => {
            Ok(PollResult::Pending(error.to_string()))
        }
        Err(error) => Err(error.into()),
    });
    let svid = svid.await?;
    emit(&WorkloadEvent::Identity { spiffe_id: svid.spiffe_id.clone() })?;
    Ok(svid)
}

/// Sends this workload's ID and reads the peer's message, which confirms that both sides accepted the handshake.
async fn exchange_messages<S: AsyncRead + AsyncWrite + Unpin>(
    mutual: MtlsConnection<S>,
    own_id: &str,
) -> Result<(), StepError> {
    let MtlsConnection { mut stream, peer } = mutual;
    stream.write_all(format!("this is {own_id}").as_bytes()).await?;
    stream.shutdown().await?;
    let mut message = String::new();
    (&mut stream).take(MESSAGE_BYTES_MAX).read_to_string(&mut message).await?;
    emit(&WorkloadEvent::Exchanged { peer: peer.to_string(), message })
}

fn emit(event: &WorkloadEvent) -> Result<(), StepError> {
    print_line(&serde_json::to_string(event)?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_round_trip_as_single_lines() {
        let table = [
            WorkloadEvent::Identity { spiffe_id: "spiffe://td/ns/default/a".to_owned() },
            WorkloadEvent::Listening { address: ([127, 0, 0, 1], 1).into() },
            WorkloadEvent::Exchanged { peer: "spiffe://td/ns/default/b".to_owned(), message: "two\nlines".to_owned() },
            WorkloadEvent::Refused { reason: "PERMISSION_DENIED".to_owned() },
        ];
        for event in table {
            let line = serde_json::to_string(&event).expect("encodes");
            assert!(!line.contains('\n'), "{line}");
            assert_eq!(serde_json::from_str::<WorkloadEvent>(&line).expect("reads"), event);
        }
    }

    #[tokio::test]
    async fn both_sides_complete_exchange() {
        let (one, other) = tokio::io::duplex(64);
        let id = SpiffeId::parse("spiffe://td.test/ns/default/a").expect("valid SPIFFE ID");
        let talk =
            |stream| exchange_messages(MtlsConnection { stream, peer: id.clone() }, "spiffe://td.test/ns/default/a");
        let (first, second) = tokio::join!(talk(one), talk(other));
        assert!(first.is_ok() && second.is_ok(), "{first:?} {second:?}");
    }
}
