//! Recreates the roles of a PKI mount as certificate profiles, and copies its revocations. Vault does not reveal the
//! key of a CA, so the certificate issuer is set up by hand (docs/operate/pki.md).

use std::collections::BTreeSet;

use ca::pki::{Chain, inspect, read_crl};
use chancery_client::Reason;
use chancery_client::proto::ca::v1::{
    CertificateIssuer, GetCertificateIssuerRequest, ListCertificateProfilesRequest, PkiProfile,
    RevokeCertificateRequest, SetCertificateProfileRequest,
};
use chancery_client::proto::cluster::v1::{GetNamespaceRequest, Namespace, UpdateNamespaceRequest};
use chancery_client::proto::compat::v1::Mount;
use cli_common::input::pagination::{fetch_all, fetch_crls};
use cli_common::input::values::{from_wire_duration, now, short_name};
use cli_common::output::counted;
use cli_common::{Exit, Failure};
use vault_role::{Destination, Role, profile_name};

use super::Migration;
use super::plan::{Engine, Plan, action_for, mask, optional};
use crate::report::{Action, Item};

const GUIDE: &str = "docs/operate/pki.md#move-a-ca-from-vault";

/// Adds a mount's profiles to `engine`, and plans to move the roles that are selected.
pub(super) async fn plan(
    plan: &mut Plan<'_>,
    engine: &mut Engine,
    mount: &Mount,
    is_selected: bool,
) -> Result<(), Failure> {
    let (migration, path) = (plan.migration, engine.path.clone());
    let request = ListCertificateProfilesRequest { parent: mount.namespace.clone(), ..Default::default() };
    let profiles = optional(fetch_all(request, &migration.client.pki()).await)?.unwrap_or_default();
    for profile in profiles.iter().filter(|it| it.issuer == mount.certificate_issuer && !it.vault_settings.is_empty()) {
        let name = short_name(&profile.name);
        let role = if profile.vault_name.is_empty() { name } else { &profile.vault_name };
        engine.profiles.push((role.to_owned(), name.to_owned()));
    }
    if !is_selected {
        return Ok(());
    }
    let mut names = migration.vault.list(&format!("{path}/roles")).await?;
    names.retain(|name| migration.selection.includes(&format!("{path}/{name}")));
    let request = GetCertificateIssuerRequest { name: mount.certificate_issuer.clone() };
    let issuer = optional(migration.client.pki().get_issuer(request).await)?;
    if issuer.is_none() {
        let issuer = short_name(&mount.certificate_issuer);
        let reason = format!("Vault does not reveal a CA's key: create the certificate issuer `{issuer}` ({GUIDE})");
        plan.note(Item::new("pki-issuer", &path, Action::Skip, reason));
    }
    for name in names {
        if let Err(failure) = plan_role(plan, engine, mount, &profiles, &name, issuer.is_some()).await {
            plan.note(Item::failed("pki-role", &format!("{path}/{name}"), &failure));
        }
    }
    let Some(issuer) = issuer else { return Ok(()) };
    plan_revocations(plan, &path, mount, &issuer).await
}

async fn plan_role(
    plan: &mut Plan<'_>,
    engine: &mut Engine,
    mount: &Mount,
    profiles: &[PkiProfile],
    name: &str,
    has_issuer: bool,
) -> Result<(), Failure> {
    let (migration, path) = (plan.migration, format!("{}/{name}", engine.path));
    let source = migration.vault.read(&format!("{}/roles/{name}", engine.path)).await?;
    let has_other_issuer = !["", "default"].contains(&source.text("issuer_ref"));
    let role = Role::from_json(source.0).map_err(|reason| Failure::new(Exit::Invalid, reason))?;
    let (issuer, resource) =
        (short_name(&mount.certificate_issuer), |id: &str| format!("{}/certificateProfiles/{id}", mount.namespace));
    let find = |id: &str| profiles.iter().find(|profile| short_name(&profile.name) == id);
    let id = profile_name(issuer, name, |id| match find(id) {
        Some(profile) => Some(short_name(&profile.issuer).to_owned()),
        // An earlier mount has planned it, for its own issuer.
        None => plan.new_names.contains(&resource(id)).then(String::new),
    });
    if find(&id).is_some_and(|profile| profile.vault_settings.is_empty()) {
        let message = format!("the name is taken by {}, which was created or changed here", resource(&id));
        return Err(Failure::new(Exit::Conflict, message));
    }
    let mut owned = read_namespace(migration, &mount.namespace).await?.dns_suffixes;
    let mut missing = role.required_suffixes();
    missing.retain(|suffix| !owned.contains(suffix));
    owned.extend(missing.iter().cloned());
    let converted = role.to_profile(&Destination {
        namespace: engine.namespace.as_str(),
        profile: &id,
        role: name,
        issuer,
        owned_suffixes: &owned,
        default_ttl: mount.default_ttl.as_ref().map(from_wire_duration),
        max_ttl: mount.max_ttl.as_ref().map(from_wire_duration),
    });
    let (mut profile, warnings) = match converted {
        Ok(converted) => converted,
        Err(reason) => {
            plan.note(Item::new("pki-role", &path, Action::Skip, reason));
            return Ok(());
        }
    };
    profile.etag = find(&id).map(|existing| existing.etag.clone()).unwrap_or_default();
    let mut item = Item::new("pki-role", &path, action_for(find(&id), &profile), "");
    (item.target, item.warnings) = (profile.name.clone(), warnings);
    if !missing.is_empty() {
        item.detail = format!("gives {} the DNS suffixes {}", mount.namespace, missing.join(", "));
    }
    if has_other_issuer {
        item.warnings.push(format!("the role names its own issuer in Vault, and `{issuer}` signs for it here"));
    }
    plan.new_names.insert(profile.name.clone());
    if !has_issuer {
        (item.action, item.detail) = (Action::Skip, format!("it moves once the certificate issuer `{issuer}` exists"));
        plan.note(item);
        return Ok(());
    }
    if find(&id).is_none() {
        engine.profiles.push((name.to_owned(), id));
    }
    let parent = mount.namespace.clone();
    plan.add(item, async move {
        let mut namespace = read_namespace(migration, &parent).await?;
        missing.retain(|suffix| !namespace.dns_suffixes.contains(suffix));
        if !missing.is_empty() {
            namespace.dns_suffixes.extend(missing);
            let (namespace, update_mask) = (Some(namespace), mask(&["dns_suffixes"]));
            migration
                .client
                .namespaces()
                .update(UpdateNamespaceRequest { namespace, update_mask, ..Default::default() })
                .await?;
        }
        migration
            .client
            .pki()
            .set_profile(SetCertificateProfileRequest { profile: Some(profile), ..Default::default() })
            .await?;
        Ok(())
    });
    Ok(())
}

/// If the issuer is Vault's own CA, its CRL must list what Vault has revoked since the CA was imported.
async fn plan_revocations(
    plan: &mut Plan<'_>,
    path: &str,
    mount: &Mount,
    issuer: &CertificateIssuer,
) -> Result<(), Failure> {
    let migration = plan.migration;
    let ca = match migration.vault.read(&format!("{path}/cert/ca")).await {
        Err(failure) if failure.exit() == Exit::Unavailable => return Err(failure),
        // The mount may have no CA.
        ca => crypto::pki_file::certificates(ca.unwrap_or_default().text("certificate").as_bytes()).unwrap_or_default(),
    };
    let mut item = Item::new("pki-issuer", path, Action::Unchanged, "");
    item.target.clone_from(&issuer.name);
    let urls = migration.vault.read(&format!("{path}/config/urls")).await.unwrap_or_default();
    if issuer.url.is_empty() && !urls.list("crl_distribution_points").is_empty() {
        let name = short_name(&issuer.name);
        item.warnings.push(format!(
            "Vault's certificates name a CRL, and new ones do not: run `chancery ca issuer update {name} --url URL`"
        ));
    }
    let version = issuer.versions.iter().find(|version| version.chain.first() == ca.first());
    let spki = ca.first().and_then(|der| Some(inspect(der).ok()?.spki)).unwrap_or_default();
    let Some((number, Ok(chain))) = version.map(|it| (it.version, Chain::validate(&it.chain, &spki, now()))) else {
        item.detail = format!("`{}` is not Vault's CA, so Vault must keep serving its own CRL", issuer.subject);
        plan.note(item);
        return Ok(());
    };
    if migration.vault.list(&format!("{path}/issuers")).await.is_ok_and(|issuers| issuers.len() > 1) {
        item.warnings
            .push("if the mount's other issuers have other keys, Vault must keep serving their CRLs".to_owned());
    }
    let crl = fetch_crls(&migration.client.pki(), issuer.name.clone(), number).await?;
    let listed = read_crl(&crl, &chain, now()).map_err(|refusal| Failure::new(Exit::Failed, refusal.message))?;
    let listed: BTreeSet<String> = listed.iter().map(|entry| entry.serial.to_hex()).collect();
    let mut serials = migration.vault.list(&format!("{path}/certs/revoked")).await?;
    serials.retain(|serial| !listed.contains(&format!("{:0>40}", serial.replace([':', '-'], ""))));
    if !serials.is_empty() {
        item.action = Action::Update;
        item.detail = format!("copies {}", counted(serials.len() as u64, "revocation"));
    }
    let (path, parent) = (path.to_owned(), mount.namespace.clone());
    plan.add(item, async move {
        // One certificate that cannot be revoked here must not keep the others valid.
        let mut result = Ok(());
        for serial in serials {
            let record = migration.vault.read(&format!("{path}/cert/{serial}")).await?;
            let found = crypto::pki_file::certificates(record.text("certificate").as_bytes()).unwrap_or_default();
            // Another issuer of the mount may have signed it.
            let Some(certificate) = found.into_iter().find(|der| chain.has_signed(der)) else { continue };
            let request = RevokeCertificateRequest { parent: parent.clone(), certificate, ..Default::default() };
            // The precondition is that the certificate has not expired.
            if let Err(error) = migration.client.pki().revoke_certificate(request).await
                && error.reason() != Some(Reason::PreconditionFailed)
            {
                result = result.and(Err(Failure::from(error).with_prefix(&format!("cannot revoke {serial}"))));
            }
        }
        result
    });
    Ok(())
}

/// Returns a namespace, which is empty if it does not exist yet.
async fn read_namespace(migration: &Migration, name: &str) -> Result<Namespace, Failure> {
    let request = GetNamespaceRequest { name: name.to_owned() };
    Ok(optional(migration.client.namespaces().get(request).await)?.unwrap_or_default())
}
