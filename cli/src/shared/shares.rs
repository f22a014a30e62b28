//! Saves the shares of a new Shamir seal.

use std::path::{Path, PathBuf};

use clap::Args;
use cli_common::output::note;
use cli_common::{Exit, Failure};
use crypto::SecretBytes;
use transport::private_file;

/// Options for generating the shares of a Shamir seal.
#[derive(Args, Debug)]
pub(crate) struct ShareArgs {
    /// New directory for the Shamir shares, one per file; give each file to a different person, then delete the
    /// directory
    #[arg(long, value_name = "DIR")]
    pub(crate) seal_shares_dir: Option<PathBuf>,
    /// Number of shares to generate
    #[arg(long, value_name = "N", default_value_t = 5, requires = "seal_shares_dir", value_parser = clap::value_parser!(u8).range(2..=i64::from(types::limits::SEAL_SHARES_MAX)))]
    pub(crate) seal_shares: u8,
    /// Number of shares needed to unseal a node
    #[arg(long, value_name = "N", default_value_t = 3, requires = "seal_shares_dir", value_parser = clap::value_parser!(u8).range(2..=i64::from(types::limits::SEAL_SHARES_MAX)))]
    pub(crate) seal_threshold: u8,
}

impl ShareArgs {
    /// Creates the share directory and checks that it is empty. Call this first, because the shares are returned only
    /// once.
    pub(crate) fn create_dir(&self) -> Result<(), Failure> {
        let Some(dir) = &self.seal_shares_dir else { return Ok(()) };
        let denied = |error: &dyn std::fmt::Display| Failure::new(Exit::Denied, error.to_string());
        private_file::create_dir(dir).map_err(|error| denied(&error))?;
        if dir.read_dir().map_err(|error| denied(&error))?.next().is_none() {
            return Ok(());
        }
        Err(Failure::new(Exit::Conflict, format!("`{}` is not empty", dir.display()))
            .hint("pass a new directory with --seal-shares-dir"))
    }
}

/// Writes each share to its own file. A share that cannot be written is printed instead, because there is no other
/// copy.
pub(crate) fn save_shares(dir: Option<&Path>, shares: impl IntoIterator<Item = SecretBytes>) {
    for (number, share) in (1..).zip(shares) {
        let path = dir.unwrap_or_else(|| Path::new(".")).join(format!("share-{number}.txt"));
        let line = SecretBytes::from_vec([share.expose(), b"\n"].concat());
        if let Err(error) = private_file::write_new(&path, line.expose()) {
            note(&format!("{error}; this is the only copy of share {number}:"));
            note(&String::from_utf8_lossy(share.expose()));
        }
    }
}
