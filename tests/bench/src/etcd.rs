//! An etcd cluster as a baseline for durable writes.
//!
//! It has as many members as the Chancery cluster has nodes, each with its own directory on the same disk. All
//! connections use TLS, and the same load generator sends the `put` requests. etcd is not built or modified: `--etcd`
//! gives the path of its binary.

use std::ffi::OsString;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use chancery_client::Address;
use crypto::sign::P256Signer;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyIdMethod, SanType, SerialNumber};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;
use transport::tls::Identity;

use crate::BoxError;
use crate::cluster::pinned_channel;
use crate::load::RoundRobin;

/// Combined size of the key and value of one `put`.
const PAYLOAD_BYTES: usize = 256;
const PUT_PATH: &str = "/etcdserverpb.KV/Put";
const STATUS_PATH: &str = "/etcdserverpb.Maintenance/Status";
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A running etcd cluster. Its members are killed on `stop` or on drop.
pub(crate) struct Etcd {
    /// The version reported by `etcd --version`.
    version: String,
    channels: RoundRobin<Channel>,
    next_id: AtomicU64,
    members: Vec<tokio::process::Child>,
}

impl std::fmt::Display for Etcd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "etcd {}, put of {PAYLOAD_BYTES} B", self.version)
    }
}

/// The name, data directory and ports of one etcd member.
struct MemberConfig {
    name: String,
    dir: PathBuf,
    client_port: u16,
    peer_port: u16,
}

/// TLS files with which the members authenticate each other and the client.
struct Credentials {
    certificate: PathBuf,
    key: PathBuf,
    trusted_ca: PathBuf,
}

/// The fields of `etcdserverpb.PutRequest` that the benchmark uses.
#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// `etcdserverpb.PutResponse`. Its fields are ignored.
#[derive(Clone, PartialEq, prost::Message)]
struct PutResponse {}

/// `etcdserverpb.StatusRequest`.
#[derive(Clone, PartialEq, prost::Message)]
struct StatusRequest {}

/// The fields of `etcdserverpb.StatusResponse` that the benchmark uses.
#[derive(Clone, PartialEq, prost::Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader_id: u64,
}

/// The fields of `etcdserverpb.ResponseHeader` that the benchmark uses.
#[derive(Clone, PartialEq, prost::Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

impl Etcd {
    /// Starts an etcd cluster under `dir` and opens `connections` channels to its leader, authenticated as `operator`.
    pub(crate) async fn start(
        binary: &Path,
        dir: &Path,
        members: usize,
        operator: &Identity,
        connections: usize,
    ) -> Result<Self, BoxError> {
        std::fs::create_dir_all(dir)?;
        let signer = P256Signer::generate();
        let credentials = Credentials::write(dir, &signer, operator)?;
        let configs = (1..=members).map(|n| MemberConfig::new(dir, n)).collect::<Result<Vec<_>, _>>()?;
        let cluster = configs.iter().map(MemberConfig::initial_cluster_entry).collect::<Vec<_>>().join(",");
        let members =
            configs.iter().map(|config| config.start(binary, &cluster, &credentials)).collect::<Result<_, _>>()?;
        let pin = ca::spki_hash(&signer.spki_der());
        let leader_address = find_leader(&configs, pin, operator).await?;
        let channels =
            RoundRobin::new(connections, || pinned_channel(operator, leader_address.clone(), [pin].into_iter()))?;
        let version = version(binary).await?;
        Ok(Self { version, channels, next_id: AtomicU64::new(0), members })
    }

    /// Performs one durable write.
    pub(crate) async fn put(&self) -> Result<(), BoxError> {
        put(self.channels.next()?, self.next_id.fetch_add(1, Ordering::Relaxed)).await
    }

    /// Kills all members.
    pub(crate) async fn stop(mut self) -> Result<(), BoxError> {
        for member in &mut self.members {
            member.kill().await?;
        }
        Ok(())
    }
}

/// Waits until every member accepts a write, then returns the leader's address.
async fn find_leader(configs: &[MemberConfig], pin: types::SpkiHash, operator: &Identity) -> Result<Address, BoxError> {
    let mut leader_address = None;
    for config in configs {
        let address = Address::parse(&format!("127.0.0.1:{}", config.client_port))?;
        let channel = pinned_channel(operator, address.clone(), [pin].into_iter())?;
        let start = Instant::now();
        while let Err(error) = put(&channel, 0).await {
            if start.elapsed() > STARTUP_TIMEOUT {
                return Err(format!("etcd member `{}` does not accept writes: {error}", config.name).into());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let status: StatusResponse = call(&channel, STATUS_PATH, StatusRequest {}).await?;
        if status.header.is_some_and(|header| header.member_id == status.leader_id) {
            leader_address = Some(address);
        }
    }
    leader_address.ok_or_else(|| "no etcd member reports being the leader".into())
}

async fn put(channel: &Channel, number: u64) -> Result<(), BoxError> {
    let key = format!("durable-{number:012}").into_bytes();
    let value = vec![7; PAYLOAD_BYTES - key.len()];
    let PutResponse {} = call(channel, PUT_PATH, PutRequest { key, value }).await?;
    Ok(())
}

async fn call<Q, A>(channel: &Channel, path: &'static str, request: Q) -> Result<A, BoxError>
where
    Q: prost::Message + Default + 'static,
    A: prost::Message + Default + 'static,
{
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await?;
    let codec = ProstCodec::<Q, A>::default();
    Ok(grpc.unary(tonic::Request::new(request), PathAndQuery::from_static(path), codec).await?.into_inner())
}

async fn version(binary: &Path) -> Result<String, BoxError> {
    let output = tokio::process::Command::new(binary).arg("--version").output().await?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    Ok(version.ok_or("cannot find the etcd version in the output of `--version`")?.to_owned())
}

impl MemberConfig {
    fn new(dir: &Path, n: usize) -> Result<Self, BoxError> {
        Ok(Self { name: format!("m{n}"), dir: dir.join(format!("m{n}")), client_port: port()?, peer_port: port()? })
    }

    fn initial_cluster_entry(&self) -> String {
        format!("{}=https://127.0.0.1:{}", self.name, self.peer_port)
    }

    fn start(&self, binary: &Path, cluster: &str, files: &Credentials) -> Result<tokio::process::Child, BoxError> {
        let url = |port: u16| format!("https://127.0.0.1:{port}");
        let option = |name: &str, value: &dyn AsRef<std::ffi::OsStr>| {
            let mut option = OsString::from(format!("--{name}="));
            option.push(value);
            option
        };
        let mut command = tokio::process::Command::new(binary);
        command.args([
            option("name", &self.name),
            option("data-dir", &self.dir),
            option("listen-client-urls", &url(self.client_port)),
            option("advertise-client-urls", &url(self.client_port)),
            option("listen-peer-urls", &url(self.peer_port)),
            option("initial-advertise-peer-urls", &url(self.peer_port)),
            option("initial-cluster", &cluster),
            option("cert-file", &files.certificate),
            option("key-file", &files.key),
            option("trusted-ca-file", &files.trusted_ca),
            option("peer-cert-file", &files.certificate),
            option("peer-key-file", &files.key),
            option("peer-trusted-ca-file", &files.trusted_ca),
            OsString::from("--client-cert-auth"),
            OsString::from("--peer-client-cert-auth"),
            OsString::from("--log-level=error"),
        ]);
        // Discard the errors that etcd logs while members discover each other. `find_leader` reports a member
        // that never starts.
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
        command.spawn().map_err(|error| format!("cannot start `{}`: {error}", binary.display()).into())
    }
}

impl Credentials {
    fn write(dir: &Path, signer: &P256Signer, operator: &Identity) -> Result<Self, BoxError> {
        let key = ca::RcgenKey::new(signer);
        let mut params = CertificateParams::default();
        params.serial_number = Some(SerialNumber::from(1_u64));
        params.key_identifier_method = KeyIdMethod::PreSpecified(key.key_identifier());
        params.subject_alt_names = vec![SanType::IpAddress([127, 0, 0, 1].into())];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let member_pem = ca::certificate_pem(params.self_signed(&key)?.der());
        let certified = operator.certified_key();
        let client_pem = ca::certificate_pem(certified.cert.first().ok_or("the operator has no certificate")?);
        let key_pem = pem::encode(&pem::Pem::new("PRIVATE KEY", signer.to_pkcs8().expose()));
        let write = |name: &str, text: String| {
            let path = dir.join(name);
            std::fs::write(&path, text).map(|()| path)
        };
        Ok(Self {
            trusted_ca: write("trusted.pem", format!("{member_pem}{client_pem}"))?,
            certificate: write("member.pem", member_pem)?,
            key: write("member.key", key_pem)?,
        })
    }
}

/// Returns a port that was free a moment ago. etcd needs all peer ports before any member listens.
fn port() -> Result<u16, BoxError> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}
