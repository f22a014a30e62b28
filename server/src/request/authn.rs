//! Who is calling: the key that the connection proved, looked up among those that are enrolled.
//!
//! Nodes are known on the peer port only; here a key is an operator's or an agent's, or the certificate is an SVID, or
//! the caller is nobody. Unknown, revoked and expired look the same.

use std::net::SocketAddr;
use std::sync::Arc;

use ca::{AuthorityState, Bundle, Bundles};
use rustls::pki_types::CertificateDer;
use state::Unrecognised;
use types::{Principal, Reason, Refusal, SpkiHash};

use crate::core::{StateView, judging_time};
use crate::net::ApiConnection;
use crate::presented::{Presented, Svid};

/// An authenticated caller.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// Who.
    pub principal: Principal,
    /// The key it proved to hold; none on the local admin socket.
    pub spki: Option<SpkiHash>,
    /// From where, when it came over the network.
    pub source: Option<SocketAddr>,
    /// What it was recognised by, for whoever has to ask again.
    certificates: Arc<Presented>,
}

impl Caller {
    fn of(principal: Principal, spki: SpkiHash, proof: &Proof) -> Self {
        Self { principal, spki: Some(spki), source: proof.source, certificates: Arc::clone(&proof.certificates) }
    }

    /// What its connection proved.
    pub(crate) fn proof(&self) -> Proof {
        Proof { certificates: Arc::clone(&self.certificates), spki: self.spki, source: self.source }
    }

    /// Who the same connection belongs to now.
    ///
    /// # Errors
    /// As [`authenticate`].
    pub(crate) fn again(&self, state: &StateView) -> Result<Self, Refusal> {
        authenticate(state, &self.proof())
    }
}

/// What a connection proved, before anybody is looked up.
#[derive(Clone, Debug, Default)]
pub(crate) struct Proof {
    /// The certificates, leaf first; empty when none was presented.
    pub certificates: Arc<Presented>,
    /// The hash of the leaf's key; none without a certificate.
    pub spki: Option<SpkiHash>,
    /// From where.
    pub source: Option<SocketAddr>,
}

impl Proof {
    /// What the connection of an API request proved.
    #[must_use]
    pub(crate) fn of<T>(request: &tonic::Request<T>) -> Self {
        Self::among(request.extensions())
    }

    /// The same, of a request that has not been read.
    pub(crate) fn among(extensions: &http::Extensions) -> Self {
        match extensions.get::<ApiConnection>() {
            Some(ApiConnection { source, certificates, spki, .. }) => {
                Self { certificates: Arc::clone(certificates), spki: *spki, source: Some(*source) }
            }
            None => Self::default(),
        }
    }

    /// What another member says that a connection to it proved.
    pub(crate) fn forwarded(certificates: Vec<Vec<u8>>, source: Option<SocketAddr>) -> Self {
        let spki = certificates.first().and_then(|leaf| ca::spki_hash_of_cert(leaf).ok());
        let certificates = Arc::new(Presented::new(certificates.into_iter().map(CertificateDer::from)));
        Self { certificates, spki, source }
    }
}

/// Finds out who a connection belongs to.
///
/// # Errors
/// [`Reason::CredentialRejected`], in the same words for every cause.
pub(crate) fn authenticate(state: &StateView, proof: &Proof) -> Result<Caller, Refusal> {
    let spki = proof.spki.ok_or_else(rejected)?;
    let now = judging_time(state);
    match state.principal_by_spki(&spki, now) {
        // A node is known on the peer port only, where its calls are of another kind.
        Ok(Principal::Node(_)) => return Err(rejected()),
        Ok(principal) => return Ok(Caller::of(principal, spki, proof)),
        Err(Unrecognised::Unknown) => {}
        Err(Unrecognised::Revoked | Unrecognised::Expired) => return Err(rejected()),
    }
    let svid = proof.certificates.svid(now, state.bundle_sequence(), || untainted_roots(state));
    let Svid { id, serial } = svid.ok_or_else(rejected)?;
    state.check_svid(&id, serial.as_ref()).map_err(|_| rejected())?;
    // It may hold roles outside of its namespace, which must end with that.
    if id.namespace().is_some_and(|namespace| state.check_not_closed(&namespace).is_err()) {
        return Err(rejected());
    }
    Ok(Caller::of(Principal::Workload(id), spki, proof))
}

/// A tainted root stays in the bundle until workloads can do without it. Keys do not wait for that: its thief could pass as anybody who may use them.
fn untainted_roots(state: &StateView) -> Bundles {
    let untainted = state.authorities().filter(|authority| authority.state != AuthorityState::Tainted);
    Bundles::new(
        state.trust_domain().map(|own| Bundle::of_authorities(own.clone(), state.bundle_sequence(), untainted)),
    )
}

/// The bearer of a join token: nobody yet, but with a key that the connection proved and that will be enrolled.
///
/// # Errors
/// [`Reason::CredentialRejected`] when no certificate was presented.
pub(crate) fn bearer(proof: &Proof) -> Result<Caller, Refusal> {
    let spki = proof.spki.ok_or_else(rejected)?;
    Ok(Caller::of(Principal::JoinToken, spki, proof))
}

fn rejected() -> Refusal {
    Refusal::new(
        Reason::CredentialRejected,
        "the credential is unknown, revoked or expired: use an enrolled identity (CHANCERY_IDENTITY) or a current SVID",
    )
}
