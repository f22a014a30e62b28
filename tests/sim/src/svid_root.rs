//! Generates commands for the lasting root of SVIDs. Checks that the bundle never has that root beside a tainted
//! authority below it, and that a certified authority is revoked when it leaves the bundle.

use ca::pki::{Chain, inspect};
use ca::{AuthorityState, Serial};
use state::rows::AuthorityCertificate;
use state::{AuthorityCommand, Command, State};
use types::CertificateIssuerName;

use crate::certificates::START_TIME;
use crate::pki::{self, valid};
use crate::rng::Rng;

const CHAIN: [&[u8]; 2] =
    [include_bytes!("../../fixtures/pki/rsa-issuer.pem"), include_bytes!("../../fixtures/pki/ec-root.pem")];

/// Generates a command, usually one that makes progress toward certifying every authority.
pub(crate) fn command(rng: &mut Rng, view: &State) -> Command {
    let name = valid(CertificateIssuerName::parse("svid"));
    let Some((_, version)) = view.certificate_issuer(&name).and_then(|issuer| issuer.active()) else {
        let files = CHAIN.map(<[u8]>::to_vec);
        let [own, _root] = CHAIN.map(|file| valid(crypto::pki_file::certificates(file)).concat());
        return pki::create_issuer(rng, name, valid(Chain::validate(&files, &valid(inspect(&own)).spki, START_TIME)));
    };
    let Some(authority) = view.uncertified_authorities().next() else {
        return AuthorityCommand::SetIssuer(rng.chance(80).then_some(name)).into();
    };
    let certificate = Box::new(AuthorityCertificate {
        authority: authority.key,
        issuer_key: version.key.id,
        serial: Serial::from_random(rng.bytes()),
        not_after: authority.not_after,
        // `apply` checks only the key.
        der: authority.certificate.clone(),
        crl: vec![0x30],
        revoked: None,
        is_compromised: false,
    });
    AuthorityCommand::Certify { node: authority.node, certificate }.into()
}

/// Checks any accepted command.
pub(crate) fn check(before: &State, after: &State) -> Result<(), String> {
    let is_announced = after.bundle_sequence() > before.bundle_sequence();
    let root = after.published_lasting_root();
    ensure!(root == before.published_lasting_root() || is_announced, "the lasting root changed without a new sequence");
    for old in before.authorities().filter(|old| after.time() < old.not_after) {
        let Some(issuer) = before.authority_issuer(&old.key).and_then(|name| after.certificate_issuer(name)) else {
            continue;
        };
        let state = after.authority(&old.key).map_or(AuthorityState::Retired, |new| new.state);
        let is_newly_tainted = state == AuthorityState::Tainted && old.state != state;
        ensure!(!is_newly_tainted || root.is_none(), "the bundle has the root above a tainted authority");
        let mut revoked = issuer.versions.values().flat_map(|version| after.revoked_authorities(&version.key.id));
        let is_revoked = revoked.next().is_some() && after.authority_chain(&old.key).is_empty();
        ensure!(state != AuthorityState::Retired || is_revoked, "a retired authority was not revoked");
    }
    Ok(())
}
