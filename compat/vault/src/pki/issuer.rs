//! The CA certificates and the CRL of a mount. Like the files under `/pki/`, they are public and are not audited.

use axum::body::{Body, Bytes};
use gateway::vault::CaVersion;
use serde_json::{Map, Value, json};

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

/// Returns a file of the version that `path` names.
pub(super) async fn read(call: &Call<'_>, engine: Engine<'_>, path: &[&str], file: File) -> Result<Reply, Error> {
    let name = engine.issuer.as_str();
    let versions = call.client.ca_versions(engine.issuer)?;
    let Some(active) = versions.last() else { return read_without_issuer(engine, path, file) };
    let imported = versions.iter().find(|version| version.is_imported);
    let selected = match path {
        ["issuer", reference, ..] if *reference != "default" && engine.issuer_id(reference) != name => {
            match reference.strip_prefix(&format!("{name}.")) {
                Some(number) => versions.iter().find(|version| version.number.to_string() == number),
                // Any other reference is Vault's. Terraform replaces a root whose ID leads to another certificate.
                None => {
                    let stored = engine.options(&format!("issuer/{}", engine.issuer_id(reference)));
                    let pem = stored.get("certificate").and_then(Value::as_str).map(str::trim_end);
                    imported.filter(|it| pem.is_none_or(|pem| pem == to_pem("CERTIFICATE", it.chain.certificate())))
                }
            }
        }
        // Certificates that Vault issued have these URLs, and later ones have others.
        ["ca" | "crl"] => imported.filter(|it| it.chain.not_after() > call.client.node_time()).or(Some(active)),
        _ => Some(active),
    };
    let selected = selected.ok_or_else(|| Error::unsupported_path("there is no such issuer: list `issuers`"))?;
    let id =
        |it: &CaVersion| if it.number == active.number { name.to_owned() } else { format!("{name}.{}", it.number) };
    let chain = &selected.chain;
    let version = Some(selected.number).filter(|_| path != ["crl", "pem"]);
    let crl = |is_pem| call.client.crl(engine.issuer, version, is_pem);
    let blocks = || chain.certificates().iter().map(|der| to_pem("CERTIFICATE", der)).collect::<Vec<_>>();
    let own = || to_pem("CERTIFICATE", chain.certificate());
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
            let id = id(selected);
            Reply::Data(json!({"certificate": own() + "\n", "ca_chain": ca_chain, "issuer_id": id, "issuer_name": id}))
        }
        File::List => {
            let info =
                |it: &CaVersion| (id(it), json!({"is_default": it.number == active.number, "issuer_name": id(it)}));
            let key_info: Map<String, Value> = versions.iter().map(info).collect();
            Reply::Data(json!({"keys": key_info.keys().collect::<Vec<_>>(), "key_info": key_info}))
        }
        File::CrlDer | File::CrlPem => {
            let (size, chunks) = crl(file == File::CrlPem).await?;
            let media_type = if file == File::CrlPem { "application/x-pem-file" } else { "application/pkix-crl" };
            Reply::Stream(media_type, Some(size), Body::from_stream(futures::stream::iter(chunks)))
        }
        File::CrlJson => embed(record("@".to_owned()), crl(true).await?, true),
        File::IssuerCrl => embed(json!({"crl": "@"}), crl(true).await?, false),
    })
}

/// Serves a mount whose issuer has no chain. If its CA stays in Vault, the migration has stored the certificates.
fn read_without_issuer(engine: Engine<'_>, path: &[&str], file: File) -> Result<Reply, Error> {
    let reference = if let ["issuer", reference, ..] = path { *reference } else { "default" };
    let stored = engine.options(&format!("issuer/{}", engine.issuer_id(reference)));
    let chain = stored.get("ca_chain").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
    let own = stored.get("certificate").and_then(Value::as_str).unwrap_or_default();
    match (file, crypto::pki_file::certificates(own.as_bytes()).unwrap_or_default().pop()) {
        (File::CaDer, Some(der)) => Ok(Reply::Raw(CERTIFICATE_DER, der)),
        (File::CaPem, Some(_)) => Ok(Reply::Raw(CERTIFICATE_PEM, own.trim_end().into())),
        (File::CaJson, Some(_)) => Ok(Reply::Data(record(own.trim_end().to_owned()))),
        (File::ChainPem, Some(_)) => Ok(Reply::Raw(CERTIFICATE_DER, chain.collect::<String>().trim_end().into())),
        // Consul recognizes a new mount by this.
        (File::CaDer | File::CaPem | File::ChainPem, None) => Ok(Reply::Empty),
        (File::List, _) => Err(Error::not_found()),
        _ => Err(Error::invalid(format!(
            "the mount has no CA yet: an admin sets it up with `chancery ca issuer create {}`",
            engine.issuer
        ))),
    }
}

fn record(pem: String) -> Value {
    json!({"certificate": Value::String(pem), "revocation_time": 0, "revocation_time_rfc3339": ""})
}

/// Returns `data` with a PEM file in place of `@`. It can be large, so each chunk is escaped only when it is sent.
fn embed(data: Value, (mut remaining, chunks): gateway::Download, is_trimmed: bool) -> Reply {
    let (_, media_type, envelope) = Reply::Data(data).encode(Vec::new());
    let mut ends = envelope.split(|byte| *byte == b'@').map(|end| Ok(Bytes::copy_from_slice(end)));
    let escaped = chunks.map(move |chunk| {
        let chunk = chunk?;
        remaining -= chunk.len();
        let text = if is_trimmed && remaining == 0 { chunk.trim_ascii_end() } else { &chunk };
        std::io::Result::Ok(Bytes::from(String::from_utf8_lossy(text).replace('\n', "\\n")))
    });
    let parts = ends.next().into_iter().chain(escaped).chain(ends.next());
    Reply::Stream(media_type, None, Body::from_stream(futures::stream::iter(parts)))
}
