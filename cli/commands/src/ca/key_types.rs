//! The types of the keys that `chancery ca` generates or imports.

use chancery_client::proto::ca::v1::IssuerKeyType;
use chancery_client::{CertificateKey, CertificateKeyType};
use cli_common::input::values::Choices;

/// The values of `--key-type`.
pub(super) const KEY_TYPES: Choices<CertificateKeyType> = &[
    (&["ecdsa-p256"], CertificateKeyType::EcdsaP256),
    (&["ecdsa-p384"], CertificateKeyType::EcdsaP384),
    (&["rsa-2048"], CertificateKeyType::Rsa2048),
    (&["rsa-3072"], CertificateKeyType::Rsa3072),
    (&["rsa-4096"], CertificateKeyType::Rsa4096),
    (&["ml-dsa-44"], CertificateKeyType::MlDsa44),
    (&["ml-dsa-65"], CertificateKeyType::MlDsa65),
    (&["ml-dsa-87"], CertificateKeyType::MlDsa87),
];

/// Returns the type of a PKCS#8 private key, if it is one that can be generated.
pub(super) fn detect_key_type(pkcs8: &[u8]) -> Option<CertificateKeyType> {
    let mut key_types = KEY_TYPES.iter().map(|(_, key_type)| *key_type);
    key_types.find(|key_type| CertificateKey::from_pkcs8(*key_type, pkcs8).is_ok())
}

/// Returns the API's value for the type of an issuer's key.
pub(super) const fn to_wire_key_type(key_type: Option<CertificateKeyType>) -> IssuerKeyType {
    match key_type {
        None => IssuerKeyType::Unspecified,
        Some(CertificateKeyType::EcdsaP256) => IssuerKeyType::EcdsaP256,
        Some(CertificateKeyType::EcdsaP384) => IssuerKeyType::EcdsaP384,
        Some(CertificateKeyType::Rsa2048) => IssuerKeyType::Rsa2048,
        Some(CertificateKeyType::Rsa3072) => IssuerKeyType::Rsa3072,
        Some(CertificateKeyType::Rsa4096) => IssuerKeyType::Rsa4096,
        Some(CertificateKeyType::MlDsa44) => IssuerKeyType::MlDsa44,
        Some(CertificateKeyType::MlDsa65) => IssuerKeyType::MlDsa65,
        Some(CertificateKeyType::MlDsa87) => IssuerKeyType::MlDsa87,
    }
}
