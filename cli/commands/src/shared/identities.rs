//! Resolves the ways in which a command line names an identity.

use chancery_client::proto::access::v1::ListLoginRolesRequest;
use chancery_client::proto::ca::v1::GetBundleRequest;
use cli_common::input::pagination::fetch_all;
use cli_common::{Context, Exit, Failure};

/// The collections whose resource names are principals.
const PRINCIPALS: [&str; 4] = ["users/", "operators/", "agents/", "identityProviders/"];

/// Returns the principal that `input` names: a principal's own name, `loginRoles/NAME`, the path of a SPIFFE ID, or the
/// part of that path after `/ns/NAMESPACE/`. A SPIFFE ID may contain variables.
pub(crate) async fn resolve(input: String, context: &Context) -> Result<String, Failure> {
    if input.starts_with("spiffe://") || PRINCIPALS.iter().any(|prefix| input.starts_with(prefix)) {
        return Ok(input);
    }
    let client = context.client().await?;
    if input.starts_with("loginRoles/") {
        let roles = fetch_all(ListLoginRolesRequest::default(), &client.login_roles()).await?;
        return roles.into_iter().find(|role| role.name == input).map(|role| role.spiffe_id).ok_or_else(|| {
            Failure::new(Exit::NotFound, format!("`{input}` does not exist")).hint("chancery auth login-role list")
        });
    }
    let path = if input.starts_with('/') { input } else { format!("/ns/{}/{input}", context.namespace()) };
    let bundle = client.bundles().get(GetBundleRequest {}).await?;
    Ok(format!("spiffe://{}{path}", bundle.trust_domain))
}
