//! Creates, renews and deletes certificate issuers, and imports their chains.

use std::collections::BTreeMap;

use ca::Serial;
use ca::pki::{Chain, RevocationList, RevokedCertificate, Subject};
use types::{Action, CertificateIssuerName, KeyId, Reason, Refusal, ResourceKind, Revision, SpkiHash, Time};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::identity::svid_root;
use crate::areas::keys::erasure::begin_receipt;
use crate::areas::values::Values;
use crate::areas::{checks, protection};
use crate::limits::{
    CERTIFICATE_ISSUER_URL_BYTES_MAX, CERTIFICATE_ISSUER_VERSIONS_MAX, CERTIFICATE_ISSUERS_MAX, CRL_LIFETIME_MAX,
    CRL_LIFETIME_MIN, IMPORTED_REVOCATIONS_MAX,
};
use crate::model::MaterialId;
use crate::model::{
    Certificate, CertificateIssuer, CertificateIssuerCommand, CertificateIssuerKey, CertificateIssuerSettings,
    CertificateIssuerState, CertificateIssuerVersion, Reply,
};
use crate::store::State;

/// The ID under which the destruction of any issuer's keys is recorded.
const ERASURE_ID: KeyId = KeyId(*b"certificate keys");
/// The number of entries of an imported CRL in one row, which may have 1 MiB.
const IMPORTED_ROW_ENTRIES: usize = 10_000;
/// The part of an imported CRL that holds the revocations that were moved out of the inventory.
const MOVED_PART: u32 = u32::MAX;

pub(crate) fn describe(command: &CertificateIssuerCommand) -> Description<'_> {
    use CertificateIssuerCommand as C;
    let (action, name, impact) = match command {
        C::Create { name, .. } => (Action::CreateCertificateIssuer, name, Impact::GROWS),
        C::Update { name, .. } => (Action::UpdateCertificateIssuer, name, Impact::NONE),
        // A full disk must not make an issuer expire. A retired key stops signing without a fence, because `apply`
        // refuses its certificates.
        C::Renew { name, .. } => (Action::RenewCertificateIssuer, name, Impact::NONE),
        C::Import { name, .. } => (Action::ImportCertificateChain, name, Impact::NONE),
        C::Delete { name, .. } => (Action::DeleteCertificateIssuer, name, Impact::REVOKES),
    };
    let target = Target::named(format!("certificateIssuers/{name}"))
        .with_revision(move |state| state.certificate_issuer(name).map(|row| row.revision));
    Description::new(action, target, Actor::Caller, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &CertificateIssuerCommand) -> HandlerResult {
    match command {
        CertificateIssuerCommand::Create { name, subject, settings, key, chain, imported_crl } => {
            let row = new_issuer(ctx, name, subject, settings)?;
            let lists = ctx.state.imported_crl_table().iter().map(|(_, part)| part).chain(imported_crl);
            let total: usize = lists.map(RevocationList::count).sum();
            checks::capacity("imported revocations", total.saturating_sub(1), IMPORTED_REVOCATIONS_MAX)?;
            let reply = add_version(ctx, name, row, key, chain.as_deref())?;
            if let Some(entries) = imported_crl {
                ctx.audit_text("key_origin", "imported");
                ctx.audit_count("imported_revocations", entries.count() as u64);
                for (number, part) in (0..).zip(entries.split(IMPORTED_ROW_ENTRIES)) {
                    ctx.state.put_imported_crl((key.id, number), part);
                }
            }
            Ok(reply)
        }
        CertificateIssuerCommand::Update { name, settings } => {
            let row = ctx.state.find_certificate_issuer(name)?.clone();
            check_settings(settings)?;
            put(ctx, name, CertificateIssuer { settings: settings.clone(), ..row });
            Ok(Reply::Done)
        }
        CertificateIssuerCommand::Renew { name, key, chain } => {
            let row = ctx.state.find_certificate_issuer(name)?.clone();
            chain.as_deref().map_or(Ok(()), |chain| svid_root::check_issuer_change(ctx.state, name, Some(chain)))?;
            add_version(ctx, name, row, key, chain.as_deref())
        }
        CertificateIssuerCommand::Import { name, key, chain } => import(ctx, name, key, chain),
        CertificateIssuerCommand::Delete { name, force } => delete(ctx, name, *force),
    }
}

impl State {
    pub(super) fn find_certificate_issuer(&self, name: &CertificateIssuerName) -> Result<&CertificateIssuer, Refusal> {
        self.certificate_issuer(name).ok_or_else(|| Refusal::not_found(ResourceKind::CertificateIssuer, name))
    }

    /// Frees a serial number in the inventory. Its certificate must be revoked and have an imported issuer key.
    pub(super) fn move_to_imported_revocations(&mut self, serial: Serial, row: &Certificate) -> Result<(), Refusal> {
        let Some(revocation) = row.revocation.filter(|_| self.is_imported_key(&row.issuer_key)) else {
            return refuse(
                Reason::AlreadyExists,
                "cannot revoke it: another issuer's certificate has this serial number",
            );
        };
        let part = (row.issuer_key, MOVED_PART);
        let mut entries: Vec<_> =
            self.imported_crl_table().get(&part).into_iter().flat_map(RevocationList::entries).collect();
        checks::capacity(
            "revocations whose serial number another issuer has used",
            entries.len(),
            IMPORTED_ROW_ENTRIES,
        )?;
        entries.push(RevokedCertificate { serial, revoked_at: revocation.at, reason: revocation.reason });
        self.put_imported_crl(part, RevocationList::new(&entries)?);
        self.remove_certificate(&serial);
        Ok(())
    }

    pub(super) fn remove_imported_revocations(&mut self, key: &SpkiHash) {
        self.remove_imported_crl(&(*key, MOVED_PART));
        for number in 0..self.imported_revocations(key).count() as u32 {
            self.remove_imported_crl(&(*key, number));
        }
    }

    /// Removes an issuer and the profiles that use it, so that they do not pass to a new issuer of the same name.
    fn remove_issuer_with_profiles(&mut self, name: &CertificateIssuerName) {
        let profiles =
            self.profiles_of_issuer(name).map(|(namespace, profile, _)| (namespace.clone(), profile.clone()));
        for key in profiles.collect::<Vec<_>>() {
            self.remove_certificate_profile(&key);
        }
        let Some(row) = self.certificate_issuer(name).cloned() else { return };
        for version in row.versions.values() {
            self.remove_imported_revocations(&version.key.id);
        }
        self.remove_certificate_issuer(name);
    }
}

/// Returns the row of a new issuer, which has no versions yet.
fn new_issuer(
    ctx: &ApplyContext<'_>,
    name: &CertificateIssuerName,
    subject: &Subject,
    settings: &CertificateIssuerSettings,
) -> Result<CertificateIssuer, Refusal> {
    if ctx.state.certificate_issuer(name).is_some() {
        let message = format!("certificate issuer `{name}` already exists: choose another name, or renew it");
        return refuse(Reason::AlreadyExists, message);
    }
    checks::capacity("certificate issuers", ctx.state.certificate_issuer_table().len(), CERTIFICATE_ISSUERS_MAX)?;
    check_settings(settings)?;
    let subject = subject.clone();
    let settings = settings.clone();
    let created = ctx.now.wall;
    Ok(CertificateIssuer { subject, settings, versions: BTreeMap::new(), created, revision: ctx.revision })
}

/// Adds a version in place of the pending one. It is active if it has a chain.
pub(crate) fn add_version(
    ctx: &mut ApplyContext<'_>,
    name: &CertificateIssuerName,
    mut row: CertificateIssuer,
    key: &CertificateIssuerKey,
    chain: Option<&Chain>,
) -> HandlerResult {
    checks::wrapped_material(&key.key_wrapped)?;
    check_hsm_key(ctx.state, &row, key)?;
    if ctx.state.certificate_issuer_key(&key.id).is_some() {
        return refuse(Reason::AlreadyExists, "the key is already in use: generate another");
    }
    let number = row.versions.last_key_value().map_or(1, |(last, _)| last.saturating_add(1));
    let discards_key = row.pending().is_some();
    row.versions.retain(|_, version| version.state != CertificateIssuerState::Pending);
    if row.versions.len() >= CERTIFICATE_ISSUER_VERSIONS_MAX {
        let message = format!(
            "certificate issuer `{name}` has reached its limit of {CERTIFICATE_ISSUER_VERSIONS_MAX} versions: wait \
             until a retired one expires and is removed, or create another issuer"
        );
        return refuse(Reason::LimitExceeded, message);
    }
    let version = CertificateIssuerVersion {
        key: key.clone(),
        state: CertificateIssuerState::Pending,
        chain: None,
        created: ctx.now,
        revocation_count: 0,
        last_revoked: None,
    };
    row.versions.insert(number, version);
    protection::add_material(ctx, MaterialId::IssuerKey(key.id));
    if let Some(chain) = chain {
        activate(&mut row, number, chain);
    }
    // The upstream CA may already have certified the pending key.
    if discards_key {
        erase_removed_keys(ctx);
    }
    put(ctx, name, row);
    Ok(Reply::Version(number))
}

/// Replaces all versions of an issuer with one active version, in a copy of the cluster. Also removes the issuer's URL,
/// at which the original serves its CRLs.
pub(crate) fn replace_versions(
    ctx: &mut ApplyContext<'_>,
    name: &CertificateIssuerName,
    key: &CertificateIssuerKey,
    chain: &Chain,
) {
    let Some(mut row) = ctx.state.certificate_issuer(name).cloned() else { return };
    let number = row.versions.last_key_value().map_or(1, |(last, _)| last.saturating_add(1));
    for version in row.versions.values() {
        ctx.state.remove_imported_revocations(&version.key.id);
    }
    let version = CertificateIssuerVersion {
        key: key.clone(),
        state: CertificateIssuerState::Active,
        chain: Some(chain.clone()),
        created: ctx.now,
        revocation_count: 0,
        last_revoked: None,
    };
    row.versions = BTreeMap::from([(number, version)]);
    row.settings.url = None;
    row.revision = ctx.revision;
    ctx.state.put_certificate_issuer(name.clone(), row);
}

/// Checks the label of a new key. Its prefix keeps admins from using the keys of the token's other applications.
fn check_hsm_key(state: &State, row: &CertificateIssuer, key: &CertificateIssuerKey) -> Result<(), Refusal> {
    let mut versions = state.certificate_issuers().flat_map(|(_, issuer)| issuer.versions.values());
    let is_valid = |name: &str| name.len() <= 55 && name.bytes().all(|byte| byte.is_ascii_graphic());
    let message = match &key.hsm_key {
        None if row.uses_hsm() => "the issuer keeps its keys in the HSM: give the new key's label with `--hsm-key`",
        None => return Ok(()),
        Some(label) if !label.strip_prefix("chancery-").is_some_and(is_valid) => {
            "an HSM key's label must start with `chancery-`, and have at most 64 ASCII characters and no spaces"
        }
        Some(_) if key.key_type.is_ml_dsa() => "an ML-DSA key cannot be in the HSM: use ECDSA or RSA",
        Some(_) if versions.any(|version| version.key.hsm_key == key.hsm_key) => {
            "an issuer already uses the HSM key with this label: choose a new label"
        }
        Some(_) => return Ok(()),
    };
    refuse(Reason::InvalidArgument, message)
}

pub(super) fn import(
    ctx: &mut ApplyContext<'_>,
    name: &CertificateIssuerName,
    key: &SpkiHash,
    chain: &Chain,
) -> HandlerResult {
    let mut row = ctx.state.find_certificate_issuer(name)?.clone();
    let version = row.version_with_key(key).filter(|(_, version)| version.state != CertificateIssuerState::Retired);
    let Some((number, _)) = version else {
        let message = format!(
            "the chain is not for the pending or active key of `{name}`: get a certificate for the request from \
             `chancery ca issuer csr {name}`"
        );
        return refuse(Reason::PreconditionFailed, message);
    };
    if chain.not_after() <= ctx.now.wall {
        let message = format!("the chain expired at {}: get a new certificate", chain.not_after());
        return refuse(Reason::InvalidArgument, message);
    }
    svid_root::check_issuer_change(ctx.state, name, Some(chain))?;
    activate(&mut row, number, chain);
    put(ctx, name, row);
    Ok(Reply::Version(number))
}

/// Gives a version its chain and makes it the only active one.
fn activate(row: &mut CertificateIssuer, number: u32, chain: &Chain) {
    for (other, version) in &mut row.versions {
        if *other == number {
            version.state = CertificateIssuerState::Active;
            version.chain = Some(chain.clone());
        } else if version.state == CertificateIssuerState::Active {
            version.state = CertificateIssuerState::Retired;
        }
    }
}

fn delete(ctx: &mut ApplyContext<'_>, name: &CertificateIssuerName, force: bool) -> HandlerResult {
    let state = &*ctx.state;
    let row = state.find_certificate_issuer(name)?;
    svid_root::check_issuer_change(state, name, None)?;
    let profiles = state.profiles_of_issuer(name).count();
    // Revoked certificates count too, because they would lose their CRL.
    let signed =
        row.versions.values().flat_map(|version| state.certificates_of_issuer_key(&version.key.id, Time::EPOCH));
    let certificates = signed.filter(|(_, row)| row.may_be_valid(ctx.now)).count();
    if !force && (profiles > 0 || certificates > 0) {
        let message = format!(
            "certificate issuer `{name}` is in use (profiles: {profiles}, unexpired certificates: {certificates}): \
             delete the profiles and wait for the certificates to expire, or pass `--force` to delete it with its \
             profiles and CRLs"
        );
        return refuse(Reason::PreconditionFailed, message);
    }
    let old_values = values(row);
    ctx.audit_changes(&old_values, &Values::new());
    ctx.audit_count("profiles_deleted", profiles as u64);
    ctx.audit_count("unexpired_certificates", certificates as u64);
    ctx.state.remove_issuer_with_profiles(name);
    erase_removed_keys(ctx);
    Ok(Reply::Done)
}

/// Makes every node erase its log and snapshots up to this entry now, because they hold the wrapped keys. That covers
/// the keys that were removed earlier too, so only the newest receipt is kept.
fn erase_removed_keys(ctx: &mut ApplyContext<'_>) {
    let earlier: Vec<Revision> = ctx.state.receipts_of(&ERASURE_ID, 1).iter().map(|receipt| receipt.revision).collect();
    earlier.into_iter().for_each(|revision| ctx.state.remove_destruction(revision));
    begin_receipt(ctx, ERASURE_ID, Vec::new(), true);
}

fn check_settings(CertificateIssuerSettings { url, crl_lifetime }: &CertificateIssuerSettings) -> Result<(), Refusal> {
    if !(CRL_LIFETIME_MIN..=CRL_LIFETIME_MAX).contains(crl_lifetime) {
        let message =
            format!("the CRL lifetime must be between {CRL_LIFETIME_MIN} and {CRL_LIFETIME_MAX}, got `{crl_lifetime}`");
        return refuse(Reason::InvalidArgument, message);
    }
    if url.as_deref().is_some_and(|url| !is_base_url(url)) {
        let message = format!(
            "invalid issuer URL: use the form `http://pki.example.org`, with at most \
             {CERTIFICATE_ISSUER_URL_BYTES_MAX} characters and no user, query or final slash"
        );
        return refuse(Reason::InvalidArgument, message);
    }
    Ok(())
}

/// Whether appending a path to `url` gives an HTTP URL that a certificate can hold.
fn is_base_url(url: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/[]".contains(&byte);
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    url.len() <= CERTIFICATE_ISSUER_URL_BYTES_MAX
        && rest.is_some_and(|rest| rest.bytes().all(is_allowed) && rest.split('/').all(|part| !part.is_empty()))
}

fn put(ctx: &mut ApplyContext<'_>, name: &CertificateIssuerName, row: CertificateIssuer) {
    let old_values = ctx.state.certificate_issuer(name).map(values).unwrap_or_default();
    ctx.audit_changes(&old_values, &values(&row));
    // The lasting root may have been reissued.
    if ctx.state.svid_issuer() == Some(name) {
        ctx.bump_bundle_revision();
    }
    ctx.state.put_certificate_issuer(name.clone(), CertificateIssuer { revision: ctx.revision, ..row });
}

/// Returns an issuer's settings and its current keys for its audit records.
fn values(row: &CertificateIssuer) -> Values {
    let CertificateIssuerSettings { url, crl_lifetime } = &row.settings;
    let label = |(number, version): (u32, &CertificateIssuerVersion)| {
        let hsm = version.key.hsm_key.as_ref().map(|label| format!(" hsm:{label}")).unwrap_or_default();
        format!("{number} {} {}{hsm}", version.key.key_type.as_str(), version.key.id)
    };
    let chain = row.active_chain();
    Values::new()
        .text("subject", &String::from(row.subject.clone()))
        .list("url", url)
        .count("crl_lifetime_ms", crl_lifetime.0)
        .list("pending_version", row.pending().map(label))
        .list("active_version", row.active().map(label))
        .digest("certificate_sha256", chain.map(Chain::certificate).unwrap_or_default())
        .digest("root_sha256", chain.map(Chain::root).unwrap_or_default())
        .list("not_after", chain.map(|chain| chain.not_after().to_rfc3339()))
}
