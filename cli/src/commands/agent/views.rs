//! Output view of an enrolled agent.

use chancery_client::proto::ca::v1::Agent;
use serde::Serialize;

use crate::input::values::short_name;
use crate::output::fields::{rfc3339, table_date};
use crate::output::{Row, Table};

/// Output view of an enrolled agent.
#[derive(Serialize, Debug)]
pub(crate) struct AgentView {
    pub(crate) name: String,
    spki_sha256: String,
    enroll_time: Option<String>,
    expire_time: Option<String>,
    /// True if the agent was banned or evicted.
    revoked: bool,
    banned: bool,
    etag: String,
    acknowledged_sequence: u64,
    /// When the agent last acknowledged a bundle sequence number.
    #[serde(skip_serializing_if = "Option::is_none")]
    acknowledge_time: Option<String>,
    /// The attestor that admitted the agent, if it enrolled without a join token.
    #[serde(skip_serializing_if = "String::is_empty")]
    attestor: String,
    #[serde(skip)]
    expiry_date: String,
}

impl From<Agent> for AgentView {
    fn from(wire: Agent) -> Self {
        Self {
            name: wire.name,
            spki_sha256: wire.spki_sha256,
            enroll_time: rfc3339(wire.enroll_time.as_ref()),
            expire_time: rfc3339(wire.expire_time.as_ref()),
            revoked: wire.revoked,
            banned: wire.banned,
            etag: wire.etag,
            acknowledged_sequence: wire.acknowledged_sequence,
            acknowledge_time: rfc3339(wire.acknowledge_time.as_ref()),
            attestor: wire.attestor,
            expiry_date: table_date(wire.expire_time.as_ref()),
        }
    }
}

impl Row for AgentView {
    fn table() -> Table {
        Table::new(["NAME", "STATE", "EXPIRES", "KEY SHA-256"])
    }

    fn add_to(&self, table: &mut Table) {
        let state = match (self.banned, self.revoked) {
            (true, _) => "banned",
            (false, true) => "evicted",
            (false, false) => "enrolled",
        };
        let name = short_name(&self.name).to_owned();
        table.row([name, state.to_owned(), self.expiry_date.clone(), self.spki_sha256.clone()]);
    }
}
