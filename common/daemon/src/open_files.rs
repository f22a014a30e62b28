//! The process's limit on open files (`RLIMIT_NOFILE`).

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The limit on open files is too low to run.
#[derive(Debug, thiserror::Error)]
#[error(
    "the limit on open files is {limit}, but at least {required} are required: raise RLIMIT_NOFILE \
     (`LimitNOFILE=` in systemd, `ulimit -n`)"
)]
pub struct OpenFilesError {
    limit: usize,
    required: usize,
}

/// Raises the soft limit on open files to the hard limit, and returns the limit that is then in effect.
///
/// # Errors
/// If that limit is below `required`.
pub fn raise_open_files_limit(required: usize) -> Result<usize, OpenFilesError> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
    {
        tracing::warn!(%error, ?current, "cannot raise the soft limit on open files (RLIMIT_NOFILE)");
    }
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
    match limit.unwrap_or(usize::MAX) {
        limit if limit < required => Err(OpenFilesError { limit, required }),
        limit => Ok(limit),
    }
}
