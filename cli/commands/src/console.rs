//! `chancery console`: opens the web console with a one-time link.

use chancery_client::Address;
use chancery_client::proto::access::v1::{CreateLoginLinkRequest, CreateLoginLinkResponse};
use clap::Args;
use cli_common::input::values::{parse_duration, to_wire_duration};
use cli_common::output::fields::{rfc3339, table_time};
use cli_common::output::{Format, note};
use cli_common::{Context, Exit, Failure};
use serde_json::json;
use types::Millis;
use url::Url;

use crate::shared::browser;

/// Arguments of `console`.
#[derive(Args, Debug)]
pub(crate) struct ConsoleArgs {
    /// Print the link without opening a browser
    #[arg(long)]
    no_browser: bool,
    /// Lifetime of the session, at most 12h [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Millis>,
}

/// Creates a login link, prints it and opens it. In the table format, stdout gets only the link.
pub(crate) async fn run(args: ConsoleArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let validate_only = context.dry_run();
    let request =
        CreateLoginLinkRequest { ttl: args.ttl.map(to_wire_duration), validate_only, request_id: String::new() };
    let link = client.tokens().create_login_link(request).await?;
    if validate_only {
        return context.print_as(&json!({}), "a login link can be created");
    }
    let addresses: Vec<&str> = client.addresses().map(Address::as_str).collect();
    let url = link_url(&link, &addresses)?;
    let expires = link.expire_time.as_ref();
    let session_expires = link.session_expire_time.as_ref();
    if context.format() == Format::Table {
        let expires = table_time(expires);
        let session_expires = table_time(session_expires);
        note(&format!("the link works once and expires {expires}; its session expires {session_expires}"));
    }
    let view = json!({
        "url": url.as_str(), "expire_time": rfc3339(expires),
        "name": link.name, "session_expire_time": rfc3339(session_expires),
    });
    context.print_as(&view, url.as_str())?;
    if !args.no_browser {
        browser::open(&url);
    }
    Ok(())
}

/// Builds the URL of a login link for a client that reaches the cluster at `addresses`.
fn link_url(link: &CreateLoginLinkResponse, addresses: &[&str]) -> Result<Url, Failure> {
    let console_url = if link.console_url.is_empty() {
        // Prefer the node that has just responded, unless this client reaches it at another address.
        let responder = link.api_address.as_str();
        let address = addresses.first().copied().filter(|_| !addresses.contains(&responder)).unwrap_or(responder);
        format!("https://{address}/console/")
    } else {
        link.console_url.clone()
    };
    let url = Url::parse(&format!("{console_url}link#{}", link.code)).ok();
    url.filter(|url| matches!(url.scheme(), "https" | "http")).ok_or_else(|| {
        Failure::new(Exit::Failed, "the node returned an invalid console URL")
            .hint("check `console.url` in the node's configuration")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_uses_the_configured_url_or_a_reachable_node() {
        let cases: [(&str, &[&str], Option<&str>); 4] = [
            ("https://lb.example/console/", &["a:7443"], Some("https://lb.example/console/link#c")),
            ("", &["a:7443", "b:7443"], Some("https://b:7443/console/link#c")),
            ("", &["localhost:9000"], Some("https://localhost:9000/console/link#c")),
            ("file:///etc/", &["a:7443"], None),
        ];
        for (console_url, addresses, expected) in cases {
            let link = CreateLoginLinkResponse {
                code: "c".to_owned(),
                console_url: console_url.to_owned(),
                api_address: "b:7443".to_owned(),
                ..CreateLoginLinkResponse::default()
            };
            assert_eq!(link_url(&link, addresses).ok().as_ref().map(Url::as_str), expected);
        }
    }
}
