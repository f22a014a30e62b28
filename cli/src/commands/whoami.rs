//! `chancery whoami`: shows the caller's principal, roles, groups and credential, and what a client needs to
//! authenticate to the cluster with a token.

use chancery_client::proto::cluster::v1::WhoAmIRequest;
use serde::Serialize;
use types::{SpkiHash, Time};

use crate::commands::role::BindingView;
use crate::context::Context;
use crate::failure::Failure;
use crate::input::values::{format_date, format_minute, from_wire_time, short_name};
use crate::output::fields::rfc3339;
use crate::output::{Show, printable};

#[derive(Serialize)]
struct WhoAmIView {
    principal: String,
    bindings: Vec<BindingView>,
    groups: Vec<String>,
    credential: String,
    is_token: bool,
    mfa: bool,
    expire_time: Option<String>,
    cluster_key_hash: String,
    audience: String,
    #[serde(skip)]
    expires: Option<Time>,
}

impl Show for WhoAmIView {
    fn text(&self) -> String {
        let roles: Vec<String> = self.bindings.iter().map(|binding| format_role(binding, &self.principal)).collect();
        let roles = if roles.is_empty() { "none".to_owned() } else { roles.join(", ") };
        let expires = match self.expires {
            None => String::new(),
            Some(time) if self.credential == "key" && !self.is_token => {
                format!("   enrolled until {}", format_date(time))
            }
            Some(time) => format!("   valid until {}", format_minute(time)),
        };
        let mut lines = vec![format!("{}   role {roles}{expires}", self.principal)];
        if !self.groups.is_empty() {
            let groups: Vec<&str> = self.groups.iter().map(|name| short_name(name)).collect();
            lines.push(format!("groups {}", groups.join(", ")));
        }
        let token = if self.is_token { " (access token)" } else { "" };
        let mfa = if self.mfa {
            "   mfa yes"
        } else if self.principal.starts_with("users/") {
            "   mfa no"
        } else {
            ""
        };
        lines.push(format!("credential {}{token}{mfa}", self.credential));
        lines.push(format!("cluster key {}   audience {}", self.cluster_key_hash, self.audience));
        lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
    }
}

/// Prints the caller's principal, roles and enrollment expiry.
pub(crate) async fn run(context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let response = client.cluster().who_am_i(WhoAmIRequest {}).await?;
    let trust = client.trust_document();
    context.print(&WhoAmIView {
        principal: response.principal,
        bindings: response.bindings.into_iter().map(BindingView::from).collect(),
        groups: response.groups,
        credential: response.credential,
        is_token: response.is_token,
        mfa: response.mfa,
        expire_time: rfc3339(response.expire_time.as_ref()),
        cluster_key_hash: SpkiHash(crypto::hash::sha256(&trust.wire().cluster_spki)).to_hex(),
        audience: trust.statement().cluster_id.audience(),
        expires: response.expire_time.as_ref().map(from_wire_time),
    })
}

fn format_role(binding: &BindingView, caller: &str) -> String {
    let scope = if binding.scope == "cluster" { String::new() } else { format!(" in {}", binding.scope) };
    let group = if binding.principal == caller { String::new() } else { format!(" through {}", binding.principal) };
    format!("{}{scope}{group}{}", binding.role, binding.until())
}
