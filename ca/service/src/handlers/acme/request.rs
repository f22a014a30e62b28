//! Parses an ACME request, and authenticates its sender by the request's signature.

use ca::Serial;
use ca::acme::{AccountKey, AcmePath, Binding, Operation, ProblemType, Resource, SignedRequest, Signer};
use ca::pki::CertificateInfo;
use kernel::common::clock;
use kernel::keystore::keyring::Keyring;
use kernel::node::rate_limits::Cost;
use kernel::pipeline::authn::{Caller, Credentials};
use kernel::pipeline::target::Target;
use state::State;
use types::{AcmeAccountId, AcmeKeyId, Action, NamespaceName, Principal, Reason, Refusal};

use super::{derive_id, key_secret};

/// A well-formed request, which is not authenticated yet.
pub(super) struct AcmeRequest {
    pub(super) signed: SignedRequest,
    pub(super) operation: Operation,
}

/// The verified sender of a request.
pub(super) struct Sender {
    pub(super) principal: Principal,
    /// The key that signed the request.
    pub(super) key: AccountKey,
    /// For an account that does not exist yet, the ACME key that binds it and its contacts.
    pub(super) registration: Option<(AcmeKeyId, Vec<String>)>,
}

/// Authenticates the caller of the RPC `action`. Without a `keyring`, only existing accounts are accepted.
///
/// # Errors
/// Returns `CredentialRejected` with the problem type if the request is invalid or belongs to another RPC.
pub(super) fn authenticate(
    action: Action,
    url: &str,
    jws: &[u8],
    keyring: Option<&Keyring>,
    state: &State,
    credentials: &Credentials,
) -> Result<Caller, Refusal> {
    let sender = AcmeRequest::parse(url, jws).and_then(|request| {
        let is_read = request.mutation().is_none() || request.is_repeat(state);
        if request.mutation() == Some(action) || (is_read && action == Action::ReadAcmeResource) {
            return request.verify(keyring, state);
        }
        Err(ProblemType::Malformed.refusal(&format!("the signed request is not one for {}", action.name())))
    });
    match sender {
        Ok(sender) => Ok(Caller::for_acme(sender.principal, sender.key.thumbprint(), credentials)),
        Err(refusal) if matches!(refusal.reason, Reason::NotFound | Reason::LimitExceeded | Reason::Internal) => {
            Err(refusal)
        }
        Err(refusal) => Err(refusal.with_reason(Reason::CredentialRejected)),
    }
}

/// Returns the namespace of the directory that `url` is in.
pub(super) fn target(url: &str) -> Result<Target, Refusal> {
    let path =
        AcmePath::from_url(url).ok_or_else(|| ProblemType::Malformed.refusal("the URL is not an ACME resource"))?;
    Ok(Target::Namespace(path.namespace))
}

/// Returns the work that a request to `url` is charged for. A finalization verifies a CSR, and costs as much as
/// `CreateCertificate`.
pub(super) fn cost(url: &str) -> Cost {
    let is_finalization = AcmePath::from_url(url).is_some_and(|path| matches!(path.resource, Resource::Finalize(_)));
    Cost { rsa_operations: u64::from(is_finalization), ..Cost::default() }
}

/// Returns the account of an authenticated caller.
pub(super) fn account_of(caller: &Caller) -> Result<AcmeAccountId, Refusal> {
    match &caller.principal {
        Principal::AcmeAccount(_, id) => Ok(*id),
        _ => Err(Refusal::new(Reason::Internal, "the caller is not an ACME account")),
    }
}

/// Returns the serial number of a certificate that is in the namespace's inventory byte for byte.
pub(super) fn find_certificate(state: &State, namespace: &NamespaceName, der: &[u8]) -> Result<Serial, Refusal> {
    let serial =
        inspect(der)?.serial.filter(|serial| state.certificate(namespace, serial).is_some_and(|row| row.der == der));
    let detail = "the certificate is not in this namespace's inventory: an admin can revoke it with `chancery ca \
                  certificate revoke --file`";
    serial.ok_or_else(|| ProblemType::Unauthorized.refusal(detail))
}

/// Checks that a certificate of the inventory is not revoked yet.
pub(super) fn check_not_revoked(state: &State, namespace: &NamespaceName, serial: Serial) -> Result<(), Refusal> {
    if state.certificate(namespace, &serial).is_some_and(|row| row.revocation.is_some()) {
        return Err(ProblemType::AlreadyRevoked.refusal("the certificate is already revoked"));
    }
    Ok(())
}

impl AcmeRequest {
    /// Parses a request that was sent to `url`.
    pub(super) fn parse(url: &str, jws: &[u8]) -> Result<Self, Refusal> {
        let signed = SignedRequest::parse(jws)?;
        if signed.url != url {
            let detail = format!("the JWS's `url` is not `{url}`, to which the request was sent");
            return Err(ProblemType::Unauthorized.refusal(&detail));
        }
        Ok(Self { operation: signed.operation()?, signed })
    }

    pub(super) const fn namespace(&self) -> &NamespaceName {
        &self.signed.path.namespace
    }

    /// Returns the only mutation that accepts the request, or `None` for a read.
    pub(super) const fn mutation(&self) -> Option<Action> {
        Some(match &self.operation {
            Operation::Read | Operation::FindAccount => return None,
            Operation::NewAccount => Action::CreateAcmeAccount,
            Operation::SetContacts(_) | Operation::DeactivateAccount | Operation::ChangeKey { .. } => {
                Action::UpdateAcmeAccount
            }
            Operation::NewOrder(_) => Action::CreateAcmeOrder,
            Operation::Respond(..) | Operation::DeactivateAuthorization(..) => Action::UpdateAcmeAuthorization,
            Operation::Finalize(..) => Action::FinalizeAcmeOrder,
            Operation::Revoke(..) => Action::RevokeAcmeCertificate,
        })
    }

    /// Returns whether the request asks for a step that has already been taken, and that cannot be taken again.
    pub(super) fn is_repeat(&self, state: &State) -> bool {
        let AcmePath { namespace, profile, .. } = &self.signed.path;
        match (&self.operation, &self.signed.signer) {
            (Operation::NewAccount, Signer::Key(key)) => state.acme_account_with_key(namespace, profile, key).is_some(),
            (Operation::Respond(order, index, _), Signer::Account(account)) => state
                .acme_order(namespace, *account, *order)
                .and_then(|order| order.authorization(*index))
                .is_ok_and(|authorization| authorization.challenge.is_some()),
            (Operation::Finalize(order, _), Signer::Account(account)) => {
                state.acme_order(namespace, *account, *order).is_ok_and(|order| order.certificate.is_some())
            }
            _ => false,
        }
    }

    /// Verifies the signature, the nonce's age and, for a new account, the external account binding.
    pub(super) fn verify(&self, keyring: Option<&Keyring>, state: &State) -> Result<Sender, Refusal> {
        let sender = self.verify_sender(keyring, state)?;
        // Only an authenticated client may learn whether the directory exists (invariant 10).
        state.acme_profile(self.namespace(), &self.signed.path.profile)?;
        Ok(sender)
    }

    fn verify_sender(&self, keyring: Option<&Keyring>, state: &State) -> Result<Sender, Refusal> {
        let AcmePath { namespace, profile, .. } = &self.signed.path;
        let key = match &self.signed.signer {
            Signer::Account(id) => return self.verify_account(state, *id),
            Signer::Key(key) => key,
        };
        self.signed.verify(key, clock::now(state).wall)?;
        if let Operation::Revoke(der, _) = &self.operation {
            return self.verify_holder(state, key, der);
        }
        match (state.acme_account_with_key(namespace, profile, key), &self.operation, keyring) {
            (Some(id), ..) => {
                state.valid_acme_account(namespace, id)?;
                Ok(Sender {
                    principal: Principal::AcmeAccount(namespace.clone(), id),
                    key: key.clone(),
                    registration: None,
                })
            }
            (None, Operation::NewAccount, Some(keyring)) => self.verify_registration(keyring, state, key),
            (None, ..) => Err(ProblemType::AccountDoesNotExist.refusal("no account has this key")),
        }
    }

    fn verify_holder(&self, state: &State, key: &AccountKey, der: &[u8]) -> Result<Sender, Refusal> {
        // Check the key first. A certificate is public, but the namespace that has it is not.
        if !key.matches_spki(&inspect(der)?.spki) {
            return Err(ProblemType::Unauthorized.refusal("the JWK is not the certificate's key"));
        }
        let serial = find_certificate(state, self.namespace(), der)?;
        let principal = Principal::CertificateHolder(self.namespace().clone());
        // The key of a revoked certificate may be stolen, so it must not use up the namespace's limits and audit log.
        if !self.was_applied(state, &principal) {
            check_not_revoked(state, self.namespace(), serial)?;
        }
        Ok(Sender { principal, key: key.clone(), registration: None })
    }

    fn verify_account(&self, state: &State, id: AcmeAccountId) -> Result<Sender, Refusal> {
        let AcmePath { namespace, profile, .. } = &self.signed.path;
        let account = state.acme_account(namespace, id).filter(|account| account.profile == *profile);
        let account = account
            .ok_or_else(|| ProblemType::AccountDoesNotExist.refusal("the account does not exist: register again"))?;
        let principal = Principal::AcmeAccount(namespace.clone(), id);
        let key = match &self.operation {
            // A node retries a key change whose outcome it does not know. An error would make the client discard the
            // new key. The old key gets only the stored result, because `apply` accepts nothing that it has signed.
            Operation::ChangeKey { old, new } if *new == account.key && self.was_applied(state, &principal) => old,
            _ => &account.key,
        };
        self.signed.verify(key, clock::now(state).wall)?;
        state.valid_acme_account(namespace, id)?;
        Ok(Sender { principal, key: key.clone(), registration: None })
    }

    /// Makes all checks of `apply`, so that a refused registration causes no log entry. Each attempt is a new
    /// principal, and would get its own rate limits and its own share of the idempotency table.
    fn verify_registration(&self, keyring: &Keyring, state: &State, key: &AccountKey) -> Result<Sender, Refusal> {
        let AcmePath { namespace, profile, .. } = &self.signed.path;
        let (binding, contacts) = self.signed.new_account(key)?;
        if !binding.is_signed_with(key_secret(keyring, state, namespace, binding.key)?.expose()) {
            return Err(Binding::rejected());
        }
        state.usable_acme_key(namespace, profile, binding.key, clock::now(state))?;
        state.check_can_add_acme_account(namespace)?;
        let request_id =
            self.signed.request_id().ok_or_else(|| ProblemType::BadNonce.refusal("the nonce is invalid"))?;
        let id = AcmeAccountId(derive_id(&key.thumbprint().to_string(), request_id));
        let principal = Principal::AcmeAccount(namespace.clone(), id);
        Ok(Sender { principal, key: key.clone(), registration: Some((binding.key, contacts)) })
    }

    fn was_applied(&self, state: &State, principal: &Principal) -> bool {
        self.signed.request_id().is_some_and(|request| state.idempotency_record(principal, request).is_some())
    }
}

fn inspect(der: &[u8]) -> Result<CertificateInfo, Refusal> {
    ca::pki::inspect(der).map_err(|refusal| ProblemType::Malformed.refusal(&refusal.message))
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use policy::roles::ACME_ACCOUNT;
    use serde_json::json;
    use types::{Cause, FrontEnd};

    use super::*;

    /// Returns the RPCs that get as far as looking for the account, which the empty state does not have.
    fn accepting(sent_to: &str, signed_for: &str, payload: &str) -> Vec<Action> {
        let url = |rest: &str| format!("https://node/acme/shop/web/{}", rest.replace("ID", &"ab".repeat(16)));
        let header = json!({"alg": "ES256", "url": url(signed_for), "kid": url("account/ID")}).to_string();
        let protected = URL_SAFE_NO_PAD.encode(header);
        let payload = URL_SAFE_NO_PAD.encode(payload);
        let jws = json!({"protected": protected, "payload": payload, "signature": ""}).to_string();
        let url = url(sent_to);
        let state = State::new();
        let credentials = Credentials::anonymous(FrontEnd::Grpc);
        let is_accepted = |action: &Action| {
            let result = authenticate(*action, &url, jws.as_bytes(), None, &state, &credentials);
            result.is_err_and(|refusal| refusal.cause() == Some(Cause::Acme(ProblemType::AccountDoesNotExist)))
        };
        ACME_ACCOUNT.iter().copied().filter(is_accepted).collect()
    }

    #[test]
    fn signed_request_is_accepted_by_one_rpc_at_one_url() {
        let deactivate = r#"{"status":"deactivated"}"#;
        for (path, payload, action) in [
            ("account/ID", "", Action::ReadAcmeResource),
            ("account/ID", deactivate, Action::UpdateAcmeAccount),
            ("authz/ID/0", deactivate, Action::UpdateAcmeAuthorization),
            ("challenge/ID/0/dns-01", "{}", Action::UpdateAcmeAuthorization),
            ("new-order", r#"{"identifiers":[{"type":"dns","value":"a.example"}]}"#, Action::CreateAcmeOrder),
            ("order/ID/finalize", r#"{"csr":""}"#, Action::FinalizeAcmeOrder),
            ("revoke-cert", r#"{"certificate":""}"#, Action::RevokeAcmeCertificate),
        ] {
            assert_eq!(accepting(path, path, payload), [action], "{path} {payload}");
        }
        assert!(accepting("account/ID", "authz/ID/0", deactivate).is_empty());
    }
}
