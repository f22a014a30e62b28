//! The options at `config/NAME`, `issuer/REF` and `key/ID`. The mount stores them, and its issuer follows the two that
//! decide how revocations reach relying parties.

use kernel::wire::time::duration;
use prost_types::FieldMask;
use proto::ca::v1 as wire;
use proto::compat::v1::Mount;
use serde_json::Value;
use types::Reason;
use types::limits::CRL_LIFETIME_MAX;

use super::issuer::{self, File};
use super::{Engine, advice};
use crate::call::{Call, Method};
use crate::fields::Fields;
use crate::options::{self, Options};
use crate::reply::{Error, Reply};

/// The members of an issuer that `issuer/REF/json` shows without a token.
const PUBLIC_MEMBERS: [&str; 4] = ["ca_chain", "certificate", "issuer_id", "issuer_name"];

/// Reads or writes the options at `path`. A caller that may list the mount's roles may read them.
pub(super) async fn serve(call: &mut Call<'_>, engine: Engine<'_>, path: &[&str]) -> Result<Reply, Error> {
    let is_public = matches!(path, ["issuer", _, "json"]);
    if !is_public {
        let request = wire::ListCertificateProfilesRequest { page_size: 1, ..Default::default() };
        call.client.invoke_in(engine.mount, request).await?;
    }
    let key = match path {
        ["issuer", reference, ..] => format!("issuer/{}", engine.issuer_id(reference)),
        _ => path.join("/"),
    };
    let mut data = options::defaults(&key);
    let mut stored = engine.options(&key);
    match path {
        ["issuer", ..] => match issuer::read(call, engine, path, File::Issuer).await {
            Ok(Reply::Data(Value::Object(own))) => {
                data.extend(own);
                stored.retain(|name, _| name != "certificate" && name != "ca_chain");
            }
            failed if stored.is_empty() => return failed,
            // An issuer whose key stays in Vault has only what the migration stored.
            _ => {}
        },
        ["config", "issuers"] => data.extend([("default".to_owned(), engine.issuer_id("default").into())]),
        ["config", "crl"] => {
            let lifetime = call.client.ca_versions(engine.issuer)?.pop().map(|ca| ca.crl_lifetime.to_std());
            data.extend(lifetime.map(|lifetime| ("expiry".to_owned(), format!("{lifetime:?}").into())));
        }
        _ if data.is_empty() || (key.starts_with("key/") && stored.is_empty()) => return Err(advice(path)),
        _ => {}
    }
    data.extend(stored);
    data.retain(|name, _| !is_public || PUBLIC_MEMBERS.contains(&name.as_str()));
    if call.method == Method::Write {
        data.extend(write(call, engine, &key).await?);
    }
    Ok(Reply::Data(data.into()))
}

/// Gives a new issuer the options that its mount already has.
pub(super) async fn initialize_issuer(call: &mut Call<'_>, engine: Engine<'_>) -> Result<(), Error> {
    let all = crate::mount_list::find(call, engine.mount.path()).await?.vault_options;
    let mut given = options::stored(&all, "config/crl");
    given.extend(options::stored(&all, "config/urls"));
    if let Err(error) = update_issuer(call, engine, &given, &options::stored(&all, "config/cluster")).await {
        call.warn(error.message);
    }
    Ok(())
}

/// Stores the request's options under `key`, and returns those that changed.
async fn write(call: &mut Call<'_>, engine: Engine<'_>, key: &str) -> Result<Options, Error> {
    if call.fields.string("default")?.is_some_and(|reference| !engine.is_issuer(&reference)) {
        return Err(Error::invalid("a mount has one issuer: replace its key with `chancery ca issuer renew`"));
    }
    let mut mount = Mount { path: engine.mount.path().to_owned(), ..Default::default() };
    let changes = options::take_changes(&mut call.fields, key, engine.options(key), &mut mount)?;
    if changes.get("usage").and_then(Value::as_str).is_some_and(|usage| !usage.contains("issuing-certificates")) {
        return Err(Error::invalid("`usage` must have `issuing-certificates`: to stop issuance, delete the roles"));
    }
    let cluster = engine.options("config/cluster");
    update_issuer(call, engine, &changes, &cluster).await?;
    options::update(call, mount, Vec::new()).await?;
    // Terraform creates the issuer at the same time, and that request may have missed these options.
    update_issuer(call, engine, &changes, &cluster).await?;
    call.warn("only `expiry` and `crl_distribution_points` have an effect");
    Ok(changes)
}

/// Applies `expiry` and `crl_distribution_points` to the issuer, if it exists. Its certificates then name a CRL, an
/// OCSP responder and a CA certificate on the same host, because every port with a mount's CRL also serves `/pki/`.
async fn update_issuer(call: &Call<'_>, engine: Engine<'_>, given: &Options, cluster: &Options) -> Result<(), Error> {
    let mut fields = Fields::from_object("options", given.clone().into())?;
    let expiry = fields.duration("expiry")?;
    let urls = fields.list("crl_distribution_points")?.unwrap_or_default();
    if expiry.is_none() && urls.is_empty() {
        return Ok(());
    }
    let name = engine.issuer_name();
    let old = match call.client.invoke(wire::GetCertificateIssuerRequest { name: name.clone() }).await {
        Err(refusal) if refusal.reason == Reason::NotFound => wire::CertificateIssuer::default(),
        found => found?,
    };
    let url = urls.iter().find_map(|url| {
        let variable = url.strip_prefix("{{cluster_").and_then(|rest| cluster.get(rest.split_once("}}")?.0)?.as_str());
        Some(variable.unwrap_or(url).split_once("/v1/")?.0.to_owned())
    });
    if !urls.is_empty() && url.is_none() && old.url.is_empty() {
        let advice = format!("use this mount's URL, or run `chancery ca issuer update {} --url URL`", engine.issuer);
        return Err(Error::invalid(format!("certificates can name only a CRL that Chancery serves: {advice}")));
    }
    let mut issuer = wire::CertificateIssuer { name, ..Default::default() };
    let mut paths = Vec::new();
    if let Some(url) = url.filter(|url| *url != old.url) {
        issuer.url = url;
        paths.push("url".to_owned());
    }
    issuer.crl_lifetime = expiry.map(|expiry| duration(expiry.min(CRL_LIFETIME_MAX)));
    if expiry.is_some() && issuer.crl_lifetime != old.crl_lifetime {
        paths.push("crl_lifetime".to_owned());
    }
    if !paths.is_empty() && !old.name.is_empty() {
        let issuer = Some(issuer);
        let update_mask = Some(FieldMask { paths });
        call.client.invoke(wire::UpdateCertificateIssuerRequest { issuer, update_mask, ..Default::default() }).await?;
    }
    Ok(())
}
