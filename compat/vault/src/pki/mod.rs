//! The PKI engine. A mount has one certificate issuer, and its roles are that issuer's profiles in its namespace.
//!
//! - `issue` serves `issue` and `sign`, `roles` the profiles, and `certificates` the inventory.
//! - `issuer` serves the CA certificates and the CRL, which are public.

mod certificates;
mod issue;
mod issuer;
mod roles;

use state::rows::Mount;
use types::{CertificateIssuerName, Reason, Refusal};

use crate::call::{Call, Method};
use crate::fields::encode_base64;
use crate::reply::{Error, Reply};

/// The media types of certificates.
const CERTIFICATE_DER: &str = "application/pkix-cert";
const CERTIFICATE_PEM: &str = "application/pem-certificate-chain";

/// A PKI mount.
#[derive(Clone, Copy)]
struct Engine<'a> {
    mount: &'a Mount,
    issuer: &'a CertificateIssuerName,
}

/// Serves the path `rest` below a PKI mount.
pub(crate) async fn handle(
    call: &mut Call<'_>,
    mount: &Mount,
    issuer: &CertificateIssuerName,
    rest: &[&str],
) -> Result<Reply, Error> {
    use Method::{Delete, List, Read, Write};

    let engine = Engine { mount, issuer };
    if let ["issuer", reference, ..] = rest
        && !engine.is_issuer(reference)
    {
        return Err(Error::unsupported_path("a mount has one issuer: use `issuer/default`"));
    }
    if let Some(file) = issuer::File::at(rest) {
        let method = if file == issuer::File::List { List } else { Read };
        return if call.method == method { issuer::read(call, engine, file).await } else { Err(advice(rest)) };
    }
    match (call.method, rest) {
        (Write, ["issue", role] | ["issuer", _, "issue", role]) => issue::issue(call, engine, role).await,
        (Write, ["sign", role] | ["issuer", _, "sign", role]) => issue::sign(call, engine, role).await,
        (Write, ["revoke"]) => certificates::revoke(call, engine).await,
        (_, ["cert", "delta-crl"]) => Err(advice(&["crl", "delta"])),
        (Read, ["cert", serial, form @ ..]) if matches!(form, [] | ["raw"] | ["raw", "pem"]) => {
            certificates::read(call, engine, serial, form).await
        }
        (List, ["certs"]) => certificates::list(call, engine, false).await,
        (List, ["certs", "revoked"]) => certificates::list(call, engine, true).await,
        (List, ["roles"]) => roles::list(call, engine).await,
        (Read, ["roles", role]) => roles::read(call, engine, role).await,
        (Write, ["roles", role]) => roles::write(call, engine, role).await,
        (Delete, ["roles", role]) => roles::delete(call, engine, role).await,
        _ => Err(advice(rest)),
    }
}

impl Engine<'_> {
    fn parent(self) -> String {
        format!("namespaces/{}", self.mount.namespace)
    }

    fn issuer_name(self) -> String {
        format!("certificateIssuers/{}", self.issuer)
    }

    fn is_issuer(self, reference: &str) -> bool {
        reference == "default" || reference == self.issuer.as_str()
    }
}

/// Returns the error for a route that is not served.
fn advice(path: &[&str]) -> Error {
    Error::unsupported_path(match path {
        ["issue" | "sign" | "roles", _] | ["revoke" | "roles" | "certs" | "ca" | "ca_chain" | "crl"] => {
            return Error::unsupported_method();
        }
        ["sign-verbatim", ..] | ["issuer", _, "sign-verbatim", ..] => "every certificate needs a role: use `sign/ROLE`",
        ["root" | "issuer", .., "sign-intermediate" | "sign-self-issued"] => {
            "Chancery signs no CA certificates: have your root CA sign the request"
        }
        ["revoke-with-key"] => "use `revoke`",
        ["crl" | "unified-crl" | "ocsp" | "unified-ocsp", ..] | ["issuer", _, "crl", ..] => {
            "use `crl`, which is always current and complete"
        }
        ["tidy" | "tidy-status" | "tidy-cancel"] | ["config", "auto-tidy"] => {
            "expired certificates are removed automatically"
        }
        ["acme" | "eab", ..] | ["config", "acme"] | ["roles" | "issuer", _, "acme", ..] => {
            "ACME is on the API port: see `chancery pki acme-key create`"
        }
        ["config", "urls" | "crl" | "cluster"] => "use `chancery pki issuer update`",
        ["root" | "intermediate" | "issuer" | "issuers" | "key" | "keys" | "config", ..] => {
            "manage the mount's CA with `chancery pki issuer`"
        }
        _ => "a PKI mount serves `issue`, `sign`, `revoke`, `roles`, `cert`, `certs`, `ca`, `ca_chain` and `crl`",
    })
}

/// Returns `error`, which depends on the state, if the caller is authorized. `probe` is the result of a native call
/// that is invalid on purpose, which the pipeline reports only after authorization.
fn if_authorized<T>(probe: Result<T, Refusal>, error: Error) -> Error {
    match probe {
        Err(refusal) if refusal.reason != Reason::InvalidArgument => refusal.into(),
        _ => error,
    }
}

/// Encodes a PEM block without a final line break, as most of Vault's routes do.
fn to_pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(48).map(encode_base64).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----", lines.join("\n"))
}

/// Converts hexadecimal digits to pairs with colons between them. Zeros that pad a serial number are dropped.
fn with_colons(hex: &str) -> String {
    let pairs = hex.as_bytes().chunks(2).map(String::from_utf8_lossy).skip_while(|pair| pair == "00");
    pairs.collect::<Vec<_>>().join(":")
}
