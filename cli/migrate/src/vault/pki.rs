//! Recreates the roles of a PKI mount as certificate profiles.

use chancery_client::proto::ca::v1::{ListCertificateProfilesRequest, PkiProfile};
use chancery_client::proto::compat::v1::Mount;
use cli_common::input::pagination::fetch_all;
use cli_common::input::values::{from_wire_duration, short_name};
use cli_common::{Exit, Failure};
use kms::vault::short_hash;
use manifest::Document;
use prost::Message as _;
use serde_json::{Map, Value};
use vault_role::{Destination, Role, profile_name};

use super::lookup::optional;
use super::plan::{Engine, Plan, SourceRole, Step, moved_roles};
use super::{Migration, issuer};
use crate::report::{Action, Item, Urgency};

/// The member of a profile's `vault_settings` with a digest of the profile as `apply` wrote it.
const DIGEST: &str = "migrated";
/// The advice for a profile that `apply` leaves alone.
pub(super) const CHANGED_HERE: &str = "The role was changed here, so it differs from Vault's and does not follow it. \
                                       Keep it, or discard that change with `apply --overwrite PATH`.";

/// Adds a mount's profiles to `engine`, and its selected roles to the plan.
pub(super) async fn plan(
    plan: &mut Plan<'_>,
    engine: &mut Engine,
    mount: &Mount,
    is_selected: bool,
) -> Result<(), Failure> {
    let migration = plan.migration;
    let path = engine.path.clone();
    let request = ListCertificateProfilesRequest { parent: mount.namespace.clone(), ..Default::default() };
    let profiles = optional(fetch_all(request, &migration.client.pki()).await)?.unwrap_or_default();
    let own = profiles.iter().filter(|it| it.issuer == mount.certificate_issuer && !it.vault_name.is_empty());
    engine.profiles.extend(own.clone().map(|it| (it.vault_name.clone(), short_name(&it.name).to_owned())));
    if !is_selected {
        return Ok(());
    }
    let mut roles = Vec::new();
    for name in migration.vault.list(&format!("{path}/roles")).await? {
        if migration.selection.includes(&format!("{path}/{name}")) {
            roles.push((read_role(migration, &path, &name).await, name));
        }
    }
    // A profile that an earlier run moved must not outlive its role.
    for profile in own.filter(|profile| is_moved(profile)) {
        let path = format!("{path}/{}", profile.vault_name);
        let has_role = roles.iter().any(|(role, name)| *name == profile.vault_name && !matches!(role, Ok(Err(_))));
        if !has_role && migration.selection.includes(&path) {
            let command = format!("chancery ca profile delete {} -n {}", short_name(&profile.name), engine.namespace);
            let message = format!("Vault has deleted the role, or it can no longer move: run `{command}`");
            plan.note(Item::failed("pki-role", &path, &Failure::new(Exit::Unverified, message)));
        }
    }
    let has_roles = roles.iter().any(|(role, _)| !matches!(role, Ok(Err(_))));
    let has_issuer = issuer::plan(plan, &path, mount, has_roles).await?;
    for (role, name) in roles {
        let path = format!("{path}/{name}");
        match role {
            Ok(Err(reason)) => plan.note(Item::skipped("pki-role", &path, &reason)),
            _ if !has_issuer => plan.note(Item::skipped("pki-role", &path, "the mount has no CA in Vault")),
            Ok(Ok(role)) => add_role(plan, engine, mount, &profiles, name, role),
            Err(failure) => plan.note(Item::failed("pki-role", &path, &failure)),
        }
    }
    Ok(())
}

/// Returns whether `apply` wrote a profile.
pub(super) fn is_moved(profile: &PkiProfile) -> bool {
    settings(profile).contains_key(DIGEST)
}

impl SourceRole {
    /// Returns the step that moves the role. `owned_suffixes` are those that its namespace will have.
    pub(super) fn to_step<'a>(&self, owned_suffixes: &[String]) -> Step<'a> {
        let Self { mount, path, name, role, id, current, is_kept } = self;
        let converted = role.to_profile(&Destination {
            namespace: short_name(&mount.namespace),
            profile: id,
            role: name,
            issuer: short_name(&mount.certificate_issuer),
            owned_suffixes,
            default_ttl: mount.default_ttl.as_ref().map(from_wire_duration),
            max_ttl: mount.max_ttl.as_ref().map(from_wire_duration),
        });
        let (profile, warnings) = match converted {
            Ok((profile, warnings)) => (with_digest(&profile), warnings),
            Err(reason) => return Step::declare(Item::skipped("pki-role", path, &reason), Vec::new()),
        };
        let mut item = Item::new("pki-role", path, Action::Unchanged, "");
        item.target.clone_from(&profile.name);
        item.warnings = warnings;
        let differs = current.as_ref().is_some_and(|current| with_digest(current) != profile);
        if *is_kept {
            if differs {
                item.advise(Urgency::BeforeSwitch, CHANGED_HERE);
            }
            return Step::declare(item, Vec::new());
        }
        if differs {
            item.action = Action::Update;
        }
        if role.allows_any_suffix() {
            let text = "A role that allows any domain in Vault gets only its namespace's DNS suffixes. Another host is \
                        refused, or is only the common name. Add the other domains with `chancery namespace update \
                        NAMESPACE --dns-suffix SUFFIX`, and repeat `apply`.";
            item.advise(Urgency::BeforeSwitch, text);
        }
        let has_one_key = mount.vault_options.keys().filter(|path| path.starts_with("key/")).count() == 1;
        if !["", "default"].contains(&role.issuer_ref.as_str()) && !has_one_key {
            let text = "A role that names its own issuer in Vault uses the mount's only issuer here. Check that its \
                        certificates' readers trust that chain.";
            item.advise(Urgency::BeforeSwitch, text);
        }
        Step::declare(item, vec![Document::new("CertificateProfile", &profile)])
    }
}

/// Chooses the profile of a role, and plans to give its namespace the DNS suffixes that it needs.
fn add_role(plan: &mut Plan<'_>, engine: &mut Engine, mount: &Mount, all: &[PkiProfile], name: String, role: Role) {
    let path = format!("{}/{name}", engine.path);
    let resource = |id: &str| format!("{}/certificateProfiles/{id}", mount.namespace);
    let find = |id: &str| all.iter().find(|profile| short_name(&profile.name) == id);
    let id = profile_name(short_name(&mount.certificate_issuer), &name, |id| match find(id) {
        Some(profile) => Some(short_name(&profile.issuer).to_owned()),
        // An earlier mount has planned it, for its own issuer.
        None => plan.new_names.contains(&resource(id)).then(String::new),
    });
    match find(&id) {
        Some(profile) if profile.vault_name != name => {
            let message = format!("the name is taken by {}, which was created here", profile.name);
            return plan.note(Item::failed("pki-role", &path, &Failure::new(Exit::Conflict, message)));
        }
        Some(_) => {}
        None if moved_roles(mount).contains(&short_hash(&name)) && !plan.migration.overwritten.contains(&path) => {
            let reason = "its profile was deleted here, and only `apply --overwrite PATH` creates it again";
            return plan.note(Item::skipped("pki-role", &path, reason));
        }
        None => engine.profiles.push((name.clone(), id.clone())),
    }
    plan.new_names.insert(resource(&id));
    let existing = find(&id).filter(|_| !plan.migration.overwritten.contains(&path));
    let is_kept = existing.is_some_and(|profile| with_digest(profile).vault_settings != profile.vault_settings);
    // If the profile already has a suffix that the namespace lacks, an admin has removed it. An invalid suffix would
    // fail the namespace, and not only its role.
    let is_new = |suffix: &String| existing.is_none_or(|it| !is_kept && !it.dns_suffixes.contains(suffix));
    let suffixes = role.required_suffixes().into_iter().filter(|it| is_new(it) && ca::DnsName::parse(it).is_ok());
    plan.namespaces.entry(mount.namespace.clone()).or_default().extend(suffixes);
    plan.roles.push(SourceRole { mount: mount.clone(), path, name, role, id, current: existing.cloned(), is_kept });
}

/// Returns a role, or the reason why it stays in Vault.
async fn read_role(migration: &Migration, mount: &str, name: &str) -> Result<Result<Role, String>, Failure> {
    let source = migration.vault.read(&format!("{mount}/roles/{name}")).await?;
    let role = Role::from_json(source.0).map_err(|reason| Failure::new(Exit::Invalid, reason))?;
    let issuer = migration.vault.read_optional(&format!("{mount}/issuer/{}", role.issuer_ref)).await?;
    if !issuer.text("usage").is_empty() && !issuer.text("usage").contains("issuing-certificates") {
        return Ok(Err("the `usage` of its issuer in Vault lacks `issuing-certificates`".to_owned()));
    }
    Ok(role.to_profile(&Destination::default()).map(|_| role))
}

/// Returns a profile without its etag, and with the digest of its current rules.
fn with_digest(profile: &PkiProfile) -> PkiProfile {
    let mut settings = settings(profile);
    settings.shift_remove(DIGEST);
    let vault_settings = Value::from(settings.clone()).to_string();
    let plain = PkiProfile { etag: String::new(), vault_settings, ..profile.clone() };
    settings.insert(DIGEST.to_owned(), hex::encode(crypto::hash::sha256(&plain.encode_to_vec())).into());
    PkiProfile { vault_settings: Value::from(settings).to_string(), ..plain }
}

fn settings(profile: &PkiProfile) -> Map<String, Value> {
    serde_json::from_str(&profile.vault_settings).unwrap_or_default()
}
