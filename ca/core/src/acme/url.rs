//! The layout of ACME URLs: `https://HOST/acme/{namespace}/{profile}/…` (`docs/spec/pki.md` §8).

use types::{AcmeAccountId, AcmeOrderId, CertificateProfileName, NamespaceName};

use super::ChallengeKind;
use crate::Serial;

/// The path of an ACME resource. `Display` writes it, starting with `/acme/`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AcmePath {
    /// The namespace of the profile.
    pub namespace: NamespaceName,
    /// The certificate profile whose directory contains the resource.
    pub profile: CertificateProfileName,
    /// The resource.
    pub resource: Resource,
}

/// A resource in a profile's directory (RFC 8555 §7.1). Authorizations are numbered within their order, from zero.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resource {
    /// `directory`.
    Directory,
    /// `new-nonce`.
    NewNonce,
    /// `new-account`.
    NewAccount,
    /// `new-order`.
    NewOrder,
    /// `revoke-cert`.
    RevokeCertificate,
    /// `key-change`.
    KeyChange,
    /// `account/{account}`.
    Account(AcmeAccountId),
    /// `account/{account}/orders`.
    Orders(AcmeAccountId),
    /// `order/{order}`.
    Order(AcmeOrderId),
    /// `order/{order}/finalize`.
    Finalize(AcmeOrderId),
    /// `authz/{order}/{index}`.
    Authorization(AcmeOrderId, usize),
    /// `challenge/{order}/{index}/{type}`.
    Challenge(AcmeOrderId, usize, ChallengeKind),
    /// `certificate/{serial}`.
    Certificate(Serial),
}

impl AcmePath {
    /// Parses a path. Returns `None` unless it is exactly what `Display` writes, so each resource has one path.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let segments: Vec<&str> = text.strip_prefix("/acme/")?.splitn(7, '/').collect();
        let [namespace, profile, rest @ ..] = segments.as_slice() else { return None };
        let resource = match *rest {
            ["directory"] => Resource::Directory,
            ["new-nonce"] => Resource::NewNonce,
            ["new-account"] => Resource::NewAccount,
            ["new-order"] => Resource::NewOrder,
            ["revoke-cert"] => Resource::RevokeCertificate,
            ["key-change"] => Resource::KeyChange,
            ["account", id] => Resource::Account(AcmeAccountId::from_hex(id)?),
            ["account", id, "orders"] => Resource::Orders(AcmeAccountId::from_hex(id)?),
            ["order", id] => Resource::Order(AcmeOrderId::from_hex(id)?),
            ["order", id, "finalize"] => Resource::Finalize(AcmeOrderId::from_hex(id)?),
            ["authz", id, index] => Resource::Authorization(AcmeOrderId::from_hex(id)?, index.parse().ok()?),
            ["challenge", id, index, kind] => {
                Resource::Challenge(AcmeOrderId::from_hex(id)?, index.parse().ok()?, ChallengeKind::parse(kind)?)
            }
            ["certificate", serial] => Resource::Certificate(Serial::from_hex(serial)?),
            _ => return None,
        };
        let namespace = NamespaceName::parse(namespace).ok()?;
        let profile = CertificateProfileName::parse(profile).ok()?;
        Some(Self { namespace, profile, resource }).filter(|path| path.to_string() == text)
    }

    /// Parses the path of an `https` URL. The host is not checked.
    #[must_use]
    pub fn from_url(url: &str) -> Option<Self> {
        let rest = url.strip_prefix("https://")?;
        Self::parse(rest.get(rest.find('/')?..)?)
    }

    /// Returns the path of another resource in the same directory.
    #[must_use]
    pub fn with(&self, resource: Resource) -> Self {
        Self { resource, ..self.clone() }
    }
}

impl std::fmt::Display for AcmePath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "/acme/{}/{}/", self.namespace, self.profile)?;
        match self.resource {
            Resource::Directory => f.write_str("directory"),
            Resource::NewNonce => f.write_str("new-nonce"),
            Resource::NewAccount => f.write_str("new-account"),
            Resource::NewOrder => f.write_str("new-order"),
            Resource::RevokeCertificate => f.write_str("revoke-cert"),
            Resource::KeyChange => f.write_str("key-change"),
            Resource::Account(id) => write!(f, "account/{id}"),
            Resource::Orders(id) => write!(f, "account/{id}/orders"),
            Resource::Order(id) => write!(f, "order/{id}"),
            Resource::Finalize(id) => write!(f, "order/{id}/finalize"),
            Resource::Authorization(id, index) => write!(f, "authz/{id}/{index}"),
            Resource::Challenge(id, index, kind) => write!(f, "challenge/{id}/{index}/{}", kind.as_str()),
            Resource::Certificate(serial) => write!(f, "certificate/{}", serial.to_hex()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_resource_has_exactly_one_path() {
        let id = "ab".repeat(16);
        let path = |rest: &str| format!("/acme/shop/web/{}", rest.replace("ID", &id));
        for rest in ["directory", "new-order", "account/ID/orders", "order/ID/finalize", "challenge/ID/10/dns-01"] {
            let parsed = AcmePath::from_url(&format!("https://[::1]:7443{}", path(rest)));
            assert_eq!(parsed.map(|parsed| parsed.to_string()), Some(path(rest)));
        }
        for rest in ["", "directory/", "new-order?x", "order/ab", "authz/ID/01", "authz/ID/+1", "challenge/ID/0/x"] {
            assert_eq!(AcmePath::parse(&path(rest)), None, "{rest}");
        }
        assert_eq!(AcmePath::from_url(&format!("http://node{}", path("directory"))), None);
    }
}
