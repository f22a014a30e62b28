//! `chancery whoami`: shows the caller's principal and roles.

use chancery_client::proto::cluster::v1::WhoAmIRequest;
use serde::Serialize;

use crate::commands::role::BindingView;
use crate::context::Context;
use crate::failure::Failure;
use crate::input::values::{format_date, from_wire_time};
use crate::output::Show;
use crate::output::fields::rfc3339;

#[derive(Serialize)]
struct WhoAmIView {
    principal: String,
    bindings: Vec<BindingView>,
    expire_time: Option<String>,
    #[serde(skip)]
    expires: String,
}

impl Show for WhoAmIView {
    fn text(&self) -> String {
        let roles: Vec<String> = self.bindings.iter().map(format_role).collect();
        let roles = if roles.is_empty() { "none".to_owned() } else { roles.join(", ") };
        let expires =
            if self.expires.is_empty() { String::new() } else { format!("   enrolled until {}", self.expires) };
        format!("{}   role {roles}{expires}", self.principal)
    }
}

/// Prints the caller's principal, roles and enrollment expiry.
pub(crate) async fn run(context: &Context) -> Result<(), Failure> {
    let response = context.client().await?.cluster().who_am_i(WhoAmIRequest {}).await?;
    context.print(&WhoAmIView {
        principal: response.principal,
        bindings: response.bindings.into_iter().map(BindingView::from).collect(),
        expire_time: rfc3339(response.expire_time.as_ref()),
        expires: response.expire_time.as_ref().map(|time| format_date(from_wire_time(time))).unwrap_or_default(),
    })
}

fn format_role(binding: &BindingView) -> String {
    match binding.scope.as_str() {
        "cluster" => binding.role.clone(),
        scope => format!("{} in {scope}", binding.role),
    }
}
