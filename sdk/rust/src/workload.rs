//! A client for the SPIFFE Workload API, through which a workload gets its SVIDs from the local agent.
//!
//! The workload presents no credentials, because the agent identifies it through the kernel. Responses are not verified
//! here: they are as trustworthy as the agent behind the socket (SPIFFE Workload API §3).

use std::path::{Path, PathBuf};

use crypto::SecretBytes;
use proto::rpc::{RpcChannel as _, Streaming};
use proto::workload::{Jwtsvid, JwtsvidRequest, ValidateJwtsvidRequest, X509svid, X509svidRequest, X509svidResponse};
use tonic::Request;
use tonic::transport::Channel;
use transport::tls;
use types::Time;

use crate::Error;

/// Header that agents require, to prevent request forgery (SPIFFE Workload API §3).
const SECURITY_HEADER: &str = "workload.spiffe.io";

/// An X.509-SVID received from the agent.
#[derive(Debug)]
pub struct X509Svid {
    /// The workload's SPIFFE ID.
    pub spiffe_id: String,
    /// DER certificates, leaf first.
    pub chain: Vec<Vec<u8>>,
    /// The private key, as PKCS#8 DER.
    pub key: SecretBytes,
    /// DER certificates of the authorities in the workload's trust domain.
    pub bundle: Vec<Vec<u8>>,
    /// A label that helps a workload choose among its SVIDs. May be empty.
    pub hint: String,
    /// When the leaf certificate expires.
    pub expires: Time,
}

/// A stream of X.509-SVID updates. Each update contains all SVIDs of this process.
#[derive(Debug)]
pub struct X509SvidStream(Streaming<X509svidResponse>);

/// An error from the Workload API.
#[derive(Debug, thiserror::Error)]
pub enum WorkloadError {
    /// The address is not a Unix socket address.
    #[error("`{0}` is not a Unix socket address: use, for example, unix:///run/chancery/agent.sock")]
    Address(String),
    /// The agent is unreachable.
    #[error("cannot connect to the agent at `{}`: {source}", path.display())]
    AgentUnreachable {
        /// The socket path.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The agent returned an error.
    #[error(transparent)]
    Refused(#[from] Error),
    /// The agent returned no SVID for the requested SPIFFE ID.
    #[error(
        "the agent returned no SVID for {0} to this process: check `chancery agent svid fetch` and `chancery entry \
         list`"
    )]
    SvidNotFound(String),
    /// The agent returned a malformed SVID.
    #[error("the agent returned a malformed SVID: {0}")]
    Malformed(String),
}

/// Extracts the socket path from an agent address: `unix:///path`, `unix:/path`, or an absolute path.
///
/// # Errors
/// Fails if the address has any other form.
pub fn socket_path(address: &str) -> Result<PathBuf, WorkloadError> {
    let path = address.strip_prefix("unix:").unwrap_or(address);
    let path = path.strip_prefix("//").unwrap_or(path);
    if path.starts_with('/') && !path.starts_with("//") {
        Ok(PathBuf::from(path))
    } else {
        Err(WorkloadError::Address(address.to_owned()))
    }
}

/// Opens a stream of this process's X.509-SVIDs.
///
/// # Errors
/// Fails if the agent is unreachable or refuses the request.
pub async fn watch_x509(socket: &Path) -> Result<X509SvidStream, WorkloadError> {
    let response = connect(socket).await?.server_streaming(with_header(X509svidRequest {})).await;
    Ok(X509SvidStream(response.map_err(|status| Error::from_status(&status))?.into_inner()))
}

/// A JWT-SVID received from the agent.
#[derive(Clone)]
pub struct JwtSvid {
    /// The workload's SPIFFE ID.
    pub spiffe_id: String,
    /// The token, for use in `Authorization: Bearer`. Any holder can use it until it expires.
    pub token: String,
    /// A label that helps a workload choose among its SVIDs. May be empty.
    pub hint: String,
}

impl std::fmt::Debug for JwtSvid {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "JwtSvid({}, redacted)", self.spiffe_id)
    }
}

/// Fetches JWT-SVIDs for `audience`: one for `spiffe_id`, or one for each of this process's identities if that is
/// `None`.
///
/// # Errors
/// Fails if the agent is unreachable or refuses the request.
pub async fn fetch_jwt(
    socket: &Path,
    audience: &[String],
    spiffe_id: Option<&str>,
) -> Result<Vec<JwtSvid>, WorkloadError> {
    let request = JwtsvidRequest { audience: audience.to_vec(), spiffe_id: spiffe_id.unwrap_or_default().to_owned() };
    let response = connect(socket).await?.unary(with_header(request)).await;
    let svids = response.map_err(|status| Error::from_status(&status))?.into_inner().svids;
    let svid = |wire: Jwtsvid| JwtSvid { spiffe_id: wire.spiffe_id, token: wire.svid, hint: wire.hint };
    Ok(svids.into_iter().map(svid).collect())
}

/// Validates a JWT-SVID through the agent and returns its SPIFFE ID.
///
/// # Errors
/// Fails if the token is invalid, the agent is unreachable, or this process has no identity of its own.
pub async fn validate_jwt(socket: &Path, audience: &str, token: &str) -> Result<String, WorkloadError> {
    let request = ValidateJwtsvidRequest { audience: audience.to_owned(), svid: token.to_owned() };
    let response = connect(socket).await?.unary(with_header(request)).await;
    Ok(response.map_err(|status| Error::from_status(&status))?.into_inner().spiffe_id)
}

async fn connect(socket: &Path) -> Result<Channel, WorkloadError> {
    let channel = tls::unix_channel(socket).await;
    channel.map_err(|source| WorkloadError::AgentUnreachable { path: socket.to_owned(), source })
}

fn with_header<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(SECURITY_HEADER, tonic::metadata::MetadataValue::from_static("true"));
    request
}

impl X509SvidStream {
    /// Returns the next set of SVIDs, with the default first, or `None` if the agent closed the stream.
    ///
    /// # Errors
    /// Fails if the agent closes the stream with an error, for example because this process no longer has an identity.
    pub async fn next(&mut self) -> Result<Option<Vec<X509Svid>>, WorkloadError> {
        let Some(update) = self.0.message().await.map_err(|status| Error::from_status(&status))? else {
            return Ok(None);
        };
        update.svids.into_iter().map(X509Svid::from_wire).collect::<Result<_, _>>().map(Some)
    }
}

impl X509Svid {
    fn from_wire(wire: X509svid) -> Result<Self, WorkloadError> {
        let key = SecretBytes::from_vec(wire.x509_svid_key);
        let malformed = |error: ca::CaError| WorkloadError::Malformed(error.to_string());
        let chain = ca::keys::split_certificates(&wire.x509_svid).map_err(malformed)?;
        let expires = chain.first().map(|(_, not_after)| *not_after);
        let expires = expires.ok_or_else(|| WorkloadError::Malformed("it has no certificate".to_owned()))?;
        let bundle = ca::keys::split_certificates(&wire.bundle).map_err(malformed)?;
        let der = |certificates: Vec<(Vec<u8>, Time)>| certificates.into_iter().map(|(der, _)| der).collect();
        Ok(Self { spiffe_id: wire.spiffe_id, chain: der(chain), key, bundle: der(bundle), hint: wire.hint, expires })
    }
}

#[cfg(test)]
mod tests {
    use crypto::sign::P256Signer;

    use super::*;

    #[test]
    fn parses_unix_socket_addresses() {
        for valid in ["unix:///run/a.sock", "unix:/run/a.sock", "/run/a.sock"] {
            assert_eq!(socket_path(valid).expect(valid), PathBuf::from("/run/a.sock"));
        }
        for invalid in ["", "tcp://127.0.0.1:1", "unix:a.sock", "unix://host/a.sock", "a.sock", "unix:////a"] {
            let path = socket_path(invalid);
            assert!(path.is_err(), "{invalid}: {path:?}");
        }
    }

    #[test]
    fn chain_is_split_and_leaf_sets_expiry() {
        let cert = |not_after| {
            ca::self_signed(&P256Signer::generate(), "x", Time(0), Time(not_after)).expect("create certificate")
        };
        let leaf = cert(60_000);
        let authority = cert(90_000);
        let wire = X509svid {
            spiffe_id: "spiffe://td/ns/a/b".to_owned(),
            x509_svid: [&leaf[..], &authority].concat(),
            x509_svid_key: vec![1],
            bundle: authority.clone(),
            hint: String::new(),
        };
        let svid = X509Svid::from_wire(wire.clone()).expect("reads");
        assert_eq!(svid.chain, [leaf, authority.clone()]);
        assert_eq!(svid.bundle, [authority]);
        assert_eq!(svid.expires, Time(60_000));
        assert!(X509Svid::from_wire(X509svid { x509_svid: vec![1, 2], ..wire.clone() }).is_err());
        assert!(X509Svid::from_wire(X509svid { x509_svid: Vec::new(), ..wire }).is_err());
    }
}
