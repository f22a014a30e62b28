//! `chancery auth identity-provider`: manages the OpenID Connect providers, CI systems and Kubernetes clusters whose
//! JWTs are trusted.

use std::path::PathBuf;

use chancery_client::proto::access::v1::{
    CreateScimTokenRequest, DeleteIdentityProviderRequest, IdentityProvider, ListIdentityProvidersRequest,
    SetIdentityProviderRequest,
};
use chancery_client::{Client, Error};
use clap::{Args, Subcommand};
use cli_common::input::jwks_file;
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{parse_cluster_scoped_name, parse_duration, short_name, to_wire_duration};
use cli_common::output::fields::{cluster_key_hash, enum_name, fetch_status, format_fields, or_dash, table_duration};
use cli_common::output::{Columns, Show, api_json, note, printable};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use serde::Serialize;
use transport::pki_file::PkiFile;
use types::{IdentityProviderName, Millis, Reason};

use super::token::print_created;

const LIST_HINT: &str = "chancery auth identity-provider list";

/// Subcommands of `auth identity-provider`.
#[derive(Subcommand, Debug)]
pub(crate) enum IdentityProviderCommand {
    /// Trust an identity provider for logins, bearer JWTs, requests between services or security events
    Create {
        #[command(flatten)]
        target: NameArgs,
        /// The identity provider's URL; must match the iss claim exactly
        #[arg(long, value_name = "URL")]
        url: String,
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Change an identity provider; a repeatable flag replaces the whole list, and an empty value ('') clears a setting
    ///
    /// A change to how users are identified ends their logins and access tokens.
    Update {
        #[command(flatten)]
        target: NameArgs,
        /// The identity provider's URL; must match the iss claim exactly
        #[arg(long, value_name = "URL")]
        url: Option<String>,
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// List the identity providers
    List(FilterArgs),
    /// Show an identity provider, and the values that its administrator and its users need
    Describe(NameArgs),
    /// Delete an identity provider with its logins, tokens, provisioned users and group mappings
    Delete(NameArgs),
    /// Print a new bearer token with which the identity provider provisions users and groups
    CreateScimToken {
        #[command(flatten)]
        target: NameArgs,
        /// Lifetime, at most 730d [default: 365d]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        ttl: Option<Millis>,
    },
}

/// The identity provider that a command works on.
#[derive(Args, Debug)]
pub(crate) struct NameArgs {
    /// Short name, or identityProviders/NAME; the identity provider's users are users/NAME/…
    #[arg(value_name = "PROVIDER", value_parser = parse_name)]
    name: String,
}

/// The settings of `auth identity-provider create` and `auth identity-provider update`.
#[derive(Args, Debug, Default, PartialEq)]
pub(crate) struct SettingsArgs {
    /// File with the identity provider's JWK set [default: the cluster fetches the keys from the provider]
    #[arg(long, value_name = "FILE")]
    jwks: Option<String>,
    /// File with the CA certificates of the identity provider's HTTPS server [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<String>,
    /// Claim that holds the user's name; choose one that users cannot change [default: sub]
    #[arg(long, value_name = "CLAIM")]
    username_claim: Option<String>,
    /// Convert user names to lowercase [default: true, unless the username claim is sub]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    ignore_username_case: Option<bool>,
    /// Accept an email address only if the email_verified claim is true; if false, it may be absent [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    require_verified_email: Option<bool>,
    /// Claim that holds the user's groups [default: groups]
    #[arg(long, value_name = "CLAIM")]
    groups_claim: Option<String>,
    /// Claim that every token must have; a trailing * matches any suffix, and 'A=1 || A=2' either value; may be
    /// repeated, and all must match
    #[arg(long = "require-claim", value_name = "NAME=VALUE")]
    required_claims: Vec<String>,
    /// Allow `chancery auth login` with this public OAuth 2.0 client
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Client secret, if the identity provider requires one even from a public client; the cluster shows it to anyone
    #[arg(long, value_name = "VALUE")]
    public_client_secret: Option<String>,
    /// Scope that a login requests in addition to openid; may be repeated
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<String>,
    /// Lifetime of a login, from 1m to 12h [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    login_ttl: Option<Millis>,
    /// Value of the acr claim that means multi-factor authentication; may be repeated
    #[arg(long = "mfa-acr", value_name = "VALUE")]
    mfa_acr_values: Vec<String>,
    /// Accept the identity provider's JWTs for the cluster's audience as bearer credentials; needs --require-claim
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    accept_bearer_jwts: Option<bool>,
    /// Audience for which agents accept the identity provider's JWTs as the end user of a request; may be repeated
    #[arg(long = "mesh-audience", value_name = "AUDIENCE")]
    mesh_audiences: Vec<String>,
    /// Accept the identity provider's security events (CAEP) for this audience
    #[arg(long, value_name = "AUDIENCE")]
    signals_audience: Option<String>,
}

/// Output of `auth identity-provider describe`.
#[derive(Serialize)]
struct DescribeView {
    #[serde(flatten, serialize_with = "api_json::serialize")]
    provider: IdentityProvider,
    audience: String,
    cluster_key_hash: String,
    addresses: Vec<String>,
    scim_url: String,
    events_url: String,
}

fn print_warnings(provider: &IdentityProvider) {
    provider.warnings.iter().for_each(|text| note(&format!("warning: {}", printable(text))));
}

fn uses(provider: &IdentityProvider) -> String {
    let uses = [
        ("login", !provider.client_id.is_empty()),
        ("bearer", provider.accept_bearer_jwts),
        ("mesh", !provider.mesh_audiences.is_empty()),
        ("signals", !provider.signals_audience.is_empty()),
    ];
    let enabled: Vec<&str> = uses.into_iter().filter_map(|(name, is_enabled)| is_enabled.then_some(name)).collect();
    or_dash(&enabled.join(" "))
}

fn status(provider: &IdentityProvider) -> String {
    fetch_status(&enum_name(provider.status().as_str_name(), "IDENTITY_PROVIDER_STATUS_"), &provider.fetch_error)
}

const PROVIDER_COLUMNS: Columns<IdentityProvider> = &[
    ("NAME", |provider| short_name(&provider.name).to_owned()),
    ("URL", |provider| provider.url.clone()),
    ("USED FOR", uses),
    ("STATUS", status),
];

impl Show for DescribeView {
    fn text(&self) -> String {
        let provider = &self.provider;
        let choice = |value: Option<bool>, yes: &str, no: &str| {
            value.map_or("-", |is_on| if is_on { yes } else { no }).to_owned()
        };
        format_fields(&[
            ("name", provider.name.clone()),
            ("URL", provider.url.clone()),
            ("used for", uses(provider)),
            ("status", status(provider)),
            ("keys", if provider.use_discovery { "fetched from the identity provider" } else { "fixed" }.to_owned()),
            ("CA certificates", provider.ca_certificates.len().to_string()),
            ("username claim", provider.username_claim.clone()),
            ("username case", choice(provider.ignore_username_case, "ignored", "significant")),
            ("email_verified", choice(provider.require_verified_email, "required", "may be absent")),
            ("groups claim", provider.groups_claim.clone()),
            ("required claims", or_dash(&provider.required_claims.join(", "))),
            ("client ID", or_dash(&provider.client_id)),
            ("public secret", or_dash(&provider.public_client_secret)),
            ("scopes", or_dash(&provider.scopes.join(" "))),
            ("login TTL", table_duration(provider.login_ttl.as_ref())),
            ("MFA acr values", or_dash(&provider.mfa_acr_values.join(" "))),
            ("mesh audiences", or_dash(&provider.mesh_audiences.join(" "))),
            ("signals audience", or_dash(&provider.signals_audience)),
            ("cluster audience", self.audience.clone()),
            ("SCIM URL", self.scim_url.clone()),
            ("events URL", self.events_url.clone()),
            ("client flags", format!("--addr {} --cluster-key {}", self.addresses.join(","), self.cluster_key_hash)),
        ])
    }
}

impl SettingsArgs {
    /// Returns the identity provider to send: `provider` with the settings that were given, and without output-only
    /// fields.
    fn apply(self, mut provider: IdentityProvider) -> Result<IdentityProvider, Failure> {
        let as_path = |text: String| (!text.is_empty()).then(|| PathBuf::from(text));
        if let Some(path) = self.jwks.map(as_path) {
            provider.use_discovery = path.is_none();
            provider.jwks = path.as_deref().map(jwks_file::read).transpose()?.unwrap_or_default();
        }
        if let Some(path) = self.ca_file.map(as_path) {
            provider.ca_certificates = match path {
                Some(path) => PkiFile::open(&path)?.parse(crypto::pki_file::certificates)?,
                None => Vec::new(),
            };
        }
        let client_id = self.client_id.unwrap_or(provider.client_id);
        if client_id.is_empty() {
            provider.scopes = Vec::new();
            provider.login_ttl = None;
            provider.public_client_secret = String::new();
        }
        let list = |given: Vec<String>, current: Vec<String>| {
            if given.is_empty() { current } else { given.into_iter().filter(|item| !item.is_empty()).collect() }
        };
        Ok(IdentityProvider {
            name: provider.name,
            url: provider.url,
            jwks: if provider.use_discovery { String::new() } else { provider.jwks },
            use_discovery: provider.use_discovery,
            ca_certificates: provider.ca_certificates,
            username_claim: self.username_claim.unwrap_or(provider.username_claim),
            groups_claim: self.groups_claim.unwrap_or(provider.groups_claim),
            required_claims: list(self.required_claims, provider.required_claims),
            client_id,
            public_client_secret: self.public_client_secret.unwrap_or(provider.public_client_secret),
            scopes: list(self.scopes, provider.scopes),
            login_ttl: self.login_ttl.map(to_wire_duration).or(provider.login_ttl),
            mfa_acr_values: list(self.mfa_acr_values, provider.mfa_acr_values),
            accept_bearer_jwts: self.accept_bearer_jwts.unwrap_or(provider.accept_bearer_jwts),
            mesh_audiences: list(self.mesh_audiences, provider.mesh_audiences),
            signals_audience: self.signals_audience.unwrap_or(provider.signals_audience),
            status: 0,
            fetch_error: String::new(),
            update_time: None,
            etag: provider.etag,
            // The cluster keeps these if they are unset, or applies the defaults of a new username claim.
            ignore_username_case: self.ignore_username_case,
            require_verified_email: self.require_verified_email,
            warnings: Vec::new(),
        })
    }
}

/// Runs an `auth identity-provider` subcommand.
pub(crate) async fn run(command: IdentityProviderCommand, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let providers = client.identity_providers();
    let validate_only = context.dry_run();
    match command {
        IdentityProviderCommand::Create { target: NameArgs { name }, url, settings } => {
            if list(&client, "").await?.iter().any(|provider| provider.name == name) {
                let hint = format!("chancery auth identity-provider update {}", short_name(&name));
                return Err(Failure::new(Exit::Conflict, format!("`{name}` already exists")).hint(hint));
            }
            let provider =
                settings.apply(IdentityProvider { name, url, use_discovery: true, ..IdentityProvider::default() })?;
            set(&client, provider, "created", context).await
        }
        IdentityProviderCommand::Update { target, url, settings } => {
            if url.is_none() && settings == SettingsArgs::default() {
                return Err(Failure::nothing_to_update("auth identity-provider update"));
            }
            // The etag makes the change fail if the identity provider has changed since this read.
            let mut current = get(&client, &target.name).await?;
            if let Some(url) = url {
                current.url = url;
            }
            set(&client, settings.apply(current)?, "updated", context).await
        }
        IdentityProviderCommand::List(args) => {
            let providers = list(&client, &args.filter).await?;
            providers.iter().for_each(print_warnings);
            context.print_messages(providers, PROVIDER_COLUMNS)
        }
        IdentityProviderCommand::Describe(target) => context.print(&describe(&client, &target.name).await?),
        IdentityProviderCommand::Delete(NameArgs { name }) => {
            let provider = get(&client, &name).await?;
            let request = DeleteIdentityProviderRequest { name, validate_only, ..Default::default() };
            providers.delete(request).await.hint_for(Reason::NotFound, LIST_HINT)?;
            context.print_message_as(&provider, &format!("deleted {}", provider.name))
        }
        IdentityProviderCommand::CreateScimToken { target, ttl } => {
            let provider = target.name;
            let ttl = ttl.map(to_wire_duration);
            let request =
                CreateScimTokenRequest { identity_provider: provider, ttl, validate_only, request_id: String::new() };
            let created = providers.create_scim_token(request).await.hint_for(Reason::NotFound, LIST_HINT)?;
            print_created(&created.name, created.token, created.expire_time.as_ref(), context)
        }
    }
}

async fn set(client: &Client, provider: IdentityProvider, verb: &str, context: &Context) -> Result<(), Failure> {
    let request = SetIdentityProviderRequest {
        identity_provider: Some(provider),
        validate_only: context.dry_run(),
        request_id: String::new(),
    };
    let provider = client.identity_providers().set(request).await?;
    print_warnings(&provider);
    context.print_message_as(&provider, &format!("{verb} {}", provider.name))
}

async fn list(client: &Client, filter: &str) -> Result<Vec<IdentityProvider>, Error> {
    let providers = client.identity_providers();
    let request = ListIdentityProvidersRequest { filter: filter.to_owned(), ..Default::default() };
    fetch_all(request, &providers).await
}

async fn get(client: &Client, name: &str) -> Result<IdentityProvider, Failure> {
    let provider = list(client, "").await?.into_iter().find(|provider| provider.name == name);
    provider.ok_or_else(|| Failure::new(Exit::NotFound, format!("`{name}` was not found")).hint(LIST_HINT))
}

async fn describe(client: &Client, name: &str) -> Result<DescribeView, Failure> {
    let provider = get(client, name).await?;
    print_warnings(&provider);
    let trust = client.trust_document();
    // Use the advertised addresses. Those in `--addr` may be reachable only from this machine.
    let addresses: Vec<String> = trust.statement().nodes.iter().map(|node| node.api_address.to_string()).collect();
    let host = addresses.first().cloned().unwrap_or_default();
    let id = short_name(name);
    Ok(DescribeView {
        provider,
        audience: trust.statement().cluster_id.audience(),
        cluster_key_hash: cluster_key_hash(&trust).to_hex(),
        addresses,
        scim_url: format!("https://{host}/scim/v2/{id}"),
        events_url: format!("https://{host}/ssf/{id}/events"),
    })
}

fn parse_name(text: &str) -> Result<String, String> {
    parse_cluster_scoped_name(text, "identityProviders", IdentityProviderName::parse)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_keeps_what_was_not_given() {
        let current = IdentityProvider {
            use_discovery: true,
            required_claims: vec!["org=acme".to_owned()],
            client_id: "cli".to_owned(),
            scopes: vec!["email".to_owned()],
            accept_bearer_jwts: true,
            mesh_audiences: vec!["shop".to_owned()],
            etag: "7".to_owned(),
            ..IdentityProvider::default()
        };
        let listed = IdentityProvider { jwks: "{}".to_owned(), status: 1, ..current.clone() };
        let settings = SettingsArgs { mesh_audiences: vec![String::new()], ..SettingsArgs::default() };
        assert_eq!(
            settings.apply(listed).expect("valid"),
            IdentityProvider { mesh_audiences: Vec::new(), ..current.clone() }
        );
        let settings = SettingsArgs { client_id: Some(String::new()), ..SettingsArgs::default() };
        let without_logins = IdentityProvider { client_id: String::new(), scopes: Vec::new(), ..current.clone() };
        assert_eq!(settings.apply(current).expect("valid"), without_logins);
    }
}
