//! Output view of an enrolled agent.

use chancery_client::proto::ca::v1::{Agent, Posture};
use cli_common::input::values::{from_wire_time, now, short_name};
use cli_common::output::Table;
use cli_common::output::fields::{or_dash, rfc3339, table_date};
use serde::Serialize;
use types::Millis;
use types::limits::POSTURE_AGE_MAX;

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
    /// The state of the host, as the agent reported it.
    posture: Option<PostureView>,
    posture_time: Option<String>,
    #[serde(skip)]
    posture_age: Option<Millis>,
    #[serde(skip)]
    expiry_date: String,
}

#[derive(Serialize, Debug)]
struct PostureView {
    os: String,
    os_version: String,
    kernel_version: String,
    disk_encrypted: bool,
    secure_boot: bool,
    /// Always true: nothing verifies the report.
    self_reported: bool,
}

impl From<Posture> for PostureView {
    fn from(Posture { os, os_version, kernel_version, disk_encrypted, secure_boot }: Posture) -> Self {
        Self { os, os_version, kernel_version, disk_encrypted, secure_boot, self_reported: true }
    }
}

impl PostureView {
    fn summary(&self, age: Millis) -> String {
        let (os, kernel) = (or_dash(format!("{} {}", self.os, self.os_version).trim()), or_dash(&self.kernel_version));
        let disk = if self.disk_encrypted { "disk encrypted" } else { "disk not encrypted" };
        let boot = if self.secure_boot { "secure boot" } else { "no secure boot" };
        let stale = if age > POSTURE_AGE_MAX { ", stale" } else { "" };
        format!("{os}, kernel {kernel}, {disk}, {boot} ({} ago{stale})", Millis::from_secs((age.0 / 1_000).max(1)))
    }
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
            posture: wire.posture.map(PostureView::from),
            posture_time: rfc3339(wire.posture_time.as_ref()),
            posture_age: wire.posture_time.as_ref().map(|time| now().since(from_wire_time(time))),
            expiry_date: table_date(wire.expire_time.as_ref()),
        }
    }
}

pub(super) fn agent_table(agents: &[AgentView]) -> Table {
    Table::of(["NAME", "STATE", "EXPIRES", "KEY SHA-256", "POSTURE (SELF-REPORTED)"], agents, |agent| {
        let state = match (agent.banned, agent.revoked) {
            (true, _) => "banned",
            (false, true) => "evicted",
            (false, false) => "enrolled",
        };
        let name = short_name(&agent.name).to_owned();
        let posture = agent.posture.as_ref().zip(agent.posture_age).map(|(posture, age)| posture.summary(age));
        let posture = or_dash(&posture.unwrap_or_default());
        [name, state.to_owned(), agent.expiry_date.clone(), agent.spki_sha256.clone(), posture]
    })
}
