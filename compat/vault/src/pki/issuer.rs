//! The CA certificates and the CRL of a mount. Like the files under `/pki/`, they are public and are not audited.

use serde_json::json;

use super::{CERTIFICATE_DER, CERTIFICATE_PEM, Engine, to_pem};
use crate::call::Call;
use crate::reply::{Error, Reply};

/// What a public route returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum File {
    CaDer,
    CaPem,
    CaJson,
    ChainPem,
    ChainJson,
    Issuer,
    List,
    CrlDer,
    CrlPem,
    CrlJson,
    IssuerCrl,
}

/// Returns a file of the issuer's active version.
pub(super) async fn read(call: &Call<'_>, engine: Engine<'_>, file: File) -> Result<Reply, Error> {
    let name = engine.issuer.as_str();
    let Some((version, chain)) = call.client.active_ca(engine.issuer)? else {
        let message = format!("the mount has no CA yet: an admin sets it up with `chancery pki issuer create {name}`");
        return Err(if file == File::List { Error::not_found() } else { Error::invalid(message) });
    };
    let crl = |is_pem| call.client.crl(engine.issuer, version, is_pem);
    let blocks = || chain.certificates().iter().map(|der| to_pem("CERTIFICATE", der)).collect::<Vec<_>>();
    let own = || to_pem("CERTIFICATE", chain.certificate());
    let record = |pem: String| json!({"certificate": pem, "revocation_time": 0, "revocation_time_rfc3339": ""});
    Ok(match file {
        File::CaDer => Reply::Raw(CERTIFICATE_DER, chain.certificate().to_vec()),
        File::CaPem => Reply::Raw(CERTIFICATE_PEM, own().into_bytes()),
        File::CaJson => Reply::Data(record(own())),
        File::ChainPem => Reply::Raw(CERTIFICATE_DER, blocks().join("\n").into_bytes()),
        File::ChainJson => {
            let pem = blocks().join("\n");
            Reply::Data(
                json!({"ca_chain": pem, "certificate": pem, "revocation_time": 0, "revocation_time_rfc3339": ""}),
            )
        }
        File::Issuer => {
            let ca_chain: Vec<String> = blocks().into_iter().map(|block| block + "\n").collect();
            Reply::Data(
                json!({"certificate": own() + "\n", "ca_chain": ca_chain, "issuer_id": name, "issuer_name": name}),
            )
        }
        File::List => {
            Reply::Data(json!({"keys": [name], "key_info": {name: {"is_default": true, "issuer_name": name}}}))
        }
        File::CrlDer => Reply::Raw("application/pkix-crl", crl(false).await?),
        File::CrlPem => Reply::Raw("application/x-pem-file", crl(true).await?),
        File::CrlJson | File::IssuerCrl => {
            let pem = String::from_utf8(crl(true).await?).unwrap_or_default();
            Reply::Data(if file == File::IssuerCrl { json!({ "crl": pem }) } else { record(pem.trim_end().to_owned()) })
        }
    })
}
