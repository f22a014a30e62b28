//! Users and groups that identity providers provision through SCIM (RFC 7643). An attribute that is not set is empty.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::{IdentityProviderName, Time};

/// A change to a provider's users or groups. Updates name only what changes, so concurrent ones lose nothing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ScimCommand {
    /// Creates a user, who is active unless `change` says otherwise.
    CreateUser {
        /// The provider.
        #[serde(rename = "issuer")]
        provider: IdentityProviderName,
        /// The user's SCIM ID.
        id: String,
        /// The attributes.
        change: ScimUserChange,
    },
    /// Changes a user. Deactivation ends the user's access, and a rename ends that of the old name.
    UpdateUser {
        /// The provider.
        #[serde(rename = "issuer")]
        provider: IdentityProviderName,
        /// The user's SCIM ID.
        id: String,
        /// The attributes to change.
        change: ScimUserChange,
    },
    /// Deletes a user and ends their access.
    DeleteUser {
        /// The provider.
        #[serde(rename = "issuer")]
        provider: IdentityProviderName,
        /// The user's SCIM ID.
        id: String,
    },
    /// Creates a group.
    CreateGroup {
        /// The provider.
        #[serde(rename = "issuer")]
        provider: IdentityProviderName,
        /// The group's SCIM ID.
        id: String,
        /// The attributes and members.
        change: ScimGroupChange,
    },
    /// Changes a group.
    UpdateGroup {
        /// The provider.
        #[serde(rename = "issuer")]
        provider: IdentityProviderName,
        /// The group's SCIM ID.
        id: String,
        /// The attributes and members to change.
        change: ScimGroupChange,
    },
    /// Deletes a group.
    DeleteGroup {
        /// The provider.
        #[serde(rename = "issuer")]
        provider: IdentityProviderName,
        /// The group's SCIM ID.
        id: String,
    },
}

/// New values for a user's attributes. `None` keeps the current value.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScimUserChange {
    /// `userName`.
    pub user_name: Option<String>,
    /// `externalId`.
    pub external_id: Option<String>,
    /// `displayName`.
    pub display_name: Option<String>,
    /// `active`.
    pub active: Option<bool>,
    /// Whether to remove the `active` attribute. That neither activates nor deactivates the user.
    pub unassign_active: bool,
}

/// New values for a group's attributes, and changes to its members. `None` keeps the current value.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScimGroupChange {
    /// `displayName`.
    pub display_name: Option<String>,
    /// `externalId`.
    pub external_id: Option<String>,
    /// Whether to remove all members that are not in `add`.
    pub replace_members: bool,
    /// IDs of the users to add. IDs that belong to no user are skipped.
    pub add: BTreeSet<String>,
    /// IDs of the users to remove, even if they are in `add`.
    pub remove: BTreeSet<String>,
}

/// A provisioned user.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScimUser {
    /// The value of the provider's username claim. Unique within the provider, ignoring ASCII case.
    pub user_name: String,
    /// The provider's own ID for the user.
    pub external_id: String,
    /// The name to show.
    pub display_name: String,
    /// Whether the user may authenticate.
    pub is_active: bool,
    /// Whether the provider removed the `active` attribute, so that SCIM responses omit it.
    pub is_active_unassigned: bool,
    /// IDs of the user's groups. They are stored here so that changing a large group rewrites only small rows.
    pub groups: BTreeSet<String>,
    /// When the user was created.
    pub created: Time,
    /// When an attribute last changed.
    pub updated: Time,
}

/// A provisioned group. Its members are in [`ScimUser::groups`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScimGroup {
    /// The name that group mappings refer to. Unique within the provider, ignoring ASCII case.
    pub display_name: String,
    /// The provider's own ID for the group.
    pub external_id: String,
    /// When the group was created.
    pub created: Time,
    /// When the group was last changed.
    pub updated: Time,
}

/// An indexed attribute of users or groups.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ScimAttribute {
    /// [`ScimUser::user_name`].
    UserName,
    /// [`ScimUser::external_id`].
    UserExternalId,
    /// [`ScimUser::display_name`].
    UserDisplayName,
    /// An item of [`ScimUser::groups`].
    UserGroup,
    /// [`ScimGroup::display_name`].
    GroupDisplayName,
    /// [`ScimGroup::external_id`].
    GroupExternalId,
}
