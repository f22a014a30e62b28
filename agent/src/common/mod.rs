//! Small helpers that the other layers share: the clock, retry delays, per-user limits and file handling.

pub(crate) mod backoff;
pub(crate) mod cache_file;
pub(crate) mod clock;
pub(crate) mod local_http;
pub(crate) mod rate_limits;
pub(crate) mod safe_fs;
pub(crate) mod uid_limiter;
