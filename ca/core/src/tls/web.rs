//! A rustls verifier for the servers of other products.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};

/// Accepts a server whose certificate chains to a trusted one, or is itself one of them. In both cases, the certificate
/// must be current and have the server's name as an alternative name.
///
/// OpenSSL and Go accept the second case too. rustls refuses it if the certificate is marked as a CA, which is what
/// `openssl req -x509` does.
#[derive(Debug)]
pub struct WebVerifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
    allows_any_name_if_listed: bool,
}

impl WebVerifier {
    /// Creates a verifier that trusts these DER certificates. Those that cannot be parsed are ignored.
    #[must_use]
    pub fn new(trusted: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        // A server's own certificate signs no others. An X.509 version 1 root is not marked as a CA, but has no names.
        let is_leaf = |der: &[u8]| crate::pki::inspect(der).is_ok_and(|info| !info.is_ca && !info.names.is_empty());
        roots.add_parsable_certificates(trusted.iter().filter(|der| !is_leaf(der)).cloned());
        let algorithms = crypto::tls::web_provider().signature_verification_algorithms;
        Self { trusted, roots, algorithms, allows_any_name_if_listed: false }
    }

    /// Skips the name check for a server that presents one of the trusted certificates itself. Use it only if those
    /// were chosen for this one server.
    #[must_use]
    pub fn with_any_name_if_listed(self) -> Self {
        Self { allows_any_name_if_listed: true, ..self }
    }
}

impl ServerCertVerifier for WebVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        if self.trusted.iter().any(|trusted| **trusted == **end_entity) {
            let info = crate::pki::inspect(end_entity).map_err(|_| CertificateError::BadEncoding)?;
            if now.as_secs() < info.not_before.as_unix_seconds() {
                return Err(CertificateError::NotValidYet.into());
            }
            if now.as_secs() > info.not_after.as_unix_seconds() {
                return Err(CertificateError::Expired.into());
            }
            if self.allows_any_name_if_listed {
                return Ok(ServerCertVerified::assertion());
            }
        } else {
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all)?;
        }
        verify_server_name(&parsed, server_name).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use crypto::sign::P256Signer;
    use rcgen::{BasicConstraints, IsCa, SanType};
    use types::{Millis, Time};

    use super::*;
    use crate::RcgenKey;
    use crate::testkit::{NOW, leaf_params};

    fn self_signed_ca() -> CertificateDer<'static> {
        self_signed(IsCa::Ca(BasicConstraints::Unconstrained))
    }

    fn self_signed(is_ca: IsCa) -> CertificateDer<'static> {
        let mut params = leaf_params(NOW..NOW.after(Millis::from_days(1)));
        params.is_ca = is_ca;
        params.subject_alt_names = vec![SanType::DnsName("vault.example".try_into().expect("ASCII"))];
        params.self_signed(&RcgenKey::new(&P256Signer::generate())).expect("encodes").der().clone()
    }

    #[test]
    fn trusted_server_certificate_is_not_a_root() {
        assert!(WebVerifier::new(vec![self_signed(IsCa::ExplicitNoCa)]).roots.is_empty());
        assert!(!WebVerifier::new(vec![self_signed_ca()]).roots.is_empty());
    }

    #[test]
    fn trusted_certificate_is_accepted_only_with_its_name_and_dates() {
        let pinned = self_signed_ca();
        let verifier = WebVerifier::new(vec![pinned.clone()]);
        let accepts = |certificate: &CertificateDer<'_>, name: &str, time: Time| {
            let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(time.as_unix_seconds()));
            verifier.verify_server_cert(certificate, &[], &name.try_into().expect("valid name"), &[], now).is_ok()
        };
        assert!(accepts(&pinned, "vault.example", NOW));
        assert!(!accepts(&pinned, "other.example", NOW));
        assert!(!accepts(&pinned, "vault.example", NOW.before(Millis::from_secs(1))));
        assert!(!accepts(&pinned, "vault.example", NOW.after(Millis::from_days(2))));
        assert!(!accepts(&self_signed_ca(), "vault.example", NOW));
    }
}
