//! Parses the operation of a signed request. The signed URL and payload select it, never the RPC that carries them.
//!
//! Unknown members of a payload are ignored, as RFC 8555 §7.3 requires.

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use types::{AcmeOrderId, Refusal};

use super::jws::{EncodedJws, Jws, account_in, decode_base64, malformed, parse_json};
use super::{AccountKey, Binding, ChallengeKind, ProblemType, Resource, SignedRequest, Signer};
use crate::DnsName;
use crate::limits::{ACME_CONTACT_BYTES_MAX, ACME_CONTACTS_MAX, CERTIFICATE_NAMES_MAX};
use crate::pki::{CertificateName, RevocationReason};

/// The operation of a request, with its validated arguments.
#[derive(Clone, Debug)]
pub enum Operation {
    /// POST-as-GET (RFC 8555 §6.3), or an account update that sets nothing.
    Read,
    /// `newAccount` with `onlyReturnExisting`.
    FindAccount,
    /// `newAccount`. Its arguments are checked by [`SignedRequest::new_account`], because they are ignored if the key
    /// already has an account (RFC 8555 §7.3.1).
    NewAccount,
    /// Replaces the account's contacts.
    SetContacts(Vec<String>),
    /// Deactivates the account.
    DeactivateAccount,
    /// Replaces the account's key. The new key has signed the change.
    ChangeKey {
        /// The key that must be the account's.
        old: AccountKey,
        /// The new key.
        new: AccountKey,
    },
    /// Creates an order for distinct DNS names, wildcards and IP addresses.
    NewOrder(Vec<CertificateName>),
    /// Asks for the validation of a challenge.
    Respond(AcmeOrderId, usize, ChallengeKind),
    /// Deactivates an authorization.
    DeactivateAuthorization(AcmeOrderId, usize),
    /// Finalizes an order with a DER CSR, which is not parsed yet.
    Finalize(AcmeOrderId, Vec<u8>),
    /// Revokes a DER certificate, which is not parsed yet.
    Revoke(Vec<u8>, RevocationReason),
}

impl SignedRequest {
    /// Returns what the request asks for.
    ///
    /// # Errors
    /// Fails if the payload, or the choice between `jwk` and `kid`, is wrong for the URL.
    pub fn operation(&self) -> Result<Operation, Refusal> {
        let payload = self.jws.payload.as_slice();
        match (self.path.resource, &self.signer) {
            (Resource::NewAccount, Signer::Key(_)) => {
                let only_existing = parse_json::<AccountPayload>("account", payload)?.only_return_existing;
                Ok(if only_existing == Some(true) { Operation::FindAccount } else { Operation::NewAccount })
            }
            (Resource::NewAccount, Signer::Account(_)) => Err(malformed("newAccount needs `jwk`, not `kid`")),
            (Resource::RevokeCertificate, _) => revocation(payload),
            (_, Signer::Key(_)) => Err(malformed("this request needs `kid`, not `jwk`")),
            (Resource::Account(id) | Resource::Orders(id), Signer::Account(signer)) if id != *signer => {
                Err(ProblemType::Unauthorized.refusal("the URL belongs to another account"))
            }
            (Resource::NewOrder, _) => new_order(payload),
            (Resource::KeyChange, _) => self.key_change(),
            (Resource::Finalize(order), _) => {
                let FinalizePayload { csr } = parse_json("finalization", payload)?;
                Ok(Operation::Finalize(order, decode_base64("csr", &csr)?))
            }
            _ if payload.is_empty() => Ok(Operation::Read),
            (Resource::Account(_), _) => {
                let AccountPayload { status, contact, .. } = parse_json("account", payload)?;
                match (status.as_deref(), contact) {
                    (Some("deactivated"), _) => Ok(Operation::DeactivateAccount),
                    (_, Some(contacts)) => check_contacts(contacts).map(Operation::SetContacts),
                    (_, None) => Ok(Operation::Read),
                }
            }
            (Resource::Authorization(order, index), _) => {
                match parse_json::<AuthorizationPayload>("authorization", payload)?.status.as_deref() {
                    Some("deactivated") => Ok(Operation::DeactivateAuthorization(order, index)),
                    _ => Err(malformed("an authorization's `status` can only be set to `deactivated`")),
                }
            }
            (Resource::Challenge(order, index, kind), _) => {
                parse_json::<IgnoredAny>("challenge response", payload)?;
                Ok(Operation::Respond(order, index, kind))
            }
            _ => Err(malformed("this resource can only be read: send an empty payload")),
        }
    }

    /// Returns the external account binding and the contacts of a `newAccount` request that `key` signed.
    ///
    /// # Errors
    /// Returns `externalAccountRequired` if there is no binding. Also fails if it or a contact is invalid.
    pub fn new_account(&self, key: &AccountKey) -> Result<(Binding, Vec<String>), Refusal> {
        let payload: AccountPayload = parse_json("account", &self.jws.payload)?;
        let binding = payload.external_account_binding.ok_or_else(|| {
            let detail = "an external account binding is required: get one with `chancery ca acme-key create`";
            ProblemType::ExternalAccountRequired.refusal(detail)
        })?;
        let binding: EncodedJws = serde_json::from_value(binding)
            .map_err(|error| malformed(&format!("invalid external account binding: {error}")))?;
        Ok((Binding::decode(&binding, &self.url, key)?, check_contacts(payload.contact.unwrap_or_default())?))
    }

    /// Performs the checks of RFC 8555 §7.3.5 that need no state.
    fn key_change(&self) -> Result<Operation, Refusal> {
        let (new, payload) = Jws::verify_key_change(&parse_json("inner JWS", &self.jws.payload)?, &self.url)?;
        let KeyChangePayload { account, old_key } = parse_json("key change", &payload)?;
        if account_in(&self.path, &account).map(Signer::Account).as_ref() != Some(&self.signer) {
            return Err(malformed("the key change is for another account"));
        }
        Ok(Operation::ChangeKey { old: AccountKey::from_jwk(&old_key)?, new })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AccountPayload {
    status: Option<String>,
    contact: Option<Vec<String>>,
    only_return_existing: Option<bool>,
    external_account_binding: Option<Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyChangePayload {
    account: String,
    old_key: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct OrderPayload {
    identifiers: Vec<Identifier>,
    not_before: Option<String>,
    not_after: Option<String>,
}

#[derive(Deserialize)]
struct Identifier {
    #[serde(rename = "type")]
    kind: String,
    value: String,
}

#[derive(Deserialize)]
struct AuthorizationPayload {
    status: Option<String>,
}

#[derive(Deserialize)]
struct FinalizePayload {
    csr: String,
}

#[derive(Deserialize)]
struct RevocationPayload {
    certificate: String,
    reason: Option<i64>,
}

fn new_order(payload: &[u8]) -> Result<Operation, Refusal> {
    let order: OrderPayload = parse_json("order", payload)?;
    if [order.not_before, order.not_after].into_iter().flatten().any(|time| !time.is_empty()) {
        return Err(malformed("`notBefore` and `notAfter` are not supported: the profile sets the lifetime"));
    }
    if !(1..=CERTIFICATE_NAMES_MAX).contains(&order.identifiers.len()) {
        return Err(malformed(&format!("an order needs 1 to {CERTIFICATE_NAMES_MAX} identifiers")));
    }
    let mut names = Vec::new();
    for Identifier { kind, value } in order.identifiers {
        let name = match kind.as_str() {
            "dns" => CertificateName::parse_dns(&value).map_err(|refusal| refusal.message),
            "ip" => match value.parse::<std::net::IpAddr>() {
                Ok(address) => Ok(CertificateName::Ip(address.to_canonical())),
                Err(_) => Err("an identifier of type `ip` must be one IPv4 or IPv6 address".to_owned()),
            },
            _ => return Err(ProblemType::UnsupportedIdentifier.refusal("use identifiers of type `dns` or `ip`")),
        };
        let name = name.map_err(|detail| ProblemType::RejectedIdentifier.refusal(&detail))?;
        if !names.contains(&name) {
            names.push(name);
        }
    }
    Ok(Operation::NewOrder(names))
}

fn revocation(payload: &[u8]) -> Result<Operation, Refusal> {
    let RevocationPayload { certificate, reason } = parse_json("revocation", payload)?;
    let reason = u8::try_from(reason.unwrap_or(0)).ok().and_then(RevocationReason::from_code).ok_or_else(|| {
        let codes = RevocationReason::ALL.map(|reason| format!("{} ({})", reason.code(), reason.as_str()));
        ProblemType::BadRevocationReason.refusal(&format!("the reason is not allowed: use {}", codes.join(", ")))
    })?;
    Ok(Operation::Revoke(decode_base64("certificate", &certificate)?, reason))
}

/// Accepts `mailto:` URLs that have one address and no header fields (RFC 8555 §7.3).
fn check_contacts(contacts: Vec<String>) -> Result<Vec<String>, Refusal> {
    if contacts.len() > ACME_CONTACTS_MAX {
        let detail = format!("an account can have at most {ACME_CONTACTS_MAX} contacts");
        return Err(ProblemType::InvalidContact.refusal(&detail));
    }
    for contact in &contacts {
        let Some(address) = contact.strip_prefix("mailto:") else {
            return Err(ProblemType::UnsupportedContact.refusal("only `mailto:` contacts are supported"));
        };
        let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b",?<>\"".contains(&byte);
        let is_valid = address.split_once('@').is_some_and(|(user, domain)| {
            !user.is_empty() && user.bytes().all(is_allowed) && DnsName::parse(domain).is_ok()
        });
        if !is_valid || contact.len() > ACME_CONTACT_BYTES_MAX {
            return Err(ProblemType::InvalidContact.refusal(&format!("`{contact}` is not one email address")));
        }
    }
    Ok(contacts)
}
