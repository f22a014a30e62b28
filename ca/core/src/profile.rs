//! Helpers shared by all certificate profiles: X.509 times, leaf parameters, key usage and the common name.

use rcgen::{
    CertificateParams, DistinguishedName, ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyUsagePurpose, SerialNumber,
};
use time::OffsetDateTime;
use time::macros::datetime;
use types::Time;

use crate::dns::DnsName;

/// The NotAfter value of a certificate with no well-defined expiration date (RFC 5280 §4.1.2.5).
const NO_EXPIRY: OffsetDateTime = datetime!(9999-12-31 23:59:59 UTC);

/// Maximum length of a common name (`ub-common-name` in RFC 5280 appendix A.1).
const COMMON_NAME_MAX: usize = 64;

/// The extended key usage of a host certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// TLS server authentication.
    Server,
    /// TLS client authentication.
    Client,
}

/// Converts a time to whole seconds. Times after the year 9999 become `NO_EXPIRY`.
pub(crate) fn x509_time(time: Time) -> OffsetDateTime {
    i64::try_from(time.as_unix_seconds())
        .ok()
        .and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok())
        .map_or(NO_EXPIRY, |time| time.min(NO_EXPIRY))
}

/// Returns the parameters of a leaf: not a CA, and usable only for TLS handshake signatures. The subject, serial number
/// and dates are set explicitly, because `rcgen` would otherwise supply defaults.
pub(crate) fn leaf_params(
    serial: &[u8],
    not_before: Time,
    not_after: Time,
    key_identifier: Vec<u8>,
) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.serial_number = Some(SerialNumber::from_slice(serial));
    params.distinguished_name = DistinguishedName::new();
    params.not_before = x509_time(not_before);
    params.not_after = x509_time(not_after);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.key_identifier_method = KeyIdMethod::PreSpecified(key_identifier);
    params
}

/// The common name of a leaf: its first DNS name, unless that is too long for the attribute. Some servers, such as
/// PostgreSQL, identify a client only by its common name.
pub(crate) fn common_name(dns_names: &[DnsName]) -> Option<&str> {
    dns_names.first().map(DnsName::as_str).filter(|name| name.len() <= COMMON_NAME_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn never_maps_to_latest_x509_time() {
        assert_eq!(x509_time(Time::NEVER), NO_EXPIRY);
        assert_eq!(x509_time(Time(1_999)), datetime!(1970-01-01 00:00:01 UTC));
    }
}
