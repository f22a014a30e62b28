//! `chancery ca profile`: manages the profiles that say what certificates a namespace may get.

use chancery_client::api::Pki;
use chancery_client::proto::ca::v1::{
    CertificateKeyType, CertificateUsage, DeleteCertificateProfileRequest, GetCertificateProfileRequest,
    ListCertificateProfilesRequest, PkiProfile, SetCertificateProfileRequest,
};
use clap::{ArgGroup, Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{
    Choices, choice_parser, parse_dns_name, parse_duration, parse_issuer, parse_lowercase, short_name, to_wire_duration,
};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use types::{CertificateProfileName, Millis, Reason};

use super::views::{PROFILE_COLUMNS, profile_text};

/// The options of `ca profile create` that allow names, of which it needs at least one.
const NAME_ARG_IDS: [&str; 6] = ["dns_suffix", "ip_range", "common_name", "uri", "email", "short_name"];

/// Subcommands of `ca profile`.
#[derive(Subcommand, Debug)]
pub(crate) enum ProfileCommand {
    /// Create a profile (cluster admins only)
    #[command(group(ArgGroup::new("names").args(NAME_ARG_IDS).required(true).multiple(true)))]
    Create {
        /// Profile name
        name: String,
        /// Certificate issuer that signs
        #[arg(long, value_name = "ISSUER", value_parser = parse_issuer)]
        issuer: String,
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Change a profile (cluster admins only); certificates that were already issued are not affected
    Update(UpdateArgs),
    /// List the profiles of a namespace
    List(FilterArgs),
    /// Show a profile
    Describe {
        /// Profile name
        name: String,
    },
    /// Delete a profile (cluster admins only); its certificates are not revoked
    Delete {
        /// Profile name
        name: String,
    },
}

/// Options of both `ca profile create` and `ca profile update`.
#[derive(Args, Debug, Default, PartialEq)]
pub(crate) struct SettingsArgs {
    /// Allow this DNS name and its subdomains, within the namespace's suffixes; may be repeated
    #[arg(long, value_name = "SUFFIX", value_parser = parse_dns_name)]
    dns_suffix: Vec<String>,
    /// Allow names such as *.example.org
    #[arg(long)]
    allow_wildcards: bool,
    /// Allow the IP addresses in this range; may be repeated
    #[arg(long, value_name = "CIDR", value_parser = parse_lowercase)]
    ip_range: Vec<String>,
    /// Extended key usage of every certificate; may be repeated, and replaces the list [default: server]
    #[arg(long, value_name = "USAGE", value_parser = choice_parser(USAGES))]
    usage: Vec<CertificateUsage>,
    /// Accepted type of public key; may be repeated, and replaces the list [default: rsa, ecdsa]
    #[arg(long, value_name = "TYPE", value_parser = choice_parser(KEY_TYPES))]
    key_type: Vec<CertificateKeyType>,
    /// Lifetime of a certificate whose request has none [default: 90d]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Millis>,
    /// Longest lifetime, up to 30 years [default: 398d]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    max_ttl: Option<Millis>,
    /// Let ACME clients order certificates
    #[arg(long)]
    acme: bool,
    /// Subject of every certificate apart from its CN, such as "OU=Payments,O=Example"; "" for none
    #[arg(long, value_name = "NAME")]
    subject: Option<String>,
    /// Allow only DNS names that also match a pattern such as "db-*.example.org"; may be repeated, and replaces the
    /// list; "" for none
    #[arg(long, value_name = "PATTERN")]
    dns_pattern: Vec<String>,
    /// Allow common names that match a pattern such as "system:node:*"; may be repeated, like --dns-pattern
    #[arg(long, value_name = "PATTERN")]
    common_name: Vec<String>,
    /// Allow URIs that match a pattern such as "spiffe://cluster.local/*"; may be repeated, like --dns-pattern
    #[arg(long, value_name = "PATTERN")]
    uri: Vec<String>,
    /// Allow email addresses that match a pattern such as "*@example.org"; may be repeated, like --dns-pattern
    #[arg(long, value_name = "PATTERN")]
    email: Vec<String>,
    /// Allow host names without a dot, such as "etcd-*" or localhost; may be repeated, like --dns-pattern
    #[arg(long, value_name = "PATTERN")]
    short_name: Vec<String>,
    /// Allow only callers that match a template such as "spiffe://example.org/ns/pay/{service}", and fill its variables
    /// into the patterns; "" for any caller
    #[arg(long, value_name = "TEMPLATE")]
    caller: Option<String>,
    /// Key usage, where the key supports it; may be repeated, and replaces the list; "" for the default
    #[arg(long, value_name = "USAGE", value_parser = KEY_USAGES)]
    key_usage: Vec<String>,
    /// Another extended key usage, such as 1.3.6.1.5.5.7.3.17; may be repeated, and replaces the list; "" for none
    #[arg(long, value_name = "OID")]
    usage_oid: Vec<String>,
    /// How long before its issuance a certificate becomes valid, up to 30d [default: 60s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    backdate: Option<Millis>,
    /// Smallest accepted key, if --key-type is only rsa or only ecdsa; 0 for any
    #[arg(long, value_name = "BITS")]
    min_key_bits: Option<u32>,
    /// Do not store certificates that last at most 7d (28h with --caller), so that any node signs them without a write
    #[arg(long)]
    skip_inventory: bool,
    /// Issue CA certificates to --caller, with the allowed names as their name constraints
    #[arg(long)]
    subordinate_ca: bool,
    /// Number of CAs allowed below a subordinate CA [default: 0]
    #[arg(long, value_name = "COUNT")]
    path_length: Option<u32>,
    /// Certify only this issuer's key as the subordinate CA, and activate its new chain
    #[arg(long, value_name = "ISSUER", value_parser = parse_issuer)]
    for_issuer: Option<String>,
    /// Let a subordinate CA share its root with others, although it can pass for them by a common name
    #[arg(long)]
    allow_any_common_name: bool,
}

/// Arguments of `ca profile update`.
#[derive(Args, Debug, Default, PartialEq)]
pub(crate) struct UpdateArgs {
    /// Profile name
    name: String,
    /// Certificate issuer that signs
    #[arg(long, value_name = "ISSUER", value_parser = parse_issuer)]
    issuer: Option<String>,
    #[command(flatten)]
    settings: SettingsArgs,
    /// Stop allowing a DNS suffix; may be repeated
    #[arg(long, value_name = "SUFFIX", value_parser = parse_dns_name)]
    remove_dns_suffix: Vec<String>,
    /// Stop allowing a range of IP addresses; may be repeated
    #[arg(long, value_name = "CIDR", value_parser = parse_lowercase)]
    remove_ip_range: Vec<String>,
    /// Stop allowing wildcard names
    #[arg(long, conflicts_with = "allow_wildcards")]
    no_wildcards: bool,
    /// Stop serving ACME clients
    #[arg(long, conflicts_with = "acme")]
    no_acme: bool,
    /// Store every certificate in the inventory
    #[arg(long, conflicts_with = "skip_inventory")]
    keep_inventory: bool,
}

const USAGES: Choices<CertificateUsage> = &[
    (&["server", "CERTIFICATE_USAGE_SERVER"], CertificateUsage::Server),
    (&["client", "CERTIFICATE_USAGE_CLIENT"], CertificateUsage::Client),
    (&["code-signing", "CERTIFICATE_USAGE_CODE_SIGNING"], CertificateUsage::CodeSigning),
    (&["email", "CERTIFICATE_USAGE_EMAIL"], CertificateUsage::Email),
];

const KEY_USAGES: [&str; 6] =
    ["digital-signature", "content-commitment", "key-encipherment", "data-encipherment", "key-agreement", ""];

const KEY_TYPES: Choices<CertificateKeyType> = &[
    (&["rsa", "CERTIFICATE_KEY_TYPE_RSA"], CertificateKeyType::Rsa),
    (&["ecdsa", "CERTIFICATE_KEY_TYPE_ECDSA"], CertificateKeyType::Ecdsa),
    (&["ed25519", "CERTIFICATE_KEY_TYPE_ED25519"], CertificateKeyType::Ed25519),
    (&["ml-dsa", "CERTIFICATE_KEY_TYPE_ML_DSA"], CertificateKeyType::MlDsa),
];

/// Parses a profile's short or full name into the full name.
pub(super) fn profile_name(text: &str, context: &Context) -> Result<String, Failure> {
    context.namespaced_name(text, "certificateProfiles", CertificateProfileName::parse)
}

/// Runs a `ca profile` subcommand.
pub(super) async fn run(command: ProfileCommand, context: &Context) -> Result<(), Failure> {
    let pki = context.client().await?.pki();
    match command {
        ProfileCommand::Create { name, issuer, settings } => {
            let name = profile_name(&name, context)?;
            match pki.get_profile(GetCertificateProfileRequest { name: name.clone(), include_chains: false }).await {
                Err(error) if error.reason() == Some(Reason::NotFound) => {}
                Err(error) => return Err(error.into()),
                Ok(_) => {
                    let failure = Failure::new(Exit::Conflict, format!("profile `{name}` already exists"));
                    return Err(failure.hint(format!("chancery ca profile update {name}")));
                }
            }
            set("created", settings.apply(PkiProfile { name, issuer, ..PkiProfile::default() }), &pki, context).await
        }
        ProfileCommand::Update(args) => {
            let name_only = UpdateArgs { name: args.name.clone(), ..UpdateArgs::default() };
            if args == name_only {
                return Err(Failure::nothing_to_update("ca profile update"));
            }
            let current = get(&args.name, &pki, context).await?;
            set("updated", args.apply(current)?, &pki, context).await
        }
        ProfileCommand::List(args) => {
            let request =
                ListCertificateProfilesRequest { parent: context.parent(), filter: args.filter, ..Default::default() };
            context.print_messages(fetch_all(request, &pki).await?, PROFILE_COLUMNS)
        }
        ProfileCommand::Describe { name } => context.print_message(&get(&name, &pki, context).await?, profile_text),
        ProfileCommand::Delete { name } => {
            let name = profile_name(&name, context)?;
            let request = DeleteCertificateProfileRequest {
                name: name.clone(),
                validate_only: context.dry_run(),
                ..Default::default()
            };
            pki.delete_profile(request).await?;
            context.print_removed(&name, &format!("deleted profile {}", short_name(&name)))
        }
    }
}

impl SettingsArgs {
    fn apply(self, mut profile: PkiProfile) -> PkiProfile {
        for (list, added) in [(&mut profile.dns_suffixes, self.dns_suffix), (&mut profile.ip_ranges, self.ip_range)] {
            list.extend(added);
            list.sort();
            list.dedup();
        }
        if !self.usage.is_empty() {
            profile.usages = self.usage.into_iter().map(i32::from).collect();
        }
        if !self.key_type.is_empty() {
            profile.key_types = self.key_type.into_iter().map(i32::from).collect();
        }
        profile.default_ttl = self.ttl.map(to_wire_duration).or(profile.default_ttl);
        profile.max_ttl = self.max_ttl.map(to_wire_duration).or(profile.max_ttl);
        profile.allow_wildcards |= self.allow_wildcards;
        profile.acme |= self.acme;
        profile.skip_inventory |= self.skip_inventory;
        profile.subordinate_ca |= self.subordinate_ca;
        profile.allow_any_common_name |= self.allow_any_common_name;
        profile.path_length = self.path_length.unwrap_or(profile.path_length);
        profile.for_issuer = self.for_issuer.unwrap_or(profile.for_issuer);
        profile.min_key_bits = self.min_key_bits.unwrap_or(profile.min_key_bits);
        let replacements = [
            (&mut profile.dns_patterns, self.dns_pattern),
            (&mut profile.common_names, self.common_name),
            (&mut profile.uris, self.uri),
            (&mut profile.email_addresses, self.email),
            (&mut profile.short_names, self.short_name),
            (&mut profile.key_usages, self.key_usage),
            (&mut profile.usage_oids, self.usage_oid),
        ];
        for (list, given) in replacements.into_iter().filter(|(_, given)| !given.is_empty()) {
            *list = given.into_iter().filter(|item| !item.is_empty()).collect();
        }
        profile.caller = self.caller.unwrap_or(profile.caller);
        profile.backdate = self.backdate.map(to_wire_duration).or(profile.backdate);
        profile.subject = self.subject.unwrap_or(profile.subject);
        profile
    }
}

impl UpdateArgs {
    /// Returns the changed profile. It keeps its etag, so that a concurrent change is not overwritten.
    fn apply(self, mut profile: PkiProfile) -> Result<PkiProfile, Failure> {
        let removals =
            [(&mut profile.dns_suffixes, self.remove_dns_suffix), (&mut profile.ip_ranges, self.remove_ip_range)];
        for (list, removed) in removals {
            if let Some(missing) = removed.iter().find(|item| !list.contains(item)) {
                let failure = Failure::new(Exit::Invalid, format!("the profile does not list `{missing}`"));
                return Err(failure.hint(format!("chancery ca profile describe {}", self.name)));
            }
            list.retain(|item| !removed.contains(item));
        }
        profile.issuer = self.issuer.unwrap_or(profile.issuer);
        profile.allow_wildcards &= !self.no_wildcards;
        profile.acme &= !self.no_acme;
        profile.skip_inventory &= !self.keep_inventory;
        // The options of its Vault role would no longer describe the profile.
        profile.vault_settings.clear();
        Ok(self.settings.apply(profile))
    }
}

async fn get(name: &str, pki: &Pki, context: &Context) -> Result<PkiProfile, Failure> {
    let result = pki
        .get_profile(GetCertificateProfileRequest { name: profile_name(name, context)?, include_chains: false })
        .await;
    result.hint_for(Reason::NotFound, "chancery ca profile list --namespace NAMESPACE")
}

async fn set(verb: &str, profile: PkiProfile, pki: &Pki, context: &Context) -> Result<(), Failure> {
    let summary = format!("{verb} profile {}", short_name(&profile.name));
    let request = SetCertificateProfileRequest {
        profile: Some(profile),
        validate_only: context.dry_run(),
        request_id: String::new(),
    };
    context.print_message_as(&pki.set_profile(request).await?, &summary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_changes_only_what_is_given() {
        let texts = |items: &[&str]| items.iter().map(|item| (*item).to_owned()).collect::<Vec<_>>();
        let current = PkiProfile {
            issuer: "certificateIssuers/corp".to_owned(),
            dns_suffixes: texts(&["a.example", "b.example"]),
            allow_wildcards: true,
            acme: true,
            max_ttl: Some(to_wire_duration(Millis::from_days(90))),
            etag: "r7".to_owned(),
            ..PkiProfile::default()
        };
        let args = |removed: &str| UpdateArgs {
            name: "web".to_owned(),
            issuer: None,
            settings: SettingsArgs { dns_suffix: texts(&["c.example", "b.example"]), ..SettingsArgs::default() },
            remove_dns_suffix: texts(&[removed]),
            remove_ip_range: Vec::new(),
            no_wildcards: true,
            no_acme: false,
            keep_inventory: false,
        };
        let expected =
            PkiProfile { dns_suffixes: texts(&["b.example", "c.example"]), allow_wildcards: false, ..current.clone() };
        assert_eq!(args("a.example").apply(current.clone()).ok(), Some(expected));
        assert!(args("typo.example").apply(current).is_err());
    }
}
