//! Writes certificates, certificate requests and CRLs as PEM.

use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use cli_common::{Context, Exit, Failure};
use serde_json::json;
use transport::private_file;

/// Writes `pem` to `out`, or prints it if there is no path. `what` describes the content.
pub(crate) fn print_or_write(what: &str, pem: &str, out: Option<&Path>, context: &Context) -> Result<(), Failure> {
    let Some(path) = out else { return context.print_as(&json!({ "pem": pem }), pem) };
    write_public(path, pem)?;
    context.print_as(&json!({ "pem": pem, "written_to": path }), &format!("wrote {what} → {}", path.display()))
}

/// Checks that `path` can be replaced without destroying a private key.
pub(crate) fn check_output(path: &Path) -> Result<(), Failure> {
    private_file::check_replaceable(path)?;
    if std::fs::read(path).is_ok_and(|content| has_private_key(&content)) {
        let message = format!("`{}` contains a private key, so it was not replaced", path.display());
        return Err(Failure::new(Exit::Conflict, message).hint("choose another `--out`"));
    }
    Ok(())
}

/// Replaces a file atomically, so that a server that reloads it never reads half of it. Other users can read the file.
pub(crate) fn write_public(path: &Path, content: &str) -> Result<(), Failure> {
    check_output(path)?;
    let dir = private_file::parent_dir(path);
    let write = || -> std::io::Result<()> {
        let mut file = tempfile::Builder::new().permissions(Permissions::from_mode(0o644)).tempfile_in(dir)?;
        file.write_all(content.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(path).map(drop).map_err(|error| error.error)
    };
    write().map_err(|error| Failure::from_file_error("write", path, &error))
}

/// Returns whether a file has a private key in any form, including an encrypted one.
fn has_private_key(content: &[u8]) -> bool {
    !matches!(crypto::pki_file::private_key(content), Err(crypto::pki_file::PkiFileError::Missing(_)))
}

#[cfg(test)]
mod tests {
    use cli_common::output::fields::to_pem;

    use super::*;

    #[test]
    fn public_file_never_replaces_a_private_key() {
        let dir = tempfile::tempdir().expect("directory");
        let path = dir.path().join("out.pem");
        write_public(&path, "old").expect("creates");
        write_public(&path, "new").expect("replaces");
        assert_eq!(std::fs::read_to_string(&path).expect("reads"), "new");

        let key = to_pem("PRIVATE KEY", [&crypto::sign::P256Signer::generate().to_pkcs8().dangerous_into_vec()]);
        std::fs::write(&path, &key).expect("writes");
        assert_eq!(write_public(&path, "new").map_err(|failure| failure.exit()), Err(Exit::Conflict));
        assert_eq!(std::fs::read_to_string(&path).expect("reads"), key);
    }
}
