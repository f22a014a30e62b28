//! Sets and deletes certificate profiles.

use ca::pki::{CertificateName, NameClaim, Profile};
use types::{Action, CertificateIssuerName, CertificateProfileName, NamespaceName, Reason, Refusal, ResourceKind};

use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::limits::{CA_PROFILES_MAX, CERTIFICATE_PROFILES_MAX, PROFILE_PATTERNS_MAX};
use crate::model::{CertificateProfile, CertificateProfileCommand, Reply};
use crate::store::State;

pub(crate) fn describe(command: &CertificateProfileCommand) -> Description<'_> {
    // Issuance is checked in `apply`, so it needs no fence. These commands count as revoking access so that the
    // response waits until they are protected.
    let (action, namespace, name, impact) = match command {
        CertificateProfileCommand::Set { namespace, name, .. } => {
            (Action::SetCertificateProfile, namespace, name, Impact::REVOKES_AND_GROWS)
        }
        CertificateProfileCommand::Delete { namespace, name } => {
            (Action::DeleteCertificateProfile, namespace, name, Impact::REVOKES)
        }
    };
    let target = Target::named(format!("namespaces/{namespace}/certificateProfiles/{name}"))
        .in_namespace(namespace)
        .with_revision(move |state| state.certificate_profile(namespace, name).map(|row| row.revision));
    Description::new(action, target, Actor::Caller, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &CertificateProfileCommand) -> HandlerResult {
    match command {
        CertificateProfileCommand::Set { namespace, name, issuer, spec } => set(ctx, namespace, name, issuer, spec),
        CertificateProfileCommand::Delete { namespace, name } => {
            let old_values = values(ctx.state.find_certificate_profile(namespace, name)?);
            ctx.state.check_delegation_kept((namespace, name), None)?;
            ctx.state.remove_certificate_profile(&(namespace.clone(), name.clone()));
            ctx.audit_changes(&old_values, &Values::new());
            Ok(Reply::Done)
        }
    }
}

impl State {
    pub(crate) fn find_certificate_profile(
        &self,
        namespace: &NamespaceName,
        name: &CertificateProfileName,
    ) -> Result<&CertificateProfile, Refusal> {
        self.certificate_profile(namespace, name)
            .ok_or_else(|| Refusal::not_found(ResourceKind::CertificateProfile, name))
    }

    /// Removes all profiles of a namespace.
    pub(crate) fn remove_certificate_profiles(&mut self, namespace: &NamespaceName) {
        for name in self.certificate_profiles(namespace, None, usize::MAX).map(|(name, _)| name.clone()).items {
            self.remove_certificate_profile(&(namespace.clone(), name));
        }
    }
}

fn set(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &CertificateProfileName,
    issuer: &CertificateIssuerName,
    spec: &Profile,
) -> HandlerResult {
    let state = &*ctx.state;
    state.find_namespace(namespace)?;
    state.check_not_destroyed(namespace)?;
    state.find_certificate_issuer(issuer)?;
    spec.validate()?;
    let suffixes: Vec<CertificateName> = spec.dns_suffixes.iter().cloned().map(CertificateName::Dns).collect();
    let scope = state.name_scope(namespace, &suffixes);
    if let Some(suffix) = suffixes.iter().find(|suffix| scope.check(std::slice::from_ref(*suffix)).is_err()) {
        let message = format!(
            "namespace `{namespace}` does not own the DNS suffix `{suffix}`: grant it with \
             `chancery namespace update {namespace} --dns-suffix {suffix}`"
        );
        return refuse(Reason::OutsideNamespace, message);
    }
    let mut templates = spec.owning_patterns().filter(|pattern| pattern.contains('{')).peekable();
    let claims = if templates.peek().is_some() { state.name_claims(issuer) } else { Vec::new() };
    for (pattern, own) in templates.map(|pattern| (pattern, NameClaim::new(pattern))) {
        if let Some((owner, _)) = claims.iter().find(|(owner, other)| *owner != namespace && own.conflicts_with(other))
        {
            let message = format!(
                "namespace `{owner}` has the pattern `{pattern}` under the same root, so their callers would get each \
                 other's names: add a prefix such as `{namespace}-`, or use an issuer with another root"
            );
            return refuse(Reason::OutsideNamespace, message);
        }
    }
    let old = state.certificate_profile(namespace, name);
    if old.is_none() {
        checks::capacity("certificate profiles", state.certificate_profile_table().len(), CERTIFICATE_PROFILES_MAX)?;
    }
    if spec.subordinate.is_some() && old.is_none_or(|old| old.spec.subordinate.is_none()) {
        let rows = state.certificate_profile_table().iter();
        checks::capacity(
            "CA profiles",
            rows.filter(|(_, row)| row.spec.subordinate.is_some()).count(),
            CA_PROFILES_MAX,
        )?;
    }
    let count = |spec: &Profile| spec.owning_patterns().count();
    let added = count(spec).saturating_sub(old.map_or(0, |old| count(&old.spec)));
    if added > 0 {
        let existing: usize = state.certificate_profile_table().iter().map(|(_, row)| count(&row.spec)).sum();
        checks::capacity("name patterns of certificate profiles", existing + added - 1, PROFILE_PATTERNS_MAX)?;
    }
    let is_kept = |pattern: &&String| {
        old.is_some_and(|old| old.issuer == *issuer && old.spec.owning_patterns().any(|kept| kept == *pattern))
    };
    let new_claims: Vec<_> = spec.owning_patterns().filter(|it| !is_kept(it)).map(|it| NameClaim::new(it)).collect();
    if !new_claims.is_empty() {
        state.check_takes_no_name(namespace, issuer, &new_claims)?;
    }
    state.check_delegation_kept((namespace, name), Some((issuer, spec)))?;
    let created = old.map_or(ctx.now.wall, |old| old.created);
    let row = CertificateProfile { issuer: issuer.clone(), spec: spec.clone(), created, revision: ctx.revision };
    let old_values = old.map(values).unwrap_or_default();
    ctx.audit_changes(&old_values, &values(&row));
    ctx.state.put_certificate_profile((namespace.clone(), name.clone()), row);
    Ok(Reply::Done)
}

/// Returns a profile's settings for its audit records.
fn values(row: &CertificateProfile) -> Values {
    let Profile {
        dns_suffixes,
        allow_wildcards,
        ip_ranges,
        usages,
        key_types,
        default_ttl,
        max_ttl,
        acme,
        subject,
        dns_patterns,
        min_key_bits,
        skip_inventory,
        vault_name,
        vault_settings: _,
        common_names,
        uris,
        email_addresses,
        short_names,
        caller,
        key_usages,
        usage_oids,
        backdate,
        subordinate,
    } = &row.spec;
    Values::new()
        .text("certificate_issuer", row.issuer.as_str())
        .list("dns_suffixes", dns_suffixes)
        .flag("allow_wildcards", *allow_wildcards)
        .list("ip_ranges", ip_ranges)
        .list("usages", usages)
        .list("key_types", key_types)
        .count("default_ttl_ms", default_ttl.0)
        .count("max_ttl_ms", max_ttl.0)
        .flag("acme", *acme)
        .list("subject", Some(subject).filter(|subject| !subject.is_empty()))
        .list("dns_patterns", dns_patterns)
        .list("common_names", common_names)
        .list("uris", uris)
        .list("email_addresses", email_addresses)
        .list("short_names", short_names)
        .list("caller", caller)
        .list("key_usages", key_usages)
        .list("usage_oids", usage_oids)
        .list("backdate_ms", backdate.map(|backdate| backdate.0))
        .list("subordinate_path_length", subordinate.as_ref().map(|ca| ca.path_length))
        .list("for_issuer", subordinate.as_ref().and_then(|ca| ca.for_issuer.as_ref()))
        .list("allow_any_common_name", subordinate.as_ref().and_then(|ca| ca.allow_any_common_name.then_some(true)))
        .list("min_key_bits", min_key_bits)
        .list("skip_inventory", skip_inventory.then_some(true))
        .list("vault_name", Some(vault_name).filter(|name| !name.is_empty()))
}
