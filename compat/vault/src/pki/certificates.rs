//! Reads, lists and revokes the certificates in the inventory.

use proto::ca::v1 as wire;
use serde_json::json;
use types::Reason;

use super::{CERTIFICATE_DER, CERTIFICATE_PEM, Engine, to_pem, with_colons};
use crate::call::Call;
use crate::reply::{Error, Reply};

pub(super) async fn read(call: &Call<'_>, engine: Engine<'_>, serial: &str, path: &[&str]) -> Result<Reply, Error> {
    let name = format!("certificates/{}", parse_serial(serial)?);
    let found = call.client.invoke_in(engine.mount, wire::GetCertificateRequest { name }).await?;
    if found.issuer != engine.issuer_name() {
        return Err(Error::not_found());
    }
    let pem = to_pem("CERTIFICATE", &found.certificate);
    let (seconds, text) = revocation_time(&found);
    Ok(match path {
        [_, _] => Reply::Data(json!({"certificate": pem, "revocation_time": seconds, "revocation_time_rfc3339": text})),
        [_, _, _] => Reply::Raw(CERTIFICATE_DER, found.certificate),
        _ => Reply::Raw(CERTIFICATE_PEM, pem.into_bytes()),
    })
}

pub(super) async fn list(call: &Call<'_>, engine: Engine<'_>, is_revoked_only: bool) -> Result<Reply, Error> {
    let mut request = wire::ListCertificatesRequest { page_size: 1_000, ..Default::default() };
    let issuer = engine.issuer_name();
    let mut serials = Vec::new();
    loop {
        let page = call.client.invoke_in(engine.mount, request.clone()).await?;
        let listed = page.certificates.iter().filter(|row| row.issuer == issuer);
        let listed = listed.filter(|row| !is_revoked_only || row.revoke_time.is_some());
        serials.extend(listed.map(|row| with_colons(&row.serial)));
        if page.next_page_token.is_empty() {
            serials.sort();
            return Reply::list(serials);
        }
        request.page_token = page.next_page_token;
    }
}

pub(super) async fn revoke(call: &mut Call<'_>, engine: Engine<'_>) -> Result<Reply, Error> {
    let (serial, certificate) = match (call.fields.string("serial_number")?, call.fields.string("certificate")?) {
        (Some(serial), None) => (parse_serial(&serial)?, Vec::new()),
        (None, Some(pem)) => (String::new(), pem.into_bytes()),
        _ => return Err(Error::invalid("set either `serial_number` or `certificate`")),
    };
    let is_by_serial = certificate.is_empty();
    let request = wire::RevokeCertificateRequest { serial, certificate, ..Default::default() };
    // Other mounts may share the namespace, and permission for this path must not reach their certificates.
    let trial = wire::RevokeCertificateRequest { validate_only: true, ..request.clone() };
    let found = call.client.invoke_in(engine.mount, trial).await.map_err(|refusal| {
        let mut error = Error::from(refusal);
        if is_by_serial && error.reason == Some(Reason::NotFound) {
            error.message.push_str("; pass it as `certificate`, or revoke it in Vault if its CA stayed there");
        }
        error
    })?;
    if found.issuer != engine.issuer_name() {
        return Err(Error::invalid("another mount's CA issued the certificate: revoke it there"));
    }
    let revoked = call.client.invoke_in(engine.mount, request).await?;
    let (seconds, text) = revocation_time(&revoked);
    Ok(Reply::Data(json!({"revocation_time": seconds, "revocation_time_rfc3339": text, "state": "revoked"})))
}

/// Revokes the certificate of a lease, whose ID is `MOUNT/issue/ROLE/SERIAL`.
pub(crate) async fn revoke_lease(call: &mut Call<'_>, path: &[&str]) -> Result<Reply, Error> {
    // Every revocation is synchronous.
    call.fields.bool("sync")?;
    let id = call.fields.string("lease_id")?.unwrap_or_else(|| path.join("/"));
    let (_, serial) = id.rsplit_once('/').unwrap_or_default();
    let request = wire::RevokeCertificateRequest { serial: parse_serial(serial)?, ..Default::default() };
    let Some((mount, _)) = call.client.find_mount(&id).await? else {
        return Err(Error::invalid("unknown lease: pass the `lease_id` of a certificate"));
    };
    call.client.invoke_in(&mount, request).await?;
    Ok(Reply::Empty)
}

/// Converts a serial number with colons or hyphens to the native form.
fn parse_serial(text: &str) -> Result<String, Error> {
    let digits = text.replace([':', '-'], "");
    if !(1..=40).contains(&digits.len()) || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(Error::invalid("a serial number is at most 20 hexadecimal bytes, such as `39:dd:2e`"));
    }
    Ok(format!("{digits:0>40}"))
}

fn revocation_time(certificate: &wire::Certificate) -> (i64, String) {
    certificate.revoke_time.map(|time| (time.seconds, time.to_string())).unwrap_or_default()
}
