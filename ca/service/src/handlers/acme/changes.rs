//! The ACME requests that change the state. All six RPCs share one implementation, which follows the signed operation.

use std::collections::BTreeSet;
use std::sync::Arc;

use ca::acme::{AccountKey, AcmePath, Operation, ProblemType, SignedRequest};
use ca::pki::{CertificateName, CertificateRequest};
use kernel::common::clock;
use kernel::common::errors::internal;
use kernel::keystore::certificate_issuers::{SigningRequest, sign_certificate};
use kernel::keystore::keyring::Keyring;
use kernel::node::Node;
use kernel::node::rate_limits::Cost;
use kernel::node::unsealed::{ProposalError, StateView, UnsealedNode};
use kernel::pipeline::access::Access;
use kernel::pipeline::authn::{Caller, Credentials};
use kernel::pipeline::mutation::{Mutation, MutationContext, Prepared};
use kernel::pipeline::target::Target;
use proto::ca::v1 as wire;
use state::rows::AcmeOrder;
use state::{AcmeChange, AcmeCommand, Command, Reply, SignedCertificate, State};
use types::{AcmeOrderId, Action, Principal, Reason, Refusal, Time};

use super::request::{AcmeRequest, account_of, authenticate, check_not_revoked, cost, find_certificate, target};
use super::{certificate_settings, derive_id, resources};
use crate::CaFeature;
use crate::handlers::pki::prepared_command;

macro_rules! signed_mutations {
    ($($request:ident => $action:ident,)*) => {$(
        impl Mutation<CaFeature> for wire::$request {
            const HAS_OWN_CREDENTIAL: bool = true;

            fn caller_with_keyring(
                &self,
                keyring: &Keyring,
                state: &StateView,
                credentials: &Credentials,
            ) -> Result<Caller, Refusal> {
                authenticate(Action::$action, &self.url, &self.jws, Some(keyring), state, credentials)
            }

            fn request_id(&mut self) -> &mut String {
                self.request_id = nonce_id(&self.jws);
                &mut self.request_id
            }

            fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
                target(&self.url)
            }

            fn accesses(&self, state: &State, caller: &Caller, target: &Target) -> Vec<Access> {
                let certificate = certificate_access(state, caller, target, &self.url, &self.jws);
                [Access::new(Action::$action, target)].into_iter().chain(certificate).collect()
            }

            fn cost(&self, _state: &State) -> Cost {
                cost(&self.url)
            }

            async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
                Box::pin(prepare_finalization(unsealed, &self.url, &self.jws)).await
            }

            fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
                build_command(&AcmeRequest::parse(&self.url, &self.jws)?, context)
            }

            fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<wire::AcmeResponse, Refusal> {
                build_response(&AcmeRequest::parse(&self.url, &self.jws)?, context, reply)
            }
        }
    )*};
}

signed_mutations! {
    CreateAcmeAccountRequest => CreateAcmeAccount,
    UpdateAcmeAccountRequest => UpdateAcmeAccount,
    CreateAcmeOrderRequest => CreateAcmeOrder,
    UpdateAcmeAuthorizationRequest => UpdateAcmeAuthorization,
    FinalizeAcmeOrderRequest => FinalizeAcmeOrder,
    RevokeAcmeCertificateRequest => RevokeAcmeCertificate,
}

/// Checks that a finalized order's certificate has the key of `csr`, so that the request repeats the finalization.
pub(super) fn check_repeats_finalization(
    state: &State,
    path: &AcmePath,
    order: &AcmeOrder,
    csr: &[u8],
) -> Result<(), Refusal> {
    let request = parse_csr(csr, &order.names())?;
    let certificate = order.certificate.and_then(|serial| state.certificate(&path.namespace, &serial));
    if certificate
        .and_then(|row| ca::pki::inspect(&row.der).ok())
        .is_some_and(|info| info.spki == request.key.spki_der())
    {
        return Ok(());
    }
    Err(ProblemType::OrderNotReady.refusal("the order was already finalized with another key: create a new order"))
}

/// Returns the permission that an order or its finalization needs for the certificate. The handler rejects a request
/// that does not parse, or whose order does not exist.
fn certificate_access(state: &State, caller: &Caller, target: &Target, url: &str, jws: &[u8]) -> Option<Access> {
    let request = AcmeRequest::parse(url, jws).ok()?;
    let AcmePath { namespace, profile, .. } = &request.signed.path;
    let names = match &request.operation {
        Operation::NewOrder(names) => names.clone(),
        Operation::Finalize(order, _) => state.acme_order(namespace, account_of(caller).ok()?, *order).ok()?.names(),
        _ => return None,
    };
    let settings = certificate_settings(state, namespace, profile, names.iter().map(ToString::to_string).collect());
    Some(Access::new(Action::CreateCertificate, target).with_settings(settings))
}

/// Returns the request ID in the nonce. Without one, the request fails authentication.
fn nonce_id(jws: &[u8]) -> String {
    SignedRequest::parse(jws).ok().and_then(|request| request.request_id()).map(|id| id.to_string()).unwrap_or_default()
}

/// Builds the command of a finalization on a blocking thread. Other requests need no preparation.
async fn prepare_finalization(unsealed: &UnsealedNode, url: &str, jws: &[u8]) -> Result<Prepared, ProposalError> {
    let request = AcmeRequest::parse(url, jws)?;
    if request.mutation() != Some(Action::FinalizeAcmeOrder) {
        return Ok(Prepared::default());
    }
    // A refusal from here is final, so a new leader must not base it on a stale state.
    let state = unsealed.fresh_state().await?;
    let now = unsealed.checked_time()?;
    let keyring = Arc::clone(&unsealed.keyring);
    let namespace = request.namespace().clone();
    let uses_hsm = state.profile_uses_hsm(&namespace, &request.signed.path.profile);
    let build = move || finalize(&keyring, &state, &request, now);
    Ok(Prepared::new(unsealed.keyring.run_signing(uses_hsm, Some(&namespace), build).await?))
}

fn build_command(request: &AcmeRequest, context: &MutationContext<'_>) -> Result<Command, Refusal> {
    let state = context.state;
    let path = &request.signed.path;
    // Verify again, because the account or the ACME key may have changed since authentication.
    let sender = request.verify(Some(context.keyring), state)?;
    let namespace = path.namespace.clone();
    let change = match &request.operation {
        Operation::Read | Operation::FindAccount => {
            return Err(Refusal::new(Reason::Internal, "the request changes nothing"));
        }
        Operation::NewAccount => {
            let (binding, contacts) = sender.registration.unzip();
            let profile = path.profile.clone();
            let id = account_of(context.caller)?;
            let contacts = contacts.unwrap_or_default();
            return Ok(Command::Acme(AcmeCommand::CreateAccount {
                namespace,
                profile,
                id,
                key: sender.key,
                binding,
                contacts,
            }));
        }
        Operation::SetContacts(contacts) => AcmeChange::SetContacts(contacts.clone()),
        Operation::DeactivateAccount => AcmeChange::Deactivate,
        Operation::ChangeKey { old, .. } if *old != sender.key => {
            return Err(ProblemType::Malformed.refusal("`oldKey` is not the account's key"));
        }
        Operation::ChangeKey { new, .. } => AcmeChange::ChangeKey(new.clone()),
        Operation::NewOrder(names) => {
            check_name_constraints(state, path, names)?;
            AcmeChange::CreateOrder {
                order: new_order_id(context),
                names: names.clone(),
                seed: crypto::entropy::array(),
            }
        }
        Operation::Respond(order, index, kind) => AcmeChange::Respond { order: *order, index: *index, kind: *kind },
        Operation::DeactivateAuthorization(order, index) => {
            AcmeChange::DeactivateAuthorization { order: *order, index: *index }
        }
        Operation::Finalize(order, csr) => {
            // Another attempt may have finalized the order since this one signed.
            let row = state.acme_order(&namespace, account_of(context.caller)?, *order)?;
            if row.certificate.is_none() {
                return prepared_command(context);
            }
            check_repeats_finalization(state, path, row, csr)?;
            AcmeChange::Finalize { order: *order, certificate: None }
        }
        Operation::Revoke(der, reason) => {
            let serial = find_certificate(state, &namespace, der)?;
            let reason = *reason;
            // `apply` checks this too, but a leaked certificate key must not cause more than one log entry.
            check_not_revoked(state, &namespace, serial)?;
            if matches!(sender.principal, Principal::CertificateHolder(_)) {
                return Ok(Command::Acme(AcmeCommand::RevokeByKey { namespace, serial, reason }));
            }
            AcmeChange::Revoke { serial, reason }
        }
    };
    let account = account_of(context.caller)?;
    let signer = sender.key.thumbprint();
    Ok(Command::Acme(AcmeCommand::Signed { namespace, account, signer, change }))
}

fn build_response(
    request: &AcmeRequest,
    context: &MutationContext<'_>,
    reply: &Reply,
) -> Result<wire::AcmeResponse, Refusal> {
    let state = context.state;
    match &request.operation {
        Operation::Revoke(..) => Ok(wire::AcmeResponse::default()),
        Operation::NewOrder(_) => {
            let id = new_order_id(context);
            let order = state.acme_order(request.namespace(), account_of(context.caller)?, id)?;
            let order = Some(resources::order(id, order, clock::now(state)));
            Ok(wire::AcmeResponse { created: true, order, ..Default::default() })
        }
        _ => {
            let created = *reply == Reply::Count(1);
            Ok(wire::AcmeResponse { created, ..resources::read(state, &request.signed)? })
        }
    }
}

fn new_order_id(context: &MutationContext<'_>) -> AcmeOrderId {
    AcmeOrderId(derive_id(&context.caller.principal.to_string(), context.request_id))
}

/// Refuses names that the issuer's chain forbids now, so that the client does not complete challenges in vain.
fn check_name_constraints(state: &State, path: &AcmePath, names: &[CertificateName]) -> Result<(), Refusal> {
    let issuer = state.certificate_issuer(&state.acme_profile(&path.namespace, &path.profile)?.issuer);
    let Some(chain) = issuer.and_then(|issuer| issuer.active_chain()) else { return Ok(()) };
    chain.check_names(names).map_err(|refusal| ProblemType::RejectedIdentifier.refusal(&refusal.message))
}

/// Builds the command that finalizes an order. It has no certificate if the request repeats the finalization.
fn finalize(keyring: &Keyring, state: &State, request: &AcmeRequest, now: Time) -> Result<Command, Refusal> {
    let path = &request.signed.path;
    let sender = request.verify(None, state)?;
    let (Operation::Finalize(id, csr), Principal::AcmeAccount(namespace, account)) =
        (&request.operation, &sender.principal)
    else {
        return Err(internal("the request is not a finalization"));
    };
    let order = state.acme_order(namespace, *account, *id)?;
    let certificate = if order.certificate.is_some() {
        check_repeats_finalization(state, path, order, csr)?;
        None
    } else {
        Some(Box::new(sign(keyring, state, path, order, csr, &sender.key, now)?))
    };
    let signer = sender.key.thumbprint();
    let change = AcmeChange::Finalize { order: *id, certificate };
    Ok(Command::Acme(AcmeCommand::Signed { namespace: namespace.clone(), account: *account, signer, change }))
}

/// Signs the certificate of a ready order.
fn sign(
    keyring: &Keyring,
    state: &State,
    path: &AcmePath,
    order: &AcmeOrder,
    csr: &[u8],
    account_key: &AccountKey,
    now: Time,
) -> Result<SignedCertificate, Refusal> {
    let AcmePath { namespace, profile, .. } = path;
    order.check_ready(state.now())?;
    let caller = &Principal::AcmeAccount(namespace.clone(), order.account);
    state.check_requester_share(namespace, caller, 0)?;
    let names = order.names();
    let key = parse_csr(csr, &names)?.key;
    if account_key.matches_spki(key.spki_der()) {
        return Err(ProblemType::BadCsr.refusal("the CSR has the account's key: generate another one"));
    }
    state.acme_profile(namespace, profile)?.spec.check_key(&key).map_err(|refusal| bad_csr(&refusal))?;
    let request =
        SigningRequest { namespace, profile, caller, key: &key, names: &names, ttl: None, now, is_stored: true };
    sign_certificate(keyring, state, &request)
}

/// Parses a CSR, whose common name and alternative names together must be exactly `names` (RFC 8555 §7.4).
fn parse_csr(der: &[u8], names: &[CertificateName]) -> Result<CertificateRequest, Refusal> {
    let request = CertificateRequest::from_csr(der).map_err(|refusal| bad_csr(&refusal))?;
    let common_name = request.common_name.as_deref().and_then(|text| CertificateName::parse_host(text).ok());
    let requested: BTreeSet<&CertificateName> = request.names.iter().chain(&common_name).collect();
    if requested != names.iter().collect::<BTreeSet<_>>() {
        return Err(ProblemType::BadCsr.refusal("the CSR must have exactly the names of the order"));
    }
    Ok(request)
}

fn bad_csr(refusal: &Refusal) -> Refusal {
    ProblemType::BadCsr.refusal(&refusal.message)
}
