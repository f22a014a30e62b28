//! Checks at startup the files that the settings name. Most are read only when they are needed, some only by the
//! leader, so a mistake could otherwise stay unnoticed until a failover.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crypto::SecretBytes;
use transport::{pki_file, private_file};

use crate::{ArchiveLocation, Config, ConfigError, PollCredentials, SinkTarget, SinkTls};

/// How long startup waits for a file system.
const PATH_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

impl Config {
    /// Checks that the files which the node reads or appends to while it runs are usable. Gives up after a few seconds,
    /// so that an unresponsive network mount does not block startup.
    ///
    /// # Errors
    /// Names the first setting whose file is missing, unreadable or of the wrong type.
    pub fn check_files(&self) -> Result<(), ConfigError> {
        let config = self.clone();
        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::spawn(move || sender.send(check_all(&config)).is_ok());
        receiver.recv_timeout(PATH_CHECK_TIMEOUT).unwrap_or(Ok(()))
    }
}

/// Returns whether `dir` is inside the data directory. Gives up after a few seconds, as [`Config::check_files`] does.
pub(crate) fn is_inside(dir: &Path, data_dir: &Path) -> bool {
    let dir = dir.to_owned();
    let data_dir = data_dir.to_owned();
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(resolve_path(&dir).starts_with(resolve_path(&data_dir))));
    receiver.recv_timeout(PATH_CHECK_TIMEOUT) == Ok(true)
}

/// Makes a path absolute and resolves symbolic links in the part of it that exists.
fn resolve_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolve = |part: &Path| Some(part.canonicalize().ok()?.join(path.strip_prefix(part).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.clone())
}

fn check_all(config: &Config) -> Result<(), ConfigError> {
    let check = |setting: &str, result: Result<(), String>| {
        result.map_err(|reason| ConfigError::File { setting: setting.to_owned(), reason })
    };
    for sink in &config.audit.sinks {
        check(&format!("the audit sink `{}`", sink.name), check_sink(&sink.target))?;
    }
    for poll in &config.signal_polls {
        let (PollCredentials::TokenFile(secret_file) | PollCredentials::Client { secret_file, .. }) = &poll.credentials;
        check("`[[signals.poll]]`", check_secret(secret_file).and(check_roots(poll.ca_file.as_ref())))?;
    }
    if let Some(tracing) = &config.tracing {
        check("`[tracing]`", check_receiver(tracing.headers_file.as_ref(), tracing.tls.as_ref()))?;
    }
    if let Some(ArchiveLocation::Bucket(bucket)) = config.audit.archive.as_ref().map(|archive| &archive.location) {
        check("`audit.archive.ca_file`", check_roots(bucket.options.ca_file.as_ref()))?;
    }
    if let Some(bucket) = &config.backup.bucket {
        check("`backup.ca_file`", check_roots(bucket.options.ca_file.as_ref()))?;
    }
    check("`web.authorities`", check_roots(config.web.authorities.as_ref()))?;
    // Other steps of startup report any other problem with these files.
    for (setting, path) in [
        ("`tls.key`", config.api_certificate.as_ref().map(|(_, key)| key)),
        ("`web.key`", config.web.certificate.as_ref().map(|(_, key)| key)),
        ("`seal.pkcs11.pin_file`", config.hsm.as_ref().map(|hsm| &hsm.pin_file)),
    ] {
        check(setting, path.map_or(Ok(()), |path| check_rereadable(path)))?;
    }
    Ok(())
}

fn check_sink(target: &SinkTarget) -> Result<(), String> {
    match target {
        SinkTarget::File { path, .. } => {
            check_appendable(path).map_err(|error| format!("`{}`: {error}", path.display()))
        }
        SinkTarget::Stdout if fs::read_link("/proc/self/fd/1").is_ok_and(|file| file == Path::new("/dev/null")) => {
            Err("standard output is closed or goes to /dev/null".to_owned())
        }
        SinkTarget::Stdout => Ok(()),
        SinkTarget::Syslog { tls, .. } => check_receiver(None, Some(tls)),
        SinkTarget::Otlp { headers_file, tls, .. } => check_receiver(headers_file.as_ref(), tls.as_ref()),
        SinkTarget::Webhook { secret_file, tls, .. } => check_receiver(Some(secret_file), tls.as_ref()),
    }
}

/// Checks the file of a sink without creating it. A full or read-only disk may recover, so it does not stop the node.
fn check_appendable(path: &Path) -> io::Result<()> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_file() => Ok(()),
        Ok(_) => Err(io::Error::other("it is not a regular file")),
        Err(_) => File::open(path.parent().unwrap_or(path))
            .map(drop)
            .map_err(|error| io::Error::other(format!("cannot open its directory: {error}"))),
    }
}

fn check_receiver(secret_file: Option<&PathBuf>, tls: Option<&SinkTls>) -> Result<(), String> {
    secret_file.map_or(Ok(()), |path| check_secret(path))?;
    let Some(SinkTls { ca_file, identity }) = tls else { return Ok(()) };
    check_roots(ca_file.as_ref())?;
    let Some((certificate, key)) = identity else { return Ok(()) };
    check_rereadable(certificate).and(check_rereadable(key))?;
    pki_file::certified_key(certificate, key).map(drop).map_err(|error| error.to_string())
}

/// The file may be missing, because it may hold this cluster's own roots, which exist only after `cluster init`. Each
/// use of it then fails with an error in the log.
fn check_roots(path: Option<&PathBuf>) -> Result<(), String> {
    let Some(path) = path.filter(|path| !matches!(path.try_exists(), Ok(false))) else { return Ok(()) };
    check_rereadable(path)?;
    pki_file::certificates(path).map(drop).map_err(|error| error.to_string())
}

fn check_secret(path: &Path) -> Result<(), String> {
    check_rereadable(path)?;
    private_file::read_secret(path).map(SecretBytes::from_vec).map(drop).map_err(|error| error.to_string())
}

fn check_rereadable(path: &Path) -> Result<(), String> {
    private_file::check_not_pipe(path).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use crate::{Config, Settings};

    #[test]
    fn unusable_files_are_refused_at_startup() {
        let dir = tempfile::tempdir().expect("creates");
        let made = std::process::Command::new("mkfifo").arg(dir.path().join("pipe")).status();
        assert!(made.expect("runs").success());
        let check = |settings: &str| {
            let text = format!("data_dir = '/d'\n{}", settings.replace("DIR", &dir.path().display().to_string()));
            let config = Config::resolve(Settings::from_toml(&text).expect("parses")).expect("resolves");
            super::check_all(&config).map_err(|error| error.to_string())
        };
        let sink = |settings: &str| format!("audit.sinks = [{{ name = 'a', {settings} }}]");
        assert_eq!(check(&sink("type = 'file', path = 'DIR/audit.jsonl'")), Ok(()));
        for (settings, expected) in [
            (sink("type = 'file', path = 'DIR/pipe'"), "not a regular file"),
            (sink("type = 'file', path = 'DIR/typo/audit.jsonl'"), "cannot open its directory"),
            (sink("type = 'syslog', address = 'a.example:1', ca_file = 'DIR/pipe'"), "is a pipe"),
            (sink("type = 'webhook', endpoint = 'https://a.example', secret_file = 'DIR/pipe'"), "is a pipe"),
            ("tracing = { url = 'https://a.example', headers_file = 'DIR/typo' }".to_owned(), "`[tracing]`"),
            (
                "signals.poll = [{ identity_provider = 'a', url = 'https://a.example', token_file = 'DIR/typo' }]"
                    .to_owned(),
                "typo",
            ),
            ("web.authorities = 'DIR/pipe'".to_owned(), "`web.authorities`"),
            ("tls = { certificate = 'DIR/c', key = 'DIR/pipe' }".to_owned(), "is a pipe"),
        ] {
            let error = check(&settings).expect_err(&settings);
            assert!(error.contains(expected), "{settings}: {error}");
        }
    }
}
