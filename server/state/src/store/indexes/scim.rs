//! The index of provisioned users and groups, and the number of rows that each identity provider has.

use imbl::{OrdMap, OrdSet};
use types::{IdentityProviderName, Principal};

use super::edit::{count, set_item, set_total};
use crate::model::{ScimAttribute, ScimGroup, ScimUser, Signals};

/// Finds provisioned users and groups by the value of an attribute.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct ScimIndex {
    /// The provider, the attribute, its value in ASCII lowercase, and the ID of the user or group that has it.
    values: OrdSet<(IdentityProviderName, ScimAttribute, String, String)>,
    pub(crate) user_counts: OrdMap<IdentityProviderName, u64>,
    pub(crate) group_counts: OrdMap<IdentityProviderName, u64>,
    /// Number of memberships in each provider's groups.
    pub(crate) membership_counts: OrdMap<IdentityProviderName, usize>,
    /// Number of signal rows of each provider's users. `None` counts the rows of all other principals.
    pub(crate) signal_counts: OrdMap<Option<IdentityProviderName>, u64>,
}

impl ScimIndex {
    /// Returns, in order, the IDs of the users or groups whose `attribute` equals `value`, ignoring ASCII case.
    pub(crate) fn find<'a>(
        &'a self,
        provider: &IdentityProviderName,
        attribute: ScimAttribute,
        value: &str,
    ) -> impl Iterator<Item = &'a String> + use<'a> {
        let value = value.to_ascii_lowercase();
        // Appending the lowest character gives the next value in order.
        let end = (provider.clone(), attribute, format!("{value}\0"), String::new());
        self.values.range((provider.clone(), attribute, value, String::new())..end).map(|(_, _, _, id)| id)
    }

    /// Adds or removes a user's row.
    pub(in crate::store) fn set_user(
        &mut self,
        key: &(IdentityProviderName, String),
        user: &ScimUser,
        is_present: bool,
    ) {
        let names = [
            (ScimAttribute::UserName, &user.user_name),
            (ScimAttribute::UserExternalId, &user.external_id),
            (ScimAttribute::UserDisplayName, &user.display_name),
        ];
        for (attribute, value) in names.into_iter().chain(user.groups.iter().map(|id| (ScimAttribute::UserGroup, id))) {
            self.set_value(key, attribute, value, is_present);
        }
        count(&mut self.user_counts, &key.0, is_present);
        let old = self.membership_counts.get(&key.0).copied().unwrap_or_default();
        let change = user.groups.len();
        let new = if is_present { old.saturating_add(change) } else { old.saturating_sub(change) };
        set_total(&mut self.membership_counts, &key.0, new);
    }

    /// Adds or removes a group's row.
    pub(in crate::store) fn set_group(
        &mut self,
        key: &(IdentityProviderName, String),
        group: &ScimGroup,
        is_present: bool,
    ) {
        self.set_value(key, ScimAttribute::GroupDisplayName, &group.display_name, is_present);
        self.set_value(key, ScimAttribute::GroupExternalId, &group.external_id, is_present);
        count(&mut self.group_counts, &key.0, is_present);
    }

    /// Adds or removes a row of signals.
    pub(in crate::store) fn set_signals(&mut self, key: &Principal, _row: &Signals<types::Moment>, is_present: bool) {
        count(&mut self.signal_counts, &provider_of(key).cloned(), is_present);
    }

    fn set_value(
        &mut self,
        (provider, id): &(IdentityProviderName, String),
        attribute: ScimAttribute,
        value: &str,
        is_present: bool,
    ) {
        let item = (provider.clone(), attribute, value.to_ascii_lowercase(), id.clone());
        set_item(&mut self.values, item, is_present && !value.is_empty());
    }
}

/// Returns the provider of a user.
pub(crate) const fn provider_of(principal: &Principal) -> Option<&IdentityProviderName> {
    match principal {
        Principal::User(user) => Some(user.provider()),
        _ => None,
    }
}
