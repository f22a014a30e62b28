//! The configurable limits that protect tenants from each other (docs/operate/limits.md).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Refusal, named_enum};

/// Values for some of the limits. Zero means unlimited.
pub type LimitValues = BTreeMap<Limit, u64>;

named_enum! {
    /// A limit that each node enforces. Add new limits at the end, because stored maps are sorted by variant order.
    #[derive(Serialize, Deserialize)]
    pub enum Limit {
        /// Calls of one principal.
        PrincipalCalls = "principal_calls_per_second",
        /// Calls charged to one namespace.
        NamespaceCalls = "namespace_calls_per_second",
        /// Bytes of one principal's audit records.
        PrincipalAuditBytes = "principal_audit_bytes_per_second",
        /// Bytes of the audit records charged to one namespace.
        NamespaceAuditBytes = "namespace_audit_bytes_per_second",
        /// Calls of one principal that no role allows.
        PrincipalDeniedCalls = "principal_denied_calls_per_second",
        /// Calls of one namespace's workloads that no role allows.
        NamespaceDeniedCalls = "namespace_denied_calls_per_second",
        /// Bytes of unusually long JWT-SVID audiences that one principal requests.
        PrincipalAudienceBytes = "principal_audience_bytes_per_second",
        /// Bytes of unusually long JWT-SVID audiences requested in one namespace.
        NamespaceAudienceBytes = "namespace_audience_bytes_per_second",
        /// RSA private-key operations of one principal.
        PrincipalRsaOperations = "principal_rsa_operations_per_second",
        /// RSA private-key operations charged to one namespace.
        NamespaceRsaOperations = "namespace_rsa_operations_per_second",
        /// Open streams of one principal.
        PrincipalStreams = "principal_streams",
        /// Open streams charged to one namespace.
        NamespaceStreams = "namespace_streams",
        /// Bytes that one principal adds to the backup log. They count for more while a slow destination is behind.
        PrincipalLogBytes = "principal_log_bytes_per_second",
        /// Bytes of the backup log that are charged to one namespace.
        NamespaceLogBytes = "namespace_log_bytes_per_second",
    }
}

impl Limit {
    /// Returns the value that applies unless the node or the namespace sets another.
    #[must_use]
    pub const fn default_value(self) -> u64 {
        match self {
            Self::PrincipalCalls => 100_000,
            Self::NamespaceCalls => 200_000,
            Self::PrincipalAuditBytes => 64 << 20,
            Self::NamespaceAuditBytes => 128 << 20,
            Self::PrincipalDeniedCalls => 50,
            Self::NamespaceDeniedCalls => 200,
            Self::PrincipalAudienceBytes => 8 << 10,
            Self::NamespaceAudienceBytes => 32 << 10,
            Self::PrincipalRsaOperations => 2_000,
            Self::NamespaceRsaOperations => 4_000,
            Self::PrincipalStreams => 64,
            Self::NamespaceStreams => 128,
            Self::PrincipalLogBytes => 1 << 20,
            Self::NamespaceLogBytes => 2 << 20,
        }
    }

    /// Parses a limit's name.
    ///
    /// # Errors
    /// Returns `InvalidArgument` with the valid names.
    pub fn parse_name(name: &str) -> Result<Self, Refusal> {
        Self::parse(name).ok_or_else(|| {
            let known = Self::ALL.map(Self::as_str);
            Refusal::invalid(format!("`{name}` is not a limit: use one of {}", known.join(", ")))
        })
    }

    /// Parses a value: a whole number, optionally followed by `KiB` or `MiB`, or `unlimited`, which is zero.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for any other text.
    pub fn parse_value(text: &str) -> Result<u64, Refusal> {
        if text == "unlimited" {
            return Ok(0);
        }
        let units: [(&str, u64); 3] = [("KiB", 1 << 10), ("MiB", 1 << 20), ("", 1)];
        let parse = |(suffix, unit): (&str, u64)| text.strip_suffix(suffix)?.parse::<u64>().ok()?.checked_mul(unit);
        units.into_iter().find_map(parse).ok_or_else(|| {
            let message =
                format!("`{text}` is not a valid limit: use a whole number, a size such as 64MiB, or `unlimited`");
            Refusal::invalid(message)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_numbers_sizes_or_unlimited() {
        let parsed =
            ["7", "2KiB", "1MiB", "unlimited", "", "-1", "1.5", "MiB"].map(|text| Limit::parse_value(text).ok());
        assert_eq!(parsed, [Some(7), Some(2_048), Some(1 << 20), Some(0), None, None, None, None]);
    }
}
