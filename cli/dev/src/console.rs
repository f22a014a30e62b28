//! The one-time link to the console of a development cluster.
//!
//! The link logs in as the admin. It is created only if the cluster stays up, and is never part of the tour's report or
//! of a file in the data directory.

use chancery_client::proto::access::v1::CreateLoginLinkRequest;
use cli_common::input::values::to_wire_duration;
use types::limits::{ACCESS_TOKEN_TTL_MAX, LOGIN_LINK_TTL};

use crate::dev_cluster::DevCluster;
use crate::step_error::StepError;

/// Returns a new link with its explanation, or the reason why there is none.
pub(super) async fn invitation(cluster: &DevCluster) -> String {
    match create_link(cluster).await {
        Ok(link) => format!(
            "Open the console as the admin. The link works once, within {LOGIN_LINK_TTL}; `chancery console` prints \
             another:\n  {link}"
        ),
        Err(error) => format!("Cannot create a console link: {error}\nRun `chancery console` to try again."),
    }
}

async fn create_link(cluster: &DevCluster) -> Result<String, StepError> {
    let ttl = Some(to_wire_duration(ACCESS_TOKEN_TTL_MAX));
    let request = CreateLoginLinkRequest { ttl, ..Default::default() };
    let link = cluster.client()?.tokens().create_login_link(request).await?;
    // A node gives a caller on its own host the URL of its loopback listener, which needs no certificate.
    StepError::ensure(!link.console_url.is_empty(), || "the node has no console listener".to_owned())?;
    Ok(format!("{}link#{}", link.console_url, link.code))
}
