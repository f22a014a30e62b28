//! The options with which `chancery ca issuer create` imports an existing CA. Its key is wrapped on this machine.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use ca::pki::{Chain, IssuerKey, IssuerKeyType, RevocationList, read_crl};
use chancery_client::proto::ca::v1::ImportedCa;
use chancery_client::proto::kms::v1::{GetPublicKeyRequest, KeyFormat, WrappedKey};
use chancery_client::{CertificateKeyType, key_wrap};
use clap::Args;
use cli_common::input::values::now;
use cli_common::{Context, Exit, Failure, ResultExt as _};
use transport::pki_file::PkiFile;
use types::Reason;
use types::limits::CRL_FILE_BYTES_MAX;

use super::issuer::read_chain_file;
use super::key_types::detect_key_type;
use crate::shared::keys::check_wrapping_key;
use crate::shared::pending_approval::PendingFile;

/// The files of an existing CA.
#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// Import the CA that has the private key in this file (PEM or DER), instead of generating one
    #[arg(
        long,
        value_name = "FILE",
        requires_all = ["chain", "crl", "wrapping_key"],
        conflicts_with_all = ["subject", "key_type", "hsm_key", "self_signed", "ttl", "out"]
    )]
    private_key: Option<PathBuf>,
    /// With --private-key: files with the CA's certificate, the root and any between them
    #[arg(long, value_name = "FILE", num_args = 1.., requires = "private_key", conflicts_with = "subject")]
    chain: Vec<PathBuf>,
    /// With --private-key: the CA's current CRL (PEM or DER), so that what it has revoked stays revoked
    #[arg(long, value_name = "FILE", requires = "private_key", conflicts_with = "subject")]
    crl: Option<PathBuf>,
    /// With --private-key: a wrapping key, created with --algorithm rsa-aes-key-wrap-3072-sha-256
    #[arg(long, value_name = "KEY", requires = "private_key", conflicts_with = "subject")]
    wrapping_key: Option<String>,
}

impl ImportArgs {
    /// Reads the files and wraps the key, unless an earlier run saved it. Returns `None` without `--private-key`.
    pub(super) async fn read(
        &self,
        name: &str,
        context: &Context,
    ) -> Result<Option<(CertificateKeyType, (ImportedCa, PendingFile))>, Failure> {
        let (Some(key_path), Some(crl_path), Some(wrapping_name)) = (&self.private_key, &self.crl, &self.wrapping_key)
        else {
            return Ok(None);
        };
        let key = PkiFile::open(key_path)?.parse(crypto::pki_file::private_key)?;
        let Some(key_type) = detect_key_type(key.expose()) else {
            let message =
                "an issuer's key must be ECDSA on P-256 or P-384, RSA with 2048, 3072 or 4096 bits, or ML-DSA";
            let hint = "create an issuer with `--subject` instead, and have the same root sign its CSR";
            return Err(Failure::new(Exit::Invalid, message).hint(hint));
        };
        let files: Vec<_> = self.chain.iter().map(|path| read_chain_file(path)).collect::<Result<_, _>>()?;
        let packed_crl = Some(pack_crl(crl_path, &files, key.expose())?);
        let wrapping_key = context.key_name(wrapping_name)?;
        let request = GetPublicKeyRequest { name: wrapping_key.clone(), ..Default::default() };
        let hint = format!("chancery key create {wrapping_name} --algorithm rsa-aes-key-wrap-3072-sha-256");
        let public = context.client().await?.keys().get_public_key(request).await.hint_for(Reason::NotFound, hint)?;
        check_wrapping_key(&public, wrapping_name)?;
        let pending = PendingFile::for_import(context, name, &public.der, &key)?;
        let wrapped_key = match pending.load()? {
            Some(saved) => saved,
            None => key_wrap::wrap_to(&public.der, key.expose())
                .map_err(|error| Failure::new(Exit::Failed, format!("cannot wrap the key: {error}")))?,
        };
        let wrapping_version = public.version;
        let format = KeyFormat::Pkcs8.into();
        let private_key = Some(WrappedKey { wrapping_key, wrapping_version, format, wrapped_key });
        Ok(Some((key_type, (ImportedCa { private_key, files, crl: Vec::new(), packed_crl }, pending))))
    }
}

/// Verifies a CRL here and returns only its entries, because a large CRL does not fit in a request.
fn pack_crl(path: &Path, files: &[Vec<u8>], pkcs8: &[u8]) -> Result<Vec<u8>, Failure> {
    let invalid = |message: String| Failure::new(Exit::Invalid, message);
    let mut crl = Vec::new();
    let read = File::open(path).and_then(|file| file.take(CRL_FILE_BYTES_MAX).read_to_end(&mut crl));
    read.map_err(|error| invalid(format!("cannot read `{}`: {error}", path.display())))?;
    let key = IssuerKeyType::ALL.into_iter().find_map(|key_type| IssuerKey::from_pkcs8(key_type, pkcs8).ok());
    let key = key.filter(|key| Chain::certifies(files, key.spki_der()).unwrap_or(true));
    let key =
        key.ok_or_else(|| invalid("none of the certificates is for the private key: pass its own chain".into()))?;
    let entries = Chain::validate(files, key.spki_der(), now()).and_then(|chain| read_crl(&crl, &chain, now()));
    let list = entries.and_then(|entries| RevocationList::new(&entries));
    list.map(RevocationList::into_bytes).map_err(|refusal| invalid(refusal.message))
}
