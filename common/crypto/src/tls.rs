//! The rustls providers: aws-lc-rs, post-quantum key exchange preferred, and TLS 1.3 only except for [`web_provider`].
//!
//! Certificates, verifiers and sockets are handled by the crates that make connections.

use std::sync::{Arc, OnceLock};

use rustls::crypto::{CryptoProvider, aws_lc_rs};

/// Returns the provider for every client and server configuration that does not need [`web_provider`].
///
/// It offers only TLS 1.3 suites, which excludes renegotiation, static RSA and CBC. All peers are Chancery or modern
/// clients. X25519MLKEM768 is preferred, so that a future quantum computer cannot decrypt recorded traffic. The session
/// key depends on both algorithms, so X25519 still protects it if ML-KEM is broken.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    Arc::clone(PROVIDER.get_or_init(|| {
        let mut provider = aws_lc_rs::default_provider();
        provider.cipher_suites.retain(|suite| suite.tls13().is_some());
        Arc::new(provider)
    }))
}

/// The provider for outbound HTTPS and the web port, where the peer is third-party software.
///
/// It adds the TLS 1.2 suites of rustls, which all use ECDHE and an AEAD cipher.
#[must_use]
pub fn web_provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// Installs [`provider`] as the process default. Call this first in every binary and test, because rustls panics on an
/// implicit choice when two providers are linked. Repeated calls have no effect.
pub fn install_provider() {
    // An error only means that a default is already installed.
    let _already_installed = CryptoProvider::clone(&provider()).install_default();
}

#[cfg(test)]
mod tests {
    use rustls::NamedGroup;

    use super::*;

    #[test]
    fn tls_1_3_only_and_hybrid_key_exchange_first() {
        let provider = provider();
        assert!(!provider.cipher_suites.is_empty());
        assert!(provider.cipher_suites.iter().all(|suite| suite.tls13().is_some()));
        let groups: Vec<_> = provider.kx_groups.iter().map(|group| group.name()).collect();
        assert_eq!(groups.first(), Some(&NamedGroup::X25519MLKEM768));
        assert!(groups.contains(&NamedGroup::X25519) && groups.contains(&NamedGroup::secp256r1));
    }

    #[test]
    fn installing_twice_is_harmless() {
        install_provider();
        install_provider();
        let groups = &CryptoProvider::get_default().expect("installed").kx_groups;
        assert_eq!(groups.first().map(|group| group.name()), Some(NamedGroup::X25519MLKEM768));
    }
}
