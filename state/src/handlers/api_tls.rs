//! Creates and rotates the API root, and sets the extra API names.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ca::DnsName;
use types::limits::API_NAMES_MAX;
use types::{Reason, Refusal, SpkiHash};

use super::checks;
use crate::command::{ApiTlsChange, Reply};
use crate::rows::{ApiRoot, ApiTls};
use crate::turn::{Handled, Turn, refuse};

pub(crate) fn handle(turn: &mut Turn<'_>, change: &ApiTlsChange) -> Handled {
    let row = match (change, turn.state.api_tls().cloned()) {
        (ApiTlsChange::Initialize(root), None) => {
            ApiTls { active: accept_root(turn, root)?, prepared: None, names: BTreeSet::new() }
        }
        (ApiTlsChange::Initialize(_), Some(_)) => return refuse(Reason::NotDue, "the cluster has an API root already"),
        (_, None) => return refuse(Reason::NoAuthority, "the cluster has no API root yet: try again in a moment"),
        (ApiTlsChange::Prepare(root), Some(row)) => ApiTls { prepared: Some(accept_root(turn, root)?), ..row },
        (ApiTlsChange::Activate(id), Some(row)) => activate(turn, row, *id)?,
        (ApiTlsChange::SetNames(names), Some(row)) => ApiTls { names: accept_names(turn, names)?, ..row },
    };
    turn.state.put_api_tls(row);
    Ok(Reply::Done)
}

fn accept_root(turn: &mut Turn<'_>, root: &ApiRoot) -> Result<ApiRoot, Refusal> {
    checks::wrapped(&root.key_wrapped)?;
    turn.fact_text("api_root", &root.id.to_hex());
    Ok(root.clone())
}

fn activate(turn: &mut Turn<'_>, row: ApiTls, id: SpkiHash) -> Result<ApiTls, Refusal> {
    let Some(prepared) = row.prepared.filter(|root| root.id == id) else {
        let message = format!("`{}` is not the prepared API root: see `chancery ca root describe`", id.to_hex());
        return refuse(Reason::PreconditionFailed, message);
    };
    turn.fact_text("api_root", &id.to_hex());
    turn.fact_text("previous_api_root", &row.active.id.to_hex());
    Ok(ApiTls { active: prepared, prepared: None, names: row.names })
}

/// Validates the names and returns them in canonical form.
fn accept_names(turn: &mut Turn<'_>, names: &[String]) -> Result<BTreeSet<String>, Refusal> {
    if names.len() > API_NAMES_MAX {
        return refuse(Reason::LimitExceeded, format!("the API can have at most {API_NAMES_MAX} extra names"));
    }
    let canonical = |name: &String| match name.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) => DnsName::parse(name).map(String::from),
    };
    let names = names.iter().map(canonical).collect::<Result<BTreeSet<_>, _>>()?;
    for ((namespace, entry), row) in turn.state.entry_table().iter() {
        if let Some(name) = row.spec().dns_names.iter().find(|name| names.contains(name.as_str())) {
            let message = format!(
                "entry `namespaces/{namespace}/entries/{entry}` has the DNS name `{name}` and would get no more SVIDs: \
                 remove the name from the entry first"
            );
            return refuse(Reason::PreconditionFailed, message);
        }
    }
    turn.fact_text("names", &Vec::from_iter(names.iter().map(String::as_str)).join(" "));
    Ok(names)
}
