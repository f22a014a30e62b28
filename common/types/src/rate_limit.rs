//! The configurable limits that protect tenants from each other (docs/operate/limits.md).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Reason, Refusal};

/// Values for some of the limits. Zero means unlimited.
pub type LimitValues = BTreeMap<Limit, u64>;

/// A limit that each node enforces. Add new limits at the end, because stored maps are sorted by variant order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Limit {
    /// Calls of one principal.
    PrincipalCalls,
    /// Calls charged to one namespace.
    NamespaceCalls,
    /// Bytes of one principal's audit records.
    PrincipalAuditBytes,
    /// Bytes of the audit records charged to one namespace.
    NamespaceAuditBytes,
    /// Calls of one principal that no role allows.
    PrincipalDeniedCalls,
    /// Calls of one namespace's workloads that no role allows.
    NamespaceDeniedCalls,
    /// Bytes of unusually long JWT-SVID audiences that one principal requests.
    PrincipalAudienceBytes,
    /// Bytes of unusually long JWT-SVID audiences requested in one namespace.
    NamespaceAudienceBytes,
    /// RSA private-key operations of one principal.
    PrincipalRsaOperations,
    /// RSA private-key operations charged to one namespace.
    NamespaceRsaOperations,
    /// Open streams of one principal.
    PrincipalStreams,
    /// Open streams charged to one namespace.
    NamespaceStreams,
    /// Bytes that one namespace's changes add to the revocation journal.
    NamespaceJournalBytes,
}

impl Limit {
    /// Every limit, in stored order.
    pub const ALL: &[Self] = &[
        Self::PrincipalCalls,
        Self::NamespaceCalls,
        Self::PrincipalAuditBytes,
        Self::NamespaceAuditBytes,
        Self::PrincipalDeniedCalls,
        Self::NamespaceDeniedCalls,
        Self::PrincipalAudienceBytes,
        Self::NamespaceAudienceBytes,
        Self::PrincipalRsaOperations,
        Self::NamespaceRsaOperations,
        Self::PrincipalStreams,
        Self::NamespaceStreams,
        Self::NamespaceJournalBytes,
    ];

    /// Returns the name that the configuration file, the API and the metrics use.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        self.name_and_default().0
    }

    /// Returns the value that applies unless the node or the namespace sets another.
    #[must_use]
    pub const fn default_value(self) -> u64 {
        self.name_and_default().1
    }

    /// Parses a limit's name.
    ///
    /// # Errors
    /// Returns [`Reason::InvalidArgument`] with the valid names.
    pub fn parse(name: &str) -> Result<Self, Refusal> {
        Self::ALL.iter().copied().find(|limit| limit.as_str() == name).ok_or_else(|| {
            let known: Vec<_> = Self::ALL.iter().map(|limit| limit.as_str()).collect();
            Refusal::new(Reason::InvalidArgument, format!("`{name}` is not a limit: use one of {}", known.join(", ")))
        })
    }

    /// Parses a value: a whole number, optionally followed by `KiB` or `MiB`, or `unlimited`, which is zero.
    ///
    /// # Errors
    /// Returns [`Reason::InvalidArgument`] for any other text.
    pub fn parse_value(text: &str) -> Result<u64, Refusal> {
        if text == "unlimited" {
            return Ok(0);
        }
        let units: [(&str, u64); 3] = [("KiB", 1 << 10), ("MiB", 1 << 20), ("", 1)];
        let parse = |(suffix, unit): (&str, u64)| text.strip_suffix(suffix)?.parse::<u64>().ok()?.checked_mul(unit);
        units.into_iter().find_map(parse).ok_or_else(|| {
            let message =
                format!("`{text}` is not a valid limit: use a whole number, a size such as 64MiB, or `unlimited`");
            Refusal::new(Reason::InvalidArgument, message)
        })
    }

    const fn name_and_default(self) -> (&'static str, u64) {
        match self {
            Self::PrincipalCalls => ("principal_calls_per_second", 100_000),
            Self::NamespaceCalls => ("namespace_calls_per_second", 200_000),
            Self::PrincipalAuditBytes => ("principal_audit_bytes_per_second", 64 << 20),
            Self::NamespaceAuditBytes => ("namespace_audit_bytes_per_second", 128 << 20),
            Self::PrincipalDeniedCalls => ("principal_denied_calls_per_second", 50),
            Self::NamespaceDeniedCalls => ("namespace_denied_calls_per_second", 200),
            Self::PrincipalAudienceBytes => ("principal_audience_bytes_per_second", 8 << 10),
            Self::NamespaceAudienceBytes => ("namespace_audience_bytes_per_second", 32 << 10),
            Self::PrincipalRsaOperations => ("principal_rsa_operations_per_second", 2_000),
            Self::NamespaceRsaOperations => ("namespace_rsa_operations_per_second", 4_000),
            Self::PrincipalStreams => ("principal_streams", 64),
            Self::NamespaceStreams => ("namespace_streams", 128),
            Self::NamespaceJournalBytes => ("namespace_journal_bytes_per_second", 4 << 10),
        }
    }
}

impl std::fmt::Display for Limit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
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
