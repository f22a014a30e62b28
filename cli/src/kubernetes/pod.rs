//! `chancery kubernetes pod`: the steps of `kubernetes init` that `kubectl exec` runs inside a node's pod.
//!
//! Each step reads stdin, calls a socket in the node's data directory and writes stdout, so secrets appear in no
//! argument and on no disk.

use std::path::PathBuf;

use chancery_client::Error;
use chancery_client::proto::cluster::v1::{GetTrustDocumentRequest, InitRequest, SealServiceGetStatusRequest};
use clap::{Args, ValueEnum};
use cli_common::admin_socket::admin_channel;
use cli_common::output::write_bytes;
use cli_common::{Exit, Failure};
use prost::Message;
use proto::rpc::RpcChannel as _;
use tokio::io::AsyncReadExt as _;
use zeroize::Zeroizing;

use crate::shared::join_token::send_token;

/// Maximum size of the input, which is a join token or an `InitRequest`.
const INPUT_BYTES_MAX: u64 = 16 * 1_024;

/// Arguments of `kubernetes pod`.
#[derive(Args, Debug)]
pub(crate) struct PodArgs {
    /// The step to perform
    step: Step,
    /// The node's data directory
    #[arg(long, env = "CHANCERY_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Step {
    /// Write the node's `SealStatus`
    Status,
    /// Write the cluster's `TrustDocument`
    TrustDocument,
    /// Read an `InitRequest` and write the `InitResponse`
    Init,
    /// Read a join token and pass it to the waiting node
    Join,
}

/// Performs one step. Messages are in the binary protobuf encoding.
pub(super) async fn run(PodArgs { step, data_dir }: PodArgs) -> Result<(), Failure> {
    let channel = admin_channel(&data_dir.join("admin.sock")).await?;
    let response = match step {
        Step::Status => channel.unary(SealServiceGetStatusRequest {}).await.map(encode),
        Step::TrustDocument => channel.unary(GetTrustDocumentRequest::default()).await.map(encode),
        Step::Init => {
            let request = InitRequest::decode(read_input().await?.as_slice())
                .map_err(|_| Failure::new(Exit::Invalid, "the input is not an InitRequest"))?;
            channel.unary(request).await.map(encode)
        }
        Step::Join => return send_token(&data_dir.join(server::JOIN_SOCKET), &read_input().await?).await,
    };
    write_bytes(&Zeroizing::new(response.map_err(|status| Error::from_status(&status))?))
}

async fn read_input() -> Result<Zeroizing<Vec<u8>>, Failure> {
    let mut input = Zeroizing::new(Vec::new());
    let read = tokio::io::stdin().take(INPUT_BYTES_MAX).read_to_end(&mut input).await;
    read.map_err(|error| Failure::new(Exit::Failed, format!("cannot read stdin: {error}")))?;
    Ok(input)
}

fn encode<M: Message>(response: tonic::Response<M>) -> Vec<u8> {
    response.into_inner().encode_to_vec()
}
