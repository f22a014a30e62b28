//! `chancery risk`: sets risk levels, and shows what issuers have reported about their users.

use chancery_client::proto::access::v1::{ListSignalsRequest, SetRiskRequest, SignalRecord};
use clap::{Args, Subcommand};
use prost_types::Timestamp;
use serde::Serialize;

use crate::context::Context;
use crate::failure::Failure;
use crate::input::pagination::{FilterArgs, PAGE_SIZE, fetch_all_pages};
use crate::output::fields::{rfc3339, table_time};
use crate::output::{List, Row, Show, Table};

/// Subcommands of `risk`.
#[derive(Subcommand, Debug)]
pub(crate) enum RiskCommand {
    /// Set a principal's risk level, which policies see as context.risk
    ///
    /// The level replaces what the user's issuer has reported so far, and a later event replaces it in turn. It denies
    /// nothing unless a policy reads it.
    Set(SetArgs),
    /// List risk levels, device compliance, revoked sessions and deactivated users
    List(FilterArgs),
}

/// Arguments of `risk set`.
#[derive(Args, Debug)]
pub(crate) struct SetArgs {
    /// users/ISSUER/NAME, operators/NAME, agents/NAME, or a workload's SPIFFE ID
    principal: String,
    /// The risk level
    #[arg(value_parser = ["low", "medium", "high"])]
    level: String,
}

/// Output form of a `SignalRecord`.
#[derive(Serialize, Debug)]
struct SignalView {
    principal: String,
    risk: String,
    device_compliant: Option<bool>,
    sessions_revoke_time: Option<String>,
    deactivated: bool,
    update_time: Option<String>,
    #[serde(skip)]
    revoked: Option<Timestamp>,
}

impl From<SignalRecord> for SignalView {
    fn from(wire: SignalRecord) -> Self {
        let SignalRecord { principal, risk, device_compliant, sessions_revoke_time, deactivated, update_time } = wire;
        Self {
            principal,
            risk,
            device_compliant,
            sessions_revoke_time: rfc3339(sessions_revoke_time.as_ref()),
            deactivated,
            update_time: rfc3339(update_time.as_ref()),
            revoked: sessions_revoke_time,
        }
    }
}

impl Row for SignalView {
    fn table() -> Table {
        Table::new(["PRINCIPAL", "RISK", "DEVICE", "SESSIONS REVOKED", "DEACTIVATED"])
    }

    fn add_to(&self, table: &mut Table) {
        let device = match self.device_compliant {
            Some(true) => "compliant",
            Some(false) => "not compliant",
            None => "-",
        };
        let revoked = self.revoked.as_ref().map_or_else(|| "-".to_owned(), |time| table_time(Some(time)));
        let deactivated = if self.deactivated { "yes" } else { "no" };
        table.row([self.principal.clone(), self.risk.clone(), device.to_owned(), revoked, deactivated.to_owned()]);
    }
}

impl Show for SignalView {
    fn text(&self) -> String {
        format!("set the risk level of {} to {}", self.principal, self.risk)
    }
}

/// Runs a `risk` subcommand.
pub(crate) async fn run(command: RiskCommand, context: &Context) -> Result<(), Failure> {
    let signals = context.client().await?.signals();
    match command {
        RiskCommand::Set(SetArgs { principal, level }) => {
            let validate_only = context.dry_run();
            let request = SetRiskRequest { principal, risk: level, validate_only, ..Default::default() };
            context.print(&SignalView::from(signals.set_risk(request).await?))
        }
        RiskCommand::List(args) => {
            let fetch = async |page_token| {
                let request = ListSignalsRequest { page_size: PAGE_SIZE, page_token, filter: args.filter.clone() };
                signals.list(request).await.map(|page| (page.signals, page.next_page_token))
            };
            context.print(&List(fetch_all_pages(fetch).await?.into_iter().map(SignalView::from).collect()))
        }
    }
}
