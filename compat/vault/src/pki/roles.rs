//! Roles, which are certificate profiles. `vault_role` translates their options.

use std::collections::BTreeMap;

use gateway::Failure;
use gateway::vault::{PkiRole, RoleProfile};
use proto::ca::v1 as wire;
use serde_json::Value;
use types::{Reason, Refusal};
use vault_role::{Destination, Role};

use super::Engine;
use crate::call::Call;
use crate::fields::Fields;
use crate::reply::{Error, Reply};

pub(super) async fn list(call: &Call<'_>, engine: Engine<'_>) -> Result<Reply, Error> {
    let mut request = wire::ListCertificateProfilesRequest { page_size: 1_000, ..Default::default() };
    let mut profiles = BTreeMap::new();
    loop {
        let page = call.client.invoke_in(engine.mount, request.clone()).await?;
        profiles.extend(page.profiles.into_iter().map(|profile| (short_name(&profile.name), profile)));
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    let issuer_of = |name: &str| profiles.get(name).map(|profile| short_name(&profile.issuer));
    let role_name = |(name, profile): (&String, &wire::PkiProfile)| {
        // A profile that was given a Vault name by hand, or another issuer, is not reachable under that name.
        let is_reachable = PkiRole::new(engine.mount, &profile.vault_name).is_ok()
            && vault_role::profile_name(engine.issuer.as_str(), &profile.vault_name, issuer_of) == *name;
        if is_reachable { profile.vault_name.clone() } else { name.clone() }
    };
    let issuer = engine.issuer_name();
    let mut names: Vec<_> = profiles.iter().filter(|(_, profile)| profile.issuer == issuer).map(role_name).collect();
    names.sort();
    Reply::list(names)
}

pub(super) async fn read(call: &Call<'_>, engine: Engine<'_>, role: &str) -> Result<Reply, Error> {
    let role = PkiRole::new(engine.mount, role)?;
    let request = wire::GetCertificateProfileRequest::default();
    let result = call.client.invoke_on(&role, request, |_, _| Ok::<_, Refusal>(())).await;
    Ok(describe(&result.map_err(Failure::into_error)?.1))
}

/// Creates or replaces a role. As in Vault, an option that is left out gets its default value.
pub(super) async fn write(call: &mut Call<'_>, engine: Engine<'_>, name: &str) -> Result<Reply, Error> {
    let role = take_role(&mut call.fields)?;
    let translate = |found: RoleProfile, request: &mut wire::SetCertificateProfileRequest| {
        let destination = Destination {
            namespace: &found.namespace,
            profile: &found.name,
            role: name,
            issuer: engine.issuer.as_str(),
            owned_suffixes: &found.dns_suffixes,
            default_ttl: found.mount.default_ttl,
            max_ttl: found.mount.max_ttl,
        };
        let (profile, warnings) = role.to_profile(&destination).map_err(Error::invalid)?;
        request.profile = Some(profile);
        Ok(warnings)
    };
    let result = call.client.invoke_on(&PkiRole::new(engine.mount, name)?, Default::default(), translate).await;
    // Consul writes its role at every start, although only a cluster admin can change one.
    if matches!(&result, Err(Failure::Refused(refusal, _)) if refusal.reason == Reason::PermissionDenied)
        && let Ok(Reply::Data(stored)) = read(call, engine, name).await
        && stored == Value::Object(role.to_json())
    {
        return Ok(Reply::Data(stored));
    }
    let (warnings, stored) = result.map_err(|failure| {
        let mut error: Error = failure.into_error();
        if error.reason == Some(Reason::NotFound) {
            error.message += &format!("; set up the mount's CA with `chancery ca issuer create {}`", engine.issuer);
        }
        error
    })?;
    warnings.into_iter().for_each(|warning| call.warn(warning));
    Ok(describe(&stored))
}

pub(super) async fn delete(call: &Call<'_>, engine: Engine<'_>, role: &str) -> Result<Reply, Error> {
    let role = PkiRole::new(engine.mount, role)?;
    let request = wire::DeleteCertificateProfileRequest::default();
    match call.client.invoke_on(&role, request, |_, _| Ok::<_, Refusal>(())).await.map_err(Failure::into_error) {
        Err(refusal) if refusal.reason != Reason::NotFound => Err(refusal.into()),
        _ => Ok(Reply::Empty),
    }
}

/// Takes each option as the type of its default value.
fn take_role(fields: &mut Fields) -> Result<Role, Error> {
    // Terraform repeats the path in the body.
    fields.value("name");
    fields.value("backend");
    let mut options = Role::default().to_json();
    for (name, value) in &mut options {
        *value = fields.like(name, value)?.unwrap_or_default();
    }
    Role::from_json(Value::Object(options)).map_err(Error::invalid)
}

fn short_name(resource_name: &str) -> String {
    resource_name.rsplit('/').next().unwrap_or_default().to_owned()
}

fn describe(profile: &wire::PkiProfile) -> Reply {
    Reply::Data(Value::Object(Role::from_profile(profile).to_json()))
}
