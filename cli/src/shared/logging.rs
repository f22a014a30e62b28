//! Starts logging for the long-running commands, and reloads the log level on SIGHUP.

use std::convert::Infallible;
use std::io::IsTerminal as _;
use std::sync::Arc;

use clap::ValueEnum;
use cli_common::{Exit, Failure};
use server::config::LogFormat;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry, reload};

/// Replaces the filter of the running logger.
pub(crate) type FilterHandle = reload::Handle<EnvFilter, Registry>;

/// Parses a log level such as `info` or `warn,kernel=debug`.
pub(crate) fn parse_filter(filter: &str) -> Result<EnvFilter, Failure> {
    let invalid =
        |reason: &dyn std::fmt::Display| Failure::new(Exit::Usage, format!("`{filter}` is not a log filter: {reason}"));
    let parsed = EnvFilter::try_new(filter).map_err(|error| invalid(&error))?;
    // `EnvFilter` treats a bare word as a module name, so a mistyped level would turn logging off.
    match filter.split(',').find(|word| !word.contains('=') && word.parse::<LevelFilter>().is_err()) {
        Some(word) => Err(invalid(&format!("`{word}` is not one of off, error, warn, info, debug, trace"))),
        None => Ok(parsed),
    }
}

/// Installs the SIGHUP handler. On each signal, the returned future applies the level that `read_level` returns.
pub(crate) fn log_level_on_sighup(
    handle: FilterHandle,
    read_level: impl Fn() -> Result<String, Failure> + Send + Sync + 'static,
) -> Result<impl Future<Output = Infallible>, Failure> {
    let mut hangups = signal(SignalKind::hangup())
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot install the SIGHUP handler: {error}")))?;
    let apply = Arc::new(move || -> Result<String, Failure> {
        let level = read_level()?;
        handle.reload(parse_filter(&level)?).map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
        Ok(level)
    });
    Ok(async move {
        while hangups.recv().await.is_some() {
            let apply = Arc::clone(&apply);
            let applied = tokio::task::spawn_blocking(move || apply()).await;
            match applied.unwrap_or_else(|error| Err(Failure::new(Exit::Failed, error.to_string()))) {
                Ok(filter) => tracing::info!(filter, "reloaded the log level"),
                Err(failure) => {
                    let error = failure.message();
                    tracing::error!(error, "cannot reload the configuration; keeping the current log level");
                }
            }
        }
        std::future::pending().await
    })
}

/// Values of `--log-format`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum LogFormatArg {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// Starts logging to stderr. Secret types are always redacted in the output.
pub(crate) fn start_logging(filter: &str, format: LogFormat) -> Result<FilterHandle, Failure> {
    let (filter, handle) = tracing_subscriber::reload::Layer::new(parse_filter(filter)?);
    let registry = tracing_subscriber::registry().with(filter);
    let output = tracing_subscriber::fmt::layer()
        .with_ansi(std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()))
        .with_writer(std::io::stderr);
    let started = match format {
        LogFormat::Text => registry.with(output).try_init(),
        LogFormat::Json => registry.with(output.json()).try_init(),
    };
    started.map_err(|error| Failure::new(Exit::Failed, format!("cannot initialize logging: {error}")))?;
    Ok(handle)
}

impl From<LogFormatArg> for LogFormat {
    fn from(arg: LogFormatArg) -> Self {
        match arg {
            LogFormatArg::Text => Self::Text,
            LogFormatArg::Json => Self::Json,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistyped_level_is_rejected() {
        assert!(parse_filter("warn,kernel=debug").is_ok());
        for filter in ["warning", "info,inof", "raft=loud"] {
            assert!(parse_filter(filter).is_err(), "{filter}");
        }
    }
}
