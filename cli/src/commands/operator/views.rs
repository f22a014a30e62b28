//! Output view of an operator.

use chancery_client::proto::cluster::v1 as cluster;
use prost_types::Timestamp;
use serde::Serialize;

use crate::input::values::short_name;
use crate::output::fields::{NodeName, rfc3339, table_date};
use crate::output::{Row, Table};

/// Output view of an enrolled operator.
#[derive(Serialize, Debug)]
pub(crate) struct OperatorView {
    pub(crate) name: String,
    spki_sha256: String,
    enroll_time: Option<String>,
    expire_time: Option<String>,
    revoked: bool,
    etag: String,
    /// Set if the operator became an admin through break-glass recovery, and no regular admin has re-enrolled it since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) recovery: Option<RecoveryView>,
    /// When the operator's current suspension ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) suspension_end_time: Option<String>,
    #[serde(skip)]
    expires: Option<Timestamp>,
}

impl From<cluster::Operator> for OperatorView {
    fn from(wire: cluster::Operator) -> Self {
        Self {
            name: wire.name,
            spki_sha256: wire.spki_sha256,
            enroll_time: rfc3339(wire.enroll_time.as_ref()),
            expire_time: rfc3339(wire.expire_time.as_ref()),
            revoked: wire.revoked,
            etag: wire.etag,
            recovery: wire.recovery.map(RecoveryView::from),
            suspension_end_time: rfc3339(wire.suspension_end_time.as_ref()),
            expires: wire.expire_time,
        }
    }
}

impl OperatorView {
    /// Returns the date on which the enrollment expires.
    pub(crate) fn expiry_date(&self) -> String {
        table_date(self.expires.as_ref())
    }
}

impl Row for OperatorView {
    fn table() -> Table {
        Table::new(["NAME", "STATE", "EXPIRES", "KEY SHA-256"])
    }

    fn add_to(&self, table: &mut Table) {
        let state = match (&self.recovery, self.revoked) {
            (_, true) => "revoked".to_owned(),
            (Some(recovery), false) => format!("enrolled by {}", recovery.summary()),
            (None, false) => "enrolled".to_owned(),
        };
        let state = match &self.suspension_end_time {
            Some(end) => format!("{state}, suspended until {end}"),
            None => state,
        };
        table.row([short_name(&self.name).to_owned(), state, self.expiry_date(), self.spki_sha256.clone()]);
    }
}

/// Output view of an operator's break-glass recovery.
#[derive(Serialize, Debug)]
pub(crate) struct RecoveryView {
    recover_time: Option<String>,
    node: NodeName,
    slot: u32,
    unseal_method: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    granted_by: String,
}

impl From<cluster::Recovery> for RecoveryView {
    fn from(wire: cluster::Recovery) -> Self {
        let cluster::Recovery { recover_time, node, slot, unseal_method, granted_by } = wire;
        Self { recover_time: rfc3339(recover_time.as_ref()), node: NodeName(node), slot, unseal_method, granted_by }
    }
}

impl RecoveryView {
    /// Describes which seal authorized the recovery, and when.
    pub(crate) fn summary(&self) -> String {
        let Self { recover_time, node, slot, unseal_method, granted_by } = self;
        let grantor =
            if granted_by.is_empty() { String::new() } else { format!("{granted_by}, an admin recovered through ") };
        format!("{grantor}seal {slot} of {node} ({unseal_method}) at {}", recover_time.as_deref().unwrap_or("-"))
    }
}
