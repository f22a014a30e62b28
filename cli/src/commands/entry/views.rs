//! Text output of a registration entry.

use chancery_client::proto::ca::v1 as ca;

use crate::input::mesh_setting::MeshSetting;
use crate::input::values::short_name;
use crate::output::fields::{format_fields, or_dash, table_duration, table_time};
use crate::output::{Row, Show, Table};

impl Row for ca::Entry {
    fn table() -> Table {
        Table::new(["ENTRY", "SPIFFE ID", "AGENT", "STATE", "TTL", "SELECTORS"])
    }

    fn add_to(&self, table: &mut Table) {
        table.row([
            short_name(&self.name).to_owned(),
            self.spiffe_id.clone(),
            short_name(&self.parent_agent).to_owned(),
            state(self),
            table_duration(self.svid_ttl.as_ref()),
            self.selectors.join(" "),
        ]);
    }
}

impl Show for ca::Entry {
    fn text(&self) -> String {
        let labels: Vec<_> = self.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        format_fields(&[
            ("name", self.name.clone()),
            ("spiffe id", self.spiffe_id.clone()),
            ("agent", self.parent_agent.clone()),
            ("selectors", self.selectors.join(" ")),
            ("ttl", table_duration(self.svid_ttl.as_ref())),
            ("dns names", or_dash(&self.dns_names.join(", "))),
            ("hint", or_dash(&self.hint)),
            ("state", state(self)),
            ("labels", or_dash(&labels.join(", "))),
            ("federates with", or_dash(&self.federates_with.join(" "))),
            ("mesh", MeshSetting::from_wire(self.mesh()).as_str().to_owned()),
            ("created", table_time(self.create_time.as_ref())),
            ("expires", table_time(self.expire_time.as_ref())),
            ("etag", self.etag.clone()),
        ])
    }
}

fn state(entry: &ca::Entry) -> String {
    entry.state().as_str_name().trim_start_matches("ENTRY_STATE_").to_lowercase()
}
