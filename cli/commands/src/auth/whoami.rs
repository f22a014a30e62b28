//! `chancery auth whoami`: shows the caller's principal, roles, groups and credential, and what a client needs to
//! authenticate to the cluster with a token.

use chancery_client::proto::cluster::v1::{Binding, WhoAmIRequest, WhoAmIResponse};
use cli_common::input::values::{format_date, format_minute, from_wire_time, short_name};
use cli_common::output::fields::cluster_key_hash;
use cli_common::output::{Show, api_json, printable};
use cli_common::{Context, Failure, cluster_time};
use serde::Serialize;

use crate::shared::roles::restrictions;

#[derive(Serialize)]
struct WhoAmIView {
    #[serde(flatten, serialize_with = "api_json::serialize")]
    caller: WhoAmIResponse,
    cluster_key_hash: String,
    audience: String,
}

impl Show for WhoAmIView {
    fn text(&self) -> String {
        let caller = &self.caller;
        let mut roles: Vec<String> =
            caller.bindings.iter().map(|binding| format_role(binding, &caller.principal)).collect();
        if caller.omitted_binding_count > 0 {
            roles.push(format!("and {} more", caller.omitted_binding_count));
        }
        let roles = if roles.is_empty() { "none".to_owned() } else { roles.join(", ") };
        let expires = match caller.expire_time.as_ref().map(from_wire_time) {
            None => String::new(),
            Some(time) if caller.credential == "key" && !caller.is_token => {
                format!("   enrolled until {}", format_date(time))
            }
            Some(time) => format!("   valid until {}", format_minute(time)),
        };
        let mut lines = vec![format!("{}   role {roles}{expires}", caller.principal)];
        if !caller.groups.is_empty() {
            let groups: Vec<&str> = caller.groups.iter().map(|name| short_name(name)).collect();
            lines.push(format!("groups {}", groups.join(", ")));
        }
        let token = if caller.is_token { " (access token)" } else { "" };
        let mfa = if caller.mfa {
            "   mfa yes"
        } else if caller.principal.starts_with("users/") {
            "   mfa no"
        } else {
            ""
        };
        lines.push(format!("credential {}{token}{mfa}", caller.credential));
        lines.push(format!("cluster key {}   audience {}", self.cluster_key_hash, self.audience));
        lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
    }
}

/// Prints the caller's principal, roles and enrollment expiry.
pub(crate) async fn run(context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let caller = client.cluster().who_am_i(WhoAmIRequest {}).await?;
    caller.current_time.iter().for_each(cluster_time::warn_if_skewed);
    let trust = client.trust_document();
    context.print(&WhoAmIView {
        caller,
        cluster_key_hash: cluster_key_hash(&trust).to_hex(),
        audience: trust.statement().cluster_id.audience(),
    })
}

fn format_role(binding: &Binding, caller: &str) -> String {
    let scope = if binding.scope == "cluster" { String::new() } else { format!(" in {}", binding.scope) };
    let group = if binding.principal == caller { String::new() } else { format!(" through {}", binding.principal) };
    format!("{}{scope}{group}{}", binding.role, restrictions(binding))
}
