//! `chancery ca bundle`: shows the trust bundle, and manages the external authorities in it.

use std::path::{Path, PathBuf};

use chancery_client::Client;
use chancery_client::proto::ca::v1::{
    Bundle, DeleteExternalAuthoritiesRequest, ExternalAuthorities, GetBundleRequest, GetExternalAuthoritiesRequest,
    SetExternalAuthoritiesRequest,
};
use clap::{Subcommand, ValueEnum};
use cli_common::input::text_file::read_text;
use cli_common::input::values::parse_on_off;
use cli_common::output::fields::{certificate_pem, format_fields, full_time, or_dash};
use cli_common::output::note;
use cli_common::{Context, Exit, Failure};
use serde_json::{Value, json};
use types::TrustDomain;

/// Subcommands of `bundle`.
#[derive(Subcommand, Debug)]
pub(crate) enum BundleCommand {
    /// Print the trust bundle
    Show {
        /// Output format: pem for the CA certificates, spiffe for the bundle document
        #[arg(long, value_name = "FORMAT", default_value = "pem")]
        format: BundleFormat,
    },
    /// Manage the roots and JWT keys of another issuer in this trust domain, such as SPIRE
    #[command(subcommand)]
    External(ExternalCommand),
    /// Chain SVIDs to a lasting root, for peers that have one fixed CA file
    #[command(subcommand)]
    Root(super::lasting_root::LastingRootCommand),
}

/// Subcommands of `ca bundle external`.
#[derive(Subcommand, Debug)]
pub(crate) enum ExternalCommand {
    /// Replace the external authorities, or change whether their SVIDs can call the API
    ///
    /// The other issuer can then impersonate any workload. `chancery migrate spire` also follows its rotations.
    Set {
        /// The other issuer's SPIFFE bundle document, or only its roots in PEM; - reads stdin; ends a running sync
        #[arg(long, value_name = "FILE", required_unless_present = "api_access")]
        bundle: Option<PathBuf>,
        /// Whether their SVIDs can call the API, with the roles of their SPIFFE IDs; off at first
        #[arg(long, value_name = "on|off", value_parser = parse_on_off, action = clap::ArgAction::Set)]
        api_access: Option<bool>,
    },
    /// Show the external authorities and the state of their sync
    Describe,
    /// Remove the external authorities, so that their SVIDs are rejected
    Delete,
}

/// Output format of a trust bundle.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum BundleFormat {
    /// CA certificates in PEM
    Pem,
    /// SPIFFE bundle document in JSON
    Spiffe,
}

/// Runs a `bundle` subcommand.
pub(crate) async fn run(command: BundleCommand, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let validate_only = context.dry_run();
    let external = match command {
        BundleCommand::Show { format } => {
            return show(&client.bundles().get(GetBundleRequest {}).await?, format, context);
        }
        BundleCommand::Root(command) => return super::lasting_root::run(command, &client, context).await,
        BundleCommand::External(ExternalCommand::Set { bundle, api_access }) => {
            let document = match bundle {
                Some(path) => read_document(&client, &path).await?,
                None => String::new(),
            };
            let request = SetExternalAuthoritiesRequest { document, api_access, validate_only, ..Default::default() };
            client.bundles().set_external(request).await?
        }
        BundleCommand::External(ExternalCommand::Describe) => {
            client.bundles().get_external(GetExternalAuthoritiesRequest {}).await?
        }
        BundleCommand::External(ExternalCommand::Delete) => {
            let request = DeleteExternalAuthoritiesRequest { validate_only, ..Default::default() };
            client.bundles().delete_external(request).await?;
            return context.print_removed("externalAuthorities", "deleted the external authorities");
        }
    };
    context.print_message_as(&external, &describe(&external))
}

fn show(bundle: &Bundle, format: BundleFormat, context: &Context) -> Result<(), Failure> {
    let published = TrustDomain::parse(&bundle.trust_domain).ok();
    let published = published.and_then(|name| ca::Bundle::from_json(name, &bundle.document).ok());
    let published = published.ok_or_else(|| Failure::new(Exit::Failed, "the cluster returned a malformed bundle"))?;
    let roots: Vec<String> = published.roots.iter().map(|der| certificate_pem(der)).collect();
    let view = json!({
        "trust_domain": bundle.trust_domain,
        "sequence": bundle.sequence,
        "x509_authorities": roots,
        "document": serde_json::from_str::<Value>(&bundle.document).unwrap_or_default(),
    });
    match format {
        BundleFormat::Spiffe => context.print_as(&view, &bundle.document),
        BundleFormat::Pem => context.print_as(&view, roots.concat().trim_end()),
    }
}

/// Reads a bundle document, or makes one from certificates in PEM.
async fn read_document(client: &Client, path: &Path) -> Result<String, Failure> {
    let text = read_text(path)?;
    if text.trim_start().starts_with('{') {
        return Ok(text);
    }
    let invalid = |reason: String| Failure::new(Exit::Invalid, format!("cannot use `{}`: {reason}", path.display()));
    let roots = crypto::pki_file::certificates(text.as_bytes()).map_err(|error| invalid(error.to_string()))?;
    note(
        "note: PEM has no JWT keys, so the other issuer's JWT-SVIDs are rejected: pass its SPIFFE bundle to accept them",
    );
    let trust_domain = TrustDomain::parse(&client.bundles().get(GetBundleRequest {}).await?.trust_domain);
    let empty = ca::Bundle::empty(trust_domain.map_err(|error| invalid(error.to_string()))?);
    ca::Bundle { roots, ..empty }.to_json().map_err(|error| invalid(error.to_string()))
}

fn describe(external: &ExternalAuthorities) -> String {
    if external.update_time.is_none() {
        return "no external authorities".to_owned();
    }
    let sync = match (external.synchronized_by.as_str(), full_time(external.sync_time.as_ref())) {
        ("", _) => "none".to_owned(),
        (principal, time) if external.sync_stopped => format!("STOPPED: {principal} last reported at {time}"),
        (principal, time) => format!("{principal} reported at {time}"),
    };
    let mut fields = vec![
        ("API access", if external.api_access { "on" } else { "off" }.to_owned()),
        ("Sync", sync),
        ("Updated", full_time(external.update_time.as_ref())),
        ("Last root expires", or_dash(&full_time(external.expire_time.as_ref()))),
    ];
    fields.extend(external.authorities.iter().map(|name| ("Authority", name.clone())));
    format_fields(&fields)
}
