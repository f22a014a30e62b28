//! Text output of an operator.

use chancery_client::proto::cluster::v1 as cluster;

use crate::input::values::short_name;
use crate::output::fields::{NodeName, full_time, rfc3339, table_date};
use crate::output::{Row, Table};

impl Row for cluster::Operator {
    fn table() -> Table {
        Table::new(["NAME", "STATE", "EXPIRES", "KEY SHA-256"])
    }

    fn add_to(&self, table: &mut Table) {
        let state = match (&self.recovery, self.revoked) {
            (_, true) => "revoked".to_owned(),
            (Some(recovery), false) => format!("enrolled by {}", recovery_summary(recovery)),
            (None, false) => "enrolled".to_owned(),
        };
        let state = match rfc3339(self.suspension_end_time.as_ref()) {
            Some(end) => format!("{state}, suspended until {end}"),
            None => state,
        };
        table.row([
            short_name(&self.name).to_owned(),
            state,
            table_date(self.expire_time.as_ref()),
            self.spki_sha256.clone(),
        ]);
    }
}

/// Describes which seal authorized a break-glass recovery, and when.
pub(crate) fn recovery_summary(recovery: &cluster::Recovery) -> String {
    let cluster::Recovery { recover_time, node, slot, unseal_method, granted_by } = recovery;
    let grantor =
        if granted_by.is_empty() { String::new() } else { format!("{granted_by}, an admin recovered through ") };
    format!("{grantor}seal {slot} of {} ({unseal_method}) at {}", NodeName(*node), full_time(recover_time.as_ref()))
}
