//! Groups and their members.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::{GroupName, Member, Revision, Time};

/// A change to a group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum GroupCommand {
    /// Creates a group.
    Create {
        /// Group name.
        name: GroupName,
        /// The first members.
        members: BTreeSet<Member>,
        /// Human-readable purpose. May be empty.
        description: String,
    },
    /// Changes a group's members or description.
    Update {
        /// Group name.
        name: GroupName,
        /// Members to add. They may already be members.
        add: BTreeSet<Member>,
        /// Members to remove. They must be members.
        remove: BTreeSet<Member>,
        /// The new description, if it changes.
        description: Option<String>,
    },
    /// Deletes a group and its role bindings.
    Delete {
        /// Group name.
        name: GroupName,
    },
}

/// A named set of principals, which role bindings and policies can refer to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Group {
    /// The members.
    pub members: BTreeSet<Member>,
    /// Human-readable purpose. May be empty.
    pub description: String,
    /// When the group last changed.
    pub updated: Time,
    /// The entry that last changed the group.
    pub revision: Revision,
}
