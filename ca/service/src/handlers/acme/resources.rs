//! Converts ACME accounts, orders, authorizations and certificates to their wire form.

use ca::Serial;
use ca::acme::{AcmePath, ChallengeKind, ProblemType, Resource, SignedRequest, Signer, challenge_token};
use ca::pki::CertificateName;
use kernel::common::clock;
use kernel::wire::time::timestamp;
use proto::ca::v1 as wire;
use state::State;
use state::rows::{AcmeAccount, AcmeAuthorization, AcmeChallengeState, AcmeOrder, AcmeStatus};
use types::{AcmeAccountId, AcmeOrderId, Moment, NamespaceName, Principal, Refusal, ResourceKind};

/// Returns the resource that a verified request's URL names, if it belongs to the request's account.
pub(super) fn read(state: &State, request: &SignedRequest) -> Result<wire::AcmeResponse, Refusal> {
    let AcmePath { namespace, profile, resource } = &request.path;
    let now = clock::now(state);
    let no_account = || ProblemType::AccountDoesNotExist.refusal("the account no longer exists");
    let owner = match &request.signer {
        Signer::Account(id) => *id,
        Signer::Key(key) => state.acme_account_with_key(namespace, profile, key).ok_or_else(no_account)?,
    };
    let mut response = wire::AcmeResponse::default();
    match *resource {
        Resource::NewAccount | Resource::KeyChange | Resource::Account(_) => {
            let row = state.acme_account(namespace, owner).ok_or_else(no_account)?;
            response.account = Some(account(namespace, owner, row));
        }
        Resource::Orders(_) => {
            let orders =
                state.acme_orders_of(namespace, owner).filter(|(_, row)| row.status(now) != AcmeStatus::Invalid);
            response.order_ids = orders.map(|(id, _)| id.to_hex()).collect();
        }
        Resource::Order(id) | Resource::Finalize(id) => {
            response.order = Some(order(id, state.acme_order(namespace, owner, id)?, now));
        }
        Resource::Authorization(id, index) => {
            response.authorization = Some(authorization(state.acme_order(namespace, owner, id)?, index, now)?);
        }
        Resource::Challenge(id, index, kind) => {
            let row = state.acme_order(namespace, owner, id)?;
            let found = row.authorization(index)?;
            if !found.offered().contains(&kind) {
                return Err(Refusal::not_found(ResourceKind::Challenge, &kind.as_str()));
            }
            response.challenge = Some(challenge(found, kind, challenge_token(&row.seed, index)));
        }
        Resource::Certificate(serial) => {
            response.certificate_chain = certificate_chain(state, namespace, owner, serial)?
        }
        Resource::Directory | Resource::NewNonce | Resource::NewOrder | Resource::RevokeCertificate => {
            return Err(ProblemType::Malformed.refusal("this resource cannot be read"));
        }
    }
    Ok(response)
}

pub(super) fn account(namespace: &NamespaceName, id: AcmeAccountId, row: &AcmeAccount) -> wire::AcmeAccount {
    wire::AcmeAccount {
        name: Principal::AcmeAccount(namespace.clone(), id).to_string(),
        profile: format!("namespaces/{namespace}/certificateProfiles/{}", row.profile),
        status: row.status.as_str().to_owned(),
        contacts: row.contacts.clone(),
        acme_key: format!("namespaces/{namespace}/acmeKeys/{}", row.binding),
        dns_suffixes: row.dns_suffixes.iter().map(ToString::to_string).collect(),
        thumbprint: row.key.thumbprint().to_string(),
        create_time: timestamp(row.created),
        last_use_time: timestamp(row.last_used.wall),
        id: id.to_hex(),
    }
}

pub(super) fn order(id: AcmeOrderId, row: &AcmeOrder, now: Moment) -> wire::AcmeOrder {
    let mut challenges = row.authorizations.iter().filter_map(|authorization| authorization.challenge.as_ref());
    wire::AcmeOrder {
        id: id.to_hex(),
        status: row.status(now).as_str().to_owned(),
        expire_time: timestamp(row.expires.time(now)),
        identifiers: row.authorizations.iter().map(|authorization| authorization.name.to_string()).collect(),
        certificate_serial: row.certificate.map(|serial| serial.to_hex()).unwrap_or_default(),
        error: challenges.find_map(|challenge| problem(&challenge.state)),
    }
}

fn authorization(order: &AcmeOrder, index: usize, now: Moment) -> Result<wire::AcmeAuthorization, Refusal> {
    let row = order.authorization(index)?;
    let kinds = row.challenge.as_ref().map_or(row.offered(), |chosen| std::slice::from_ref(&chosen.kind));
    Ok(wire::AcmeAuthorization {
        identifier: row.name.dns_name().map_or_else(|| row.name.to_string(), ToString::to_string),
        wildcard: matches!(row.name, CertificateName::Wildcard(_)),
        status: order.status_of(row, now).as_str().to_owned(),
        expire_time: timestamp(order.expires.time(now)),
        challenges: kinds.iter().map(|kind| challenge(row, *kind, challenge_token(&order.seed, index))).collect(),
    })
}

/// A challenge that the client did not choose stays pending.
fn challenge(authorization: &AcmeAuthorization, kind: ChallengeKind, token: String) -> wire::AcmeChallenge {
    let chosen = authorization.challenge.as_ref().filter(|chosen| chosen.kind == kind);
    let status = match chosen.map(|chosen| &chosen.state) {
        None => AcmeStatus::Pending,
        Some(AcmeChallengeState::Processing) => AcmeStatus::Processing,
        Some(AcmeChallengeState::Valid) => AcmeStatus::Valid,
        Some(AcmeChallengeState::Invalid(_)) => AcmeStatus::Invalid,
    };
    wire::AcmeChallenge {
        kind: kind.as_str().to_owned(),
        status: status.as_str().to_owned(),
        token,
        validate_time: chosen.filter(|_| status == AcmeStatus::Valid).and_then(|chosen| timestamp(chosen.since.wall)),
        error: chosen.and_then(|chosen| problem(&chosen.state)),
    }
}

fn problem(state: &AcmeChallengeState) -> Option<wire::AcmeProblem> {
    let AcmeChallengeState::Invalid(failure) = state else { return None };
    Some(wire::AcmeProblem { kind: failure.kind.as_str().to_owned(), detail: failure.detail.clone() })
}

fn certificate_chain(
    state: &State,
    namespace: &NamespaceName,
    owner: AcmeAccountId,
    serial: Serial,
) -> Result<String, Refusal> {
    let not_found = || Refusal::not_found(ResourceKind::Certificate, &serial.to_hex());
    let requester = Some(Principal::AcmeAccount(namespace.clone(), owner));
    let row = state.certificate(namespace, &serial).filter(|row| row.requester == requester).ok_or_else(not_found)?;
    let chain = state.certificate_chain(row).ok_or_else(not_found)?;
    Ok(std::iter::once(&row.der).chain(chain.intermediates()).map(|der| ca::certificate_pem(der)).collect())
}
