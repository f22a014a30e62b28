//! Converts certificate issuers, profiles and certificates to and from the messages of `pki.proto`.

use ca::pki::{Chain, IpRange, IssuerKeyType, IssuerUrls, KeyUsage, LeafKeyType, Profile, SubordinateCa, Usage};
use ca::{DnsName, Serial, Template};
use kernel::common::clock;
use kernel::common::etag::etag;
use kernel::common::resource_name;
use kernel::wire::time::{duration, parse_duration, timestamp};
use proto::ca::v1 as wire;
use state::State;
use state::rows::{
    Certificate, CertificateIssuer, CertificateIssuerState, CertificateIssuerVersion, CertificateProfile,
};
use types::{CertificateIssuerName, CertificateProfileName, NamespaceName, Refusal, Time};

use crate::limits::PROFILE_RULES_MAX;

/// Converts an issuer, without the certificate requests and chains of its versions.
pub(crate) fn issuer_summary(
    state: &State,
    name: &CertificateIssuerName,
    row: &CertificateIssuer,
) -> wire::CertificateIssuer {
    let expiry = row.active_chain().map(Chain::not_after);
    let renewal = state.certificate_issuer_renewal_time(name);
    let is_root = row.active_chain().is_some_and(|chain| chain.certificates().len() == 1);
    let (status, warning) =
        issuer_status(name, expiry.zip(renewal), row.pending().is_some(), is_root, clock::now(state).wall);
    let versions: Vec<_> =
        row.versions.iter().map(|(number, version)| issuer_version(name, row, *number, version)).collect();
    wire::CertificateIssuer {
        name: format!("certificateIssuers/{name}"),
        subject: row.subject.to_string(),
        key_type: versions.last().map_or(0, |version| version.key_type),
        hsm_key: versions.last().map(|version| version.hsm_key.clone()).unwrap_or_default(),
        path_length: row.path_length().into(),
        url: row.settings.url.clone().unwrap_or_default(),
        crl_lifetime: Some(duration(row.settings.crl_lifetime)),
        versions,
        status: status.into(),
        active_version: row.active().map_or(0, |(number, _)| number),
        expire_time: expiry.and_then(timestamp),
        warning,
        create_time: timestamp(row.created),
        etag: etag(state, row.revision),
    }
}

/// Converts an issuer with all its fields.
pub(crate) fn issuer_with_chains(
    state: &State,
    name: &CertificateIssuerName,
    row: &CertificateIssuer,
) -> wire::CertificateIssuer {
    let mut issuer = issuer_summary(state, name, row);
    for (converted, version) in issuer.versions.iter_mut().zip(row.versions.values()) {
        // Nothing may come to rely on a key that could still be lost (invariant 16).
        if state.check_protected(state::MaterialId::IssuerKey(version.key.id)).is_err() {
            continue;
        }
        converted.csr.clone_from(&version.key.csr);
        converted.chain = version.chain.as_ref().map(|chain| chain.certificates().to_vec()).unwrap_or_default();
    }
    issuer
}

/// Parses an `IssuerKeyType`. Returns `None` if it is unspecified.
///
/// # Errors
/// Returns `InvalidArgument` for an unknown value.
pub(crate) fn parse_issuer_key_type(value: i32) -> Result<Option<IssuerKeyType>, Refusal> {
    Ok(Some(match wire::IssuerKeyType::try_from(value).map_err(|_| unknown_value("key_type"))? {
        wire::IssuerKeyType::Unspecified => return Ok(None),
        wire::IssuerKeyType::EcdsaP256 => IssuerKeyType::EcdsaP256,
        wire::IssuerKeyType::EcdsaP384 => IssuerKeyType::EcdsaP384,
        wire::IssuerKeyType::Rsa2048 => IssuerKeyType::Rsa2048,
        wire::IssuerKeyType::Rsa3072 => IssuerKeyType::Rsa3072,
        wire::IssuerKeyType::Rsa4096 => IssuerKeyType::Rsa4096,
        wire::IssuerKeyType::MlDsa44 => IssuerKeyType::MlDsa44,
        wire::IssuerKeyType::MlDsa65 => IssuerKeyType::MlDsa65,
        wire::IssuerKeyType::MlDsa87 => IssuerKeyType::MlDsa87,
    }))
}

/// Converts a profile.
pub(crate) fn profile(
    state: &State,
    namespace: &NamespaceName,
    name: &CertificateProfileName,
    row: &CertificateProfile,
) -> wire::PkiProfile {
    let usage = |usage: &Usage| match usage {
        Usage::Server => wire::CertificateUsage::Server,
        Usage::Client => wire::CertificateUsage::Client,
        Usage::CodeSigning => wire::CertificateUsage::CodeSigning,
        Usage::Email => wire::CertificateUsage::Email,
    };
    let key_type = |key_type: &LeafKeyType| match key_type {
        LeafKeyType::Rsa => wire::CertificateKeyType::Rsa,
        LeafKeyType::Ecdsa => wire::CertificateKeyType::Ecdsa,
        LeafKeyType::Ed25519 => wire::CertificateKeyType::Ed25519,
        LeafKeyType::MlDsa => wire::CertificateKeyType::MlDsa,
    };
    let subordinate = row.spec.subordinate.as_ref();
    wire::PkiProfile {
        name: format!("namespaces/{namespace}/certificateProfiles/{name}"),
        issuer: format!("certificateIssuers/{}", row.issuer),
        dns_suffixes: row.spec.dns_suffixes.iter().map(|suffix| suffix.as_str().to_owned()).collect(),
        allow_wildcards: row.spec.allow_wildcards,
        ip_ranges: row.spec.ip_ranges.iter().map(ToString::to_string).collect(),
        usages: row.spec.usages.iter().map(usage).map(i32::from).collect(),
        key_types: row.spec.key_types.iter().map(key_type).map(i32::from).collect(),
        default_ttl: Some(duration(row.spec.default_ttl)),
        max_ttl: Some(duration(row.spec.max_ttl)),
        acme: row.spec.acme,
        subject: row.spec.subject.clone(),
        dns_patterns: row.spec.dns_patterns.clone(),
        min_key_bits: row.spec.min_key_bits.unwrap_or(0),
        skip_inventory: row.spec.skip_inventory,
        vault_name: row.spec.vault_name.clone(),
        vault_settings: row.spec.vault_settings.clone(),
        common_names: row.spec.common_names.clone(),
        uris: row.spec.uris.clone(),
        email_addresses: row.spec.email_addresses.clone(),
        short_names: row.spec.short_names.clone(),
        caller: row.spec.caller.as_ref().map(ToString::to_string).unwrap_or_default(),
        key_usages: row.spec.key_usages.iter().map(ToString::to_string).collect(),
        usage_oids: row.spec.usage_oids.clone(),
        backdate: row.spec.backdate.map(duration),
        subordinate_ca: subordinate.is_some(),
        path_length: subordinate.map_or(0, |ca| ca.path_length.into()),
        allow_any_common_name: subordinate.is_some_and(|ca| ca.allow_any_common_name),
        for_issuer: subordinate
            .and_then(|ca| Some(format!("certificateIssuers/{}", ca.for_issuer.as_ref()?)))
            .unwrap_or_default(),
        etag: etag(state, row.revision),
        chain: Vec::new(),
        roots: Vec::new(),
    }
}

/// Parses and validates a profile's rules, and fills in the defaults.
///
/// # Errors
/// Returns `InvalidArgument` with the setting to change.
pub(crate) fn parse_profile(profile: &wire::PkiProfile) -> Result<Profile, Refusal> {
    let usage = |value: &i32| match wire::CertificateUsage::try_from(*value) {
        Ok(wire::CertificateUsage::Server) => Ok(Usage::Server),
        Ok(wire::CertificateUsage::Client) => Ok(Usage::Client),
        Ok(wire::CertificateUsage::CodeSigning) => Ok(Usage::CodeSigning),
        Ok(wire::CertificateUsage::Email) => Ok(Usage::Email),
        Ok(wire::CertificateUsage::Unspecified) | Err(_) => Err(unknown_value("usages")),
    };
    let key_type = |value: &i32| match wire::CertificateKeyType::try_from(*value) {
        Ok(wire::CertificateKeyType::Rsa) => Ok(LeafKeyType::Rsa),
        Ok(wire::CertificateKeyType::Ecdsa) => Ok(LeafKeyType::Ecdsa),
        Ok(wire::CertificateKeyType::Ed25519) => Ok(LeafKeyType::Ed25519),
        Ok(wire::CertificateKeyType::MlDsa) => Ok(LeafKeyType::MlDsa),
        Ok(wire::CertificateKeyType::Unspecified) | Err(_) => Err(unknown_value("key_types")),
    };
    let defaults = Profile::default();
    let max_ttl = profile.max_ttl.as_ref().map(|ttl| parse_duration("max_ttl", ttl)).transpose()?;
    let max_ttl = max_ttl.unwrap_or(defaults.max_ttl);
    let default_ttl = profile.default_ttl.as_ref().map(|ttl| parse_duration("default_ttl", ttl)).transpose()?;
    let suffixes = profile.dns_suffixes.iter().map(|text| DnsName::parse_input(text));
    let texts = |field: &str, list: &[String]| parse_set(field, list.iter().cloned().map(Ok), Vec::new());
    let hosts = |field: &str, list: &[String]| {
        parse_set(field, list.iter().map(|text| Ok(types::host_name::normalize(text))), Vec::new())
    };
    let key_usages =
        profile.key_usages.iter().map(|text| KeyUsage::parse(text).ok_or_else(|| unknown_value("key_usages")));
    let default_usages = if profile.usage_oids.is_empty() { defaults.usages } else { Vec::new() };
    let spec = Profile {
        dns_suffixes: parse_set("dns_suffixes", suffixes, Vec::new())?,
        allow_wildcards: profile.allow_wildcards,
        ip_ranges: parse_set("ip_ranges", profile.ip_ranges.iter().map(|text| IpRange::parse(text)), Vec::new())?,
        usages: parse_set("usages", profile.usages.iter().map(usage), default_usages)?,
        key_types: parse_set("key_types", profile.key_types.iter().map(key_type), defaults.key_types)?,
        default_ttl: default_ttl.unwrap_or(defaults.default_ttl.min(max_ttl)),
        max_ttl,
        acme: profile.acme,
        subject: Profile::parse_subject(&profile.subject)?,
        dns_patterns: hosts("dns_patterns", &profile.dns_patterns)?,
        min_key_bits: Some(profile.min_key_bits).filter(|bits| *bits > 0),
        skip_inventory: profile.skip_inventory,
        vault_name: profile.vault_name.clone(),
        vault_settings: profile.vault_settings.clone(),
        common_names: texts("common_names", &profile.common_names)?,
        uris: texts("uris", &profile.uris)?,
        email_addresses: texts("email_addresses", &profile.email_addresses)?,
        short_names: hosts("short_names", &profile.short_names)?,
        caller: (!profile.caller.is_empty()).then(|| Template::parse(&profile.caller)).transpose()?,
        key_usages: parse_set("key_usages", key_usages, Vec::new())?,
        usage_oids: texts("usage_oids", &profile.usage_oids)?,
        backdate: profile.backdate.as_ref().map(|backdate| parse_duration("backdate", backdate)).transpose()?,
        subordinate: parse_subordinate(profile)?,
    };
    spec.validate()?;
    Ok(spec)
}

/// Parses the path length of an issuer or a CA profile.
pub(crate) fn parse_path_length(length: u32) -> Result<u8, Refusal> {
    u8::try_from(length).map_err(|_| Refusal::invalid("`path_length` must be at most 255"))
}

fn parse_subordinate(profile: &wire::PkiProfile) -> Result<Option<SubordinateCa>, Refusal> {
    let for_issuer = (!profile.for_issuer.is_empty()).then(|| resource_name::certificate_issuer(&profile.for_issuer));
    let path_length = parse_path_length(profile.path_length)?;
    let for_issuer = for_issuer.transpose()?;
    let allow_any_common_name = profile.allow_any_common_name;
    if !profile.subordinate_ca && (path_length > 0 || for_issuer.is_some() || allow_any_common_name) {
        return Err(Refusal::invalid(
            "`path_length`, `for_issuer` and `allow_any_common_name` require `subordinate_ca`",
        ));
    }
    Ok(profile.subordinate_ca.then_some(SubordinateCa { path_length, for_issuer, allow_any_common_name }))
}

/// Converts a certificate, without its DER and its chain.
pub(crate) fn certificate_summary(state: &State, serial: Serial, row: &Certificate, now: Time) -> wire::Certificate {
    let validity = match row.revocation {
        Some(_) => wire::CertificateState::Revoked,
        None if row.not_after < now => wire::CertificateState::Expired,
        None => wire::CertificateState::Valid,
    };
    let namespace = &row.namespace;
    let serial = serial.to_hex();
    let profile = row.profile.as_ref().map(|name| format!("namespaces/{namespace}/certificateProfiles/{name}"));
    wire::Certificate {
        name: format!("namespaces/{namespace}/certificates/{serial}"),
        serial,
        names: row.names.iter().map(ToString::to_string).collect(),
        state: validity.into(),
        profile: profile.unwrap_or_default(),
        issuer: format!("certificateIssuers/{}", row.issuer),
        issuer_version: row.issuer_version,
        requester: row.requester.as_ref().map(ToString::to_string).unwrap_or_default(),
        create_time: timestamp(row.created.wall),
        expire_time: timestamp(row.not_after),
        revoke_time: row.revocation.and_then(|revocation| timestamp(revocation.at)),
        revocation_reason: row.revocation.map_or(0, |revocation| i32::from(revocation.reason.code())),
        certificate: Vec::new(),
        chain: Vec::new(),
        renewed: state.is_certificate_renewed(row),
        private_key: Vec::new(),
    }
}

fn issuer_version(
    name: &CertificateIssuerName,
    issuer: &CertificateIssuer,
    number: u32,
    version: &CertificateIssuerVersion,
) -> wire::CertificateIssuerVersion {
    let state = match version.state {
        CertificateIssuerState::Pending => wire::CertificateIssuerVersionState::Pending,
        CertificateIssuerState::Active => wire::CertificateIssuerVersionState::Active,
        CertificateIssuerState::Retired => wire::CertificateIssuerVersionState::Retired,
    };
    let key_type = match version.key.key_type {
        IssuerKeyType::EcdsaP256 => wire::IssuerKeyType::EcdsaP256,
        IssuerKeyType::EcdsaP384 => wire::IssuerKeyType::EcdsaP384,
        IssuerKeyType::Rsa2048 => wire::IssuerKeyType::Rsa2048,
        IssuerKeyType::Rsa3072 => wire::IssuerKeyType::Rsa3072,
        IssuerKeyType::Rsa4096 => wire::IssuerKeyType::Rsa4096,
        IssuerKeyType::MlDsa44 => wire::IssuerKeyType::MlDsa44,
        IssuerKeyType::MlDsa65 => wire::IssuerKeyType::MlDsa65,
        IssuerKeyType::MlDsa87 => wire::IssuerKeyType::MlDsa87,
    };
    let chain = version.chain.as_ref();
    let root = chain.and_then(|chain| ca::pki::inspect(chain.certificates().last()?).ok());
    let base_url = chain.and(issuer.settings.url.as_deref());
    wire::CertificateIssuerVersion {
        version: number,
        state: state.into(),
        key_type: key_type.into(),
        hsm_key: version.key.hsm_key.clone().unwrap_or_default(),
        csr: Vec::new(),
        chain: Vec::new(),
        subject: chain.map(Chain::subject).unwrap_or_default(),
        root_subject: root.map(|root| root.subject).unwrap_or_default(),
        create_time: timestamp(version.created.wall),
        expire_time: chain.map(Chain::not_after).and_then(timestamp),
        crl_url: base_url.map(|base| IssuerUrls::new(base, name.as_str(), number).crl).unwrap_or_default(),
    }
}

/// Returns an issuer's status and its warning. `active` has the expiry and the renewal time of its active version.
fn issuer_status(
    name: &CertificateIssuerName,
    active: Option<(Time, Time)>,
    has_pending: bool,
    is_root: bool,
    now: Time,
) -> (wire::CertificateIssuerStatus, String) {
    use wire::CertificateIssuerStatus as Status;

    let (status, problem) = match active {
        None => (Status::Pending, "it has no chain, so it signs nothing".to_owned()),
        Some((expiry, _)) if now >= expiry => (Status::Expired, format!("its chain expired at {expiry}")),
        Some((expiry, renewal)) if now >= renewal => {
            (Status::Expiring, format!("its chain expires in {}, and no certificate can outlive it", expiry.since(now)))
        }
        Some(_) => return (Status::Active, String::new()),
    };
    let next_step = if has_pending {
        format!("have its CSR signed, and run `chancery ca issuer import {name}`")
    } else if is_root {
        format!("run `chancery ca issuer renew {name} --self-signed`, and give the new root to your clients")
    } else {
        format!("run `chancery ca issuer renew {name}`")
    };
    (status, format!("{problem}: {next_step}"))
}

/// Collects a list of a profile, sorted and without duplicates. An empty list becomes `default`.
fn parse_set<T: Ord>(
    field: &str,
    items: impl Iterator<Item = Result<T, Refusal>>,
    default: Vec<T>,
) -> Result<Vec<T>, Refusal> {
    let mut items = items.collect::<Result<Vec<T>, _>>()?;
    // Count before removing duplicates, because a longer list has been truncated.
    if items.len() > PROFILE_RULES_MAX {
        let message = format!("`{field}` can have at most {PROFILE_RULES_MAX} items");
        return Err(Refusal::invalid(message));
    }
    items.sort();
    items.dedup();
    Ok(if items.is_empty() { default } else { items })
}

fn unknown_value(field: &str) -> Refusal {
    Refusal::invalid(format!("`{field}` has an unknown value"))
}

#[cfg(test)]
mod tests {
    use ca::pki::RevocationReason;
    use types::Millis;

    use super::*;

    #[test]
    fn issuer_warning_names_the_next_step() {
        use wire::CertificateIssuerStatus as Status;

        let name = CertificateIssuerName::parse("corp").expect("valid name");
        let active = Some((Time(2_000), Time(1_000)));
        for (active, has_pending, now, expected, step) in [
            (None, true, 0, Status::Pending, "issuer import corp`"),
            (active, false, 1_000, Status::Expiring, "issuer renew corp`"),
            (active, true, 1_999, Status::Expiring, "issuer import corp`"),
            (active, false, 2_000, Status::Expired, "issuer renew corp`"),
        ] {
            let (status, warning) = issuer_status(&name, active, has_pending, false, Time(now));
            assert!(status == expected && warning.ends_with(step), "{status:?}: {warning}");
        }
        assert!(issuer_status(&name, active, false, true, Time(1_000)).1.contains("renew corp --self-signed"));
        assert_eq!(issuer_status(&name, active, true, false, Time(999)), (Status::Active, String::new()));
    }

    #[test]
    fn default_lifetime_fits_a_short_maximum() {
        let week = Millis::from_days(7);
        let dns_suffixes = vec!["example.org".to_owned(); 2];
        let profile = wire::PkiProfile { dns_suffixes, max_ttl: Some(duration(week)), ..Default::default() };
        let parsed = parse_profile(&profile).expect("valid profile");
        assert_eq!((parsed.default_ttl, parsed.dns_suffixes.len()), (week, 1));
        assert!(parse_profile(&wire::PkiProfile { usages: vec![9], ..profile }).is_err());
    }

    #[test]
    fn revocation_reasons_have_their_rfc_5280_codes() {
        for reason in RevocationReason::ALL {
            let converted = wire::RevocationReason::try_from(i32::from(reason.code())).expect("a known code");
            let name = reason.as_str().to_uppercase().replace('-', "_");
            assert_eq!(converted.as_str_name(), format!("REVOCATION_REASON_{name}"));
        }
    }
}
