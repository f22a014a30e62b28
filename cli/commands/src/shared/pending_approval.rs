//! Keeps the randomly generated part of a request while the request waits for approval.
//!
//! An approval covers one exact request, but a command that generates shares or wraps a key would build a different
//! request on each run. Such a command saves what it generated, and reuses it when the user repeats the command.

use std::path::PathBuf;

use chancery_client::Error;
use cli_common::{Context, Failure};
use crypto::SecretBytes;
use transport::private_file;
use types::Reason;

/// The file that holds the saved part of one request.
pub(crate) struct PendingFile(pub(crate) PathBuf);

impl PendingFile {
    /// Returns the file in the credentials directory that stores `key`, wrapped, while its import waits for approval.
    pub(crate) fn for_import(
        context: &Context,
        name: &str,
        wrapping_key: &[u8],
        key: &SecretBytes,
    ) -> Result<Self, Failure> {
        let id = crypto::mac::hmac_sha256(key.expose(), &[name.as_bytes(), wrapping_key]);
        Ok(Self(context.credentials_dir()?.join(format!("pending-import-{}", hex::encode(id)))))
    }

    /// Returns what an earlier run saved, if anything.
    pub(crate) fn load(&self) -> Result<Option<Vec<u8>>, Failure> {
        match private_file::read(&self.0) {
            Ok(content) => Ok(Some(content)),
            Err(error) if error.is_missing() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Saves `content` if a call needs approval, and removes the file once every call has succeeded.
    pub(crate) fn update<T>(&self, content: &[u8], results: &[Result<T, Error>]) -> Result<(), Failure> {
        let needs_approval = |error: &Error| error.reason() == Some(Reason::ApprovalRequired);
        if results.iter().any(|result| result.as_ref().is_err_and(needs_approval)) {
            // A caller with a token or an SVID may have no credentials directory.
            let dir = private_file::parent_dir(&self.0);
            if !dir.exists() {
                private_file::create_dir(dir)?;
            }
            private_file::write(&self.0, content)?;
        } else if results.iter().all(Result::is_ok) && self.0.exists() {
            private_file::remove(&self.0)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_saved_without_a_credentials_directory() {
        let home = tempfile::tempdir().expect("create a directory");
        let pending = PendingFile(home.path().join("chancery/default/pending"));
        let refusal = types::Refusal::new(Reason::ApprovalRequired, "needs approval".to_owned());
        let result: Result<(), Error> = Err(Error::Refused { refusal, code: tonic::Code::Unknown });
        pending.update(b"wrapped", &[result]).expect("save the request");
        assert_eq!(pending.load().expect("load the request"), Some(b"wrapped".to_vec()));
    }
}
