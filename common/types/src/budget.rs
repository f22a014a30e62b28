//! Budgets: how many plaintexts, masked values and signatures a key or a role binding gives out in a period
//! (`docs/spec/usage.md` §6).

use serde::{Deserialize, Serialize};

use crate::limits::{BUDGET_PERIOD_MAX, BUDGET_PERIOD_MIN, USAGE_LIMIT_MAX};
use crate::{Action, Millis, Refusal, Role};

/// A limit on the items that callers get in one period, on all nodes together. It is written `1000/1h`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Budget {
    /// Maximum number of items in a period.
    pub items: u64,
    /// Length of a period.
    pub period: Millis,
}

/// The kind of item that an action returns. A role binding's budget covers the kind that its role allows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disclosure {
    /// Data that is decrypted with a key, or re-encrypted in a way that could disclose it. Also a KMIP object.
    Decryption,
    /// Masked values that are unmasked in full or in part, or remasked in a way that could disclose them.
    Unmasking,
    /// The data of data subjects.
    SubjectData,
    /// Masked values. Masking is deterministic, so masking many guesses unmasks values too.
    Masking,
    /// Signatures and MACs.
    Signing,
}

impl Budget {
    /// Checks the number of items and the period.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if either is out of range.
    pub fn check(self) -> Result<(), Refusal> {
        let is_whole_minutes = self.period.0.is_multiple_of(BUDGET_PERIOD_MIN.0);
        let message = if !(1..=USAGE_LIMIT_MAX).contains(&self.items) {
            format!("a budget must have 1 to {USAGE_LIMIT_MAX} items")
        } else if !is_whole_minutes || !(BUDGET_PERIOD_MIN..=BUDGET_PERIOD_MAX).contains(&self.period) {
            format!("a budget's period must be whole minutes, from {BUDGET_PERIOD_MIN} to {BUDGET_PERIOD_MAX}")
        } else {
            return Ok(());
        };
        Err(Refusal::invalid(message))
    }

    /// Returns whether replacing this budget with `new` lets a caller get more items, at once or over time. `None`
    /// means no budget.
    #[must_use]
    pub fn is_weakened_by(self, new: Option<Self>) -> bool {
        new.is_none_or(|new| new.items > self.items || new.period < self.period)
    }
}

impl std::str::FromStr for Budget {
    type Err = Refusal;

    fn from_str(text: &str) -> Result<Self, Refusal> {
        let parts = text.split_once('/').and_then(|(items, period)| items.parse().ok().zip(period.parse().ok()));
        let (items, period) = parts
            .ok_or_else(|| Refusal::invalid(format!("`{text}` is not a budget: use ITEMS/PERIOD, such as 1000/1h")))?;
        let budget = Self { items, period };
        budget.check().map(|()| budget)
    }
}

impl std::fmt::Display for Budget {
    /// Uses one unit for the period, because [`Millis`] would drop the minutes of `1d 1h 1m`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let items = self.items;
        let minutes = self.period.0 / 60_000;
        match (minutes % 1_440, minutes % 60) {
            (0, _) => write!(f, "{items}/{}d", minutes / 1_440),
            (_, 0) => write!(f, "{items}/{}h", minutes / 60),
            _ => write!(f, "{items}/{minutes}m"),
        }
    }
}

impl Disclosure {
    /// Returns what an action discloses, or `None` if its output is of no use to a thief. The request pipeline
    /// applies budgets to exactly these actions.
    #[must_use]
    pub const fn of_action(action: Action) -> Option<Self> {
        match action {
            Action::Decrypt
            | Action::BatchDecrypt
            | Action::DecryptStream
            | Action::AsymmetricDecrypt
            | Action::BatchAsymmetricDecrypt
            | Action::ReEncrypt
            | Action::BatchReEncrypt
            | Action::ExportKmipObject
            // With the caller's IV, encryption also decrypts GCM.
            | Action::EncryptWithKmipObject
            | Action::DecryptWithKmipObject => Some(Self::Decryption),
            Action::Unmask | Action::UnmaskPartial | Action::Remask => Some(Self::Unmasking),
            Action::DecryptForSubject => Some(Self::SubjectData),
            Action::Mask => Some(Self::Masking),
            Action::Sign | Action::BatchSign | Action::GenerateMac | Action::BatchGenerateMacs => Some(Self::Signing),
            _ => None,
        }
    }

    /// Returns what the budget of a binding of `role` covers, or `None` if such a binding cannot have a budget.
    #[must_use]
    pub const fn of_role(role: Role) -> Option<Self> {
        match role {
            Role::KeyUser | Role::KeyDecrypter | Role::KmipClient => Some(Self::Decryption),
            Role::Unmasker | Role::PartialUnmasker => Some(Self::Unmasking),
            Role::SubjectUser => Some(Self::SubjectData),
            Role::Masker => Some(Self::Masking),
            Role::KeySigner => Some(Self::Signing),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::action::ActionKind;

    /// The actions that use key material and that budgets do not cover, with the reason.
    const EXEMPT: &[(&str, &str)] = &[
        ("Encrypt BatchEncrypt EncryptStream EncryptForSubject", "the caller supplies the plaintext"),
        ("GenerateDataKey BatchGenerateDataKeys GenerateRandom", "the plaintext is new and protects nothing yet"),
        ("Verify BatchVerify VerifyMac BatchVerifyMacs", "the result is only whether the input is genuine"),
        ("UnmaskRedacted", "the result is a placeholder"),
        ("UseSharedKmipObject", "a permission for other actions, which are charged"),
        ("ExportKeyVersion CreateBackup", "whole keys, which only admins get, and which no count could limit"),
        ("IssueSvid IssueJwtSvid CreateAwsCredentials", "new credentials"),
        ("Unseal Seal AddSeal DeleteSeal TransferLeader DrainNode TcpConnect HttpRequest", "no tenant's key is used"),
    ];

    #[test]
    fn every_use_of_a_key_is_budgeted_or_exempt() {
        for action in Action::ALL.iter().copied().filter(|action| action.kind() == ActionKind::Use) {
            let is_exempt = EXEMPT.iter().any(|(names, _)| names.split(' ').any(|name| name == action.name()));
            assert_eq!(
                Disclosure::of_action(action).is_none(),
                is_exempt,
                "list `{action:?}` in `Disclosure::of_action` if a thief wants its output, or else in `EXEMPT`"
            );
        }
    }

    #[test]
    fn valid_budgets_round_trip() {
        for text in ["1/1m", "1000/90m", "5/25h", "7/1501m", "20000/30d"] {
            assert_eq!(text.parse::<Budget>().map(|budget| budget.to_string()).as_deref(), Ok(text));
        }
        for text in ["", "100", "0/1h", "-1/1h", "100/h", "100/0s", "100/90s", "100/31d"] {
            assert!(text.parse::<Budget>().is_err(), "{text}");
        }
    }

    #[test]
    fn more_items_or_a_shorter_period_weaken_a_budget() {
        let old: Budget = "100/1h".parse().expect("valid budget");
        let weakens = ["none", "101/1d", "1/59m", "100/1h", "99/2h"].map(|new| old.is_weakened_by(new.parse().ok()));
        assert_eq!(weakens, [true, true, true, false, false]);
    }
}
