//! The OCSP responder. Every node with a lease reads a certificate's status from its own state, and signs a response
//! unless it has cached one with that status (`docs/spec/pki.md`).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ca::pki::{OcspError, OcspRequest, RevokedCertificate};
use daemon::Source;
use kernel::keystore::certificate_issuers;
use kernel::node::Node;
use kernel::node::authority::issue_error_to_refusal;
use kernel::node::unsealed::UnsealedNode;
use parking_lot::Mutex;
use state::rows::CertificateIssuerVersion;
use types::{CertificateIssuerName, Millis, NamespaceName, Reason, Refusal, Time};

use crate::crls;
use crate::limits::{OCSP_CACHE_BYTES_MAX, OCSP_REQUEST_BYTES_MAX, SVID_BACKDATE};
use crate::metrics::pki::PkiMetrics;
use crate::signing_queue::SigningQueue;

/// The memory of a cache entry apart from its response.
const ENTRY_OVERHEAD_BYTES: usize = 512;

/// Answers a request in DER or base64 about a certificate of any version of an issuer.
///
/// # Errors
/// Returns the unsigned response to send instead.
pub async fn respond(
    node: &Node,
    issuer: &CertificateIssuerName,
    source: Option<SocketAddr>,
    request: &[u8],
) -> Result<Bytes, OcspError> {
    let request = Some(request).filter(|bytes| bytes.len() <= OCSP_REQUEST_BYTES_MAX).and_then(OcspRequest::parse);
    let (outcome, result) = match request {
        None => ("malformed", Err(OcspError::MalformedRequest)),
        Some(request) => match current(node, issuer.clone(), source, request).await {
            Ok(response) => (if response.revocation.is_some() { "revoked" } else { "good" }, Ok(response.der)),
            Err(refusal) if refusal.reason == Reason::NotFound => ("not_found", Err(OcspError::Unauthorized)),
            Err(_) => ("unavailable", Err(OcspError::TryLater)),
        },
    };
    node.local::<PkiMetrics>().count_ocsp_request(outcome);
    result
}

async fn current(
    node: &Node,
    issuer: CertificateIssuerName,
    source: Option<SocketAddr>,
    request: OcspRequest,
) -> Result<Response, Refusal> {
    let unsealed = crls::serving_node(node).await?;
    let status = Status::read(&unsealed, &issuer, &request)?;
    let class = unsealed.local::<Responder>().class(&status);
    let cached = class.cache.lock().get(&request, &status);
    if let Some(response) = cached.as_ref().filter(|response| response.is_fresh(&status)) {
        return Ok(response.clone());
    }
    let queue = if status.version.key.hsm_key.is_some() { &class.hsm_queue } else { &class.queue };
    let share = status.namespace.clone();
    let share = share.map_or_else(|| Share::Address(source.map(|it| Source::from_ip(it.ip()))), Share::Namespace);
    drop(status);
    let owned_node = Arc::clone(&unsealed);
    let owned_issuer = issuer.clone();
    let owned_request = request.clone();
    let response = queue.run(share, cached, move || sign(&owned_node, &owned_issuer, &owned_request)).await?;
    if response.revocation != Status::read(&unsealed, &issuer, &request)?.revocation {
        return Err(Refusal::new(Reason::Conflict, "the certificate was revoked while its response was signed"));
    }
    Ok(response)
}

/// Signs and caches a response, unless an earlier job in the queue has done so.
fn sign(unsealed: &UnsealedNode, issuer: &CertificateIssuerName, request: &OcspRequest) -> Result<Response, Refusal> {
    let status = Status::read(unsealed, issuer, request)?;
    let cache = &unsealed.local::<Responder>().class(&status).cache;
    if let Some(response) = cache.lock().get(request, &status).filter(|response| response.is_fresh(&status)) {
        return Ok(response);
    }
    let key = certificate_issuers::load(&unsealed.keyring, &unsealed.state(), &status.version.key)?;
    let this_update = status.now.before(SVID_BACKDATE);
    let revocation = status.revocation;
    // It may have been revoked while the clocks were ahead.
    let shown = revocation.map(|entry| RevokedCertificate { revoked_at: entry.revoked_at.min(this_update), ..entry });
    let validity = this_update..this_update.after(status.lifetime);
    let der = request.sign_response(&key, status.version.chain.as_ref().ok_or_else(unknown)?, shown, &validity);
    let der = der.map_err(|error| issue_error_to_refusal(error.into()))?.into();
    let response = Response { der, revocation, validity };
    cache.lock().insert(request, response.clone());
    Ok(response)
}

fn unknown() -> Refusal {
    Refusal::new(Reason::NotFound, "the issuer did not sign such a certificate")
}

/// What the state says about a certificate.
struct Status {
    version: CertificateIssuerVersion,
    revocation: Option<RevokedCertificate>,
    /// False if an imported key may have signed the serial number, which a client can then choose freely.
    is_known: bool,
    /// The owner of a valid certificate in the inventory.
    namespace: Option<NamespaceName>,
    lifetime: Millis,
    now: Time,
}

impl Status {
    /// Fails without a lease, and with `NotFound` for a serial number that the issuer cannot have signed.
    fn read(unsealed: &UnsealedNode, issuer: &CertificateIssuerName, request: &OcspRequest) -> Result<Self, Refusal> {
        unsealed.check_serving()?;
        let state = unsealed.state();
        let now = unsealed.now();
        let serial = &request.serial;
        let issuer = state.certificate_issuer(issuer).ok_or_else(unknown)?;
        let mut versions = issuer.versions.values().rev();
        let version = versions.find(|row| row.chain.as_ref().is_some_and(|chain| request.is_for(chain)));
        let version = version.ok_or_else(unknown)?;
        let key = &version.key.id;
        let row = state.certificate_of_issuer_key(key, serial);
        let revocation = (state.imported_revocations(key).find_map(|part| part.get(serial)))
            .or_else(|| crls::entry(*serial, row?))
            .or_else(|| state.revoked_authorities(key).find(|entry| entry.serial == *serial));
        let is_known = row.is_some()
            || revocation.is_some()
            || state.has_certified_authority(key, serial)
            || certificate_issuers::is_unstored_serial(&unsealed.keyring, &state, key, serial, now)?;
        if !is_known && !state.is_imported_key(key) {
            return Err(unknown());
        }
        let namespace = row.filter(|_| revocation.is_none()).map(|row| row.namespace.clone());
        Ok(Self {
            version: version.clone(),
            revocation,
            is_known,
            namespace,
            lifetime: issuer.settings.crl_lifetime,
            now,
        })
    }
}

#[derive(Clone, Debug)]
struct Response {
    der: Bytes,
    revocation: Option<RevokedCertificate>,
    validity: Range<Time>,
}

impl Response {
    /// A response is replaced after a quarter of its lifetime, which leaves the rest for an outage.
    fn is_fresh(&self, status: &Status) -> bool {
        self.validity.end.since(self.validity.start) == status.lifetime
            && status.now.since(self.validity.start).0 < status.lifetime.0 / 4
    }
}

/// Anyone can read revoked serial numbers from a CRL, or invent others for an imported key. So such requests share
/// neither a cache nor a queue with the rest.
#[derive(Debug, Default)]
struct Responder {
    valid: Class,
    revoked: Class,
    unknown: Class,
}

impl Responder {
    const fn class(&self, status: &Status) -> &Class {
        match (status.is_known, status.revocation) {
            (false, _) => &self.unknown,
            (true, Some(_)) => &self.revoked,
            (true, None) => &self.valid,
        }
    }
}

#[derive(Debug, Default)]
struct Class {
    cache: Mutex<Cache>,
    queue: SigningQueue<Share>,
    hsm_queue: SigningQueue<Share>,
}

/// The key by which a queue is shared fairly. A tenant has one share, however many certificates and addresses it has.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Share {
    Namespace(NamespaceName),
    Address(Option<Source>),
}

/// Responses by CertID. When the newer half is full, the older half is dropped.
#[derive(Debug, Default)]
struct Cache {
    newer: BTreeMap<Vec<u8>, Response>,
    older: BTreeMap<Vec<u8>, Response>,
    newer_bytes: usize,
}

impl Cache {
    /// Returns an unexpired response that has the certificate's current status.
    fn get(&self, request: &OcspRequest, status: &Status) -> Option<Response> {
        let id = request.certificate_id();
        let response = self.newer.get(&id).or_else(|| self.older.get(&id))?;
        (response.revocation == status.revocation && response.validity.contains(&status.now)).then(|| response.clone())
    }

    fn insert(&mut self, request: &OcspRequest, response: Response) {
        let bytes = response.der.len() + ENTRY_OVERHEAD_BYTES;
        if self.newer_bytes + bytes > OCSP_CACHE_BYTES_MAX / 2 {
            self.older = std::mem::take(&mut self.newer);
            self.newer_bytes = 0;
        }
        if self.newer.insert(request.certificate_id(), response).is_none() {
            self.newer_bytes += bytes;
        }
    }
}
