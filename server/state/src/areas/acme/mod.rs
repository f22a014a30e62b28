//! ACME keys, accounts and orders (`docs/spec/pki.md` §8).
//!
//! An account is not a principal with roles, so the handlers check its key, its status and its profile again.

pub(crate) mod accounts;
mod cleanup;
mod keys;
pub(crate) mod orders;

use ca::acme::{ProblemType, Thumbprint};
use types::{AcmeAccountId, Action, CertificateProfileName, NamespaceName, Principal, Refusal, ResourceKind};

use crate::areas::context::{ApplyContext, HandlerResult};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::model::{AcmeAccountStatus, AcmeChange, AcmeCommand, CertificateProfile, Reply};
use crate::store::State;

pub(crate) fn describe(command: &AcmeCommand) -> Description<'_> {
    let (action, target, actor, impact) = match command {
        AcmeCommand::CreateKey { namespace, id, .. } => {
            (Action::CreateAcmeKey, target(namespace, &format!("acmeKeys/{id}")), Actor::Caller, Impact::GROWS)
        }
        AcmeCommand::DeleteKey { namespace, id } => {
            (Action::DeleteAcmeKey, target(namespace, &format!("acmeKeys/{id}")), Actor::Caller, Impact::REVOKES)
        }
        AcmeCommand::CreateAccount { namespace, id, .. } => {
            let target = target(namespace, &format!("acmeAccounts/{id}"));
            (Action::CreateAcmeAccount, target, Actor::AcmeAccount(namespace, *id), Impact::GROWS)
        }
        AcmeCommand::RevokeAccount { namespace, id } => {
            let target = target(namespace, &format!("acmeAccounts/{id}"));
            (Action::DeactivateAcmeAccount, target, Actor::Caller, Impact::REVOKES)
        }
        AcmeCommand::Signed { namespace, account, change, .. } => {
            let (action, resource, impact) = describe_change(*account, change);
            (action, target(namespace, &resource), Actor::AcmeAccount(namespace, *account), impact)
        }
        AcmeCommand::RevokeByKey { namespace, serial, .. } => {
            let target = target(namespace, &format!("certificates/{}", serial.to_hex()));
            (Action::RevokeAcmeCertificate, target, Actor::CertificateHolder(namespace), Impact::REVOKES)
        }
        AcmeCommand::RecordValidation { namespace, order, .. } => {
            let target = target(namespace, &format!("acmeOrders/{order}"));
            (Action::RecordAcmeValidation, target, Actor::AnyNode, Impact::NONE)
        }
        AcmeCommand::Prune => (Action::PruneAcme, Target::cluster(), Actor::AnyNode, Impact::NONE),
    };
    Description::new(action, target, actor, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &AcmeCommand) -> HandlerResult {
    match command {
        AcmeCommand::CreateKey { namespace, id, settings } => keys::create(ctx, namespace, *id, settings),
        AcmeCommand::DeleteKey { namespace, id } => keys::delete(ctx, namespace, *id),
        AcmeCommand::CreateAccount { namespace, profile, id, key, binding, contacts } => {
            accounts::create(ctx, namespace, *id, profile, key, *binding, contacts)
        }
        AcmeCommand::RevokeAccount { namespace, id } => {
            accounts::deactivate(ctx, namespace, *id, AcmeAccountStatus::Revoked)
        }
        AcmeCommand::Signed { namespace, account, signer, change } => {
            apply_signed(ctx, namespace, *account, *signer, change)
        }
        AcmeCommand::RevokeByKey { namespace, serial, reason } => orders::revoke(ctx, namespace, *serial, *reason),
        AcmeCommand::RecordValidation { namespace, order, index, failure } => {
            orders::record_validation(ctx, namespace, *order, *index, failure.as_ref())
        }
        AcmeCommand::Prune => cleanup::prune(ctx),
    }
}

impl State {
    /// Returns a profile that has an ACME directory.
    ///
    /// # Errors
    /// Returns the same `NotFound` if the profile does not exist, does not allow ACME, or its namespace was destroyed.
    pub fn acme_profile(
        &self,
        namespace: &NamespaceName,
        profile: &CertificateProfileName,
    ) -> Result<&CertificateProfile, Refusal> {
        let row = self.certificate_profile(namespace, profile).filter(|row| row.spec.acme);
        row.filter(|_| !cleanup::is_destroyed(self, namespace))
            .ok_or_else(|| Refusal::not_found(ResourceKind::AcmeDirectory, &format_args!("{namespace}/{profile}")))
    }
}

/// Returns the action, the resource within the namespace, and the impact of an account's request.
fn describe_change(account: AcmeAccountId, change: &AcmeChange) -> (Action, String, Impact) {
    let own = format!("acmeAccounts/{account}");
    match change {
        AcmeChange::SetContacts(_) => (Action::UpdateAcmeAccount, own, Impact::GROWS),
        AcmeChange::ChangeKey(_) | AcmeChange::Deactivate => (Action::UpdateAcmeAccount, own, Impact::REVOKES),
        AcmeChange::CreateOrder { order, .. } => {
            (Action::CreateAcmeOrder, format!("acmeOrders/{order}"), Impact::GROWS)
        }
        // Only `apply` acts on an authorization, so deactivating one needs no fence.
        AcmeChange::Respond { order, .. } | AcmeChange::DeactivateAuthorization { order, .. } => {
            (Action::UpdateAcmeAuthorization, format!("acmeOrders/{order}"), Impact::NONE)
        }
        AcmeChange::Finalize { order, .. } => (Action::FinalizeAcmeOrder, format!("acmeOrders/{order}"), Impact::GROWS),
        AcmeChange::Revoke { serial, .. } => {
            (Action::RevokeAcmeCertificate, format!("certificates/{}", serial.to_hex()), Impact::REVOKES)
        }
    }
}

fn apply_signed(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    id: AcmeAccountId,
    signer: Thumbprint,
    change: &AcmeChange,
) -> HandlerResult {
    let account = ctx.state.valid_acme_account(namespace, id)?.clone();
    if account.key.thumbprint() != signer {
        return Err(ProblemType::Unauthorized.refusal("the account's key was replaced: sign with the new key"));
    }
    match change {
        AcmeChange::SetContacts(contacts) => {
            accounts::set_contacts(ctx, namespace, id, account, contacts);
            Ok(Reply::Done)
        }
        AcmeChange::ChangeKey(key) => accounts::change_key(ctx, namespace, id, account, key),
        AcmeChange::Deactivate => accounts::deactivate(ctx, namespace, id, AcmeAccountStatus::Deactivated),
        AcmeChange::CreateOrder { order, names, seed } => {
            orders::create(ctx, namespace, id, account, *order, names, *seed)
        }
        AcmeChange::Respond { order, index, kind } => orders::respond(ctx, namespace, id, *order, *index, *kind),
        AcmeChange::DeactivateAuthorization { order, index } => {
            orders::deactivate_authorization(ctx, namespace, id, *order, *index)
        }
        AcmeChange::Finalize { order, certificate } => {
            orders::finalize(ctx, namespace, id, &account.profile, *order, certificate.as_deref())
        }
        AcmeChange::Revoke { serial, reason } => {
            let requester = Principal::AcmeAccount(namespace.clone(), id);
            let is_entitled = ctx.state.certificate(namespace, serial).is_some_and(|row| {
                row.requester.as_ref() == Some(&requester)
                    || orders::is_authorized_for(ctx.state, namespace, id, &row.names, ctx.now)
            });
            if !is_entitled {
                return Err(ProblemType::Unauthorized.refusal(
                    "the account did not order the certificate, and has no valid authorizations for all its names: \
                     sign the request with the certificate's key",
                ));
            }
            orders::revoke(ctx, namespace, *serial, *reason)
        }
    }
}

fn target<'a>(namespace: &'a NamespaceName, resource: &str) -> Target<'a> {
    Target::named(format!("namespaces/{namespace}/{resource}")).in_namespace(namespace)
}
