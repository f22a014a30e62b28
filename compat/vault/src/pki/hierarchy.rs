//! The routes that create CAs: `root/generate`, `intermediate/generate`, `sign-intermediate` and `set-signed`.
//!
//! Only cluster admins create an issuer or import its chain. A tenant, such as Consul, can still renew the issuer in a
//! CA profile's `for_issuer`: that issuer keeps its key, and signing its request also activates the new chain.

use gateway::vault::{PkiRole, RoleProfile};
use kernel::wire::time::duration;
use proto::ca::v1 as wire;
use serde_json::json;
use types::limits::SVID_BACKDATE;

use super::config::initialize_issuer;
use super::issue::{Encoding, take_csr, take_ttl, to_error};
use super::{Engine, to_pem};
use crate::call::Call;
use crate::fields::Fields;
use crate::reply::{Error, Reply};

/// Creates the mount's issuer as a self-signed root.
pub(super) async fn generate_root(call: &mut Call<'_>, engine: Engine<'_>) -> Result<Reply, Error> {
    let ttl = take_ttl(&mut call.fields, call.client.node_time())?;
    let encoding = Encoding::take(&mut call.fields)?;
    let path_length = take_path_length(&mut call.fields)?.unwrap_or(1);
    let issuer = Some(wire::CertificateIssuer { path_length, ..take_issuer(&mut call.fields, engine)? });
    let request = wire::CreateCertificateIssuerRequest {
        issuer,
        self_signed: true,
        ttl: ttl.map(duration),
        ..Default::default()
    };
    let wire::CertificateIssuerVersion { chain, expire_time, .. } = newest(call.client.invoke(request).await?);
    initialize_issuer(call, engine).await?;
    let certificate = chain.first().cloned().unwrap_or_default();
    let serial = ca::pki::inspect(&certificate)?.serial.map(|serial| serial.to_hex()).unwrap_or_default();
    let root = wire::Certificate { certificate, chain, serial, expire_time, ..Default::default() };
    let mut data = encoding.encode(&root, wire::CertificateKeyType::Unspecified);
    if let Some(members) = data.as_object_mut() {
        members.insert("issuer_id".to_owned(), engine.issuer.as_str().into());
    }
    Ok(Reply::Data(data))
}

/// Returns a certificate request for the mount's issuer, with a new key unless a CA profile is for that issuer.
pub(super) async fn generate_intermediate(call: &mut Call<'_>, engine: Engine<'_>) -> Result<Reply, Error> {
    let csr = if let Some(csr) = call.client.renewal_request(engine.mount).await? {
        call.warn(
            "the request is for the issuer's existing key, which an admin replaces with `chancery ca issuer renew`",
        );
        csr
    } else if call.client.ca_versions(engine.issuer)?.is_empty() {
        let issuer = Some(take_issuer(&mut call.fields, engine)?);
        let created = call.client.invoke(wire::CreateCertificateIssuerRequest { issuer, ..Default::default() }).await?;
        initialize_issuer(call, engine).await?;
        newest(created).csr
    } else {
        let name = engine.issuer_name();
        let key_type = take_key_type(&mut call.fields)?;
        newest(call.client.invoke(wire::RenewCertificateIssuerRequest { name, key_type, ..Default::default() }).await?)
            .csr
    };
    Ok(Reply::Data(json!({ "csr": to_pem("CERTIFICATE REQUEST", &csr) })))
}

/// Signs a subordinate CA under the mount's CA profile. As in Vault, a lifetime that is too long is shortened.
pub(super) async fn sign_intermediate(call: &mut Call<'_>, engine: Engine<'_>) -> Result<Reply, Error> {
    let now = call.client.node_time();
    let csr = take_csr(&mut call.fields)?;
    let encoding = Encoding::take(&mut call.fields)?;
    let ttl = take_ttl(&mut call.fields, now)?;
    let path_length = take_path_length(&mut call.fields)?;
    // The leader signs a moment later.
    let remaining =
        call.client.ca_versions(engine.issuer)?.pop().map(|ca| ca.chain.not_after().since(now.after(SVID_BACKDATE)));
    let prepare = |found: RoleProfile, request: &mut wire::CreateCertificateRequest| {
        let missing = "the mount's namespace needs exactly one CA profile of its issuer: an admin runs `chancery ca \
                       profile create --subordinate-ca`";
        let profile = found.spec.ok_or_else(|| Error::invalid(missing))?;
        if path_length.zip(profile.subordinate).is_some_and(|(length, ca)| length < u32::from(ca.path_length)) {
            return Err(Error::invalid("`max_path_length` cannot be less than the path length of the CA profile"));
        }
        let limits = [Some(profile.max_ttl), found.mount.max_ttl, remaining].into_iter().flatten();
        let granted = ttl.map(|ttl| limits.fold(ttl, Ord::min));
        *request =
            wire::CreateCertificateRequest { csr: csr.clone(), ttl: granted.map(duration), ..Default::default() };
        Ok(granted.filter(|_| granted != ttl))
    };
    let result = call.client.invoke_on(&PkiRole::for_cas(engine.mount)?, Default::default(), prepare).await;
    let (shortened, issued) = result.map_err(to_error)?;
    if let Some(ttl) = shortened {
        call.warn(format!("the TTL is longer than the profile, the mount or the issuer allows, so {ttl} is used"));
    }
    Ok(Reply::Data(encoding.encode(&issued, wire::CertificateKeyType::Unspecified)))
}

/// Imports the chain of the mount's issuer, unless it is active already. Consul takes a reply with a body to mean that
/// it must also choose a default issuer.
pub(super) async fn set_signed(call: &mut Call<'_>, engine: Engine<'_>) -> Result<Reply, Error> {
    let file = call.fields.string("certificate")?.unwrap_or_default().into_bytes();
    // This read also makes the node catch up with the one that signed.
    call.client
        .invoke_in(engine.mount, wire::ListCertificateProfilesRequest { page_size: 1, ..Default::default() })
        .await?;
    let given = crypto::pki_file::certificates(&file).unwrap_or_default();
    let active = call.client.ca_versions(engine.issuer)?.pop();
    if active.is_none_or(|ca| given.first().map(Vec::as_slice) != Some(ca.chain.certificate())) {
        let name = engine.issuer_name();
        let files = vec![file];
        call.client.invoke(wire::ImportCertificateChainRequest { name, files, ..Default::default() }).await?;
    }
    Ok(Reply::Empty)
}

fn newest(mut issuer: wire::CertificateIssuer) -> wire::CertificateIssuerVersion {
    issuer.versions.pop().unwrap_or_default()
}

/// Takes the subject and the key type of a new issuer.
fn take_issuer(fields: &mut Fields, engine: Engine<'_>) -> Result<wire::CertificateIssuer, Error> {
    let mut values: Vec<_> = fields.string("common_name")?.map(|name| ("CN", name)).into_iter().collect();
    for (kind, name) in [("OU", "ou"), ("O", "organization"), ("L", "locality"), ("ST", "province"), ("C", "country")] {
        values.extend(fields.list(name)?.into_iter().flatten().map(|value| (kind, value)));
    }
    let parts =
        values.iter().map(|(kind, value)| format!("{kind}={}", value.replace('\\', "\\\\").replace(',', "\\,")));
    let subject = parts.collect::<Vec<_>>().join(",");
    let key_type = take_key_type(fields)?;
    Ok(wire::CertificateIssuer { name: engine.issuer_name(), subject, key_type, ..Default::default() })
}

fn take_key_type(fields: &mut Fields) -> Result<i32, Error> {
    let key_type =
        match (fields.string("key_type")?.as_deref().unwrap_or("rsa"), fields.number("key_bits")?.unwrap_or(0)) {
            ("rsa", 0 | 2_048) => wire::IssuerKeyType::Rsa2048,
            ("rsa", 3_072) => wire::IssuerKeyType::Rsa3072,
            ("rsa", 4_096) => wire::IssuerKeyType::Rsa4096,
            ("ec", 0 | 256) => wire::IssuerKeyType::EcdsaP256,
            ("ec", 384) => wire::IssuerKeyType::EcdsaP384,
            _ => {
                return Err(Error::invalid(
                    "a CA's key must be `rsa` with 2048, 3072 or 4096 bits, or `ec` with 256 or 384",
                ));
            }
        };
    Ok(key_type.into())
}

/// Takes the path length, unless it is unlimited, and refuses the other constraints.
fn take_path_length(fields: &mut Fields) -> Result<Option<u32>, Error> {
    for kind in ["dns_domains", "ip_ranges", "email_addresses", "uri_domains"] {
        for list in ["permitted", "excluded"] {
            fields.refuse(&format!("{list}_{kind}"), "only a CA profile sets name constraints")?;
        }
    }
    let text = fields.string("max_path_length")?.filter(|text| text != "-1");
    text.map(|text| text.parse().map_err(|_| Error::invalid("`max_path_length` must be -1 or more"))).transpose()
}
