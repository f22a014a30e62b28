//! Output of certificate issuers, profiles and certificates. The JSON field names are those of the API.

use chancery_client::proto::ca::v1::{
    Certificate, CertificateIssuer, CertificateIssuerVersion, IssuerKeyType, PkiProfile,
};
use cli_common::input::values::short_name;
use cli_common::output::fields::{
    enum_name, format_fields, json_duration, or_dash, rfc3339, table_duration, table_time, yes_no,
};
use cli_common::output::{Show, Table};
use prost_types::{Duration, Timestamp};
use serde::{Serialize, Serializer};

use super::files::to_pem;

/// Output form of a `CertificateIssuer`.
#[derive(Serialize)]
pub(super) struct CertificateIssuerView {
    name: String,
    subject: String,
    status: String,
    key_type: String,
    active_version: u32,
    expire_time: TimeField,
    warning: String,
    url: String,
    crl_lifetime: DurationField,
    versions: Vec<VersionView>,
    create_time: TimeField,
    etag: String,
}

/// Output form of a `Certificate`, without the certificate itself.
#[derive(Serialize)]
pub(super) struct CertificateView {
    name: String,
    serial: String,
    names: Vec<String>,
    state: String,
    renewed: bool,
    profile: String,
    issuer: String,
    issuer_version: u32,
    requester: String,
    create_time: TimeField,
    expire_time: TimeField,
    revoke_time: TimeField,
    revocation_reason: Option<String>,
}

#[derive(Serialize)]
struct VersionView {
    version: u32,
    state: String,
    key_type: String,
    subject: String,
    root_subject: String,
    create_time: TimeField,
    expire_time: TimeField,
    crl_url: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    csr: Option<String>,
}

struct TimeField(Option<Timestamp>);

struct DurationField(Option<Duration>);

impl From<CertificateIssuer> for CertificateIssuerView {
    fn from(wire: CertificateIssuer) -> Self {
        Self {
            status: enum_name(wire.status().as_str_name(), "CERTIFICATE_ISSUER_STATUS_"),
            key_type: key_type_name(wire.key_type()),
            name: wire.name,
            subject: wire.subject,
            active_version: wire.active_version,
            expire_time: TimeField(wire.expire_time),
            warning: wire.warning,
            url: wire.url,
            crl_lifetime: DurationField(wire.crl_lifetime),
            versions: wire.versions.into_iter().map(VersionView::from).collect(),
            create_time: TimeField(wire.create_time),
            etag: wire.etag,
        }
    }
}

impl From<CertificateIssuerVersion> for VersionView {
    fn from(wire: CertificateIssuerVersion) -> Self {
        Self {
            state: enum_name(wire.state().as_str_name(), "CERTIFICATE_ISSUER_VERSION_STATE_"),
            key_type: key_type_name(wire.key_type()),
            csr: (!wire.csr.is_empty()).then(|| to_pem("CERTIFICATE REQUEST", [&wire.csr])),
            version: wire.version,
            subject: wire.subject,
            root_subject: wire.root_subject,
            create_time: TimeField(wire.create_time),
            expire_time: TimeField(wire.expire_time),
            crl_url: wire.crl_url,
        }
    }
}

pub(super) fn issuer_table(issuers: &[CertificateIssuerView]) -> Table {
    Table::of(["NAME", "STATUS", "VERSION", "EXPIRES", "SUBJECT"], issuers, |issuer| {
        let active = issuer.versions.iter().find(|version| version.version == issuer.active_version);
        [
            short_name(&issuer.name).to_owned(),
            issuer.status.clone(),
            active.map_or_else(|| "-".to_owned(), |active| active.version.to_string()),
            issuer.expire_time.text(),
            active.map_or(&issuer.subject, |active| &active.subject).clone(),
        ]
    })
}

impl Show for CertificateIssuerView {
    fn text(&self) -> String {
        let active = self.versions.iter().find(|version| version.version == self.active_version);
        let fields = format_fields(&[
            ("name", self.name.clone()),
            ("status", self.status.clone()),
            ("subject", active.map_or(&self.subject, |active| &active.subject).clone()),
            ("root", or_dash(active.map_or("", |active| active.root_subject.as_str()))),
            ("expires", self.expire_time.text()),
            ("url", or_dash(&self.url)),
            ("CRL lifetime", self.crl_lifetime.text()),
        ]);
        let mut table = Table::new(["VERSION", "STATE", "KEY", "CREATED", "EXPIRES", "CRL"]);
        for version in &self.versions {
            table.row([
                version.version.to_string(),
                version.state.clone(),
                version.key_type.clone(),
                version.create_time.text(),
                version.expire_time.text(),
                or_dash(&version.crl_url),
            ]);
        }
        format!("{fields}\n\n{}", table.text())
    }
}

pub(super) fn profile_table(profiles: &[PkiProfile]) -> Table {
    Table::of(["NAME", "ISSUER", "TTL", "ACME", "ALLOWED NAMES"], profiles, |profile| {
        let dns_names = if profile.dns_patterns.is_empty() { &profile.dns_suffixes } else { &profile.dns_patterns };
        [
            short_name(&profile.name).to_owned(),
            short_name(&profile.issuer).to_owned(),
            table_duration(profile.default_ttl.as_ref()),
            yes_no(profile.acme),
            [dns_names.as_slice(), profile.ip_ranges.as_slice()].concat().join(", "),
        ]
    })
}

pub(super) fn profile_text(profile: &PkiProfile) -> String {
    let usages = profile.usages().map(|usage| enum_name(usage.as_str_name(), "CERTIFICATE_USAGE_"));
    let key_types = profile.key_types().map(|key_type| enum_name(key_type.as_str_name(), "CERTIFICATE_KEY_TYPE_"));
    format_fields(&[
        ("name", profile.name.clone()),
        ("issuer", short_name(&profile.issuer).to_owned()),
        ("DNS suffixes", or_dash(&profile.dns_suffixes.join(", "))),
        ("DNS patterns", or_dash(&profile.dns_patterns.join(", "))),
        ("wildcards", yes_no(profile.allow_wildcards)),
        ("IP ranges", or_dash(&profile.ip_ranges.join(", "))),
        ("subject", or_dash(&profile.subject)),
        ("usages", usages.collect::<Vec<_>>().join(", ")),
        ("key types", key_types.collect::<Vec<_>>().join(", ")),
        ("minimum key bits", if profile.min_key_bits == 0 { "-".to_owned() } else { profile.min_key_bits.to_string() }),
        ("default TTL", table_duration(profile.default_ttl.as_ref())),
        ("maximum TTL", table_duration(profile.max_ttl.as_ref())),
        ("ACME", yes_no(profile.acme)),
        ("skips inventory", yes_no(profile.skip_inventory)),
        ("Vault role", or_dash(&profile.vault_name)),
    ])
}

impl From<Certificate> for CertificateView {
    fn from(wire: Certificate) -> Self {
        let reason = enum_name(wire.revocation_reason().as_str_name(), "REVOCATION_REASON_");
        Self {
            state: enum_name(wire.state().as_str_name(), "CERTIFICATE_STATE_"),
            revocation_reason: wire.revoke_time.is_some().then_some(reason),
            name: wire.name,
            serial: wire.serial,
            names: wire.names,
            renewed: wire.renewed,
            profile: wire.profile,
            issuer: wire.issuer,
            issuer_version: wire.issuer_version,
            requester: wire.requester,
            create_time: TimeField(wire.create_time),
            expire_time: TimeField(wire.expire_time),
            revoke_time: TimeField(wire.revoke_time),
        }
    }
}

impl CertificateView {
    fn state_text(&self) -> String {
        if self.renewed { format!("{}, renewed", self.state) } else { self.state.clone() }
    }
}

pub(super) fn certificate_table(certificates: &[CertificateView]) -> Table {
    Table::of(["SERIAL", "STATE", "EXPIRES", "PROFILE", "NAMES"], certificates, |certificate| {
        [
            certificate.serial.clone(),
            certificate.state_text(),
            certificate.expire_time.text(),
            or_dash(short_name(&certificate.profile)),
            or_dash(&certificate.names.join(", ")),
        ]
    })
}

impl Show for CertificateView {
    fn text(&self) -> String {
        let mut fields = vec![
            ("serial", self.serial.clone()),
            ("names", or_dash(&self.names.join(", "))),
            ("state", self.state_text()),
            ("profile", or_dash(short_name(&self.profile))),
            ("issuer", format!("{}, version {}", short_name(&self.issuer), self.issuer_version)),
            ("requester", or_dash(&self.requester)),
            ("issued", self.create_time.text()),
            ("expires", self.expire_time.text()),
        ];
        if let Some(reason) = &self.revocation_reason {
            fields.push(("revoked", format!("{} ({reason})", self.revoke_time.text())));
        }
        format_fields(&fields)
    }
}

impl TimeField {
    fn text(&self) -> String {
        table_time(self.0.as_ref())
    }
}

impl Serialize for TimeField {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        rfc3339(self.0.as_ref()).serialize(serializer)
    }
}

impl DurationField {
    fn text(&self) -> String {
        table_duration(self.0.as_ref())
    }
}

impl Serialize for DurationField {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        json_duration(self.0.as_ref()).serialize(serializer)
    }
}

fn key_type_name(key_type: IssuerKeyType) -> String {
    enum_name(key_type.as_str_name(), "ISSUER_KEY_TYPE_")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::assert_fields_filterable;

    #[test]
    fn output_fields_are_filterable() {
        let issuer = CertificateIssuerView::from(CertificateIssuer::default());
        assert_fields_filterable("chancery.ca.v1.CertificateIssuer", &issuer);
        assert_fields_filterable("chancery.ca.v1.Certificate", &CertificateView::from(Certificate::default()));
    }
}
