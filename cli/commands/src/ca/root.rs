//! `chancery ca root`: the CA file for the API, its rotation, and the API's extra names.

use chancery_client::api::Authorities;
use chancery_client::proto::ca::v1::{
    ActivateApiRootRequest, ApiRoot, ApiTls, GetApiTlsRequest, PrepareApiRootRequest, SetApiNamesRequest,
};
use clap::Subcommand;
use cli_common::output::fields::rfc3339;
use cli_common::output::{Format, Show, Table, note, print_line};
use cli_common::{Context, Failure};
use pem::{EncodeConfig, LineEnding, Pem};
use serde::Serialize;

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
struct ApiTlsView {
    roots: Vec<RootView>,
    names: Vec<String>,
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
    let (validate_only, request_id) = (context.dry_run(), String::new());
    let view = ApiTlsView::from(match &command {
        None | Some(RootCommand::Describe) => api.get_api_tls(GetApiTlsRequest {}).await?,
        Some(RootCommand::Prepare) => api.prepare_api_root(PrepareApiRootRequest { request_id, validate_only }).await?,
        Some(RootCommand::Activate { id }) => {
            api.activate_api_root(ActivateApiRootRequest { id: id.clone(), request_id, validate_only }).await?
        }
        Some(RootCommand::SetNames { names, .. }) => {
            api.set_api_names(SetApiNamesRequest { names: names.clone(), request_id, validate_only }).await?
        }
    });
    if command.is_none() && context.format() == Format::Table {
        return print_line(view.roots.iter().map(|root| root.certificate.as_str()).collect::<String>().trim_end());
    }
    context.print(&view)?;
    if let (Some(RootCommand::Prepare), Some(prepared), false) = (command, view.roots.get(1), validate_only) {
        note(&format!(
            "next: distribute the output of `chancery ca root` to all clients, then run `chancery ca root activate {}`",
            prepared.id
        ));
    }
    Ok(())
}

impl From<ApiTls> for ApiTlsView {
    fn from(tls: ApiTls) -> Self {
        let unix_lines = EncodeConfig::new().set_line_ending(LineEnding::LF);
        let view = |root: Option<ApiRoot>, state| {
            root.map(|root| RootView {
                state,
                expire_time: rfc3339(root.expire_time.as_ref()),
                certificate: pem::encode_config(&Pem::new("CERTIFICATE", root.certificate), unix_lines),
                id: root.id,
            })
        };
        let roots = view(tls.active_root, "ACTIVE").into_iter().chain(view(tls.prepared_root, "PREPARED"));
        Self { roots: roots.collect(), names: tls.names }
    }
}

impl Show for ApiTlsView {
    fn text(&self) -> String {
        let mut table = Table::new(["STATE", "EXPIRES", "ID"]);
        for root in &self.roots {
            table.row([root.state.to_ascii_lowercase(), root.expire_time.clone().unwrap_or_default(), root.id.clone()]);
        }
        let names = if self.names.is_empty() { "none".to_owned() } else { self.names.join(", ") };
        format!("{}\n\nextra names: {names}", table.text())
    }
}
