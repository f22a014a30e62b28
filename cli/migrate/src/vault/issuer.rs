//! Gives a PKI mount its certificate issuer. Vault does not reveal a CA's key, so the issuer gets a new one, which the
//! same parent CA in Vault certifies. An issuer that exists, such as Vault's own CA after an import, is not replaced.

use std::collections::BTreeSet;

use ca::pki::{CertificateInfo, Chain, LeafKeyType, inspect, read_crl};
use chancery_client::Reason;
use chancery_client::proto::ca::v1::{
    CertificateIssuer, GetCertificateIssuerRequest, ImportCertificateChainRequest, IssuerKeyType,
    RevokeCertificateRequest,
};
use chancery_client::proto::compat::v1::Mount;
use cli_common::input::pagination::fetch_crls;
use cli_common::input::values::{now, short_name};
use cli_common::output::counted;
use cli_common::output::fields::to_pem;
use cli_common::{Exit, Failure};
use manifest::Document;
use serde_json::json;
use types::Millis;
use types::limits::{CRL_LIFETIME_MAX, CRL_LIFETIME_MIN};

use super::Migration;
use super::lookup::optional;
use super::plan::{Plan, Step, when_approved};
use crate::report::{Action, Item, Urgency};

const GUIDE: &str = "docs/operate/pki.md#move-a-ca-from-vault";

/// Plans the issuer of the mount at `path` in Vault, and returns whether it will exist. Only roles need one.
pub(super) async fn plan(plan: &mut Plan<'_>, path: &str, mount: &Mount, has_roles: bool) -> Result<bool, Failure> {
    let migration = plan.migration;
    let name = mount.certificate_issuer.clone();
    let request = GetCertificateIssuerRequest { name: name.clone() };
    let existing = optional(migration.client.pki().get_issuer(request).await)?;
    let mut item = Item::new("pki-issuer", path, Action::Unchanged, "");
    item.target.clone_from(&name);
    let ca = read_certificates(migration, &format!("{path}/cert/ca")).await?.into_iter().next().unwrap_or_default();
    let Some(info) = inspect(&ca).ok().filter(|_| has_roles || existing.is_some()) else {
        if existing.is_none() {
            item = Item::new("pki-issuer", path, Action::Skip, "the mount has no CA or no roles");
            item.advise(Urgency::StaysInVault, "A CA without roles stays in Vault, with its certificate and its CRL.");
        }
        plan.note(item);
        return Ok(existing.is_some());
    };
    let urls = migration.vault.read(&format!("{path}/config/urls")).await.unwrap_or_default();
    if existing.as_ref().is_none_or(|it| it.url.is_empty()) && !urls.list("crl_distribution_points").is_empty() {
        let text = format!(
            "Vault's certificates name a CRL, and new ones do not until you run `chancery ca issuer update {} --url \
             https://HOST:PORT`. Pass the address of Chancery's Vault port, without a path.",
            short_name(&name)
        );
        item.advise(Urgency::BeforeSwitch, text);
    }
    let versions = existing.as_ref().map_or(&[][..], |issuer| &issuer.versions);
    if let Some(version) = versions.iter().find(|version| version.chain.first() == Some(&ca))
        && let Ok(chain) = Chain::validate(&version.chain, &info.spki, now())
    {
        return plan_revocations(plan, item, mount, version.version, chain).await.map(|()| true);
    }
    let text = "The issuer here has another key than Vault's CA. Only Vault can revoke the old certificates, so keep \
                it renewing and serving its CRL and OCSP responses until they have expired.";
    item.advise(Urgency::StaysInVault, text);
    let mut wanted =
        CertificateIssuer { subject: format!("CN=Chancery {:.50} CA", short_name(&name)), name, ..Default::default() };
    // An issuer with another subject was set up by hand.
    if existing.as_ref().is_some_and(|issuer| issuer.active_version > 0 || issuer.subject != wanted.subject) {
        plan.note(item);
        return Ok(true);
    }
    if info.key_type == Some(LeafKeyType::Rsa) {
        wanted.set_key_type(IssuerKeyType::Rsa3072);
    }
    let crl = migration.vault.read(&format!("{path}/config/crl")).await.unwrap_or_default();
    let lifetime = crl.text("expiry").parse::<Millis>().ok().map(|it| it.clamp(CRL_LIFETIME_MIN, CRL_LIFETIME_MAX));
    wanted.crl_lifetime = lifetime.and_then(|lifetime| lifetime.to_std().try_into().ok());
    let documents = Vec::from_iter(existing.is_none().then(|| Document::new("CertificateIssuer", &wanted)));
    // Vault's parent CA would sign the new issuer without the old one's name constraints, so an admin must do that.
    let parent = if info.has_name_constraints { None } else { find_parent(migration, &ca).await? };
    let Some(parent) = parent else {
        let text = format!(
            "Roles issue nothing until their issuer has a chain. The parent CA is not in this Vault, or gave name \
             constraints, so have it sign `chancery ca issuer csr ISSUER`, and run `chancery ca issuer import` \
             ({GUIDE})."
        );
        item.advise(Urgency::BeforeSwitch, text);
        plan.declare(item, documents);
        return Ok(true);
    };
    if parent == path {
        let text = "Vault's root signed certificates itself, and here an intermediate CA does. Servers must send \
                    `ca_chain` or `issuing_ca` with their certificate.";
        item.advise(Urgency::BeforeSwitch, text);
    }
    item.action = Action::Update;
    item.detail = format!("a new key, which the CA of `{parent}` in Vault certifies");
    let text = format!(
        "`apply` has Vault sign a new intermediate CA with a key that Chancery holds. If you have the key of Vault's \
         CA, import that first instead ({GUIDE})."
    );
    item.advise(Urgency::ChangesVault, text);
    plan.steps.push(Step { documents, ..Step::new(item, certify(migration, wanted.name, parent, info)) });
    Ok(true)
}

/// Returns the path of the mount whose CA has signed the certificate `ca`.
async fn find_parent(migration: &Migration, ca: &[u8]) -> Result<Option<String>, Failure> {
    for (path, mount) in migration.vault.read("sys/mounts").await?.into_mounts() {
        if mount.text("type") == "pki" {
            let files = read_certificates(migration, &format!("{path}/cert/ca_chain")).await?;
            let spki = files.first().and_then(|der| Some(inspect(der).ok()?.spki)).unwrap_or_default();
            if Chain::validate(&files, &spki, now()).is_ok_and(|it| it.has_signed(ca) && it.path_length() != Some(0)) {
                return Ok(Some(path));
            }
        }
    }
    Ok(None)
}

/// Has the CA of the mount `parent` sign a pending issuer. The certificate expires with the one that it replaces.
async fn certify(migration: &Migration, name: String, parent: String, old: CertificateInfo) -> Result<(), Failure> {
    let pki = migration.client.pki();
    let issuer = pki.get_issuer(GetCertificateIssuerRequest { name: name.clone() }).await?;
    let csr = to_pem("CERTIFICATE REQUEST", issuer.versions.last().map(|version| &version.csr));
    let common_name = issuer.subject.trim_start_matches("CN=");
    let body = json!({
        "csr": csr, "common_name": common_name, "exclude_cn_from_sans": true, "max_path_length": 0,
        "not_after": old.not_after.to_rfc3339(),
    });
    let signed = migration.vault.write(&format!("{parent}/root/sign-intermediate"), body).await?;
    let mut files = read_certificates(migration, &format!("{parent}/cert/ca_chain")).await?;
    files.push(signed.text("certificate").into());
    let request = ImportCertificateChainRequest { name, files, ..Default::default() };
    when_approved(|| pki.import_chain(request.clone())).await?;
    Ok(())
}

/// If the issuer is Vault's own CA, its CRL must list what Vault has revoked since the CA was imported.
async fn plan_revocations(
    plan: &mut Plan<'_>,
    mut item: Item,
    mount: &Mount,
    version: u32,
    chain: Chain,
) -> Result<(), Failure> {
    let migration = plan.migration;
    let path = item.path.clone();
    let parent = mount.namespace.clone();
    if migration.vault.list(&format!("{path}/keys")).await.is_ok_and(|keys| keys.len() > 1) {
        let text = "The mount has several CA keys, and only one is imported. Chancery serves no CRL or OCSP for the \
                    others, so keep the host name in their certificates pointing to Vault until those have expired.";
        item.advise(Urgency::BeforeSwitch, text);
    }
    let crl = fetch_crls(&migration.client.pki(), mount.certificate_issuer.clone(), version).await?;
    let listed = read_crl(&crl, &chain, now()).map_err(|refusal| Failure::new(Exit::Failed, refusal.message))?;
    let listed: BTreeSet<String> = listed.iter().map(|entry| entry.serial.to_hex()).collect();
    let mut serials = migration.vault.list(&format!("{path}/certs/revoked")).await?;
    serials.retain(|serial| !listed.contains(&format!("{:0>40}", serial.replace([':', '-'], ""))));
    let mut missing = Vec::new();
    for serial in serials {
        let record = migration.vault.read_optional(&format!("{path}/cert/{serial}")).await?;
        let found = crypto::pki_file::certificates(record.text("certificate").as_bytes()).unwrap_or_default();
        // Another issuer of the mount may have signed it.
        let own = found.into_iter().find(|der| chain.has_signed(der));
        missing.extend(own.filter(|der| !inspect(der).is_ok_and(|it| it.not_after < now())).map(|der| (serial, der)));
    }
    if !missing.is_empty() {
        item.action = Action::Update;
        item.detail = format!("copies {}", counted(missing.len() as u64, "revocation"));
    }
    plan.steps.push(Step::new(item, async move {
        // One certificate that cannot be revoked here must not keep the others valid.
        let mut result = Ok(());
        for (serial, certificate) in missing {
            let request = RevokeCertificateRequest { parent: parent.clone(), certificate, ..Default::default() };
            // The precondition is that the certificate has not expired.
            if let Err(error) = migration.client.pki().revoke_certificate(request).await
                && error.reason() != Some(Reason::PreconditionFailed)
            {
                result = result.and(Err(Failure::from(error).with_prefix(&format!("cannot revoke {serial}"))));
            }
        }
        result
    }));
    Ok(())
}

/// Returns the DER certificates at a path in Vault. There are none if the mount has no CA.
pub(super) async fn read_certificates(migration: &Migration, path: &str) -> Result<Vec<Vec<u8>>, Failure> {
    match migration.vault.read(path).await {
        Err(failure) if failure.exit() == Exit::Unavailable => Err(failure),
        data => {
            Ok(crypto::pki_file::certificates(data.unwrap_or_default().text("certificate").as_bytes())
                .unwrap_or_default())
        }
    }
}
