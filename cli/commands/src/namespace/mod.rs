//! `chancery namespace`: manages namespaces and their limits.

mod views;

use std::collections::BTreeSet;

use chancery_client::proto::cluster::v1::{
    CreateNamespaceRequest, DestroyNamespaceRequest, GetNamespaceRequest, ListNamespacesRequest, Namespace,
    ReleaseNamespaceRequest, RestoreNamespaceRequest, UpdateNamespaceRequest,
};
use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::usage_limits::parse_mib;
use cli_common::input::values::{parse_duration, to_wire_duration};
use cli_common::output::counted;
use cli_common::{Context, Exit, Failure, ResultExt as _};
use types::{Cause, Limit, Millis, NamespaceName, Profile, Reason};

use self::views::destruction_status;
use crate::shared::destruction_receipt::receipt_lines;

/// Subcommands of `namespace`.
#[derive(Subcommand, Debug)]
pub(crate) enum NamespaceCommand {
    /// Create a namespace
    Create(CreateArgs),
    /// List the namespaces
    List(FilterArgs),
    /// Describe a namespace
    Describe {
        /// Name of the namespace
        name: NamespaceName,
    },
    /// Update a namespace; settings that are not specified keep their values
    Update(UpdateArgs),
    /// Release a namespace from restore quarantine
    ///
    /// A restore without a complete backup log quarantines every namespace. In quarantine, keys cannot be used, even to
    /// decrypt, and no SVIDs are issued. Review the keys, entries, operators and agents first: anything destroyed or
    /// revoked after the last restored entry is back, and must be destroyed or revoked again.
    Release {
        /// Name of the namespace
        name: NamespaceName,
    },
    /// Close a namespace and schedule the destruction of its key-encryption key
    ///
    /// When the command returns, no node uses the namespace's keys or issues SVIDs for its entries. `namespace restore`
    /// undoes this until the waiting period ends. After that, the key-encryption key is destroyed, which permanently
    /// destroys every key in the namespace. The name cannot be reused. The receipt in `namespace describe` shows which
    /// nodes have erased the key and which backups may still contain it.
    Destroy(DestroyArgs),
    /// Cancel the scheduled destruction of a namespace and make it usable again
    Restore {
        /// Name of the namespace
        name: NamespaceName,
    },
}

/// Arguments of `namespace destroy`.
#[derive(Args, Debug)]
pub(crate) struct DestroyArgs {
    /// Name of the namespace
    name: NamespaceName,
    /// Delay until the destruction, for example 7d [default: 30d, or the namespace's minimum]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    waiting_period: Option<Millis>,
    /// Erase the key material from all nodes' disks immediately after destruction, instead of within 24 hours
    #[arg(long)]
    erase_now: bool,
    /// Destroy even if one of its keys was, or may have been, used in the last 7 days; requests for its keys fail
    /// immediately
    #[arg(long)]
    force: bool,
}

/// A limit given on the command line. `None` stands for the argument `none` or `default`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OptionalLimit(Option<u32>);

fn parse_limit(text: &str) -> Result<OptionalLimit, String> {
    if matches!(text, "none" | "default") {
        return Ok(OptionalLimit(None));
    }
    text.parse()
        .map(|number| OptionalLimit(Some(number)))
        .map_err(|_| "expected a number, `default` or `none`".to_owned())
}

fn parse_memory(text: &str) -> Result<OptionalLimit, String> {
    Ok(OptionalLimit(if matches!(text, "none" | "default") { None } else { Some(parse_mib(text)?) }))
}

/// Parses `NAME=VALUE`. The value is `None` for `default`.
fn parse_override(text: &str) -> Result<(Limit, Option<u64>), String> {
    let (name, value) =
        text.split_once('=').ok_or("expected NAME=VALUE, for example namespace_calls_per_second=500")?;
    let limit = Limit::parse_name(name).map_err(|refusal| refusal.message)?;
    match value {
        "default" => return Ok((limit, None)),
        "none" => return Err("`none` is ambiguous: use `unlimited`, or `default` to remove the override".to_owned()),
        _ => {}
    }
    let number = Limit::parse_value(value).map_err(|refusal| refusal.message)?;
    if number == 0 && value != "unlimited" {
        return Err(
            "a limit cannot be 0: use `unlimited`, or `security identity quarantine` to block a workload".to_owned()
        );
    }
    if value.ends_with("iB") && !limit.as_str().contains("_bytes") {
        return Err(format!("`{limit}` is not a size: use a whole number"));
    }
    Ok((limit, Some(number)))
}

/// Returns a parser that accepts the names of the issuance profiles.
fn profile_parser() -> PossibleValuesParser {
    PossibleValuesParser::new(Profile::ALL.map(Profile::as_str))
}

/// Arguments of `namespace create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Name of the namespace
    name: NamespaceName,
    /// Minimum rotation period for the namespace's keys
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    min_rotation_period: Option<Millis>,
    /// DNS suffix that the namespace's entries and certificate profiles may use; may be repeated
    #[arg(long = "dns-suffix", value_name = "SUFFIX", value_parser = cli_common::input::values::parse_dns_name)]
    dns_suffixes: Vec<String>,
    /// SPIFFE ID path prefix that the namespace owns in addition to /ns/NAME/, for example /billing; may be repeated
    #[arg(long = "path-prefix", value_name = "PREFIX")]
    path_prefixes: Vec<String>,
    /// Minimum delay between `key destroy` and the destruction, for example 7d [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    min_waiting_period: Option<Millis>,
    /// Maximum number of keys, excluding destroyed keys; 100000 by default or with `none`
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    max_keys: Option<OptionalLimit>,
    /// Maximum number of entries; 100000 by default or with `none`
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    max_entries: Option<OptionalLimit>,
    /// Selector that all workloads must match in addition to their entry's selectors, for example unix:uid:1000; may be
    /// repeated
    #[arg(long = "selector", value_name = "SELECTOR")]
    selectors: Vec<String>,
    /// Let the namespace share agents although its entries can match the processes of the other namespaces there, or
    /// are larger than the limit for shared agents
    #[arg(long, value_name = "BOOL")]
    trusted_on_shared_agents: Option<bool>,
    /// Under approval rules, also require approval for changes by the namespace's own roles, such as its key-admin
    #[arg(long, value_name = "BOOL")]
    require_approval: Option<bool>,
    /// Deny issuance of this kind of SVID in the namespace; may be repeated
    #[arg(long = "deny-profile", value_name = "PROFILE", value_parser = profile_parser())]
    denied_profiles: Vec<String>,
}

/// Arguments of `namespace update`.
#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    /// Name of the namespace
    name: NamespaceName,
    #[command(flatten)]
    changes: NamespaceChangeArgs,
}

/// Options of `namespace update`. At least one is required.
#[derive(Args, Debug, Default)]
#[group(required = true, multiple = true)]
pub(crate) struct NamespaceChangeArgs {
    /// Minimum rotation period for the namespace's keys
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    min_rotation_period: Option<Millis>,
    /// Add a DNS suffix that the namespace's entries and certificate profiles may use; may be repeated
    #[arg(long = "dns-suffix", value_name = "SUFFIX", value_parser = cli_common::input::values::parse_dns_name)]
    dns_suffixes: Vec<String>,
    /// Remove this DNS suffix; may be repeated
    #[arg(long = "remove-dns-suffix", value_name = "SUFFIX", value_parser = cli_common::input::values::parse_dns_name)]
    removed: Vec<String>,
    /// Add a SPIFFE ID path prefix that the namespace owns, for example /billing; may be repeated
    #[arg(long = "path-prefix", value_name = "PREFIX")]
    path_prefixes: Vec<String>,
    /// Stop issuing under this path prefix; another namespace can have it after 28 hours; may be repeated
    #[arg(long = "remove-path-prefix", value_name = "PREFIX")]
    removed_path_prefixes: Vec<String>,
    /// Minimum delay between `key destroy` and the destruction, for example 7d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    min_waiting_period: Option<Millis>,
    /// Maximum number of keys, excluding destroyed keys; `none` restores the default of 100000
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    max_keys: Option<OptionalLimit>,
    /// Maximum number of entries; `none` restores the default of 100000
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    max_entries: Option<OptionalLimit>,
    /// Maximum number of key versions, excluding first and destroyed ones; `none` restores the default of 1000000
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    max_versions: Option<OptionalLimit>,
    /// Maximum number of data subjects, excluding erased ones; `none` restores the default of 1000000
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    max_subjects: Option<OptionalLimit>,
    /// Memory that keys, entries and data subjects may take on each node; `none` restores the default of 256MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    max_memory: Option<OptionalLimit>,
    /// Override a rate limit of the nodes, for example namespace_calls_per_second=500; the value may be `unlimited`, or
    /// `default` to remove the override; may be repeated
    #[arg(long = "limit", value_name = "NAME=VALUE", value_parser = parse_override)]
    limits: Vec<(Limit, Option<u64>)>,
    /// Add a selector that all workloads must match, for example unix:uid:1000; may be repeated
    #[arg(long = "selector", value_name = "SELECTOR")]
    selectors: Vec<String>,
    /// Remove this required selector; may be repeated
    #[arg(long = "remove-selector", value_name = "SELECTOR")]
    removed_selectors: Vec<String>,
    /// Let the namespace share agents although its entries can match the processes of the other namespaces there, or
    /// are larger than the limit for shared agents
    #[arg(long, value_name = "BOOL")]
    trusted_on_shared_agents: Option<bool>,
    /// Under approval rules, also require approval for changes by the namespace's own roles, such as its key-admin
    #[arg(long, value_name = "BOOL")]
    require_approval: Option<bool>,
    /// Deny issuance of this kind of SVID; credentials already issued stay valid until they
    /// expire; may be repeated
    #[arg(long = "deny-profile", value_name = "PROFILE", value_parser = profile_parser())]
    denied_profiles: Vec<String>,
    /// Allow a denied kind of SVID again; may be repeated
    #[arg(long = "allow-profile", value_name = "PROFILE", value_parser = profile_parser())]
    allowed_profiles: Vec<String>,
}

/// Returns `current` without `removed` and with `added`, sorted and deduplicated. Returns `None` if there is no change
/// to make.
///
/// # Errors
/// Fails if an item to remove is not in the list.
fn edit_list(
    item_kind: &str,
    current: Vec<String>,
    added: Vec<String>,
    removed: &[String],
) -> Result<Option<Vec<String>>, Failure> {
    if added.is_empty() && removed.is_empty() {
        return Ok(None);
    }
    if let Some(unknown) = removed.iter().find(|item| !current.contains(item)) {
        let message = format!("the namespace has no {item_kind} `{unknown}`; nothing was changed");
        return Err(Failure::new(Exit::NotFound, message));
    }
    let remaining = current.into_iter().filter(|item| !removed.contains(item));
    Ok(Some(remaining.chain(added).collect::<BTreeSet<_>>().into_iter().collect()))
}

impl NamespaceChangeArgs {
    /// Builds the update request from the `current` namespace. It contains only the changed fields, because other
    /// admins may have to approve it.
    fn into_request(self, current: Namespace) -> Result<UpdateNamespaceRequest, Failure> {
        let Self { min_rotation_period, min_waiting_period, max_keys, max_entries, max_versions, max_subjects, .. } =
            self;
        let mut limits = current.limits;
        if self.limits.is_empty() {
            limits.clear();
        }
        for (limit, value) in &self.limits {
            match value {
                Some(value) => limits.insert(limit.to_string(), *value),
                None => limits.remove(limit.as_str()),
            };
        }
        let dns_suffixes = edit_list("DNS suffix", current.dns_suffixes, self.dns_suffixes, &self.removed)?;
        let path_prefixes =
            edit_list("path prefix", current.path_prefixes, self.path_prefixes, &self.removed_path_prefixes)?;
        let selectors = edit_list("selector", current.selectors, self.selectors, &self.removed_selectors)?;
        let denied_profiles =
            edit_list("denied profile", current.denied_profiles, self.denied_profiles, &self.allowed_profiles)?;
        let fields = [
            ("min_rotation_period", min_rotation_period.is_some()),
            ("dns_suffixes", dns_suffixes.is_some()),
            ("path_prefixes", path_prefixes.is_some()),
            ("min_waiting_period", min_waiting_period.is_some()),
            ("max_keys", max_keys.is_some()),
            ("max_entries", max_entries.is_some()),
            ("max_versions", max_versions.is_some()),
            ("max_subjects", max_subjects.is_some()),
            ("max_memory_mib", self.max_memory.is_some()),
            ("limits", !self.limits.is_empty()),
            ("selectors", selectors.is_some()),
            ("trusted_on_shared_agents", self.trusted_on_shared_agents.is_some()),
            ("require_approval", self.require_approval.is_some()),
            ("denied_profiles", denied_profiles.is_some()),
        ];
        let namespace = Namespace {
            name: current.name,
            etag: current.etag,
            min_rotation_period: min_rotation_period.map(to_wire_duration),
            dns_suffixes: dns_suffixes.unwrap_or_default(),
            path_prefixes: path_prefixes.unwrap_or_default(),
            selectors: selectors.unwrap_or_default(),
            trusted_on_shared_agents: self.trusted_on_shared_agents.unwrap_or_default(),
            require_approval: self.require_approval.unwrap_or_default(),
            denied_profiles: denied_profiles.unwrap_or_default(),
            min_waiting_period: min_waiting_period.map(to_wire_duration),
            max_keys: max_keys.and_then(|OptionalLimit(limit)| limit),
            max_entries: max_entries.and_then(|OptionalLimit(limit)| limit),
            max_versions: max_versions.and_then(|OptionalLimit(limit)| limit),
            max_subjects: max_subjects.and_then(|OptionalLimit(limit)| limit),
            max_memory_mib: self.max_memory.and_then(|OptionalLimit(limit)| limit),
            limits,
            ..Namespace::default()
        };
        let update_mask = Some(Failure::require_update_mask(&fields, "namespace update")?);
        Ok(UpdateNamespaceRequest { namespace: Some(namespace), update_mask, ..Default::default() })
    }
}

/// Runs a `namespace` subcommand.
pub(crate) async fn run(command: NamespaceCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        NamespaceCommand::Create(args) => create(args, context).await,
        NamespaceCommand::List(args) => list(args, context).await,
        NamespaceCommand::Describe { name } => describe(&name, context).await,
        NamespaceCommand::Update(args) => update(args, context).await,
        NamespaceCommand::Release { name } => release(&name, context).await,
        NamespaceCommand::Destroy(args) => destroy(args, context).await,
        NamespaceCommand::Restore { name } => restore(&name, context).await,
    };
    result.hint_for(Reason::NotFound, "chancery namespace list")
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), Failure> {
    let namespace = Namespace {
        min_rotation_period: args.min_rotation_period.map(to_wire_duration),
        dns_suffixes: args.dns_suffixes,
        path_prefixes: args.path_prefixes,
        min_waiting_period: args.min_waiting_period.map(to_wire_duration),
        max_keys: args.max_keys.and_then(|OptionalLimit(limit)| limit),
        max_entries: args.max_entries.and_then(|OptionalLimit(limit)| limit),
        selectors: args.selectors,
        trusted_on_shared_agents: args.trusted_on_shared_agents.unwrap_or_default(),
        require_approval: args.require_approval.unwrap_or_default(),
        denied_profiles: args.denied_profiles,
        ..Namespace::default()
    };
    let request = CreateNamespaceRequest {
        namespace_id: args.name.to_string(),
        namespace: Some(namespace),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let created = context.client().await?.namespaces().create(request).await?;
    print_result(context, "created", created)
}

async fn list(args: FilterArgs, context: &Context) -> Result<(), Failure> {
    let namespaces = context.client().await?.namespaces();
    let request = ListNamespacesRequest { filter: args.filter, ..Default::default() };
    context.print_messages(fetch_all(request, &namespaces).await?, views::NAMESPACE_COLUMNS)
}

async fn describe(name: &NamespaceName, context: &Context) -> Result<(), Failure> {
    let request = GetNamespaceRequest { name: format!("namespaces/{name}") };
    context.print_message(&context.client().await?.namespaces().get(request).await?, views::namespace_text)
}

async fn update(args: UpdateArgs, context: &Context) -> Result<(), Failure> {
    let namespaces = context.client().await?.namespaces();
    // Send the etag, so that a concurrent change makes the update fail instead of being overwritten.
    let current = namespaces.get(GetNamespaceRequest { name: format!("namespaces/{}", args.name) }).await?;
    let request = args.changes.into_request(current)?;
    let request = UpdateNamespaceRequest { validate_only: context.dry_run(), ..request };
    let changed = namespaces.update(request).await?;
    print_result(context, "updated", changed)
}

async fn release(name: &NamespaceName, context: &Context) -> Result<(), Failure> {
    let request = ReleaseNamespaceRequest {
        name: format!("namespaces/{name}"),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let released = context.client().await?.namespaces().release(request).await?;
    print_result(context, "released", released)
}

async fn destroy(args: DestroyArgs, context: &Context) -> Result<(), Failure> {
    let DestroyArgs { name, waiting_period, erase_now, force } = args;
    let request = DestroyNamespaceRequest {
        name: format!("namespaces/{name}"),
        waiting_period: waiting_period.map(to_wire_duration),
        erase_now,
        force,
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let response = context.client().await?.namespaces().destroy(request).await.map_err(|error| {
        let unprotect = format!("chancery key update NAME --deletion-protection off --namespace {name}");
        Failure::from(error)
            .hint_for_cause(Cause::DeletionProtection, unprotect)
            .hint_for(Reason::VersionInUse, format!("chancery key list --namespace {name}"))
    })?;
    let summary = match &response.scheduled_destroy_time {
        Some(_) => format!(
            "namespaces/{name} ({}) is {}; to cancel before then, run `chancery namespace restore {name}`",
            counted(response.key_count, "key"),
            destruction_status(&response)
        ),
        None => format!("namespaces/{name} {}{}", destruction_status(&response), receipt_lines(&response.receipt)),
    };
    context.print_message_as(&response, &summary)
}

async fn restore(name: &NamespaceName, context: &Context) -> Result<(), Failure> {
    let request = RestoreNamespaceRequest {
        name: format!("namespaces/{name}"),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let restored = context.client().await?.namespaces().restore(request).await?;
    print_result(context, "restored", restored)
}

fn print_result(context: &Context, action: &str, namespace: Namespace) -> Result<(), Failure> {
    context.print_message_as(&namespace, &format!("{action} {}", namespace.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_namespace() -> Namespace {
        let strings = |names: [&str; 2]| names.map(str::to_owned).to_vec();
        Namespace {
            name: "namespaces/pay".into(),
            etag: "r7".into(),
            dns_suffixes: strings(["a.example", "b.example"]),
            selectors: strings(["unix:gid:7", "unix:uid:7"]),
            denied_profiles: vec!["jwt-svid".into()],
            max_keys: Some(3),
            ..Namespace::default()
        }
    }

    fn build_update(changes: NamespaceChangeArgs) -> (Vec<String>, Namespace) {
        let request = changes.into_request(sample_namespace()).expect("valid update");
        (
            request.update_mask.expect("request has an update mask").paths,
            request.namespace.expect("request has a namespace"),
        )
    }

    #[test]
    fn update_contains_only_changed_fields() {
        let expected = Namespace { name: "namespaces/pay".into(), etag: "r7".into(), ..Namespace::default() };
        let (paths, namespace) = build_update(NamespaceChangeArgs {
            max_keys: Some(OptionalLimit(Some(9))),
            ..NamespaceChangeArgs::default()
        });
        assert_eq!((paths, namespace), (vec!["max_keys".into()], Namespace { max_keys: Some(9), ..expected.clone() }));
        let (paths, namespace) = build_update(NamespaceChangeArgs {
            max_entries: Some(OptionalLimit(None)),
            ..NamespaceChangeArgs::default()
        });
        assert_eq!((paths, namespace), (vec!["max_entries".into()], expected));
    }

    #[test]
    fn misleading_limit_values_are_rejected() {
        for value in ["0", "none", "1MiB"] {
            assert!(parse_override(&format!("namespace_calls_per_second={value}")).is_err(), "{value}");
        }
        assert!(parse_override("namespace_audit_bytes_per_second=1MiB").is_ok());
        assert!(matches!(parse_limit("default"), Ok(OptionalLimit(None))));
    }

    #[test]
    fn limit_overrides_are_set_and_removed() {
        let mut current = sample_namespace();
        current.limits.extend([("namespace_streams".to_owned(), 1), ("principal_streams".to_owned(), 2)]);
        let limits = ["principal_streams=default", "namespace_calls_per_second=unlimited"].map(parse_override);
        let limits = limits.into_iter().collect::<Result<_, _>>().expect("valid overrides");
        let request = NamespaceChangeArgs { limits, ..NamespaceChangeArgs::default() }.into_request(current);
        let updated: Vec<_> = request.expect("valid update").namespace.expect("is set").limits.into_iter().collect();
        assert_eq!(updated, [("namespace_calls_per_second".to_owned(), 0), ("namespace_streams".to_owned(), 1)]);
    }

    #[test]
    fn adds_and_removes_dns_suffixes() {
        let strings = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let after = |added: &[&str], removed: &[&str]| {
            let (paths, namespace) = build_update(NamespaceChangeArgs {
                dns_suffixes: strings(added),
                removed: strings(removed),
                ..NamespaceChangeArgs::default()
            });
            assert_eq!(paths, ["dns_suffixes"]);
            namespace.dns_suffixes
        };
        assert_eq!(after(&["c.example", "a.example"], &[]), ["a.example", "b.example", "c.example"]);
        assert_eq!(after(&[], &["a.example", "b.example"]), [""; 0]);
        let unknown = NamespaceChangeArgs { removed: strings(&["x.example"]), ..NamespaceChangeArgs::default() };
        assert_eq!(
            unknown.into_request(sample_namespace()).expect_err("suffix is not in the list").exit(),
            Exit::NotFound
        );
        assert_eq!(
            NamespaceChangeArgs::default().into_request(sample_namespace()).expect_err("update has no changes").exit(),
            Exit::Usage
        );
    }

    #[test]
    fn editing_selectors_leaves_suffixes_unchanged() {
        let strings = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let selectors = strings(&["unix:uid:8"]);
        let removed_selectors = strings(&["unix:uid:7"]);
        let (paths, namespace) =
            build_update(NamespaceChangeArgs { selectors, removed_selectors, ..NamespaceChangeArgs::default() });
        assert_eq!((paths, namespace.dns_suffixes), (strings(&["selectors"]), Vec::new()));
        assert_eq!(namespace.selectors, ["unix:gid:7", "unix:uid:8"]);
    }

    #[test]
    fn denies_and_allows_profiles_incrementally() {
        let strings = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let denied_profiles = strings(&["x509-svid"]);
        let allowed_profiles = strings(&["jwt-svid"]);
        let (paths, namespace) =
            build_update(NamespaceChangeArgs { denied_profiles, allowed_profiles, ..NamespaceChangeArgs::default() });
        assert_eq!((paths, namespace.denied_profiles), (strings(&["denied_profiles"]), strings(&["x509-svid"])));
        let allowed =
            NamespaceChangeArgs { allowed_profiles: strings(&["x509-svid"]), ..NamespaceChangeArgs::default() };
        assert_eq!(allowed.into_request(sample_namespace()).expect_err("profile is not denied").exit(), Exit::NotFound);
    }
}
