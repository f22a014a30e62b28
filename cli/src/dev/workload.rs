//! `dev-workload`: the internal command that the tour's workloads run. It reports events as JSON lines on stdout.
//!
//! A workload knows only the agent's socket and its peer. It learns its own identity from the agent.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_client::mtls::{self, MtlsConnection};
use chancery_client::proto::envoy_auth::{self, authorization_client::AuthorizationClient};
use chancery_client::proto::kms::v1::DecryptRequest;
use chancery_client::tls::Identity;
use chancery_client::workload::{WorkloadError, X509Svid, watch_x509};
use chancery_client::{Address, Client, Config, SpkiHash};
use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use types::{Reason, SpiffeId};

use super::report::print_line;
use super::step_error::StepError;
use super::wait::{PollResult, poll_until};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::process::stdin_closed;

/// Maximum wait for the first SVID. A new registration entry normally reaches the agent within milliseconds.
const SVID_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of the peer's message.
const MESSAGE_BYTES_MAX: u64 = 4_096;

/// Arguments of `dev-workload`.
#[derive(Args, Debug)]
pub(crate) struct WorkloadArgs {
    /// Path of the agent's socket
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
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
    /// The agent refused to issue an SVID.
    Refused { reason: String },
    /// Policy allowed a decryption or a connection.
    Allowed,
    /// Policy denied a decryption or a connection.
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
    match args.part {
        WorkloadCommand::Fetch => match fetch(&args.socket).await {
            Ok(svid) => emit(&WorkloadEvent::Identity { spiffe_id: svid.spiffe_id }),
            Err(WorkloadError::Refused(error)) => {
                let reason = error.reason().unwrap_or(Reason::Internal);
                emit(&WorkloadEvent::Refused { reason: reason.as_str().to_owned() })
            }
            Err(error) => Err(error.into()),
        },
        WorkloadCommand::Serve { peer } => {
            let svid = wait_for_svid(&args.socket).await?;
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            emit(&WorkloadEvent::Listening { address: listener.local_addr()? })?;
            let (tcp, _) = listener.accept().await?;
            exchange_messages(mtls::accept(&svid, &peer, tcp).await?, &svid.spiffe_id).await
        }
        WorkloadCommand::Authorize { peer } => {
            let svid = wait_for_svid(&args.socket).await?;
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            emit(&WorkloadEvent::Listening { address: listener.local_addr()? })?;
            let connection = mtls::accept(&svid, &peer, listener.accept().await?.0).await?;
            let leaf = connection.stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            emit(&ask_agent(&args.socket, leaf.ok_or_else(|| StepError::new("the peer sent no certificate"))?).await?)
        }
        WorkloadCommand::Decrypt { address, cluster_key_hash, ciphertexts } => {
            wait_for_svid(&args.socket).await?;
            let hash =
                SpkiHash::from_hex(&cluster_key_hash).ok_or_else(|| StepError::new("invalid cluster key hash"))?;
            let identity = Identity::from_workload_api(&args.socket, None).await?;
            let client = Client::connect(Config::new(vec![address], identity, hash)).await?;
            for ciphertext in ciphertexts {
                let ciphertext = hex::decode(ciphertext).map_err(|error| StepError::new(error.to_string()))?;
                let request =
                    DecryptRequest { parent: "namespaces/default".to_owned(), ciphertext, ..Default::default() };
                match client.crypto().decrypt(request).await {
                    Ok(_) => emit(&WorkloadEvent::Allowed)?,
                    Err(error) if error.reason() == Some(Reason::PermissionDenied) => {
                        emit(&WorkloadEvent::Denied { reason: error.to_string() })?
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(())
        }
        WorkloadCommand::Call { peer, address } => {
            let svid = wait_for_svid(&args.socket).await?;
            let tcp = TcpStream::connect(address).await?;
            exchange_messages(mtls::connect(&svid, &peer, tcp).await?, &svid.spiffe_id).await
        }
    }
}

/// Asks the agent about a connection with the client certificate `leaf`, as Envoy's `ext_authz` filter does.
async fn ask_agent(socket: &Path, leaf: &[u8]) -> Result<WorkloadEvent, StepError> {
    let certificate = url::form_urlencoded::byte_serialize(pem::encode(&pem::Pem::new("CERTIFICATE", leaf)).as_bytes())
        .collect::<String>()
        .replace('+', "%20");
    let source = Some(envoy_auth::Peer { certificate, ..Default::default() });
    let attributes = Some(envoy_auth::AttributeContext { source, ..Default::default() });
    let agent = AuthorizationClient::connect(format!("unix://{}", socket.display())).await;
    let mut agent = agent.map_err(|error| StepError::new(format!("cannot connect to the agent: {error}")))?;
    let response = agent.check(envoy_auth::CheckRequest { attributes }).await;
    let response = response.map_err(|status| StepError::new(status.message()))?.into_inner();
    Ok(match response.status.map(|status| tonic::Code::from(status.code)) {
        Some(tonic::Code::Ok) => WorkloadEvent::Allowed,
        code => WorkloadEvent::Denied { reason: code.unwrap_or(tonic::Code::Unknown).to_string() },
    })
}

/// Fetches the first SVID from the agent, without retrying.
async fn fetch(socket: &Path) -> Result<X509Svid, WorkloadError> {
    let svids = watch_x509(socket).await?.next().await?;
    let first = svids.and_then(|svids| svids.into_iter().next());
    first.ok_or_else(|| WorkloadError::Malformed("the agent returned no SVID".to_owned()))
}

/// Retries until the registration has reached the agent, then reports and returns the SVID.
async fn wait_for_svid(socket: &Path) -> Result<X509Svid, StepError> {
    let svid = poll_until(SVID_TIMEOUT, async || match fetch(socket).await {
        Ok(svid) => Ok(PollResult::Ready(svid)),
        Err(error @ WorkloadError::Refused(_)) => Ok(PollResult::Pending(error.to_string())),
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
