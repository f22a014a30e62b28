//! The table of kinds, with the server's defaults and the other exceptions of each.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use proto::access::v1 as access;
use proto::ca::v1 as ca;
use proto::cluster::v1 as cluster;
use proto::compat::v1 as compat;
use proto::kms::v1 as keys;
use proto::security::v1 as security;
use serde_json::{Value, json};
use types::{Action, Millis, limits};

use crate::codec::{Fields, duration, duration_value, items, text};
use crate::kind::Naming::{Binding, Collection, Field, Singleton};
use crate::kind::{Id, Kind, Level, Method, Status, immutable};

/// The label of an entry that another program manages, such as `chancery migrate spire`. Such entries are not pruned.
pub const OWNER_LABEL: &str = "managed-by";

/// Every kind, in the order in which resources are created and updated. Each follows the kinds that it can refer to,
/// and those that restrict access precede those that grant it. A wrong message name leaves the table empty, which fails
/// `every_change_has_a_manifest_or_a_reason`.
pub(crate) static KINDS: LazyLock<Vec<Kind>> = LazyLock::new(|| table().unwrap_or_default());

const HOLDS_KEYS: Status = Status::Kept("pruning never destroys key material");

/// Returns every action that planning, applying and exporting can use.
#[must_use]
pub fn actions() -> Vec<Action> {
    let used = KINDS.iter().flat_map(|kind| kind.methods().map(|method| method.action).chain([kind.read]));
    used.chain([Action::GetNamespace]).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns the kind with this name.
pub(crate) fn find(name: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.name == name)
}

/// Returns the kinds that a namespace, or the cluster for `None`, can have.
pub(crate) fn all_in(namespace: Option<&str>) -> Vec<&'static Kind> {
    KINDS.iter().filter(|kind| kind.exists_in(namespace)).collect()
}

/// Describes a kind by its name, its message, its naming, the action that reads it and the request that creates it.
macro_rules! kind {
    ($name:literal, $message:literal, $naming:expr, $read:ident, $create:ty) => {
        Kind::new($name, $message, $naming, Action::$read, Method::of::<$create>()?)?
    };
}

fn table() -> Option<Vec<Kind>> {
    Some(vec![
        Kind {
            defaults: json!({
                "max_agents": limits::AGENTS_LIMIT_DEFAULT,
                "max_entries": limits::ENTRIES_LIMIT_DEFAULT,
                "max_bindings": limits::BINDINGS_LIMIT_DEFAULT,
                "max_namespace_bindings": limits::NAMESPACE_BINDINGS_LIMIT_DEFAULT,
                "max_memory_mib": limits::MEMORY_LIMIT_DEFAULT_MIB,
            }),
            after_read: |fields, status| {
                for (name, usage) in status.get("limits").and_then(Value::as_object).into_iter().flatten() {
                    fields.insert(format!("max_{name}"), usage.get("limit").cloned().unwrap_or_default());
                }
            },
            ..kind!(
                "ClusterLimits",
                "cluster.v1.SetLimitsRequest",
                Singleton,
                GetClusterStatus,
                cluster::SetLimitsRequest
            )
        },
        Kind {
            defaults: json!({"lease_duration": duration_value(limits::NODE_LEASE_DEFAULT)}),
            ..kind!("NodeLease", "cluster.v1.SetLeaseRequest", Singleton, GetClusterStatus, cluster::SetLeaseRequest)
        },
        Kind {
            update: Method::of::<cluster::UpdateNamespaceRequest>()?,
            defaults: json!({
                "min_rotation_period": duration_value(limits::MIN_ROTATION_PERIOD_DEFAULT),
                "min_waiting_period": duration_value(limits::MIN_WAITING_PERIOD_DEFAULT),
            }),
            status: |namespace| match key_holder_status(namespace) {
                Status::Kept(_) if text(namespace, "name") == "namespaces/default" => Status::BuiltIn,
                other => other,
            },
            ..kind!(
                "Namespace",
                "cluster.v1.Namespace",
                Collection("namespaces"),
                ListNamespaces,
                cluster::CreateNamespaceRequest
            )
        },
        Kind {
            required: &["text"],
            suffix: Some(".sigma.yaml"),
            delete: Some(Method::of::<security::DeleteRuleRequest>()?),
            status: |rule| if rule.contains_key("shipped") { Status::Runtime } else { Status::Managed },
            ..kind!("DetectionRule", "security.v1.Rule", Collection("rules"), ListRules, security::SetRuleRequest)
        },
        Kind {
            delete: Some(Method::of::<security::DeleteIndicatorListRequest>()?),
            to_request: |values, _| {
                let lines: Vec<_> = items(values, "indicators").iter().filter_map(Value::as_str).collect();
                let lines = lines.join("\n");
                values.insert("text".into(), lines.into());
            },
            from_request: |fields, values| {
                fields.insert("indicators".into(), text(values, "text").lines().collect());
            },
            ..kind!(
                "IndicatorList",
                "security.v1.IndicatorList",
                Collection("indicatorLists"),
                ListIndicatorLists,
                security::SetIndicatorListRequest
            )
            .with_field("indicators")?
        },
        Kind {
            defaults: json!({
                "enforced_rules": [format!("rules/{}", types::detection::CANARY_RULE)],
                "max_contained": 10,
                "response_duration": "1h",
                "learning_period": duration_value(limits::LEARNING_PERIOD_DEFAULT),
            }),
            to_request: |values, old| {
                values.entry("deferred_audit_sync").or_insert(false.into());
                split_list(values, old, ["disabled_rules", "disable_rules", "enable_rules"]);
                split_list(values, old, ["enforced_rules", "enforce_rules", "unenforce_rules"]);
            },
            from_request: |fields, values| {
                merge_list(fields, values, ["disabled_rules", "disable_rules", "enable_rules"]);
                merge_list(fields, values, ["enforced_rules", "enforce_rules", "unenforce_rules"]);
            },
            ..kind!(
                "SecuritySettings",
                "security.v1.SecuritySettings",
                Singleton,
                GetSecuritySettings,
                security::UpdateSecuritySettingsRequest
            )
            .with_field("disabled_rules")?
            .with_field("enforced_rules")?
        },
        Kind {
            required: &["url"],
            delete: Some(Method::of::<access::DeleteIdentityProviderRequest>()?),
            defaults: json!({"username_claim": "sub", "groups_claim": "groups", "require_verified_email": true}),
            complete: complete_identity_provider,
            after_read: |fields, _| drop(remove_fetched_keys(fields)),
            status: |provider| {
                if text(provider, "status") == "quarantined" { Status::Quarantined } else { Status::Managed }
            },
            // The request replaces the provider, so it must repeat the client secret, which anyone can read.
            to_request: |values, old| {
                if values.contains_key("client_id") {
                    values.insert("public_client_secret".into(), text(old, "public_client_secret").into());
                }
            },
            ..kind!(
                "IdentityProvider",
                "access.v1.IdentityProvider",
                Collection("identityProviders"),
                ListIdentityProviders,
                access::SetIdentityProviderRequest
            )
        },
        Kind {
            level: Level::Both,
            suffix: Some(".cedar"),
            delete: Some(Method::of::<access::ApplyPoliciesRequest>()?),
            batch: Some(Method::of::<access::ApplyPoliciesRequest>()?),
            from_request: |fields, values| fields.clone_from(values),
            ..kind!("Policy", "access.v1.Policy", Collection("policies"), ListPolicies, access::ApplyPoliciesRequest)
                .with_field("text")?
        },
        Kind {
            required: &["conditions", "agent_id", "allowed_namespaces"],
            delete: Some(Method::of::<ca::DeleteAttestorRequest>()?),
            complete: |fields, _, _| nested(fields, "issuer").map_or(Ok(()), remove_fetched_keys),
            after_read: |fields, _| drop(nested(fields, "issuer").map(remove_fetched_keys)),
            ..kind!("Attestor", "ca.v1.Attestor", Collection("attestors"), ListAttestors, ca::SetAttestorRequest)
        },
        Kind {
            delete: Some(Method::of::<ca::DeleteRelationshipRequest>()?),
            complete: complete_federation,
            after_read: |fields, relationship| {
                if text(relationship, "endpoint_profile") == "https-web" {
                    fields.shift_remove("bundle");
                }
            },
            // Without a bundle, the cluster keeps its own, which it may have fetched since.
            to_request: |values, old| {
                if values.contains_key("endpoint_url")
                    && values.get("endpoint_profile") == old.get("endpoint_profile")
                    && old.contains_key("bundle")
                {
                    values.shift_remove("bundle");
                }
            },
            ..kind!(
                "Federation",
                "ca.v1.Relationship",
                Field("trust_domain"),
                ListRelationships,
                ca::SetRelationshipRequest
            )
        },
        Kind {
            required: &["subject"],
            update: Method::of::<ca::UpdateCertificateIssuerRequest>()?,
            defaults: json!({"key_type": "ecdsa-p256", "crl_lifetime": duration_value(limits::CRL_LIFETIME_DEFAULT)}),
            complete: |fields, _, old| {
                let url = text(fields, "url").trim_end_matches('/').to_owned();
                fields.insert("url".into(), url.into());
                let is_changed = |name: &&str| old.is_some_and(|old| old.get(*name) != fields.get(*name));
                ["subject", "hsm_key", "key_type", "path_length"]
                    .into_iter()
                    .find(is_changed)
                    .map_or(Ok(()), |name| Err(immutable(name, old)))
            },
            status: |_| HOLDS_KEYS,
            ..kind!(
                "CertificateIssuer",
                "ca.v1.CertificateIssuer",
                Collection("certificateIssuers"),
                ListCertificateIssuers,
                ca::CreateCertificateIssuerRequest
            )
        },
        kind!("SvidRoot", "ca.v1.SetSvidRootRequest", Singleton, GetSvidRoot, ca::SetSvidRootRequest),
        Kind {
            required: &["type", "namespace"],
            update: Method::of::<compat::UpdateMountRequest>()?,
            delete: Some(Method::of::<compat::DeleteMountRequest>()?),
            complete: |fields, _, _| {
                fields.retain(|name, value| !(name.ends_with("_ttl") && value == "0s"));
                Ok(())
            },
            ..kind!("Mount", "compat.v1.Mount", Field("path"), ListMounts, compat::CreateMountRequest)
        },
        Kind {
            update: Method::of::<access::UpdateGroupRequest>()?,
            delete: Some(Method::of::<access::DeleteGroupRequest>()?),
            to_request: |values, old| {
                set_default(values, "description", "");
                split_list(values, old, ["members", "add_members", "remove_members"]);
            },
            from_request: |fields, values| merge_list(fields, values, ["members", "add_members", "remove_members"]),
            ..kind!("Group", "access.v1.Group", Collection("groups"), ListGroups, access::CreateGroupRequest)
        },
        Kind {
            level: Level::Namespace,
            update: Method::of::<keys::UpdateKeyRequest>()?,
            defaults: json!({"algorithm": "aes-256-gcm"}),
            complete: complete_key,
            status: key_holder_status,
            // Every rotation changes the etag, and the request names only the fields that differ.
            to_request: |values, _| drop(values.shift_remove("etag")),
            ..kind!("Key", "kms.v1.Key", Collection("keys"), ListKeys, keys::CreateKeyRequest)
        },
        Kind {
            level: Level::Namespace,
            required: &["key"],
            update: Method::of::<keys::UpdateAliasRequest>()?,
            delete: Some(Method::of::<keys::DeleteAliasRequest>()?),
            ..kind!("Alias", "kms.v1.Alias", Collection("aliases"), ListAliases, keys::CreateAliasRequest)
        },
        Kind {
            level: Level::Namespace,
            required: &["issuer"],
            delete: Some(Method::of::<ca::DeleteCertificateProfileRequest>()?),
            defaults: json!({
                "key_types": ["ecdsa", "rsa"],
                "max_ttl": duration_value(limits::LEAF_MAX_TTL_DEFAULT),
            }),
            complete: |fields, _, _| {
                let max = duration(fields, "max_ttl").unwrap_or(limits::LEAF_MAX_TTL_DEFAULT);
                if !fields.contains_key("usage_oids") {
                    set_default(fields, "usages", json!(["server"]));
                }
                set_default(fields, "default_ttl", duration_value(max.min(limits::LEAF_TTL_DEFAULT)));
                Ok(())
            },
            ..kind!(
                "CertificateProfile",
                "ca.v1.PkiProfile",
                Collection("certificateProfiles"),
                ListCertificateProfiles,
                ca::SetCertificateProfileRequest
            )
        },
        Kind {
            level: Level::Both,
            required: &["principal", "role", "scope"],
            delete: Some(Method::of::<cluster::RevokeRoleRequest>()?),
            // Declaring a binding that expires makes it permanent, which the diff must show.
            after_read: |fields, binding| {
                fields.extend(binding.get("expire_time").map(|time| ("expire_time".to_owned(), time.clone())));
            },
            status: binding_status,
            to_request: |values, old| {
                if !values.contains_key("role") {
                    // A concurrent change to the binding must not prevent its revocation.
                    values.shift_remove("etag");
                    values.extend(["principal", "role", "scope"].map(|name| (name.into(), text(old, name).into())));
                } else if old.contains_key("budget") {
                    // An absent budget would stay as it is.
                    set_default(values, "budget", Fields::new());
                }
            },
            ..kind!("RoleBinding", "cluster.v1.Binding", Binding, ListBindings, cluster::GrantRoleRequest)
        },
        Kind {
            level: Level::Namespace,
            required: &["parent_agent", "selectors"],
            update: Method::of::<ca::UpdateEntryRequest>()?,
            delete: Some(Method::of::<ca::DeleteEntryRequest>()?),
            batch: Some(Method::of::<ca::BatchWriteEntriesRequest>()?),
            defaults: json!({"svid_ttl": duration_value(limits::SVID_TTL_DEFAULT)}),
            complete: |fields, Id { namespace, name }, _| {
                set_default(fields, "path", format!("/ns/{}/{name}", namespace.as_deref().unwrap_or_default()));
                Ok(())
            },
            status: |entry| match entry.get("labels").and_then(|labels| labels.get(OWNER_LABEL)) {
                _ if text(entry, "state") == "expired" => Status::Runtime,
                Some(_) => Status::Kept("it has the label `managed-by`"),
                None => Status::Managed,
            },
            ..kind!("Entry", "ca.v1.Entry", Collection("entries"), ListEntries, ca::CreateEntryRequest)
        },
        Kind {
            required: &["namespace"],
            delete: Some(Method::of::<access::DeleteLoginRoleRequest>()?),
            complete: complete_login_role,
            ..kind!(
                "LoginRole",
                "access.v1.LoginRole",
                Collection("loginRoles"),
                ListLoginRoles,
                access::SetLoginRoleRequest
            )
        },
        kind!("ApiNames", "ca.v1.ApiTls", Singleton, GetApiTls, ca::SetApiNamesRequest),
        kind!(
            "ApprovalRules",
            "cluster.v1.ApprovalRules",
            Singleton,
            GetApprovalRules,
            cluster::SetApprovalRulesRequest
        ),
    ])
}

/// Classifies a key or a namespace. A KMIP object is its client's data, and not configuration.
fn key_holder_status(resource: &Fields) -> Status {
    if resource.contains_key("kmip") {
        return Status::Runtime;
    }
    let is_destroyed = resource.contains_key("destroy_time") || resource.contains_key("scheduled_destroy_time");
    if is_destroyed { Status::Destroyed } else { HOLDS_KEYS }
}

/// Leaves out temporary bindings, those that agents get when they enroll, and the break-glass admins, whom only they
/// themselves can change.
fn binding_status(binding: &Fields) -> Status {
    let principal = text(binding, "principal");
    let is_break_glass = principal.starts_with("operators/") && text(binding, "role") == "admin";
    let is_runtime = binding.contains_key("expire_time") || principal.starts_with("agents/") || is_break_glass;
    if is_runtime { Status::Runtime } else { Status::Managed }
}

fn complete_identity_provider(fields: &mut Fields, _: &Id, _: Option<&Fields>) -> Result<(), String> {
    let ignores_case = text(fields, "username_claim") != "sub";
    set_default(fields, "ignore_username_case", ignores_case);
    if fields.contains_key("client_id") {
        set_default(fields, "login_ttl", duration_value(limits::LOGIN_TTL_DEFAULT));
    }
    remove_fetched_keys(fields)
}

/// Removes the keys of a token issuer that uses discovery. Fails if there were any, which is an error in a document.
fn remove_fetched_keys(issuer: &mut Fields) -> Result<(), String> {
    if issuer.contains_key("use_discovery") && issuer.shift_remove("jwks").is_some() {
        return Err("with `use_discovery`, the cluster fetches the keys: remove `jwks`".to_owned());
    }
    Ok(())
}

fn complete_federation(fields: &mut Fields, _: &Id, old: Option<&Fields>) -> Result<(), String> {
    let profile = text(fields, "endpoint_profile").to_owned();
    if profile == "https-web" && fields.contains_key("bundle") {
        return Err("with `https-web`, the cluster fetches the bundle: remove `bundle`".to_owned());
    }
    if profile.is_empty() && !fields.contains_key("bundle") {
        return Err("set `endpoint_profile` and `endpoint_url`, or `bundle`".to_owned());
    }
    // The declared bundle is only the first one. Sending it again would bring back keys that were withdrawn.
    let fetched = old.filter(|old| profile == "https-spiffe" && text(old, "endpoint_profile") == profile);
    fields.extend(fetched.and_then(|old| old.get("bundle")).map(|bundle| ("bundle".to_owned(), bundle.clone())));
    Ok(())
}

fn complete_key(fields: &mut Fields, _: &Id, _: Option<&Fields>) -> Result<(), String> {
    fields.retain(|name, value| !(name == "rotation_jitter" && value == "0s"));
    let uses_max = fields.get("usage_limit").and_then(|limit| limit.get("uses")?.as_u64());
    let needs_rotation =
        uses_max.is_none_or(|uses| uses > kms::vault::ROTATE_AFTER_USES) && text(fields, "derivation") != "convergent";
    let (parent, name, value) = match text(fields, "algorithm") {
        "ff1-aes-256" | "aes-256-siv" => ("masking", "reveal_last", 4),
        "hmac-sha-256-token" => ("masking", "reveal_last", 0),
        "vault-aes-128-gcm" | "vault-aes-256-gcm" | "vault-chacha20-poly1305" | "vault-xchacha20-poly1305"
            if needs_rotation =>
        {
            ("rotate_after", "uses", kms::vault::ROTATE_AFTER_USES)
        }
        _ => return Ok(()),
    };
    set_default(fields, parent, Fields::new());
    nested(fields, parent).into_iter().for_each(|parent| set_default(parent, name, value));
    Ok(())
}

fn complete_login_role(fields: &mut Fields, id: &Id, _: Option<&Fields>) -> Result<(), String> {
    if fields.contains_key("identity_provider") {
        let path = if fields.contains_key("service_accounts") { "kubernetes" } else { "jwt" };
        set_default(fields, "auth_path", path);
        let vault_name = fields.get("vault_name").and_then(Value::as_str).unwrap_or(&id.name).to_lowercase();
        fields.insert("vault_name".into(), vault_name.into());
    } else if fields.contains_key("role_id") {
        set_default(fields, "auth_path", "approle");
    }
    if !fields.contains_key("token_period") {
        let max = duration(fields, "token_max_ttl").unwrap_or(Millis(u64::MAX));
        let ttl = duration(fields, "token_ttl").unwrap_or(max.min(limits::LOGIN_TTL_DEFAULT));
        set_default(fields, "token_ttl", duration_value(ttl));
        set_default(fields, "token_max_ttl", duration_value(ttl.max(limits::LOGIN_ROLE_MAX_TTL_DEFAULT)));
    }
    Ok(())
}

/// Expresses a change to a list as the items to add and to remove.
fn split_list(values: &mut Fields, old: &Fields, [list, add, remove]: [&str; 3]) {
    let old = text_set(old, list);
    let new = text_set(values, list);
    values.insert(add.into(), new.difference(&old).cloned().collect());
    values.insert(remove.into(), old.difference(&new).cloned().collect());
}

/// The reverse of [`split_list`].
fn merge_list(fields: &mut Fields, values: &Fields, [list, add, remove]: [&str; 3]) {
    let all = &text_set(fields, list) | &text_set(values, add);
    fields.insert(list.into(), all.difference(&text_set(values, remove)).cloned().collect());
}

fn text_set(fields: &Fields, list: &str) -> BTreeSet<String> {
    items(fields, list).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn set_default(fields: &mut Fields, name: &str, value: impl Into<Value>) {
    fields.entry(name).or_insert_with(|| value.into());
}

fn nested<'a>(fields: &'a mut Fields, name: &str) -> Option<&'a mut Fields> {
    fields.get_mut(name)?.as_object_mut()
}
