//! ACME keys, accounts and orders (`docs/spec/pki.md` §8).
//!
//! The leader verifies signatures and parses CSRs before it proposes a command. `apply` only compares keys.

use ca::acme::{AccountKey, ChallengeKind, ProblemType, Thumbprint};
use ca::pki::{CertificateName, RevocationReason};
use ca::{DnsName, Serial};
use serde::{Deserialize, Serialize};
use types::{
    AcmeAccountId, AcmeKeyId, AcmeOrderId, CertificateProfileName, EarlierDeadline, Moment, NamespaceName, Principal,
    Time,
};

use super::SignedCertificate;

/// A change to ACME keys, accounts or orders.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AcmeCommand {
    /// Creates a key for external account binding.
    CreateKey {
        /// Namespace name.
        namespace: NamespaceName,
        /// Key ID.
        id: AcmeKeyId,
        /// What the key allows.
        settings: AcmeKeySettings,
    },
    /// Deletes a key. The accounts that it has bound are not affected.
    DeleteKey {
        /// Namespace name.
        namespace: NamespaceName,
        /// Key ID.
        id: AcmeKeyId,
    },
    /// Creates an account, unless its key already has one. Replies with the number of accounts created.
    CreateAccount {
        /// Namespace name.
        namespace: NamespaceName,
        /// The profile in whose directory the account is.
        profile: CertificateProfileName,
        /// Account ID.
        id: AcmeAccountId,
        /// The account's key, which signed the request.
        key: AccountKey,
        /// The ACME key whose MAC the leader has verified. `None` if the leader found an existing account.
        binding: Option<AcmeKeyId>,
        /// `mailto:` URLs.
        contacts: Vec<String>,
    },
    /// Deactivates an account at an admin's request. Its status becomes `revoked`.
    RevokeAccount {
        /// Namespace name.
        namespace: NamespaceName,
        /// Account ID.
        id: AcmeAccountId,
    },
    /// Executes a request that an account signed.
    Signed {
        /// Namespace name.
        namespace: NamespaceName,
        /// Account ID.
        account: AcmeAccountId,
        /// The key that signed the request. It must still be the account's.
        signer: Thumbprint,
        /// What the account asks for.
        change: AcmeChange,
    },
    /// Revokes a certificate whose own key signed the request.
    RevokeByKey {
        /// Namespace name.
        namespace: NamespaceName,
        /// Serial number.
        serial: Serial,
        /// The reason for the CRL.
        reason: RevocationReason,
    },
    /// Stores the result of a challenge's validation. Proposed by the leader.
    RecordValidation {
        /// Namespace name.
        namespace: NamespaceName,
        /// Order ID.
        order: AcmeOrderId,
        /// The position of the authorization in the order.
        index: usize,
        /// `None` if the challenge is valid.
        failure: Option<AcmeFailure>,
    },
    /// Removes one batch of expired orders and keys, and of deactivated and unused accounts. Proposed by the leader.
    Prune,
}

/// What an account asks for. An `index` is the position of an authorization in its order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AcmeChange {
    /// Replaces the account's contacts.
    SetContacts(Vec<String>),
    /// Replaces the account's key. The new key has signed the change too.
    ChangeKey(AccountKey),
    /// Deactivates the account.
    Deactivate,
    /// Creates an order with one authorization for each name.
    CreateOrder {
        /// Order ID.
        order: AcmeOrderId,
        /// DNS names, wildcards and IP addresses.
        names: Vec<CertificateName>,
        /// Random bytes from which the challenge tokens are derived.
        seed: [u8; 32],
    },
    /// Starts the validation of a challenge. Changes nothing unless the authorization is waiting for a response.
    Respond {
        /// Order ID.
        order: AcmeOrderId,
        /// The authorization.
        index: usize,
        /// The chosen challenge.
        kind: ChallengeKind,
    },
    /// Deactivates an authorization.
    DeactivateAuthorization {
        /// Order ID.
        order: AcmeOrderId,
        /// The authorization.
        index: usize,
    },
    /// Completes a ready order. The certificate must not leave the leader unless this change is accepted.
    Finalize {
        /// Order ID.
        order: AcmeOrderId,
        /// The certificate that the leader has signed. `None` if the leader found the order valid, with a certificate
        /// for the same CSR.
        certificate: Option<Box<SignedCertificate>>,
    },
    /// Revokes a certificate that the account ordered, or for all of whose names it has valid authorizations.
    Revoke {
        /// Serial number.
        serial: Serial,
        /// The reason for the CRL.
        reason: RevocationReason,
    },
}

/// A key for external account binding. Its HMAC secret is derived from the cluster key, and is not stored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AcmeKey {
    /// What it allows.
    pub settings: AcmeKeySettings,
    /// How many accounts it has bound, including those that no longer exist.
    pub account_count: u32,
    /// The principal that created it.
    pub actor: Principal,
    /// When it was created.
    pub created: Moment,
}

/// What an ACME key allows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AcmeKeySettings {
    /// The profile in whose directory it binds accounts.
    pub profile: CertificateProfileName,
    /// If not empty, its accounts may order only names under these suffixes.
    pub dns_suffixes: Vec<DnsName>,
    /// How many accounts it may bind.
    pub max_accounts: u32,
    /// The date on which it stops binding accounts. See [`AcmeKey::expires`].
    pub expires: Time,
}

/// An ACME account.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AcmeAccount {
    /// The profile in whose directory it is.
    pub profile: CertificateProfileName,
    /// The key that signs its requests. No other account of the profile has it.
    pub key: AccountKey,
    /// Whether it may send requests.
    pub status: AcmeAccountStatus,
    /// `mailto:` URLs.
    pub contacts: Vec<String>,
    /// The ACME key that bound it.
    pub binding: AcmeKeyId,
    /// That key's suffixes.
    pub dns_suffixes: Vec<DnsName>,
    /// When it was created.
    pub created: Time,
    /// When it last changed or created an order.
    pub last_used: Moment,
}

types::named_enum! {
    /// The status of an account (RFC 8555 §7.1.6). An account never becomes valid again.
    #[derive(Serialize, Deserialize)]
    pub enum AcmeAccountStatus {
        /// It may send requests.
        Valid = "valid",
        /// The client deactivated it.
        Deactivated = "deactivated",
        /// An admin deactivated it.
        Revoked = "revoked",
    }
}

/// An order with its authorizations, which no other order shares.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AcmeOrder {
    /// The account that created it. It exists and is valid, because deactivation removes its orders.
    pub account: AcmeAccountId,
    /// One authorization for each name.
    pub authorizations: Vec<AcmeAuthorization>,
    /// Random bytes from which the challenge tokens are derived. They prove nothing without the account's key.
    pub seed: [u8; 32],
    /// When the order and its authorizations expire.
    pub expires: EarlierDeadline,
    /// Set once the order is finalized.
    pub certificate: Option<Serial>,
}

/// An account's proof, or attempt to prove, that it controls a name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AcmeAuthorization {
    /// A DNS name, a wildcard or an IP address.
    pub name: CertificateName,
    /// The challenge to which the client has responded.
    pub challenge: Option<AcmeChallenge>,
    /// Whether the client has deactivated it.
    pub is_deactivated: bool,
}

/// A challenge to which the client has responded.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AcmeChallenge {
    /// The challenge type.
    pub kind: ChallengeKind,
    /// The progress of its validation.
    pub state: AcmeChallengeState,
    /// When it entered that state.
    pub since: Moment,
}

/// The progress of a challenge's validation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AcmeChallengeState {
    /// The leader has not finished validating it.
    Processing,
    /// The client controls the name.
    Valid,
    /// Validation failed.
    Invalid(AcmeFailure),
}

/// Why a challenge is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AcmeFailure {
    /// The problem type.
    pub kind: ProblemType,
    /// An explanation for the client.
    pub detail: String,
}

types::named_enum! {
    /// The status of an order, an authorization or a challenge (RFC 8555 §7.1.6). It is computed, never stored.
    pub enum AcmeStatus {
        /// It waits for the client or for a validation.
        Pending = "pending",
        /// The challenge is being validated.
        Processing = "processing",
        /// The order can be finalized.
        Ready = "ready",
        /// It has succeeded.
        Valid = "valid",
        /// It has failed.
        Invalid = "invalid",
        /// The client deactivated the authorization.
        Deactivated = "deactivated",
        /// The authorization has expired.
        Expired = "expired",
    }
}

impl AcmeKey {
    /// Returns when the key stops binding accounts.
    #[must_use]
    pub const fn expires(&self) -> EarlierDeadline {
        self.created.until(self.settings.expires)
    }
}

impl AcmeOrder {
    /// Returns the names that the order asks for.
    #[must_use]
    pub fn names(&self) -> Vec<CertificateName> {
        self.authorizations.iter().map(|authorization| authorization.name.clone()).collect()
    }

    /// Returns the order's status at `now`.
    #[must_use]
    pub fn status(&self, now: Moment) -> AcmeStatus {
        let mut statuses = self.authorizations.iter().map(|authorization| self.status_of(authorization, now));
        if self.certificate.is_some() {
            AcmeStatus::Valid
        } else if statuses.clone().all(|status| status == AcmeStatus::Valid) {
            AcmeStatus::Ready
        } else if statuses.all(|status| matches!(status, AcmeStatus::Pending | AcmeStatus::Valid)) {
            AcmeStatus::Pending
        } else {
            AcmeStatus::Invalid
        }
    }

    /// Returns the status of one of the order's authorizations at `now`.
    #[must_use]
    pub fn status_of(&self, authorization: &AcmeAuthorization, now: Moment) -> AcmeStatus {
        match authorization.challenge.as_ref().map(|challenge| &challenge.state) {
            Some(AcmeChallengeState::Invalid(_)) => AcmeStatus::Invalid,
            _ if authorization.is_deactivated => AcmeStatus::Deactivated,
            _ if self.expires.has_passed(now) => AcmeStatus::Expired,
            Some(AcmeChallengeState::Valid) => AcmeStatus::Valid,
            Some(AcmeChallengeState::Processing) | None => AcmeStatus::Pending,
        }
    }
}

impl AcmeAuthorization {
    /// Returns the challenge types that can prove control of the name.
    #[must_use]
    pub const fn offered(&self) -> &'static [ChallengeKind] {
        ChallengeKind::offered(&self.name)
    }

    /// Returns the challenge that the leader has to validate, if there is one.
    #[must_use]
    pub fn processing(&self) -> Option<&AcmeChallenge> {
        let challenge = self.challenge.as_ref().filter(|_| !self.is_deactivated);
        challenge.filter(|challenge| challenge.state == AcmeChallengeState::Processing)
    }
}
