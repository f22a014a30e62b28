//! Generates commands for certificate issuers, profiles and certificates. Checks that only an active key issues, never
//! for a node's address, and that no entry undoes a revocation.

use ca::Serial;
use ca::pki::{CertificateName, Chain, IpRange, IssuerKeyType, Profile, RevocationReason, Subject};
use state::limits::{CERTIFICATE_RETENTION, CRL_LIFETIME_DEFAULT};
use state::rows::{CertificateIssuerKey, CertificateIssuerSettings, CertificateIssuerState};
use state::{
    CertificateCommand, CertificateIssuerCommand, CertificateProfileCommand, Command, SignedCertificate, State,
};
use types::{CertificateIssuerName, CertificateProfileName, Millis, NamespaceName, SpkiHash, Time};

use crate::rng::Rng;

/// Generates a command, usually one that makes progress toward issuing and revoking.
pub(crate) fn command(rng: &mut Rng, view: &State, namespace: NamespaceName) -> Command {
    let name = valid(CertificateIssuerName::parse("corp"));
    let profile = valid(CertificateProfileName::parse("web"));
    let now = view.time();
    let Some(issuer) = view.certificate_issuer(&name) else {
        return create_issuer(rng, name, *chain(now));
    };
    if view.certificate_profile(&namespace, &profile).is_none() && view.namespace(&namespace).is_some() {
        let spec = Box::new(Profile {
            ip_ranges: vec![valid(IpRange::parse("127.0.0.0/8"))],
            common_names: vec!["*".to_owned()],
            usages: vec![ca::pki::Usage::Client],
            ..Profile::default()
        });
        return CertificateProfileCommand::Set { namespace, name: profile, issuer: name, spec }.into();
    }
    let keys: Vec<SpkiHash> = issuer.versions.values().map(|version| version.key.id).collect();
    let certificate = Box::new(SignedCertificate {
        // There are few serial numbers, so that revocations find them.
        serial: Serial::from_random([*rng.pick(&[1, 2, 3]); 32]),
        issuer_key: *rng.pick(&keys),
        names: vec![valid(CertificateName::parse(rng.pick::<&str>(&[
            "CN=spiffe.chancery.internal",
            "127.9.9.9",
            "127.9.9.8",
        ])))],
        not_before: now,
        not_after: now.after(Millis::from_hours(1)),
        der: vec![0x30],
        agent: None,
    });
    match rng.below(16) {
        0..=5 => CertificateCommand::Create { namespace, profile, certificate }.into(),
        6..=9 => {
            let serial = certificate.serial;
            let reason = RevocationReason::KeyCompromise;
            let presented = rng.chance(40).then_some(certificate);
            CertificateCommand::Revoke { namespace, serial, reason, presented }.into()
        }
        10 => CertificateIssuerCommand::Renew { name, key: key(rng), chain: None }.into(),
        11..=12 => CertificateIssuerCommand::Import { name, key: certificate.issuer_key, chain: chain(now) }.into(),
        13 => CertificateIssuerCommand::Delete { name, force: rng.chance(30) }.into(),
        14 => CertificateProfileCommand::Delete { namespace, name: profile }.into(),
        _ => view.certificate_cleanup_due().unwrap_or(CertificateCommand::Prune).into(),
    }
}

/// Returns the command that creates an active issuer.
pub(crate) fn create_issuer(rng: &mut Rng, name: CertificateIssuerName, chain: Chain) -> Command {
    let subject = valid(Subject::parse("CN=Corp"));
    let settings = CertificateIssuerSettings { url: None, crl_lifetime: CRL_LIFETIME_DEFAULT };
    CertificateIssuerCommand::Create {
        name,
        subject,
        settings,
        key: key(rng),
        chain: Some(Box::new(chain)),
        imported_crl: None,
    }
    .into()
}

/// Whether the command changes only issuers, profiles or certificates.
pub(crate) const fn is_pki_command(command: &Command) -> bool {
    matches!(command, Command::CertificateIssuer(_) | Command::CertificateProfile(_) | Command::Certificate(_))
}

/// Checks any accepted command.
pub(crate) fn check(command: &Command, before: &State, after: &State) -> Result<(), String> {
    for (serial, old) in before.certificates_by_expiry(None, None) {
        let is_kept = match after.certificate(&old.namespace, &serial) {
            Some(new) => old.revocation.is_none() || new == old,
            None => old.not_after.after(CERTIFICATE_RETENTION) <= before.time(),
        };
        ensure!(is_kept, "certificate {serial:?} or its revocation was lost");
    }
    for (serial, new) in after.certificates_by_expiry(None, None) {
        let old = before.certificate(&new.namespace, &serial);
        if old == Some(new) || new.revocation.is_some() {
            continue;
        }
        let state = before.certificate_issuer_key(&new.issuer_key).map(|(_, _, version)| version.state);
        ensure!(state == Some(CertificateIssuerState::Active), "{serial:?} is from a key that is not active");
        let is_reserved = new.names.iter().any(|name| before.is_reserved_name(&name.value()));
        ensure!(!is_reserved && before.check_usable(&new.namespace).is_ok(), "{command:?} must not be accepted");
    }
    for (name, issuer) in after.certificate_issuers() {
        let active = issuer.versions.values().filter(|version| version.state == CertificateIssuerState::Active);
        ensure!(active.count() <= 1, "certificate issuer {name} has several active versions");
    }
    Ok(())
}

fn key(rng: &mut Rng) -> Box<CertificateIssuerKey> {
    let id = SpkiHash(rng.bytes());
    let key_type = IssuerKeyType::EcdsaP256;
    Box::new(CertificateIssuerKey {
        id,
        key_type,
        spki: vec![1],
        key_wrapped: vec![1; 81],
        csr: vec![1],
        hsm_key: None,
    })
}

/// Returns a placeholder that lasts a day. It is decoded from the stored form, because a real chain needs a random key.
fn chain(now: Time) -> Box<Chain> {
    let fields = b"\x83\xaccertificates\x91\xc4\x01\x30\xaanot_before\x00\xa9not_after".as_slice();
    let not_after = state::codec::encode(&now.after(Millis::from_days(1)));
    Box::new(valid(state::codec::decode(&[fields, not_after.as_slice()].concat())))
}

pub(crate) fn valid<T>(result: Result<T, impl std::fmt::Display>) -> T {
    result.unwrap_or_else(|error| unreachable!("{error}"))
}
