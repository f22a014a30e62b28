//! The routes that scheduled jobs call to maintain Vault's storage and CRLs. A node does that work by itself, so they
//! change nothing, and need a token but no role.

use http::StatusCode;
use proto::cluster::v1::WhoAmIRequest;
use serde_json::{Value, json};
use types::limits::{CERTIFICATE_RETENTION_MIN, CRL_LIFETIME_DEFAULT};

use super::Engine;
use crate::call::{Call, Method};
use crate::reply::{Error, Reply};

pub(super) async fn respond(call: &mut Call<'_>, engine: Engine<'_>, path: &[&str]) -> Result<Reply, Error> {
    call.client.invoke(WhoAmIRequest {}).await?;
    if call.method == Method::Write {
        call.warn("this changes nothing: expired certificates are removed automatically");
    }
    let safety_buffer = CERTIFICATE_RETENTION_MIN.0 / 1_000;
    Ok(Reply::Data(match path {
        ["tidy"] => return Ok(Reply::DataWithStatus(StatusCode::ACCEPTED, Value::Null)),
        ["crl", _] => json!({"success": true}),
        ["config", "auto-tidy"] => json!({
            "enabled": true, "tidy_cert_store": true, "tidy_revoked_certs": true, "safety_buffer": safety_buffer,
        }),
        ["config", _] => {
            let lifetime = call.client.ca_versions(engine.issuer)?.pop().map(|version| version.crl_lifetime);
            let expiry = format!("{:?}", lifetime.unwrap_or(CRL_LIFETIME_DEFAULT).to_std());
            json!({
                "auto_rebuild": true, "disable": false, "enable_delta": false, "expiry": expiry, "ocsp_disable": false,
                "ocsp_expiry": expiry,
            })
        }
        _ => json!({
            "state": "Finished", "error": null, "message": null, "safety_buffer": safety_buffer,
            "cert_store_deleted_count": 0, "revoked_cert_deleted_count": 0,
        }),
    }))
}
