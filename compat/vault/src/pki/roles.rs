//! Roles, which are certificate profiles. `chancery_client::vault_role` translates their options.

use chancery_client::vault_role::{self, Destination, Role};
use proto::ca::v1 as wire;
use serde_json::Value;
use state::State;
use types::limits::VAULT_NAME_BYTES_MAX;
use types::{Action, CertificateProfileName, Reason};

use super::{Engine, if_authorized};
use crate::call::Call;
use crate::fields::Fields;
use crate::reply::{Error, Reply};

/// Returns the name of a role's profile, which need not exist. Changes to profiles are fenced, so the local state has
/// every one that was acknowledged.
pub(super) fn profile_of(state: &State, engine: Engine<'_>, role: &str) -> Result<CertificateProfileName, Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if role.len() > VAULT_NAME_BYTES_MAX || !role.bytes().all(is_allowed) {
        return Err(Error::invalid(format!(
            "a role's name has at most {VAULT_NAME_BYTES_MAX} letters, digits and `-_.`"
        )));
    }
    let issuer_of = |name: &str| {
        let row = state.certificate_profile(&engine.mount.namespace, &CertificateProfileName::parse(name).ok()?)?;
        Some(row.issuer.to_string())
    };
    let name = vault_role::profile_name(engine.issuer.as_str(), role, issuer_of);
    CertificateProfileName::parse(&name).map_err(|_| Error::invalid("the role's name cannot be used: choose another"))
}

/// Returns the resource name of a profile in the mount's namespace.
pub(super) fn resource_name(engine: Engine<'_>, profile: &CertificateProfileName) -> String {
    format!("{}/certificateProfiles/{profile}", engine.parent())
}

pub(super) async fn list(call: &Call<'_>, engine: Engine<'_>) -> Result<Reply, Error> {
    let mut request =
        wire::ListCertificateProfilesRequest { parent: engine.parent(), page_size: 1_000, ..Default::default() };
    let (issuer, mut names) = (engine.issuer_name(), Vec::new());
    loop {
        let page: wire::ListCertificateProfilesResponse =
            call.invoke(Action::ListCertificateProfiles, request.clone()).await?;
        for profile in page.profiles.into_iter().filter(|profile| profile.issuer == issuer) {
            let own_name = profile.name.rsplit('/').next().unwrap_or_default();
            // A profile that was given a Vault name by hand, or another issuer, is not reachable under that name.
            let is_reachable =
                profile_of(&*call.state()?, engine, &profile.vault_name).is_ok_and(|name| name.as_str() == own_name);
            names.push(if is_reachable { profile.vault_name.clone() } else { own_name.to_owned() });
        }
        if page.next_page_token.is_empty() {
            names.sort();
            return Reply::list(names);
        }
        request.page_token = page.next_page_token;
    }
}

pub(super) async fn read(call: &Call<'_>, engine: Engine<'_>, role: &str) -> Result<Reply, Error> {
    let name = resource_name(engine, &profile_of(&*call.state()?, engine, role)?);
    let profile = call.invoke(Action::GetCertificateProfile, wire::GetCertificateProfileRequest { name }).await?;
    Ok(describe(&profile))
}

/// Creates or replaces a role. As in Vault, an option that is left out gets its default value.
pub(super) async fn write(call: &mut Call<'_>, engine: Engine<'_>, name: &str) -> Result<Reply, Error> {
    let role = take_role(&mut call.fields)?;
    let (profile_name, translated) = {
        let state = call.state()?;
        let profile = profile_of(&state, engine, name)?;
        (resource_name(engine, &profile), translate(&state, engine, (name, &profile), &role))
    };
    let request = |profile, validate_only| wire::SetCertificateProfileRequest {
        profile: Some(profile),
        validate_only,
        ..Default::default()
    };
    let (profile, warnings) = match translated {
        Ok(translated) => translated,
        Err(problem) => {
            let probe = request(wire::PkiProfile { name: profile_name, ..Default::default() }, true);
            let probe = call.invoke::<wire::PkiProfile>(Action::SetCertificateProfile, probe).await;
            return Err(if_authorized(probe, Error::invalid(problem)));
        }
    };
    let stored = call.invoke(Action::SetCertificateProfile, request(profile, false)).await.map_err(|refusal| {
        let mut error = Error::from(refusal);
        if error.reason == Some(Reason::NotFound) {
            error.message += &format!("; set up the mount's CA with `chancery pki issuer create {}`", engine.issuer);
        }
        error
    })?;
    warnings.into_iter().for_each(|warning| call.warn(warning));
    Ok(describe(&stored))
}

pub(super) async fn delete(call: &Call<'_>, engine: Engine<'_>, role: &str) -> Result<Reply, Error> {
    let name = resource_name(engine, &profile_of(&*call.state()?, engine, role)?);
    let request = wire::DeleteCertificateProfileRequest { name, ..Default::default() };
    match call.invoke::<wire::DeleteCertificateProfileResponse>(Action::DeleteCertificateProfile, request).await {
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
        let given = match value {
            Value::Bool(_) => fields.bool(name)?.map(Value::from),
            Value::Array(_) => fields.list(name)?.map(Value::from),
            Value::Number(_) if name.ends_with("_bits") => fields.number(name)?.map(Value::from),
            Value::Number(_) => fields.duration(name)?.map(|duration| Value::from(duration.0 / 1_000)),
            _ => fields.string(name)?.map(Value::from),
        };
        *value = given.unwrap_or_default();
    }
    Role::from_json(Value::Object(options)).map_err(Error::invalid)
}

fn translate(
    state: &State,
    Engine { mount, issuer }: Engine<'_>,
    (name, profile): (&str, &CertificateProfileName),
    role: &Role,
) -> Result<(wire::PkiProfile, Vec<String>), String> {
    let namespace = state.namespace(&mount.namespace);
    role.to_profile(&Destination {
        namespace: mount.namespace.as_str(),
        profile: profile.as_str(),
        role: name,
        issuer: issuer.as_str(),
        owned_suffixes: namespace.map(|row| row.settings.dns_suffixes.as_slice()).unwrap_or_default(),
        default_ttl: mount.settings.default_ttl,
        max_ttl: mount.settings.max_ttl,
    })
}

fn describe(profile: &wire::PkiProfile) -> Reply {
    Reply::Data(Value::Object(Role::from_profile(profile).to_json()))
}
