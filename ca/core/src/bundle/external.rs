//! External authorities: the X.509 roots and JWT keys of another issuer in the cluster's own trust domain, such as
//! SPIRE (`docs/spec/identities.md` §15).

use std::collections::BTreeSet;
use std::ops::Range;

use crypto::jws::PublicKey;
use rustls::pki_types::CertificateDer;
use types::path_prefixes::is_under;
use types::{Reason, Refusal, SpiffeId, SpkiHash, Time, TrustDomain};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use super::{Bundle, Bundles, JwtKey, jwks, to_trust_anchor};
use crate::jwt::{JwtSvid, parse_numeric_date};
use crate::limits::{EXTERNAL_AUTHORITIES_MAX, EXTERNAL_KEY_ID_BYTES_MAX, FEDERATED_BUNDLE_BYTES_MAX, SVID_TTL_MAX};

/// The name attribute `O=Chancery` in DER. Every root of ours contains it and no external root may, so the SDKs can
/// pick the roots that verify a node without parsing certificates.
const OWN_ROOT_MARK: &[u8] = b"\x06\x03\x55\x04\x0a\x0c\x08Chancery";

impl Bundle {
    /// Parses another issuer's bundle document, and returns its authorities without duplicates, in a fixed order.
    ///
    /// Chancery's roots and JWT keys are left out, because the other issuer's bundle has them too. They are recognized
    /// by their form, so this also covers those that were tainted, or lost in a restore.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the document or any of its authorities is unusable, or if it has no other root, and
    /// `LimitExceeded` if it is too large.
    pub fn parse_external(trust_domain: &TrustDomain, document: &str) -> Result<Self, Refusal> {
        let invalid = |reason: &str| Refusal::invalid(format!("the external bundle {reason}"));
        let too_large = || {
            let message = format!(
                "the external bundle can have at most {EXTERNAL_AUTHORITIES_MAX} roots, {EXTERNAL_AUTHORITIES_MAX} JWT \
                 keys and {FEDERATED_BUNDLE_BYTES_MAX} bytes: remove the expired authorities"
            );
            Refusal::new(Reason::LimitExceeded, message)
        };
        if document.len() > FEDERATED_BUNDLE_BYTES_MAX {
            return Err(too_large());
        }
        let parsed = Self::from_json(trust_domain.clone(), document);
        let parsed = parsed
            .map_err(|error| invalid(&format!("is {error}; SPIRE prints one with `bundle show -format spiffe`")))?;
        let is_usable = |key: &JwtKey| {
            let id = key.key_id.as_bytes();
            key.key.is_valid() && id.len() <= EXTERNAL_KEY_ID_BYTES_MAX && id.iter().all(u8::is_ascii_graphic)
        };
        let usable = parsed.roots.iter().filter(|root| to_trust_anchor(root).is_some() && is_well_formed(root)).count()
            + parsed.jwt_keys.iter().filter(|key| is_usable(key)).count();
        if usable != jwks::count_authorities(document) {
            return Err(invalid("has a root that is not a well-formed CA certificate, or a malformed JWT key"));
        }
        let bundle = parsed.without_own_authorities();
        if bundle.roots.is_empty() {
            return Err(invalid("has no X.509 root other than Chancery's"));
        }
        if bundle.jwt_keys.iter().map(|key| &key.key_id).collect::<BTreeSet<_>>().len() < bundle.jwt_keys.len() {
            return Err(invalid("has two JWT keys with the same `kid`"));
        }
        let encoded = bundle.to_json().map_err(|error| invalid(&format!("cannot be used: {error}")))?;
        let count = bundle.roots.len().max(bundle.jwt_keys.len());
        if count > EXTERNAL_AUTHORITIES_MAX || encoded.len() > FEDERATED_BUNDLE_BYTES_MAX {
            return Err(too_large());
        }
        Ok(bundle)
    }

    /// Returns the authorities that do not have the form of Chancery's, without duplicates and in a fixed order.
    #[must_use]
    pub fn without_own_authorities(self) -> Self {
        let roots: BTreeSet<Vec<u8>> = self.roots.into_iter().filter(|root| !is_own_root(root)).collect();
        let mut jwt_keys: Vec<JwtKey> = self.jwt_keys.into_iter().filter(|key| !is_own_key(key)).collect();
        jwt_keys.sort_by(|a, b| a.key_id.cmp(&b.key_id));
        jwt_keys.dedup();
        Self { roots: roots.into_iter().collect(), jwt_keys, ..Self::empty(self.trust_domain) }
    }

    /// Adds the lasting root, if there is one, after this bundle's authorities.
    #[must_use]
    pub fn with_lasting_root(mut self, root: Option<&[u8]>) -> Self {
        self.roots.extend(root.map(<[u8]>::to_vec));
        self
    }

    /// Adds the authorities of `external` after this bundle's own. One of them may be the lasting root.
    #[must_use]
    pub fn with_external(mut self, external: &Self) -> Self {
        self.roots.retain(|root| !external.roots.contains(root));
        self.roots.extend_from_slice(&external.roots);
        self.jwt_keys.extend_from_slice(&external.jwt_keys);
        self
    }

    /// Verifies an X.509-SVID against these external authorities, and returns its ID and when it is accepted.
    ///
    /// A revocation lasts [`SVID_TTL_MAX`], so the SVID is accepted for at most that long, whatever its lifetime.
    #[must_use]
    pub fn verify_external_x509(&self, chain: &[CertificateDer<'_>], now: Time) -> Option<(SpiffeId, Range<Time>)> {
        // An external root may also be above our own authorities. Their SVIDs must not outlive a taint in this way.
        if chain.iter().skip(1).any(|certificate| is_own_root(certificate)) {
            return None;
        }
        let id = crate::verify_peer(chain, &self.unexpired_anchors(now), now).ok().filter(is_id_allowed)?;
        let Range { start, end } = crate::keys::validity(chain.first()?).ok()?;
        let limit = start.after(SVID_TTL_MAX);
        (now < limit).then_some((id, start..end.min(limit)))
    }

    /// Returns the roots that have not expired at `now` as trust anchors. Path validation does not check an anchor's
    /// dates, and an external root stays in the state until it is removed.
    fn unexpired_anchors(&self, now: Time) -> Bundles {
        let is_unexpired = |root: &&Vec<u8>| crate::keys::validity(root).is_ok_and(|valid| now < valid.end);
        let roots = self.roots.iter().filter(is_unexpired).cloned().collect();
        Self { roots, ..Self::empty(self.trust_domain.clone()) }.into()
    }

    /// Returns a name for each authority: `x509:` and the SHA-256 of a root, or `jwt:`, a JWT key's ID, `:` and a
    /// hash of that key.
    #[must_use]
    pub fn authority_names(&self) -> BTreeSet<String> {
        self.roots.iter().map(|root| root_name(root)).chain(self.jwt_keys.iter().map(key_name)).collect()
    }
}

impl JwtSvid {
    /// Checks a JWT-SVID that an external authority signed, and limits its lifetime like that of an X.509-SVID.
    ///
    /// # Errors
    /// Returns the reason if the token has a reserved ID, or could outlast a revocation.
    pub fn check_external(&mut self, now: Time) -> Result<(), String> {
        if !is_id_allowed(&self.spiffe_id) {
            return Err("an external authority cannot issue this SPIFFE ID".to_owned());
        }
        let limit = parse_numeric_date(self.claims.get("iat")).map(|issued| issued.after(SVID_TTL_MAX));
        let too_old = || format!("an external JWT-SVID needs an `iat` claim within the last {SVID_TTL_MAX}");
        self.expires = self.expires.min(limit.filter(|limit| now < *limit).ok_or_else(too_old)?);
        Ok(())
    }
}

/// Returns whether an external authority may issue an ID. The paths under `/chancery` and `/spire` identify
/// servers and agents, and only the cluster's own tokens identify a login role.
fn is_id_allowed(id: &SpiffeId) -> bool {
    let path = id.path();
    !path.is_empty() && !is_under(path, "/chancery") && !is_under(path, "/spire") && id.login_role().is_none()
}

/// Returns whether a certificate issuer's root can be in the bundle without passing for one of our authorities.
pub(crate) fn is_usable_lasting_root(root: &[u8]) -> bool {
    is_well_formed(root) && !is_own_root(root)
}

/// Checks what webpki ignores in a root, but for which Go or OpenSSL would reject the whole bundle.
fn is_well_formed(root: &[u8]) -> bool {
    let Ok((_, certificate)) = X509Certificate::from_der(root) else { return false };
    let is_valid_name = |name: &GeneralName<'_>| match name {
        GeneralName::URI(uri) => SpiffeId::parse(uri.trim_end_matches('/'))
            .is_ok_and(|id| !id.trust_domain().as_str().split('.').any(str::is_empty)),
        GeneralName::DNSName(text) | GeneralName::RFC822Name(text) => text.is_ascii(),
        GeneralName::IPAddress(bytes) => matches!(bytes.len(), 4 | 16),
        other => !matches!(other, GeneralName::Invalid(..)),
    };
    let mut attributes = certificate.subject().iter_attributes().chain(certificate.issuer().iter_attributes());
    certificate.raw_serial().first().is_some_and(|byte| *byte < 0x80)
        && certificate.signature_algorithm == certificate.tbs_certificate.signature
        && JwtKey::from_spki("", certificate.public_key().raw).is_some_and(|key| key.key.is_valid())
        && attributes.all(|attribute| attribute.as_str().is_ok())
        && certificate
            .extensions_map()
            .is_ok_and(|all| all.values().all(|each| each.parsed_extension().error().is_none()))
        && certificate
            .subject_alternative_name()
            .is_ok_and(|names| names.iter().flat_map(|names| &names.value.general_names).all(is_valid_name))
}

fn is_own_root(root: &[u8]) -> bool {
    root.windows(OWN_ROOT_MARK.len()).any(|window| window == OWN_ROOT_MARK)
}

/// Chancery names each of its JWT keys by its thumbprint.
fn is_own_key(key: &JwtKey) -> bool {
    matches!(&key.key, PublicKey::P256(point) if key.key_id == crate::jwt::key_id(point))
}

fn root_name(root: &[u8]) -> String {
    format!("x509:{}", SpkiHash(crypto::hash::sha256(root)))
}

fn key_name(key: &JwtKey) -> String {
    let (PublicKey::P256(bytes)
    | PublicKey::P384(bytes)
    | PublicKey::P521(bytes)
    | PublicKey::Rsa { modulus: bytes, .. }) = &key.key
    else {
        return format!("jwt:{}", key.key_id);
    };
    format!("jwt:{}:{:.16}", key.key_id, SpkiHash(crypto::hash::sha256(bytes)).to_hex())
}

#[cfg(test)]
mod tests {
    use crypto::sign::P256Signer;
    use serde_json::{Value, json};
    use types::Millis;

    use super::*;
    use crate::RcgenKey;
    use crate::testkit::{NOW, TestCa};

    fn other_root(uri: &str) -> Vec<u8> {
        let mut params = rcgen::CertificateParams::default();
        params.subject_alt_names = vec![rcgen::SanType::URI(uri.try_into().expect("ASCII"))];
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.serial_number = Some(rcgen::SerialNumber::from_slice(&[1]));
        params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(vec![1; 20]);
        params.self_signed(&RcgenKey::new(&P256Signer::generate())).expect("encodes").der().to_vec()
    }

    /// Returns a bundle as SPIRE has it during a migration, and its own part.
    fn mixed(ca: &TestCa) -> (Bundle, Bundle) {
        let key = JwtKey::from_spki("other", &P256Signer::generate().spki_der()).expect("valid key");
        let other = Bundle {
            roots: vec![other_root("spiffe://td")],
            jwt_keys: vec![key],
            ..Bundle::empty(ca.trust_domain.clone())
        };
        (other.clone().with_external(&ca.bundle()).with_external(&other), other)
    }

    #[test]
    fn own_authorities_and_duplicates_are_left_out() {
        let ca = TestCa::new("td");
        let (mixed, other) = mixed(&ca);
        let parse = |bundle: &Bundle| Bundle::parse_external(&ca.trust_domain, &bundle.to_json().expect("encodes"));
        assert_eq!(parse(&mixed), Ok(other));
        assert!(parse(&ca.bundle()).is_err_and(|refusal| refusal.message.contains("other than Chancery's")));
    }

    #[test]
    fn one_unusable_authority_refuses_the_bundle() {
        let ca = TestCa::new("td");
        let valid: Value = serde_json::from_str(&mixed(&ca).1.to_json().expect("encodes")).expect("JSON");
        let root = &valid["keys"][0];
        let key = &valid["keys"][1];
        let changed = |base: &Value, name: &str, value: Value| {
            let mut base = base.clone();
            base[name] = value;
            base
        };
        let other_key = changed(key, "kid", json!("second"));
        let parse = |extra: Value| {
            Bundle::parse_external(&ca.trust_domain, &json!({"keys": [root, key, extra]}).to_string()).map(drop)
        };
        assert_eq!(parse(other_key.clone()), Ok(()));
        assert_eq!(parse(changed(key, "use", json!("wit-svid"))), Ok(()), "other uses are not authorities");
        let same_id = serde_json::from_str::<Value>(&mixed(&ca).1.to_json().expect("encodes")).expect("JSON");
        for unusable in [
            changed(root, "x5c", json!(["AAAA"])),
            changed(&other_key, "y", other_key["x"].clone()),
            changed(key, "kid", json!("")),
            changed(key, "kid", json!("two words")),
            same_id["keys"][1].clone(),
        ] {
            assert_eq!(parse(unusable.clone()).map_err(|why| why.reason), Err(Reason::InvalidArgument), "{unusable}");
        }
    }

    #[test]
    fn root_that_other_libraries_reject_is_malformed() {
        let root = other_root("spiffe://td");
        let with_flipped_bit = |before: &[u8]| {
            let mut root = root.clone();
            let start = root.windows(before.len()).position(|window| window == before).expect("has these bytes");
            root[start + before.len()] ^= 0x80;
            root
        };
        assert!(is_well_formed(&root) && !is_well_formed(&other_root("spiffe://a..b")));
        for (field, before) in
            [("serial", &b"\x02\x01\x02\x02\x01"[..]), ("name", b"rcgen"), ("point", b"\x03\x42\x00\x04")]
        {
            assert!(!is_well_formed(&with_flipped_bit(before)), "{field}");
        }
    }

    #[test]
    fn expired_root_is_not_an_anchor() {
        let ca = TestCa::new("td");
        let count = |at: Time| ca.bundle().unexpired_anchors(at).anchors(&ca.trust_domain).map(<[_]>::len);
        assert_eq!((count(NOW), count(NOW.after(Millis::from_days(8)))), (Some(1), Some(0)));
    }
}
