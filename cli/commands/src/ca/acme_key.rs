//! `chancery ca acme-key`: manages the keys with which ACME clients register (external account binding).

use chancery_client::Address;
use chancery_client::proto::ca::v1::{AcmeKey, CreateAcmeKeyRequest, DeleteAcmeKeyRequest, ListAcmeKeysRequest};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{parse_dns_name, parse_duration, short_name, to_wire_duration};
use cli_common::output::fields::{format_fields, full_time, or_dash, rfc3339};
use cli_common::output::{Columns, api_json};
use cli_common::{Context, Failure, ResultExt as _};
use serde::Serialize;
use types::{CertificateProfileName, Millis, Reason};

/// Subcommands of `ca acme-key`.
#[derive(Subcommand, Debug)]
pub(crate) enum AcmeKeyCommand {
    /// Create a key with which an ACME client can register, and print its secret once
    Create(CreateArgs),
    /// List the ACME keys in the namespace
    List(FilterArgs),
    /// Delete an ACME key; the accounts that registered with it keep working
    Delete {
        /// ID of the key
        id: String,
    },
}

/// Arguments of `ca acme-key create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Profile of the certificates; it must have been created or updated with --acme
    #[arg(long, value_name = "NAME")]
    profile: String,
    /// Allow only names under this suffix; repeatable [default: all names of the profile]
    #[arg(long = "dns-suffix", value_name = "SUFFIX", value_parser = parse_dns_name)]
    dns_suffixes: Vec<String>,
    /// How long clients can register with the key; accounts outlive it [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Millis>,
    /// How many accounts may register with the key
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    max_accounts: u32,
}

/// Output of `ca acme-key create`.
#[derive(Serialize)]
struct CreatedView {
    #[serde(flatten, serialize_with = "api_json::serialize")]
    key: AcmeKey,
    directory_url: String,
    key_id: String,
    hmac_key: String,
}

/// Runs a `ca acme-key` subcommand.
pub(crate) async fn run(command: AcmeKeyCommand, context: &Context) -> Result<(), Failure> {
    match command {
        AcmeKeyCommand::Create(args) => create(args, context).await,
        AcmeKeyCommand::List(args) => list(args, context).await,
        AcmeKeyCommand::Delete { id } => delete(&id, context).await,
    }
}

/// Returns the full name of an ACME key or account, given its ID or full name. The cluster validates the ID.
pub(super) fn full_name(id: &str, collection: &'static str, context: &Context) -> Result<String, Failure> {
    context.namespaced_name(id, collection, |id| Ok(id.to_owned()))
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), Failure> {
    let request = CreateAcmeKeyRequest {
        profile: context.namespaced_name(&args.profile, "certificateProfiles", CertificateProfileName::parse)?,
        dns_suffixes: args.dns_suffixes,
        ttl: args.ttl.map(to_wire_duration),
        max_accounts: args.max_accounts,
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let client = context.client().await?;
    let created = client.acme().create_key(request).await;
    let created = created.hint_for(Reason::NotFound, "chancery ca profile list --namespace NAMESPACE")?;
    let address = context.addresses().first().or_else(|| client.addresses().next()).map_or("HOST", Address::as_str);
    let view = CreatedView {
        key: created.key.clone().unwrap_or_default(),
        directory_url: format!("https://{address}{}", created.directory_path),
        key_id: created.key_id.clone(),
        hmac_key: created.hmac_key.clone(),
    };
    let text = if context.dry_run() { format!("created an ACME key for {}", view.key.profile) } else { view.text() };
    context.print_as(&view, &text)
}

async fn list(args: FilterArgs, context: &Context) -> Result<(), Failure> {
    let acme = context.client().await?.acme();
    let request = ListAcmeKeysRequest { parent: context.parent(), filter: args.filter, ..Default::default() };
    context.print_messages(fetch_all(request, &acme).await?, KEY_COLUMNS)
}

async fn delete(id: &str, context: &Context) -> Result<(), Failure> {
    let name = full_name(id, "acmeKeys", context)?;
    let request = DeleteAcmeKeyRequest { name: name.clone(), validate_only: context.dry_run(), ..Default::default() };
    let deleted = context.client().await?.acme().delete_key(request).await;
    deleted.hint_for(Reason::NotFound, "chancery ca acme-key list --namespace NAMESPACE")?;
    context.print_removed(&name, &format!("deleted ACME key {}", short_name(&name)))
}

impl CreatedView {
    fn text(&self) -> String {
        let Self { key, directory_url, key_id, hmac_key } = self;
        let fields = format_fields(&[
            ("directory", directory_url.clone()),
            ("key ID", key_id.clone()),
            ("HMAC key", hmac_key.clone()),
            ("expires", rfc3339(key.expire_time.as_ref()).unwrap_or_default()),
        ]);
        // The HMAC key may start with a hyphen, so it needs the `=`.
        format!(
            "{fields}\n\nThe HMAC key is shown only once. To get a certificate with certbot:\n\n  \
             chancery ca root > chancery-ca.pem\n  \
             REQUESTS_CA_BUNDLE=chancery-ca.pem certbot certonly --standalone --domains NAME \\\n    \
             --server {directory_url} \\\n    \
             --eab-kid={key_id} --eab-hmac-key={hmac_key}"
        )
    }
}

const KEY_COLUMNS: Columns<AcmeKey> = &[
    ("ID", |key| short_name(&key.name).to_owned()),
    ("PROFILE", |key| short_name(&key.profile).to_owned()),
    ("DNS SUFFIXES", |key| or_dash(&key.dns_suffixes.join(","))),
    ("ACCOUNTS", |key| format!("{} of {}", key.account_count, key.max_accounts)),
    ("EXPIRES", |key| full_time(key.expire_time.as_ref())),
    ("CREATED BY", |key| key.created_by.clone()),
];
