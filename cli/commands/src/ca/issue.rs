//! `chancery ca issue`: requests a certificate, and writes it with its chain and any generated key.
//!
//! A generated key is saved as `key.pem.pending` before its certificate is requested, so that no failure can lose it.
//! It becomes `key.pem` once the certificate is written. The next run uses a pending key that a failure left behind.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use chancery_client::api::Pki;
use chancery_client::proto::ca::v1::{Certificate, CreateCertificateRequest, ListCertificateProfilesRequest};
use chancery_client::{CertificateKey, CertificateKeyType};
use clap::Args;
use cli_common::input::pagination::fetch_all;
use cli_common::input::values::{choice_parser, namespace_of, now, parse_dns_name, parse_duration, to_wire_duration};
use cli_common::output::fields::{table_time, to_pem};
use cli_common::output::{api_json, note, printable};
use cli_common::{Context, Exit, Failure};
use serde::Serialize;
use transport::pki_file::{self, PkiFile};
use transport::private_file;
use types::{Millis, Reason};
use zeroize::Zeroizing;

use super::key_types::{KEY_TYPES, detect_key_type};
use super::profile::profile_name;
use crate::shared::pem_files::{check_output, write_public};

/// The certificate, its intermediate CAs, and both together.
const CERTIFICATE_FILES: [&str; 3] = ["cert.pem", "chain.pem", "fullchain.pem"];
const KEY_FILE: &str = "key.pem";
const PENDING_KEY_FILE: &str = "key.pem.pending";

/// Arguments of `ca issue`.
#[derive(Args, Debug)]
pub(crate) struct IssueArgs {
    /// Certificate profile [default: the namespace's only one]
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
    /// DNS name, or a wildcard if the profile allows them; may be repeated
    #[arg(long, value_name = "NAME", value_parser = parse_dns_name)]
    dns: Vec<String>,
    /// IP address; may be repeated
    #[arg(long, value_name = "ADDRESS")]
    ip: Vec<IpAddr>,
    /// URI, such as a SPIFFE ID; may be repeated
    #[arg(long, value_name = "URI")]
    uri: Vec<String>,
    /// Email address; may be repeated
    #[arg(long, value_name = "ADDRESS")]
    email: Vec<String>,
    /// Common name of the subject [default: the first DNS name; without any name, the profile's own names]
    #[arg(long, value_name = "NAME")]
    common_name: Option<String>,
    /// Lifetime of the certificate [default: the profile's]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Millis>,
    /// Use the key in this certificate request (PEM or DER) and, if no name is given, its names
    #[arg(long, value_name = "FILE", conflicts_with_all = ["key_type", "replace_key"])]
    csr: Option<PathBuf>,
    /// Type of the key that is generated on this machine [default: that of the replaced key, or ecdsa-p256]
    #[arg(long, value_name = "TYPE", value_parser = choice_parser(KEY_TYPES))]
    key_type: Option<CertificateKeyType>,
    /// Replace an existing key.pem, to renew a certificate in place; this does not revoke the old certificate
    #[arg(long)]
    replace_key: bool,
    /// Write cert.pem, chain.pem, fullchain.pem and, without --csr, key.pem to this directory
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// Requests the certificate and writes the files.
pub(super) async fn run(args: IssueArgs, context: &Context) -> Result<(), Failure> {
    let pki = context.client().await?.pki();
    let dir = args.out.as_path();
    let profile = match &args.profile {
        Some(name) => profile_name(name, context)?,
        None => only_profile(&pki, context).await?,
    };
    CERTIFICATE_FILES.iter().try_for_each(|file| check_output(&dir.join(file)))?;
    let (csr, key) = match &args.csr {
        // The file may also hold the private key, which must not leave this machine.
        Some(path) => (PkiFile::open(path)?.parse(crypto::pki_file::certificate_request)?, None),
        None => {
            let key = LocalKey::load_or_generate(dir, args.key_type, args.replace_key)?;
            (key.key.leaf_request().map_err(|error| Failure::new(Exit::Failed, error.to_string()))?, Some(key))
        }
    };
    if !context.dry_run() {
        std::fs::create_dir_all(dir).map_err(|error| Failure::from_file_error("write", dir, &error))?;
        private_file::check_writable_dir(dir)?;
        key.as_ref().map(LocalKey::save_pending).transpose()?;
    }
    let request = CreateCertificateRequest {
        profile,
        csr,
        dns_names: args.dns,
        ip_addresses: args.ip.iter().map(ToString::to_string).collect(),
        uris: args.uri,
        email_addresses: args.email,
        common_name: args.common_name.unwrap_or_default(),
        ttl: args.ttl.map(to_wire_duration),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let issued = pki.create_certificate(request).await.map_err(|error| {
        let failure = Failure::from(error).hint_for(Reason::NotFound, "chancery ca profile list --namespace NAMESPACE");
        key.iter().filter(|_| !context.dry_run()).for_each(|key| key.abandon(failure.exit()));
        failure
    })?;
    let names = printable(&issued.names.join(", "));
    let expiry = table_time(issued.expire_time.as_ref());
    if context.dry_run() {
        let view = IssuedView { certificate: issued, written_to: None };
        return context.print_as(&view, &format!("would issue for {names}, valid until {expiry}"));
    }
    let hint = if issued.name.is_empty() {
        "the certificate is not in the inventory: request another".to_owned()
    } else {
        format!("the certificate was issued: get it with `chancery ca certificate export {}`", issued.serial)
    };
    let replaced = replacement_note(dir, &issued);
    write_files(dir, &issued, key.as_ref()).map_err(|failure| failure.hint(hint))?;
    if let Some(text) = replaced {
        note(&text);
    }
    let summary = format!("issued {} for {names}, valid until {expiry} → {}", issued.serial, dir.display());
    context.print_as(&IssuedView { certificate: issued, written_to: Some(dir) }, &summary)
}

/// Returns a certificate and its intermediate CAs as PEM, as a TLS server sends them.
pub(super) fn full_chain(certificate: &Certificate) -> String {
    to_pem("CERTIFICATE", std::iter::once(&certificate.certificate).chain(intermediates(certificate)))
}

/// Returns the resource name of the namespace's only profile.
async fn only_profile(pki: &Pki, context: &Context) -> Result<String, Failure> {
    let request = ListCertificateProfilesRequest { parent: context.parent(), ..Default::default() };
    let namespace = context.namespace();
    match fetch_all(request, pki).await?.as_slice() {
        [only] => Ok(only.name.clone()),
        [] => Err(Failure::new(Exit::NotFound, format!("namespace `{namespace}` has no certificate profile")).hint(
            format!(
                "pass --namespace; or, as an admin, run `chancery ca issuer create internal --subject CN=Internal \
             --self-signed`, `chancery namespace update {namespace} --dns-suffix SUFFIX` and `chancery ca profile \
             create web --namespace {namespace} --issuer internal --dns-suffix SUFFIX`"
            ),
        )),
        several => {
            let names: Vec<_> = several.iter().filter_map(|profile| profile.name.rsplit('/').next()).collect();
            let message = format!("namespace `{namespace}` has several certificate profiles: {}", names.join(", "));
            Err(Failure::new(Exit::Invalid, message).hint("choose one with `--profile`"))
        }
    }
}

#[derive(Serialize)]
struct IssuedView<'a> {
    #[serde(flatten, serialize_with = "api_json::serialize")]
    certificate: Certificate,
    written_to: Option<&'a Path>,
}

/// A private key that was generated on this machine, for the output directory `dir`.
struct LocalKey<'a> {
    key: CertificateKey,
    dir: &'a Path,
    /// Whether an earlier run left the key behind. It may then have a certificate already.
    is_left_over: bool,
    may_replace: bool,
}

impl<'a> LocalKey<'a> {
    /// Returns the directory's pending key, or else a new one. Writes nothing.
    fn load_or_generate(
        dir: &'a Path,
        key_type: Option<CertificateKeyType>,
        may_replace: bool,
    ) -> Result<Self, Failure> {
        let path = dir.join(KEY_FILE);
        let pending = dir.join(PENDING_KEY_FILE);
        private_file::check_replaceable(&path)?;
        if !may_replace && path.exists() {
            let failure = Failure::new(Exit::Conflict, format!("`{}` already exists", path.display()));
            return Err(failure.hint("pass `--replace-key` to replace it, or `--csr` to keep it"));
        }
        let key_type = key_type.or_else(|| read_key_type(&path)).unwrap_or(CertificateKeyType::EcdsaP256);
        let (key, is_left_over) = match private_file::read(&pending).map(Zeroizing::new) {
            Ok(content) => {
                let pkcs8 = crypto::pki_file::private_key(&content).ok();
                let key = pkcs8.and_then(|pkcs8| CertificateKey::from_pkcs8(key_type, pkcs8.expose()).ok());
                let message = format!("`{}`, from an earlier run, is not an {key_type} key", pending.display());
                let hint = "pass that run's `--key-type`, or delete the file";
                (key.ok_or_else(|| Failure::new(Exit::Conflict, message).hint(hint))?, true)
            }
            Err(error) if error.is_missing() => {
                let key = CertificateKey::generate(key_type);
                (key.map_err(|error| Failure::new(Exit::Failed, error.to_string()))?, false)
            }
            Err(error) => return Err(error.into()),
        };
        Ok(Self { key, dir, is_left_over, may_replace })
    }

    fn save_pending(&self) -> Result<(), Failure> {
        let pending = self.dir.join(PENDING_KEY_FILE);
        if self.is_left_over {
            note(&format!("note: using the key in `{}`, from an earlier run", pending.display()));
            return Ok(());
        }
        Ok(private_file::write_new(&pending, self.to_pem().as_bytes())?)
    }

    /// Removes the pending key after a failed call, but only if no certificate can exist for it.
    fn abandon(&self, exit: Exit) {
        let pending = self.dir.join(PENDING_KEY_FILE);
        let is_refused = matches!(exit, Exit::Denied | Exit::Invalid | Exit::NotFound | Exit::Conflict);
        if self.is_left_over || !is_refused || private_file::remove(&pending).is_err() {
            note(&format!("note: the key is kept in `{}` for the next run", pending.display()));
        }
    }

    /// Makes the pending key the directory's key.
    fn install(&self) -> Result<(), Failure> {
        let write = if self.may_replace { private_file::write } else { private_file::write_new };
        write(&self.dir.join(KEY_FILE), self.to_pem().as_bytes())?;
        Ok(private_file::remove(&self.dir.join(PENDING_KEY_FILE))?)
    }

    fn to_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(ca::to_pem("PRIVATE KEY", self.key.pkcs8().expose()))
    }
}

/// Returns the type of the key in a file. A renewal keeps it, because the server's clients may support no other.
fn read_key_type(path: &Path) -> Option<CertificateKeyType> {
    let content = Zeroizing::new(std::fs::read(path).ok()?);
    let pkcs8 = crypto::pki_file::private_key(&content).ok()?;
    detect_key_type(pkcs8.expose())
}

/// Returns a note about the unexpired certificate in `dir` that `issued` will overwrite, if there is one.
fn replacement_note(dir: &Path, issued: &Certificate) -> Option<String> {
    let path = Some(dir.join("cert.pem")).filter(|path| path.is_file())?;
    let certificates = PkiFile::open(&path).ok()?.parse(crypto::pki_file::certificates).ok()?;
    let old = ca::pki::inspect(certificates.first()?).ok().filter(|old| old.not_after > now())?;
    let serial = old.serial?.to_hex();
    let expiry = old.not_after;
    let text = format!("note: the replaced certificate stays valid until {expiry}, unless it is revoked");
    // Only a certificate in the inventory has a name, and can be revoked by its serial number.
    let Some(namespace) = namespace_of(&issued.name) else { return Some(text) };
    Some(format!(
        "{text}: once it is out of use, run `chancery ca certificate revoke {serial} --reason superseded \
         --namespace {namespace}`"
    ))
}

fn write_files(dir: &Path, issued: &Certificate, key: Option<&LocalKey<'_>>) -> Result<(), Failure> {
    let contents = [
        to_pem("CERTIFICATE", [&issued.certificate]),
        to_pem("CERTIFICATE", intermediates(issued)),
        full_chain(issued),
    ];
    for (file, content) in CERTIFICATE_FILES.iter().zip(&contents) {
        write_public(&dir.join(file), content)?;
    }
    if let Some(key) = key {
        return key.install();
    }
    let key = dir.join(KEY_FILE);
    if key.exists() && pki_file::certified_key(&dir.join("cert.pem"), &key).is_err() {
        note(&format!("warning: `{}` is not a usable key for the new certificate", key.display()));
    }
    Ok(())
}

/// Returns the chain without its root, unless the issuer is the root: some servers refuse an empty chain file.
fn intermediates(certificate: &Certificate) -> &[Vec<u8>] {
    match certificate.chain.as_slice() {
        [below_root @ .., _] if !below_root.is_empty() => below_root,
        chain => chain,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved_key(dir: &Path, may_replace: bool) -> LocalKey<'_> {
        let key = LocalKey::load_or_generate(dir, None, may_replace).expect("a key");
        key.save_pending().expect("saves");
        key
    }

    #[test]
    fn key_survives_a_call_with_an_unknown_outcome() {
        let dir = tempfile::tempdir().expect("directory");
        let first = saved_key(dir.path(), false);
        first.abandon(Exit::Unavailable);
        assert!(LocalKey::load_or_generate(dir.path(), Some(CertificateKeyType::EcdsaP384), false).is_err());
        let second = saved_key(dir.path(), false);
        assert_eq!(second.key.spki_der(), first.key.spki_der());
        second.abandon(Exit::Denied);
        assert!(dir.path().join(PENDING_KEY_FILE).exists(), "the first call may have issued a certificate");
    }

    #[test]
    fn renewal_keeps_the_key_type() {
        let dir = tempfile::tempdir().expect("directory");
        let first = LocalKey::load_or_generate(dir.path(), Some(CertificateKeyType::EcdsaP384), false).expect("a key");
        first.save_pending().expect("saves");
        first.install().expect("installs");
        assert_eq!(saved_key(dir.path(), true).key.key_type(), CertificateKeyType::EcdsaP384);
    }

    #[test]
    fn existing_key_is_replaced_only_on_request_and_on_success() {
        let dir = tempfile::tempdir().expect("directory");
        let read = || std::fs::read_to_string(dir.path().join(KEY_FILE)).expect("reads");
        saved_key(dir.path(), false).install().expect("installs");
        let original = read();
        assert!(LocalKey::load_or_generate(dir.path(), None, false).is_err());

        saved_key(dir.path(), true).abandon(Exit::Denied);
        assert!(read() == original && !dir.path().join(PENDING_KEY_FILE).exists());
        saved_key(dir.path(), true).install().expect("replaces");
        assert!(read() != original && !dir.path().join(PENDING_KEY_FILE).exists());
    }
}
