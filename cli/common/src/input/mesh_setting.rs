//! The `mesh` field of a registration entry, as flags spell it.

use chancery_client::proto::ca::v1::MeshMode;
use clap::ValueEnum;

/// A value of the `mesh` field.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum MeshSetting {
    /// Record traffic that policy denies, but allow it
    #[value(alias = "MESH_MODE_MONITOR")]
    Monitor,
    /// Refuse traffic that policy denies
    #[value(alias = "MESH_MODE_ENFORCE")]
    Enforce,
    /// Like enforce, but also accept paths with %2F or ; if policy allows every reading of them
    #[value(alias = "MESH_MODE_ENFORCE_EXTENDED_PATHS")]
    EnforceExtendedPaths,
    /// Answer no questions about this service
    #[default]
    #[value(alias = "MESH_MODE_UNSPECIFIED")]
    Off,
}

impl MeshSetting {
    /// Returns the API's value.
    pub fn to_wire(self) -> i32 {
        i32::from(match self {
            Self::Monitor => MeshMode::Monitor,
            Self::Enforce => MeshMode::Enforce,
            Self::EnforceExtendedPaths => MeshMode::EnforceExtendedPaths,
            Self::Off => MeshMode::Unspecified,
        })
    }
}
