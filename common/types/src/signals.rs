//! What identity providers and admins have reported about a principal: risk, device compliance, revoked sessions and
//! deactivation.
//!
//! A provider refers to a user by name, `sub`, email address or session, and the cluster learns which of these belong
//! together only from a credential. Signals are therefore stored under the identifier that the provider used, and
//! [`Signals::lookup`] combines those that match a credential.

use std::borrow::Borrow;

use serde::{Deserialize, Serialize};

use crate::{
    Authentication, CredentialKind, IdentityProviderName, Moment, Principal, Revision, RiskLevel, Time, UserId,
};

/// The signals stored under one identifier, or the combined signals of a credential.
///
/// The row of a [`Principal::IdentityProvider`] holds only `sessions_revoked_at` and, while a restore has quarantined
/// the identity provider, `is_deactivated`. Both apply to all of the provider's users.
///
/// The cluster stores each time as a [`Moment`], so that one from a wrong clock does not stay in the future.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Signals<T = Time> {
    /// The risk level.
    pub risk: RiskLevel,
    /// Whether the user's device is compliant, if the identity provider has reported it.
    pub device_compliant: Option<bool>,
    /// Credentials from an authentication before this time are rejected.
    pub sessions_revoked_at: Option<T>,
    /// Whether the identity provider has deactivated, deleted or renamed the user through SCIM.
    pub is_deactivated: bool,
    /// The entry that last set `risk`.
    pub risk_revision: Revision,
    /// The entry in which an admin last set `risk`. Earlier levels under the user's other identifiers no longer count.
    pub risk_override: Revision,
    /// The principal that raised `risk` with `SetRisk`, until the level is low again or an event replaces it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raised_by: Option<Principal>,
    /// When `risk` last changed. Older events are ignored.
    pub risk_changed_at: T,
    /// When `device_compliant` last changed. Older events are ignored.
    pub device_changed_at: T,
    /// Hashes of the IDs of the latest events, which detect a replay that its timestamp does not.
    pub recent_events: Vec<u64>,
    /// When the row was last written.
    pub updated: T,
}

impl Signals<Moment> {
    /// Returns the row with its times as they appear at `now`.
    #[must_use]
    pub fn at(&self, now: Moment) -> Signals {
        Signals {
            risk: self.risk,
            device_compliant: self.device_compliant,
            sessions_revoked_at: self.sessions_revoked_at.map(|revoked| revoked.time(now)),
            is_deactivated: self.is_deactivated,
            risk_revision: self.risk_revision,
            risk_override: self.risk_override,
            raised_by: self.raised_by.clone(),
            risk_changed_at: self.risk_changed_at.time(now),
            device_changed_at: self.device_changed_at.time(now),
            recent_events: self.recent_events.clone(),
            updated: self.updated.time(now),
        }
    }
}

impl Signals {
    /// Returns the worst of the signals that apply to a credential. `get` returns the row stored under a key. Only the
    /// first four fields of the result are set.
    #[must_use]
    pub fn lookup<R: Borrow<Self>>(
        principal: &Principal,
        authentication: &Authentication,
        get: impl Fn(&Principal) -> Option<R>,
    ) -> Self {
        let Principal::User(user) = principal else {
            return Self { risk: get(principal).map_or(RiskLevel::Low, |row| row.borrow().risk), ..Self::default() };
        };
        let own = Self::key(user.provider(), user.name()).and_then(|key| get(&key));
        let risk_override = own.map_or(Revision::NONE, |row| row.borrow().risk_override);
        let provider = get(&Principal::IdentityProvider(user.provider().clone()));
        let provider: Option<&Self> = provider.as_ref().map(R::borrow);
        let mut worst = Self {
            sessions_revoked_at: provider.and_then(|row| row.sessions_revoked_at),
            is_deactivated: provider.is_some_and(|row| row.is_deactivated),
            ..Self::default()
        };
        // Anyone can claim an unverified address, so it does not give the user its owner's compliant device.
        let unverified =
            authentication.unverified_email.as_ref().filter(|email| !email.eq_ignore_ascii_case(user.name()));
        let unverified = unverified.and_then(|email| Self::key(user.provider(), email));
        for key in Self::keys(user, authentication).iter().chain([principal]) {
            let Some(row) = get(key) else { continue };
            let row: &Self = row.borrow();
            let is_compliant =
                row.device_compliant.filter(|is_compliant| !is_compliant || unverified.as_ref() != Some(key));
            if row.risk_revision >= risk_override {
                worst.risk = worst.risk.max(row.risk);
            }
            worst.device_compliant = worst.device_compliant.into_iter().chain(is_compliant).min();
            worst.sessions_revoked_at = worst.sessions_revoked_at.max(row.sessions_revoked_at);
            worst.is_deactivated |= row.is_deactivated;
        }
        worst
    }

    /// Returns why a credential with these signals is rejected: `deactivated` or `session_revoked`.
    ///
    /// Identity providers report times in seconds, so an authentication in the second of a revocation may be before or
    /// after it. Such a JWT is rejected. Such a login is accepted, because the revocation deleted the logins that
    /// existed then.
    #[must_use]
    pub fn rejects(&self, authentication: &Authentication) -> Option<&'static str> {
        if self.is_deactivated {
            return Some("deactivated");
        }
        let revoked = self.sessions_revoked_at?.as_unix_seconds();
        let is_later = authentication.authenticated_at.map(Time::as_unix_seconds).is_some_and(|authenticated| {
            authenticated > revoked || (authenticated == revoked && authentication.kind == CredentialKind::Login)
        });
        (!is_later).then_some("session_revoked")
    }

    /// Returns the key for a user's name, `sub` or email address, which ignores ASCII case. Returns `None` if the
    /// identifier is empty, too long or has control characters.
    #[must_use]
    pub fn key(provider: &IdentityProviderName, identifier: &str) -> Option<Principal> {
        UserId::new(provider.clone(), &identifier.to_ascii_lowercase()).map(Principal::User)
    }

    /// Returns the key for one session at the identity provider.
    #[must_use]
    pub fn session_key(provider: &IdentityProviderName, session_id: &str) -> Option<Principal> {
        Self::key(provider, &format!("session:{session_id}"))
    }

    /// Returns the key for a user's credentials that name no session. Any of them may belong to a revoked session.
    #[must_use]
    pub fn unknown_session_key(provider: &IdentityProviderName, identifier: &str) -> Option<Principal> {
        Self::key(provider, &format!("session-of:{identifier}"))
    }

    /// Returns the keys whose signals apply to a user's credential.
    #[must_use]
    pub fn keys(user: &UserId, authentication: &Authentication) -> Vec<Principal> {
        let provider = user.provider();
        let claimed = || authentication.subject_ids.iter().chain(&authentication.unverified_email);
        let identifiers = || claimed().map(String::as_str).chain([user.name()]);
        let mut keys: Vec<_> = identifiers().filter_map(|identifier| Self::key(provider, identifier)).collect();
        match &authentication.session_id {
            Some(session_id) => keys.extend(Self::session_key(provider, session_id)),
            None => keys.extend(identifiers().filter_map(|identifier| Self::unknown_session_key(provider, identifier))),
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn principal(text: &str) -> Principal {
        Principal::parse(text).expect("valid principal")
    }

    #[test]
    fn lookup_returns_the_worst_signals_of_one_provider() {
        let none = Signals::default;
        let rows = BTreeMap::from([
            (
                principal("users/corp/alice"),
                Signals { risk: RiskLevel::Medium, device_compliant: Some(true), ..none() },
            ),
            (principal("users/corp/a@corp.example"), Signals { device_compliant: Some(false), ..none() }),
            (principal("users/other/alice"), Signals { is_deactivated: true, ..none() }),
            (principal("identityProviders/corp"), Signals { sessions_revoked_at: Some(Time(5)), ..none() }),
        ]);
        let authentication = Authentication { subject_ids: vec!["A@corp.example".into()], ..Authentication::default() };
        let lookup = |text: &str| Signals::lookup(&principal(text), &authentication, |key| rows.get(key));
        let risk = RiskLevel::Medium;
        let sessions_revoked_at = Some(Time(5));
        let expected = Signals { risk, device_compliant: Some(false), sessions_revoked_at, ..none() };
        assert_eq!(lookup("users/corp/Alice"), expected);
        assert_eq!(lookup("identityProviders/corp"), none(), "the identity provider's own SCIM token is not revoked");
    }

    #[test]
    fn an_unverified_address_only_restricts() {
        let unverified_email = Some("ceo@corp.example".to_owned());
        let authentication = Authentication { unverified_email, ..Authentication::default() };
        for (reported, expected) in [(true, None), (false, Some(false))] {
            let row = Signals { risk: RiskLevel::High, device_compliant: Some(reported), ..Signals::default() };
            let get = |key: &Principal| (*key == principal("users/corp/ceo@corp.example")).then_some(&row);
            let signals = Signals::lookup(&principal("users/corp/eve"), &authentication, get);
            assert_eq!((signals.risk, signals.device_compliant), (RiskLevel::High, expected));
        }
    }

    #[test]
    fn only_a_login_is_accepted_in_the_second_of_a_revocation() {
        let signals = Signals { sessions_revoked_at: Some(Time(10_400)), ..Signals::default() };
        for (kind, authenticated_at, is_rejected) in [
            (CredentialKind::Login, Some(Time(9_000)), true),
            (CredentialKind::Login, Some(Time(10_000)), false),
            (CredentialKind::Login, None, true),
            (CredentialKind::Jwt, Some(Time(10_000)), true),
            (CredentialKind::Jwt, Some(Time(11_000)), false),
        ] {
            let authentication = Authentication { kind, authenticated_at, ..Authentication::default() };
            assert_eq!(signals.rejects(&authentication).is_some(), is_rejected, "{authentication:?}");
        }
    }
}
