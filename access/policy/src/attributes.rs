//! The attributes of Cedar's `context`, and the part of a request that each depends on.

use std::hash::{Hash, Hasher};

use types::{Action, Millis, Posture, Time};

use crate::limits::POSTURE_AGE_MAX;
use crate::request::Context;

/// An attribute of Cedar's `context`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Attribute {
    Now,
    SourceIp,
    Credential,
    IsToken,
    Mfa,
    LoginAge,
    Risk,
    DeviceCompliant,
    Posture,
    EncryptionContext,
    Recipient,
    Settings,
    Method,
    Path,
    Port,
    User,
    Vault,
}

/// The name of every attribute.
const NAMES: [(Attribute, &str); 17] = [
    (Attribute::Now, "now"),
    (Attribute::SourceIp, "source_ip"),
    (Attribute::Credential, "credential"),
    (Attribute::IsToken, "is_token"),
    (Attribute::Mfa, "mfa"),
    (Attribute::LoginAge, "login_age"),
    (Attribute::Risk, "risk"),
    (Attribute::DeviceCompliant, "device_compliant"),
    (Attribute::Posture, "posture"),
    (Attribute::EncryptionContext, "encryption_context"),
    (Attribute::Recipient, "recipient"),
    (Attribute::Settings, "settings"),
    (Attribute::Method, "method"),
    (Attribute::Path, "path"),
    (Attribute::Port, "port"),
    (Attribute::User, "user"),
    (Attribute::Vault, "vault"),
];

/// A set of attributes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Attributes(u32);

impl Attributes {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const ALL: Self = Self((1 << NAMES.len()) - 1);

    pub(crate) fn of(attributes: &[Attribute]) -> Self {
        Self(attributes.iter().fold(0, |bits, attribute| bits | (1 << (*attribute as u32))))
    }

    /// Returns a set that contains only the attribute with this name.
    pub(crate) fn named(text: &str) -> Option<Self> {
        NAMES.into_iter().find(|(_, name)| *name == text).map(|(attribute, _)| Self::of(&[attribute]))
    }

    /// Returns the attributes that the schema declares for a canonical action.
    pub(crate) fn for_action(action: Action) -> Self {
        use Attribute as A;
        let common = Self::of(&[
            A::Now,
            A::SourceIp,
            A::Credential,
            A::IsToken,
            A::Mfa,
            A::LoginAge,
            A::Risk,
            A::DeviceCompliant,
            A::Posture,
        ]);
        common.union(match action {
            Action::Encrypt
            | Action::Decrypt
            | Action::GenerateDataKey
            | Action::ReEncrypt
            | Action::Sign
            | Action::Verify
            | Action::GenerateMac
            | Action::VerifyMac
            | Action::EncryptForSubject
            | Action::DecryptForSubject
            | Action::ExportKmipObject
            | Action::EncryptWithKmipObject
            | Action::DecryptWithKmipObject
            | Action::AsymmetricDecrypt => Self::of(&[A::EncryptionContext, A::Recipient, A::Vault]),
            Action::CreateKey
            | Action::ImportKey
            | Action::UpdateKey
            | Action::CreateEntry
            | Action::UpdateEntry
            | Action::CreateCertificate
            | Action::GrantRole
            | Action::RevokeRole
            | Action::CreateScimToken
            | Action::CreateAccessToken => Self::of(&[A::Settings, A::Vault]),
            Action::TcpConnect => Self::of(&[A::Port]),
            Action::HttpRequest => Self::of(&[A::Port, A::Method, A::Path, A::User]),
            _ => Self::of(&[A::Vault]),
        })
    }

    pub(crate) const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Iterates over the attributes and their names.
    pub(crate) fn iter(self) -> impl Iterator<Item = (Attribute, &'static str)> {
        NAMES.into_iter().filter(move |(attribute, _)| self.0 & (1 << (*attribute as u32)) != 0)
    }

    /// Writes everything that the values of these attributes depend on to a cache key.
    pub(crate) fn write_key(self, context: &Context, key: &mut impl Hasher) {
        for (attribute, _) in self.iter() {
            match attribute {
                Attribute::Now => context.now.as_unix_seconds().hash(key),
                Attribute::SourceIp => context.source_ip.hash(key),
                Attribute::Credential => context.credential.hash(key),
                Attribute::IsToken => context.is_token.hash(key),
                Attribute::Mfa => context.mfa.hash(key),
                Attribute::LoginAge => login_age(context).hash(key),
                Attribute::Risk => context.risk.hash(key),
                Attribute::DeviceCompliant => context.device_compliant.hash(key),
                Attribute::Posture => fresh_posture(context).hash(key),
                Attribute::EncryptionContext => context.encryption_context.hash(key),
                Attribute::Recipient => context.recipient.hash(key),
                Attribute::Settings => context.settings.hash(key),
                Attribute::Method => context.http.as_ref().map(|http| &http.method).hash(key),
                Attribute::Path => context.http.as_ref().map(|http| &http.path).hash(key),
                Attribute::Port => context.port.hash(key),
                Attribute::User => context.user.hash(key),
                Attribute::Vault => context.vault.hash(key),
            }
        }
    }
}

/// Returns the time since the user authenticated at its identity provider.
pub(crate) fn login_age(context: &Context) -> Option<Millis> {
    context.authenticated_at.map(|time| age(context, time))
}

/// Returns the host's posture and the age of the report, unless the report is stale.
pub(crate) fn fresh_posture(context: &Context) -> Option<(&Posture, Millis)> {
    let report = context.posture.as_ref()?;
    let report_age = age(context, report.reported_at);
    (report_age <= POSTURE_AGE_MAX).then_some((&report.posture, report_age))
}

/// Returns the time since `time` in whole seconds.
fn age(context: &Context, time: Time) -> Millis {
    Millis::from_secs(context.now.as_unix_seconds().saturating_sub(time.as_unix_seconds()))
}
