//! Generates the simulation's certificates and checks that the stored ones match what the simulation expects.

use ca::{Authority, Serial, generate_authority};
use crypto::sign::P256Signer;
use sim::certificates::{AUTHORITIES, TRUST_DOMAIN, expires_at, generated_at, jwt_public_key};
use types::{NodeId, TrustDomain};

#[test]
#[ignore = "writes testdata; run only to regenerate the certificates"]
fn regenerate_certificates() {
    let domain = TrustDomain::parse(TRUST_DOMAIN).expect("valid name");
    for number in 0..16 {
        let serial = Serial::from_random(crypto::entropy::array());
        let certificate = generate_authority(NodeId(1), &domain, &P256Signer::generate(), serial, generated_at(number))
            .expect("created");
        let path = format!("{}/testdata/authority-{number:02}.der", env!("CARGO_MANIFEST_DIR"));
        std::fs::write(path, certificate.der()).expect("written");
    }
}

#[test]
fn stored_certificates_are_valid_authorities() {
    let domain = TrustDomain::parse(TRUST_DOMAIN).expect("valid name");
    for (number, der) in AUTHORITIES.iter().enumerate() {
        let authority =
            Authority::generated(NodeId(1), der.to_vec(), jwt_public_key(number), &domain, generated_at(number))
                .expect("certificate passes the lint");
        assert_eq!(authority.not_after, expires_at(number), "authority {number}");
    }
}
