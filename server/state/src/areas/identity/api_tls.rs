//! Creates and rotates the API root, and sets the extra API names.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ca::DnsName;
use types::{Action, Reason, Refusal, SpkiHash};

use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::limits::API_NAMES_MAX;
use crate::model::{ApiRoot, ApiTls, ApiTlsCommand, Reply};
use crate::store::State;

pub(crate) fn describe(command: &ApiTlsCommand) -> Description<'_> {
    // Serving certificates grant no access, so none of these commands revokes access.
    let (action, actor, impact) = match command {
        ApiTlsCommand::Initialize(_) => (Action::PrepareApiRoot, Actor::AnyNode, Impact::NONE),
        ApiTlsCommand::Prepare(_) => (Action::PrepareApiRoot, Actor::Caller, Impact::NONE),
        ApiTlsCommand::Activate(_) => (Action::ActivateApiRoot, Actor::Caller, Impact::NONE),
        ApiTlsCommand::SetNames(_) => (Action::SetApiNames, Actor::Caller, Impact::NONE),
    };
    Description::new(action, Target::cluster(), actor, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &ApiTlsCommand) -> HandlerResult {
    let old_values = ctx.state.api_tls().map(values).unwrap_or_default();
    let row = match (command, ctx.state.api_tls().cloned()) {
        (ApiTlsCommand::Initialize(root), None) => {
            ApiTls { active: accept_root(root)?, prepared: None, names: BTreeSet::new() }
        }
        (ApiTlsCommand::Initialize(_), Some(_)) => {
            return refuse(Reason::NotDue, "the cluster already has an API root");
        }
        (ApiTlsCommand::Prepare(_) | ApiTlsCommand::Activate(_) | ApiTlsCommand::SetNames(_), None) => {
            return refuse(Reason::NoAuthority, "the cluster has no API root yet: try again in a moment");
        }
        (ApiTlsCommand::Prepare(_), Some(_)) if ctx.state.unfinished_recovery().is_some() => {
            let message =
                "the recovery from a compromise replaces the API root: see `chancery cluster recovery status`";
            return refuse(Reason::PreconditionFailed, message);
        }
        (ApiTlsCommand::Prepare(root), Some(row)) => ApiTls { prepared: Some(accept_root(root)?), ..row },
        (ApiTlsCommand::Activate(id), Some(row)) => activate(row, *id)?,
        (ApiTlsCommand::SetNames(names), Some(row)) => ApiTls { names: accept_names(ctx, names)?, ..row },
    };
    ctx.audit_changes(&old_values, &values(&row));
    ctx.state.put_api_tls(row);
    Ok(Reply::Done)
}

impl State {
    /// Returns the API roots and extra API names, or `None` until the first leader has generated a root.
    #[must_use]
    pub fn api_tls(&self) -> Option<&ApiTls> {
        self.api_tls_row().get(&())
    }
}

fn accept_root(root: &ApiRoot) -> Result<ApiRoot, Refusal> {
    checks::wrapped(&root.key_wrapped)?;
    Ok(root.clone())
}

fn activate(row: ApiTls, id: SpkiHash) -> Result<ApiTls, Refusal> {
    let Some(prepared) = row.prepared.filter(|root| root.id == id) else {
        let message = format!("`{}` is not the prepared API root: see `chancery ca root describe`", id.to_hex());
        return refuse(Reason::PreconditionFailed, message);
    };
    Ok(ApiTls { active: prepared, prepared: None, names: row.names })
}

/// Validates the names and returns them in canonical form.
fn accept_names(ctx: &ApplyContext<'_>, names: &[String]) -> Result<BTreeSet<String>, Refusal> {
    if names.len() > API_NAMES_MAX {
        return refuse(Reason::LimitExceeded, format!("the API can have at most {API_NAMES_MAX} extra names"));
    }
    let canonical = |name: &String| match name.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) => DnsName::parse(name).map(String::from),
    };
    let names = names.iter().map(canonical).collect::<Result<BTreeSet<_>, _>>()?;
    for ((namespace, entry), row) in ctx.state.entry_table().iter() {
        if let Some(name) = row.spec().dns_names.iter().find(|name| names.contains(name.as_str())) {
            let message = format!(
                "entry `namespaces/{namespace}/entries/{entry}` has the DNS name `{name}` and would get no more SVIDs: \
                 remove the name from the entry first"
            );
            return refuse(Reason::PreconditionFailed, message);
        }
    }
    Ok(names)
}

/// Returns the API's TLS settings for their audit records.
fn values(row: &ApiTls) -> Values {
    let ApiTls { active, prepared, names } = row;
    Values::new()
        .text("api_root", &active.id.to_hex())
        .list("prepared_api_root", prepared.as_ref().map(|root| root.id))
        .list("names", names)
}
