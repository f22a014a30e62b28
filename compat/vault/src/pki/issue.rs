//! `issue/ROLE` and `sign/ROLE`. Each is one call to `CreateCertificate`, which enforces the role's profile.

use ca::pki::{CertificateName, CertificateRequest, LeafKeyType, Profile};
use gateway::Failure;
use gateway::vault::{PkiRole, RoleProfile};
use kernel::wire::time;
use proto::ca::v1 as wire;
use serde_json::{Map, Value};
use types::{Cause, Millis, Time};
use vault_role::Role;

use super::{Engine, to_pem, with_colons};
use crate::call::Call;
use crate::fields::{Fields, encode_base64};
use crate::reply::{Error, Reply};

/// Generates a key and its certificate.
pub(super) async fn issue(call: &mut Call<'_>, engine: Engine<'_>, role: &str) -> Result<Reply, Error> {
    let key_type = call.fields.string("key_type")?;
    let key = Key::Generated(key_type, call.fields.number("key_bits")?.unwrap_or(0));
    create(call, engine, role, key).await
}

/// Signs a CSR.
pub(super) async fn sign(call: &mut Call<'_>, engine: Engine<'_>, role: &str) -> Result<Reply, Error> {
    let csr = take_csr(&mut call.fields)?;
    create(call, engine, role, Key::Csr(csr)).await
}

pub(super) fn take_csr(fields: &mut Fields) -> Result<Vec<u8>, Error> {
    let csr = crypto::pki_file::certificate_request(fields.string("csr")?.unwrap_or_default().as_bytes());
    csr.map_err(|error| Error::invalid(format!("cannot use `csr`: {error}")))
}

/// Takes the lifetime from `ttl` or `not_after`.
pub(super) fn take_ttl(fields: &mut Fields, now: Time) -> Result<Option<Millis>, Error> {
    match (fields.duration("ttl")?.filter(|ttl| *ttl != Millis::ZERO), fields.string("not_after")?) {
        (ttl, None) => Ok(ttl),
        (None, Some(text)) => {
            let end =
                text.parse().map_err(|_| Error::invalid("`not_after` must be a time such as 2030-01-31T00:00:00Z"))?;
            Ok(Some(time::time("not_after", &end)?.since(now)))
        }
        (Some(_), Some(_)) => Err(Error::invalid("set either `ttl` or `not_after`")),
    }
}

/// The source of the certificate's key.
enum Key {
    /// The requested type and size.
    Generated(Option<String>, u32),
    Csr(Vec<u8>),
}

/// The parameters that say what to certify.
struct Parameters {
    key: Key,
    common_name: Option<String>,
    alt_names: Vec<String>,
    ip_sans: Vec<String>,
    uri_sans: Vec<String>,
    excludes_common_name: bool,
    ttl: Option<Millis>,
}

/// The parameters that say how to encode the response.
pub(super) struct Encoding {
    format: Format,
    is_pkcs8: bool,
    omits_root: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Pem,
    Der,
    PemBundle,
}

async fn create(call: &mut Call<'_>, engine: Engine<'_>, role: &str, key: Key) -> Result<Reply, Error> {
    let parameters = Parameters::take(&mut call.fields, engine, key, call.client.node_time())?;
    let encoding = Encoding::take(&mut call.fields)?;
    let prepare = |found: RoleProfile, request: &mut wire::CreateCertificateRequest| {
        let profile = found.spec.as_ref().ok_or_else(|| Error::invalid(format!("unknown role: {role}")))?;
        let mut warnings = Vec::new();
        *request = parameters.to_request(&found, profile, &mut warnings)?;
        let has_lease = serde_json::from_str::<Role>(&profile.vault_settings).is_ok_and(|role| role.generate_lease);
        Ok((request.generated_key_type(), has_lease, warnings))
    };
    let result = call.client.invoke_on(&PkiRole::new(engine.mount, role)?, Default::default(), prepare).await;
    let ((key_type, has_lease, warnings), issued) = result.map_err(to_error)?;
    warnings.into_iter().for_each(|warning| call.warn(warning));
    let data = encoding.encode(&issued, key_type);
    // A lease is only another name for a certificate in the inventory.
    if !has_lease || issued.name.is_empty() {
        return Ok(Reply::Data(data));
    }
    let seconds =
        issued.expire_time.zip(issued.create_time).map_or(0, |(end, start)| end.seconds.abs_diff(start.seconds));
    Ok(Reply::Leased(data, format!("{}/issue/{role}/{}", engine.mount.path(), issued.serial), seconds))
}

/// A name that the role does not allow is status 400, because clients take 403 to mean that their token is bad.
pub(super) fn to_error<T>(failure: Failure<T, Error>) -> Error {
    match failure {
        Failure::Refused(refusal, _) if refusal.cause() == Some(Cause::NameNotAllowed) => {
            Error::invalid(refusal.message)
        }
        failure => failure.into_error(),
    }
}

impl Parameters {
    fn take(fields: &mut Fields, engine: Engine<'_>, key: Key, now: Time) -> Result<Self, Error> {
        fields.refuse("other_sans", "certificates have only DNS names, IP addresses, URIs and email addresses")?;
        fields.refuse("user_ids", "a request cannot add to the subject")?;
        fields.refuse("serial_number", "a request cannot add to the subject")?;
        if fields.string("issuer_ref")?.is_some_and(|reference| !engine.is_issuer(&reference)) {
            return Err(Error::invalid("a mount has one issuer: omit `issuer_ref`"));
        }
        Ok(Self {
            key,
            common_name: fields.string("common_name")?,
            alt_names: fields.list("alt_names")?.unwrap_or_default(),
            ip_sans: fields.list("ip_sans")?.unwrap_or_default(),
            uri_sans: fields.list("uri_sans")?.unwrap_or_default(),
            excludes_common_name: fields.bool("exclude_cn_from_sans")?.unwrap_or(false),
            ttl: take_ttl(fields, now)?,
        })
    }

    /// Applies the role's options. The result has no `profile` yet.
    fn to_request(
        &self,
        found: &RoleProfile,
        profile: &Profile,
        warnings: &mut Vec<String>,
    ) -> Result<wire::CreateCertificateRequest, Error> {
        let role = serde_json::from_str::<Role>(&profile.vault_settings).ok();
        let (common_name, names) = self.names(profile, role.as_ref(), warnings)?;
        let mut request = wire::CreateCertificateRequest {
            common_name: common_name.unwrap_or_default(),
            ttl: lifetime(self.ttl, found, profile, role.as_ref(), warnings).map(time::duration),
            ..Default::default()
        };
        for name in names {
            let list = match name {
                CertificateName::Ip(_) => &mut request.ip_addresses,
                CertificateName::Uri(_) => &mut request.uris,
                CertificateName::Email(_) => &mut request.email_addresses,
                _ => &mut request.dns_names,
            };
            list.push(name.to_string());
        }
        match &self.key {
            Key::Csr(csr) => request.csr.clone_from(csr),
            Key::Generated(key_type, bits) => {
                let (key_type, bits) = choose_key(key_type.as_deref(), *bits, profile, warnings)?;
                request.generated_key_type = key_type.into();
                request.generated_key_bits = bits;
            }
        }
        Ok(request)
    }

    /// Returns the common name and the alternative names. `role` is `None` for a native profile.
    fn names(
        &self,
        profile: &Profile,
        role: Option<&Role>,
        warnings: &mut Vec<String>,
    ) -> Result<(Option<String>, Vec<CertificateName>), Error> {
        let mut common_name = self.common_name.clone();
        let listed = self.alt_names.iter().chain(&self.ip_sans).map(|text| {
            if text.contains('@') { CertificateName::parse_email(text) } else { CertificateName::parse_host(text) }
        });
        let listed = listed.chain(self.uri_sans.iter().map(|text| CertificateName::parse_uri(text)));
        let mut names = listed.collect::<Result<Vec<_>, _>>()?;
        let (uses_name, uses_sans) = role.map_or((true, true), |role| (role.use_csr_common_name, role.use_csr_sans));
        if let Key::Csr(csr) = &self.key
            && (uses_name || uses_sans)
        {
            let (csr_names, csr_common_name) = CertificateRequest::unverified_names(csr)?;
            if uses_name && csr_common_name.is_some() {
                if common_name.is_some() && common_name != csr_common_name {
                    warnings.push("`common_name` was ignored, because the role has `use_csr_common_name`".to_owned());
                }
                common_name = csr_common_name;
            }
            if uses_sans {
                if names.iter().any(|name| !csr_names.contains(name)) {
                    warnings.push("the alternative names were ignored, because the role has `use_csr_sans`".to_owned());
                }
                names = csr_names;
            }
        }
        // Only a native profile fills in names. Otherwise the CSR's would be used, whatever the role says.
        if common_name.is_none() && role.is_some_and(|role| role.require_cn || names.is_empty()) {
            return Err(Error::invalid("the common_name field is required"));
        }
        if self.excludes_common_name && common_name.is_some() {
            let chosen = profile.choose_names(common_name.as_deref(), names.clone())?;
            if chosen.iter().any(|name| !matches!(name, CertificateName::Common(_)) && !names.contains(name)) {
                warnings.push(
                    "`exclude_cn_from_sans` has no effect: this common name is an alternative name too".to_owned(),
                );
            }
        } else if let Some(text) =
            common_name.as_deref().filter(|it| !profile.common_names.is_empty() && it.contains('.'))
            && let Ok(host) = CertificateName::parse_host(text)
            && profile.choose_names(Some(text), names.clone()).is_ok_and(|chosen| !chosen.contains(&host))
        {
            warnings.push("the common name is no alternative name, because the role lacks its domain".to_owned());
        }
        Ok((common_name, names))
    }
}

/// Returns the lifetime to request, or `None` for the profile's default, which is shortened to fit the issuer's chain.
/// As in Vault, the mount's lifetimes apply where the role has none. Its maximum also limits a native profile.
fn lifetime(
    requested: Option<Millis>,
    found: &RoleProfile,
    profile: &Profile,
    role: Option<&Role>,
    warnings: &mut Vec<String>,
) -> Option<Millis> {
    let settings = &found.mount;
    let default =
        settings.default_ttl.filter(|_| role.is_some_and(|role| role.ttl == 0)).unwrap_or(profile.default_ttl);
    let mount_max = settings.max_ttl.filter(|_| role.is_none_or(|role| role.max_ttl == 0));
    let max = mount_max.unwrap_or(profile.max_ttl).min(profile.max_ttl);
    if let Some(ttl) = requested.filter(|ttl| *ttl > max) {
        warnings.push(format!("TTL {ttl} is longer than the maximum of the role, or of the mount when the role was written, so {max} is used"));
    }
    Some(requested.unwrap_or(default).min(max)).filter(|ttl| requested.is_some() || *ttl != profile.default_ttl)
}

/// Returns the type and size of the key to generate. The request chooses only if the profile has several types.
fn choose_key(
    requested: Option<&str>,
    bits: u32,
    profile: &Profile,
    warnings: &mut Vec<String>,
) -> Result<(wire::CertificateKeyType, u32), Error> {
    let requested = requested.map(|name| match name {
        "rsa" => Ok(LeafKeyType::Rsa),
        "ec" => Ok(LeafKeyType::Ecdsa),
        "ed25519" => Ok(LeafKeyType::Ed25519),
        _ => Err(Error::invalid("`key_type` must be `rsa`, `ec` or `ed25519`")),
    });
    let (key_type, min_bits) = match (profile.key_types.as_slice(), requested.transpose()?) {
        ([only], requested) => {
            let min_bits = profile.min_key_bits.unwrap_or(0);
            if requested.is_some_and(|key_type| key_type != *only) || (bits != 0 && bits != min_bits) {
                warnings.push("`key_type` and `key_bits` were ignored, because the role sets them".to_owned());
            }
            (*only, min_bits)
        }
        (_, Some(requested)) => (requested, bits),
        (all, None) if all.contains(&LeafKeyType::Ecdsa) && bits < 2_048 => (LeafKeyType::Ecdsa, bits),
        (_, None) => (LeafKeyType::Rsa, bits),
    };
    let round_up = |sizes: [u32; 3]| sizes.into_iter().find(|size| *size >= min_bits).unwrap_or(min_bits);
    Ok(match key_type {
        LeafKeyType::Rsa => (wire::CertificateKeyType::Rsa, round_up([2_048, 3_072, 4_096])),
        LeafKeyType::Ecdsa => (wire::CertificateKeyType::Ecdsa, round_up([256, 384, 521])),
        LeafKeyType::Ed25519 => (wire::CertificateKeyType::Ed25519, 0),
        LeafKeyType::MlDsa => return Err(Error::invalid("an ML-DSA key cannot be generated: send a CSR to `sign`")),
    })
}

impl Encoding {
    pub(super) fn take(fields: &mut Fields) -> Result<Self, Error> {
        let format = match fields.string("format")?.as_deref() {
            None | Some("pem") => Format::Pem,
            Some("der") => Format::Der,
            Some("pem_bundle") => Format::PemBundle,
            Some(_) => return Err(Error::invalid("`format` must be `pem`, `der` or `pem_bundle`")),
        };
        // Vault ignores any other value, such as VaultSharp's `None`.
        let is_pkcs8 = fields.string("private_key_format")?.is_some_and(|format| format == "pkcs8");
        Ok(Self { format, is_pkcs8, omits_root: fields.bool("remove_roots_from_chain")?.unwrap_or(false) })
    }

    pub(super) fn encode(&self, issued: &wire::Certificate, key_type: wire::CertificateKeyType) -> Value {
        let encode =
            |label, der: &[u8]| if self.format == Format::Der { encode_base64(der) } else { to_pem(label, der) };
        let mut chain: Vec<String> = issued.chain.iter().map(|der| encode("CERTIFICATE", der)).collect();
        let mut data = Map::new();
        let mut set = |name: &str, value: Value| drop(data.insert(name.to_owned(), value));
        let mut bundle = vec![encode("CERTIFICATE", &issued.certificate)];
        let names = match key_type {
            wire::CertificateKeyType::Unspecified | wire::CertificateKeyType::MlDsa => None,
            wire::CertificateKeyType::Rsa => Some(("rsa", "RSA PRIVATE KEY")),
            wire::CertificateKeyType::Ecdsa => Some(("ec", "EC PRIVATE KEY")),
            wire::CertificateKeyType::Ed25519 => Some(("ed25519", "PRIVATE KEY")),
        };
        if let Some((name, label)) = names {
            let key = match crypto::pki_file::traditional_private_key(&issued.private_key).filter(|_| !self.is_pkcs8) {
                Some(traditional) => encode(label, traditional.expose()),
                None => encode("PRIVATE KEY", &issued.private_key),
            };
            if self.format == Format::PemBundle {
                bundle.insert(0, key.clone());
            }
            set("private_key", key.into());
            set("private_key_type", name.into());
        }
        if self.format == Format::PemBundle {
            bundle.extend(chain.iter().cloned());
        }
        set("certificate", bundle.join("\n").into());
        set("issuing_ca", chain.first().cloned().into());
        set("serial_number", with_colons(&issued.serial).into());
        set("expiration", issued.expire_time.map_or(0, |time| time.seconds).into());
        if self.omits_root {
            chain.pop();
        }
        if !chain.is_empty() {
            set("ca_chain", chain.into());
        }
        Value::Object(data)
    }
}
