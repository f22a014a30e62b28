//! Holds a converted data set until all of it is written, so that a failure or Ctrl-C leaves no partial output.

use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use cli_common::{Exit, Failure};
use tempfile::{NamedTempFile, SpooledTempFile};
use tokio::io::AsyncWriteExt as _;
use transport::private_file::parent_dir;

/// Output for stdout stays in memory up to this size. More goes to an unnamed temporary file.
const MEMORY_BYTES_MAX: usize = 16 * 1_024 * 1_024;

/// Unfinished output. Dropping it discards the data.
pub(crate) enum Output {
    /// A file with mode 0600 in the directory of `path`, to which it will be renamed.
    File {
        temporary: NamedTempFile,
        path: PathBuf,
    },
    Stdout(SpooledTempFile),
}

impl Output {
    /// Prepares to write to `path`, or to stdout if it is `None`.
    pub(crate) fn create(path: Option<&Path>) -> Result<Self, Failure> {
        let Some(path) = path else { return Ok(Self::Stdout(SpooledTempFile::new(MEMORY_BYTES_MAX))) };
        let temporary =
            NamedTempFile::new_in(parent_dir(path)).map_err(|error| Failure::from_file_error("write", path, &error))?;
        Ok(Self::File { temporary, path: path.to_owned() })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        match self {
            Self::File { temporary, path } => {
                temporary.write_all(bytes).map_err(|error| Failure::from_file_error("write", path, &error))
            }
            Self::Stdout(spool) => spool.write_all(bytes).map_err(|error| spool_failure(&error)),
        }
    }

    /// Syncs and renames the file, or copies the data to stdout.
    pub(crate) async fn finish(self) -> Result<(), Failure> {
        match self {
            Self::File { temporary, path } => {
                persist(temporary, &path).map_err(|error| Failure::from_file_error("write", &path, &error))
            }
            Self::Stdout(spool) => copy_to_stdout(spool).await,
        }
    }
}

fn persist(temporary: NamedTempFile, path: &Path) -> io::Result<()> {
    temporary.as_file().sync_all()?;
    temporary.persist(path).map_err(|error| error.error)?;
    std::fs::File::open(parent_dir(path))?.sync_all()
}

/// Writes asynchronously, so that Ctrl-C works while a pipe is full.
async fn copy_to_stdout(mut spool: SpooledTempFile) -> Result<(), Failure> {
    spool.rewind().map_err(|error| spool_failure(&error))?;
    let mut stdout = tokio::io::stdout();
    let mut buffer = vec![0; 256 * 1_024];
    loop {
        let length = spool.read(&mut buffer).map_err(|error| spool_failure(&error))?;
        if length == 0 {
            return stdout.flush().await.map_err(|error| Failure::from_output_error(&error));
        }
        let written = stdout.write_all(buffer.get(..length).unwrap_or_default()).await;
        written.map_err(|error| Failure::from_output_error(&error))?;
    }
}

fn spool_failure(error: &io::Error) -> Failure {
    let directory = std::env::temp_dir();
    Failure::new(Exit::Failed, format!("cannot write a temporary file in `{}`: {error}", directory.display()))
        .hint("set TMPDIR to a writable directory with enough space, or use --out")
}
