//! `chancery ca root`: the CA file for the API, its rotation, and the API's extra names.

use chancery_client::api::Authorities;
use chancery_client::proto::ca::v1::{
    ActivateApiRootRequest, ApiRoot, GetApiTlsRequest, PrepareApiRootRequest, SetApiNamesRequest,
};
use clap::Subcommand;
use cli_common::output::fields::{rfc3339, to_pem};
use cli_common::output::{Columns, Table, note};
use cli_common::{Context, Failure};
use serde::Serialize;
use serde_json::json;

/// The subcommands of `ca root`.
#[derive(Subcommand, Debug)]
pub(crate) enum RootCommand {
    /// Show the API roots and the API's extra names
    Describe,
    /// Start a rotation: generate the next API root, replacing any that was prepared earlier
    Prepare,
    /// Finish a rotation: switch to the prepared root. Clients whose CA file lacks it can no longer connect
    Activate {
        /// The prepared root's ID, as `ca root describe` shows it
        id: String,
    },
    /// Set the extra names in every node's certificate, such as a load balancer's
    SetNames {
        /// DNS names and IP addresses; they replace the current ones
        #[arg(value_name = "NAME", required_unless_present = "clear")]
        names: Vec<String>,
        /// Remove all extra names
        #[arg(long, conflicts_with = "names")]
        clear: bool,
    },
}

#[derive(Serialize)]
struct RootView {
    id: String,
    state: &'static str,
    expire_time: Option<String>,
    /// PEM.
    certificate: String,
}

/// Runs a subcommand, or prints the CA file if there is none.
pub(crate) async fn run(command: Option<RootCommand>, api: &Authorities, context: &Context) -> Result<(), Failure> {
    let validate_only = context.dry_run();
    let request_id = String::new();
    let tls = match &command {
        None | Some(RootCommand::Describe) => api.get_api_tls(GetApiTlsRequest {}).await?,
        Some(RootCommand::Prepare) => api.prepare_api_root(PrepareApiRootRequest { request_id, validate_only }).await?,
        Some(RootCommand::Activate { id }) => {
            api.activate_api_root(ActivateApiRootRequest { id: id.clone(), request_id, validate_only }).await?
        }
        Some(RootCommand::SetNames { names, .. }) => {
            api.set_api_names(SetApiNamesRequest { names: names.clone(), request_id, validate_only }).await?
        }
    };
    let roots = [("ACTIVE", tls.active_root), ("PREPARED", tls.prepared_root)];
    let roots: Vec<_> = roots.into_iter().filter_map(|(state, root)| Some(RootView::new(state, root?))).collect();
    let names = if tls.names.is_empty() { "none".to_owned() } else { tls.names.join(", ") };
    let text: String = match command {
        None => roots.iter().map(|root| root.certificate.as_str()).collect(),
        Some(_) => format!("{}\n\nextra names: {names}", Table::of(ROOT_COLUMNS, &roots).text()),
    };
    context.print_as(&json!({ "roots": roots, "names": tls.names }), &text)?;
    if let (Some(RootCommand::Prepare), Some(prepared), false) = (command, roots.get(1), validate_only) {
        note(&format!(
            "next: distribute the output of `chancery ca root` to all clients, then run `chancery ca root activate {}`",
            prepared.id
        ));
    }
    Ok(())
}

impl RootView {
    fn new(state: &'static str, root: ApiRoot) -> Self {
        let certificate = to_pem("CERTIFICATE", [&root.certificate]);
        Self { id: root.id, state, expire_time: rfc3339(root.expire_time.as_ref()), certificate }
    }
}

const ROOT_COLUMNS: Columns<RootView> = &[
    ("STATE", |root| root.state.to_ascii_lowercase()),
    ("EXPIRES", |root| root.expire_time.clone().unwrap_or_default()),
    ("ID", |root| root.id.clone()),
];
