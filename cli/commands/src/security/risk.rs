//! `chancery security risk`: sets risk levels, and shows what identity providers have reported about their users.

use chancery_client::proto::access::v1::{ListSignalsRequest, SetRiskRequest, SignalRecord};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::output::fields::{table_time, yes_no};
use cli_common::output::{Columns, note};
use cli_common::{Context, Failure};

use crate::shared::unregistered;

/// Subcommands of `risk`.
#[derive(Subcommand, Debug)]
pub(crate) enum RiskCommand {
    /// Set a principal's risk level, which policies see as context.risk
    ///
    /// The level replaces what the user's identity provider has reported so far, and a later event replaces it in turn.
    /// It denies nothing unless a policy reads it.
    Set(SetArgs),
    /// List risk levels, device compliance, revoked sessions and deactivated users
    List(FilterArgs),
}

/// Arguments of `security risk set`.
#[derive(Args, Debug)]
pub(crate) struct SetArgs {
    /// users/PROVIDER/NAME, operators/NAME, agents/NAME, or a workload's SPIFFE ID
    principal: String,
    /// The risk level
    #[arg(value_parser = ["low", "medium", "high"])]
    level: String,
}

const RISK_COLUMNS: Columns<SignalRecord> = &[
    ("PRINCIPAL", |record| record.principal.clone()),
    ("RISK", |record| record.risk.clone()),
    ("DEVICE", |record| match record.device_compliant {
        Some(true) => "compliant".to_owned(),
        Some(false) => "not compliant".to_owned(),
        None => "-".to_owned(),
    }),
    ("SESSIONS REVOKED", |record| table_time(record.sessions_revoke_time.as_ref())),
    ("DEACTIVATED", |record| yes_no(record.deactivated)),
];

fn risk_text(record: &SignalRecord) -> String {
    format!("set the risk level of {} to {}", record.principal, record.risk)
}

/// Runs a `risk` subcommand.
pub(crate) async fn run(command: RiskCommand, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let signals = client.signals();
    match command {
        RiskCommand::Set(SetArgs { principal, level }) => {
            let warnings = unregistered::warnings(&client, std::slice::from_ref(&principal)).await;
            let validate_only = context.dry_run();
            let request = SetRiskRequest { principal, risk: level, validate_only, ..Default::default() };
            let record = signals.set_risk(request).await?;
            warnings.iter().for_each(|warning| note(warning));
            context.print_message(&record, risk_text)
        }
        RiskCommand::List(args) => {
            let request = ListSignalsRequest { filter: args.filter, ..Default::default() };
            context.print_messages(fetch_all(request, &signals).await?, RISK_COLUMNS)
        }
    }
}
