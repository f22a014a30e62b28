//! `chancery agent svid`: fetches this process's SVIDs from the Workload API, like any other workload.

mod exec;

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use chancery_client::Error;
use chancery_client::workload::{
    WorkloadError, X509Svid, X509SvidStream, fetch_jwt, socket_path, validate_jwt, watch_x509,
};
use clap::{Args, Subcommand};
use cli_common::context::DEFAULT_SOCKET;
use cli_common::input::values::now;
use cli_common::output::fields::certificates_to_pem;
use cli_common::output::{self, Show, note};
use cli_common::{Context, Exit, Failure};
use serde::Serialize;
use serde_json::json;
use tonic::Code;
use transport::private_file;
use types::limits::JWT_BYTES_MAX;
use types::{Reason, SpiffeId, Time};
use zeroize::Zeroizing;

/// How long to wait for a new entry's SVID. An entry reaches its agent within milliseconds, and the certificate
/// follows.
const ENTRY_SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// Initial delay before reconnecting to the agent. It doubles while the agent is unreachable.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
/// Maximum delay before reconnecting to the agent.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// Subcommands of `svid`.
#[derive(Subcommand, Debug)]
pub(crate) enum SvidCommand {
    /// Fetch this process's X.509-SVIDs once
    Fetch(FetchArgs),
    /// Print every update of this process's X.509-SVIDs, and rewrite the files each time
    Watch(FetchArgs),
    /// Print a JWT-SVID for this process, for use where end-to-end mTLS is not possible
    ///
    /// Send it in the header `Authorization: Bearer TOKEN`. Any holder of the token can use it with its audience for
    /// five minutes.
    Token(TokenArgs),
    /// Run a program with its X.509-SVID in files that are renewed while it runs
    ///
    /// SVID_CERT_FILE, SVID_KEY_FILE and SVID_BUNDLE_FILE hold the paths. Only the current user can read the files, and
    /// they are deleted when the program exits. The command exits with the program's exit code. The agent attests this
    /// process, not the program, so a path selector in the entry must name `chancery`.
    Exec(exec::ExecArgs),
    /// Validate a JWT-SVID from stdin and print its SPIFFE ID
    Validate(ValidateArgs),
}

/// Arguments of `agent svid token`.
#[derive(Args, Debug)]
pub(crate) struct TokenArgs {
    /// Audience of the token, for example the SPIFFE ID of a service; may be repeated
    #[arg(long, value_name = "AUDIENCE", required = true)]
    audience: Vec<String>,
    /// Use this identity instead of the default
    #[arg(long, value_name = "SPIFFE_ID", value_parser = SpiffeId::parse)]
    id: Option<SpiffeId>,
    /// Address of the agent's socket
    #[arg(long, value_name = "ADDRESS", env = "SPIFFE_ENDPOINT_SOCKET", default_value = DEFAULT_SOCKET)]
    socket: String,
}

/// Arguments of `agent svid validate`.
#[derive(Args, Debug)]
pub(crate) struct ValidateArgs {
    /// Audience that the token must have
    #[arg(long, value_name = "AUDIENCE")]
    audience: String,
    /// Address of the agent's socket
    #[arg(long, value_name = "ADDRESS", env = "SPIFFE_ENDPOINT_SOCKET", default_value = DEFAULT_SOCKET)]
    socket: String,
}

/// Arguments of `agent svid fetch` and `agent svid watch`.
#[derive(Args, Debug)]
pub(crate) struct FetchArgs {
    /// Write svid.pem, key.pem and bundle.pem to this directory (mode 0600), replacing each atomically
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Use the identity with this hint instead of the default
    #[arg(long, value_name = "TEXT")]
    hint: Option<String>,
    /// Address of the agent's socket
    #[arg(long, value_name = "ADDRESS", env = "SPIFFE_ENDPOINT_SOCKET", default_value = DEFAULT_SOCKET)]
    socket: String,
}

#[derive(Serialize)]
struct SvidView {
    spiffe_id: String,
    hint: String,
    expire_time: String,
    written_to: Option<PathBuf>,
    #[serde(skip)]
    remaining: String,
}

impl Show for SvidView {
    fn text(&self) -> String {
        let files = self.written_to.as_ref();
        let files = files.map(|dir| format!(" → {}/{{svid,key,bundle}}.pem (key 0600)", dir.display()));
        format!("{}, expires in {}{}", self.spiffe_id, self.remaining, files.unwrap_or_default())
    }
}

/// Runs an `svid` subcommand.
pub(crate) async fn run(command: SvidCommand, context: &Context) -> Result<(), Failure> {
    match command {
        SvidCommand::Fetch(args) => fetch(&args, context).await,
        SvidCommand::Watch(args) => watch(&args, context).await,
        SvidCommand::Exec(args) => exec::run(args).await,
        SvidCommand::Token(args) => token(&args, context).await,
        SvidCommand::Validate(args) => validate(&args, context).await,
    }
}

async fn token(args: &TokenArgs, context: &Context) -> Result<(), Failure> {
    let socket = socket_path(&args.socket)?;
    let id = args.id.as_ref().map(SpiffeId::to_string);
    // The first SVID is the default identity.
    let first = fetch_jwt(&socket, &args.audience, id.as_deref()).await?.into_iter().next();
    let svid = first.ok_or_else(|| Failure::new(Exit::NotFound, "this process has no matching identity"))?;
    context.print_as(&json!({ "spiffe_id": svid.spiffe_id, "token": svid.token }), &svid.token)
}

async fn validate(args: &ValidateArgs, context: &Context) -> Result<(), Failure> {
    let mut token = Zeroizing::new(String::new());
    let read_result = std::io::stdin().take(JWT_BYTES_MAX as u64 + 1).read_to_string(&mut token);
    read_result.map_err(|error| Failure::new(Exit::Failed, format!("cannot read stdin: {error}")))?;
    let spiffe_id = validate_jwt(&socket_path(&args.socket)?, &args.audience, token.trim()).await?;
    context.print_as(&json!({ "spiffe_id": spiffe_id }), &spiffe_id)
}

async fn fetch(args: &FetchArgs, context: &Context) -> Result<(), Failure> {
    let socket = socket_path(&args.socket)?;
    let (_, svids) = tokio::time::timeout(context.timeout(), open_stream(&socket, args.hint.as_deref()))
        .await
        .map_err(|_| Failure::new(Exit::Unavailable, "timed out waiting for the agent"))??;
    let views = select_svids(&svids, args)?.into_iter().map(|svid| write_and_describe(svid, args));
    let views = views.collect::<Result<Vec<_>, _>>()?;
    context.print_as(&views, &views.iter().map(Show::text).collect::<Vec<_>>().join("\n"))
}

async fn watch(args: &FetchArgs, context: &Context) -> Result<(), Failure> {
    let socket = socket_path(&args.socket)?;
    let (mut stream, mut svids) = open_stream(&socket, args.hint.as_deref()).await?;
    loop {
        for svid in select_svids(&svids, args)? {
            output::print_item(context.format(), &write_and_describe(svid, args)?)?;
        }
        let cause = match stream.next().await {
            Ok(Some(next)) => {
                svids = next;
                continue;
            }
            Ok(None) => "the agent closed the stream".to_owned(),
            // Print only the message: a broken connection has no real reason code, and the inferred one would mislead.
            Err(WorkloadError::Refused(Error::Refused { refusal, code })) if is_connection_error_code(code) => {
                refusal.message
            }
            Err(error) if is_connection_error(&error) => error.to_string(),
            Err(error) => return Err(error.into()),
        };
        note(&format!("note: {cause}; reconnecting"));
        (stream, svids) = reopen_stream(&socket, args.hint.as_deref()).await?;
    }
}

/// Opens the X.509-SVID stream and returns it with the current SVIDs.
///
/// A new entry takes a moment to reach the agent, and a newly started agent takes a moment to load its entries. This
/// therefore waits up to `ENTRY_SYNC_TIMEOUT` while access is denied or no SVID matches `hint`.
async fn open_stream(socket: &Path, hint: Option<&str>) -> Result<(X509SvidStream, Vec<X509Svid>), WorkloadError> {
    let start = Instant::now();
    let (mut stream, mut svids) = loop {
        match try_open_stream(socket).await {
            Err(WorkloadError::Refused(error))
                if error.reason() == Some(Reason::PermissionDenied) && start.elapsed() < ENTRY_SYNC_TIMEOUT =>
            {
                tokio::time::sleep(RETRY_DELAY_MIN).await;
            }
            result => break result?,
        }
    };
    while filter_by_hint(&svids, hint).next().is_none() {
        match tokio::time::timeout(ENTRY_SYNC_TIMEOUT.saturating_sub(start.elapsed()), stream.next()).await {
            Ok(Ok(Some(next))) => svids = next,
            Ok(Err(error)) => return Err(error),
            Ok(Ok(None)) | Err(_) => break,
        }
    }
    Ok((stream, svids))
}

async fn try_open_stream(socket: &Path) -> Result<(X509SvidStream, Vec<X509Svid>), WorkloadError> {
    let mut stream = watch_x509(socket).await?;
    let first = stream.next().await?.unwrap_or_default();
    Ok((stream, first))
}

/// Reopens the stream, retrying with exponential backoff until the agent is reachable.
async fn reopen_stream(socket: &Path, hint: Option<&str>) -> Result<(X509SvidStream, Vec<X509Svid>), WorkloadError> {
    let mut delay = RETRY_DELAY_MIN;
    loop {
        tokio::time::sleep(delay).await;
        match open_stream(socket, hint).await {
            Err(error) if is_connection_error(&error) => delay = (delay * 2).min(RETRY_DELAY_MAX),
            result => return result,
        }
    }
}

fn is_connection_error_code(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal)
}

/// Returns true if the agent could not be reached, as opposed to an error that the agent returned.
fn is_connection_error(error: &WorkloadError) -> bool {
    match error {
        WorkloadError::AgentUnreachable { .. } => true,
        WorkloadError::Refused(Error::Refused { code, .. }) => is_connection_error_code(*code),
        WorkloadError::Refused(_)
        | WorkloadError::Address(_)
        | WorkloadError::SvidNotFound(_)
        | WorkloadError::Malformed(_) => false,
    }
}

/// Returns the SVIDs that match `--hint`. With `--out`, returns only the first.
fn select_svids<'a>(svids: &'a [X509Svid], args: &FetchArgs) -> Result<Vec<&'a X509Svid>, Failure> {
    let mut selected: Vec<&X509Svid> = filter_by_hint(svids, args.hint.as_deref()).collect();
    if args.out.is_some() {
        selected.truncate(1); // the first SVID is the default identity
    }
    if selected.is_empty() {
        return Err(Failure::new(Exit::NotFound, "this process has no matching identity").hint("chancery entry list"));
    }
    Ok(selected)
}

/// Returns the SVIDs with this hint, or all SVIDs if there is no hint. The first is the default identity.
fn filter_by_hint<'a, 'h>(
    svids: &'a [X509Svid],
    hint: Option<&'h str>,
) -> impl Iterator<Item = &'a X509Svid> + use<'a, 'h> {
    svids.iter().filter(move |svid| hint.is_none_or(|hint| svid.hint == hint))
}

fn write_and_describe(svid: &X509Svid, args: &FetchArgs) -> Result<SvidView, Failure> {
    if let Some(dir) = &args.out {
        write(svid, dir)?;
    }
    Ok(SvidView {
        spiffe_id: svid.spiffe_id.clone(),
        hint: svid.hint.clone(),
        expire_time: svid.expires.to_rfc3339(),
        written_to: args.out.clone(),
        remaining: format_remaining(svid.expires, now()),
    })
}

/// Writes the key, certificate and bundle files. The key goes first, so that a reader that sees a new certificate finds
/// its key.
fn write(svid: &X509Svid, dir: &Path) -> Result<(), Failure> {
    std::fs::create_dir_all(dir).map_err(|error| Failure::from_file_error("create", dir, &error))?;
    let key = Zeroizing::new(pem::encode(&pem::Pem::new("PRIVATE KEY", svid.key.expose())));
    private_file::write(&dir.join("key.pem"), key.as_bytes())?;
    private_file::write(&dir.join("svid.pem"), certificates_to_pem(&svid.chain).as_bytes())?;
    private_file::write(&dir.join("bundle.pem"), certificates_to_pem(&svid.bundle).as_bytes())?;
    Ok(())
}

/// Formats the remaining lifetime of a certificate, for example `59m`.
fn format_remaining(expires: Time, now: Time) -> String {
    expires.since(now).to_string()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use crypto::SecretBytes;

    use super::*;

    #[test]
    fn distinguishes_connection_errors_from_refusals() {
        let from_status = |status: tonic::Status| WorkloadError::Refused(Error::from_status(&status));
        let no_agent =
            WorkloadError::AgentUnreachable { path: "/a.sock".into(), source: std::io::ErrorKind::NotFound.into() };
        for lost in [
            no_agent,
            from_status(tonic::Status::unavailable("restarting")),
            from_status(tonic::Status::unknown("broken")),
        ] {
            assert!(is_connection_error(&lost), "{lost}");
        }
        for fatal in [from_status(tonic::Status::permission_denied("no")), WorkloadError::Malformed("x".to_owned())] {
            assert!(!is_connection_error(&fatal), "{fatal}");
        }
    }

    #[test]
    fn writes_and_replaces_svid_files() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let svid = |byte| X509Svid {
            spiffe_id: "spiffe://td/ns/a/b".to_owned(),
            chain: vec![vec![byte], vec![byte + 1]],
            key: SecretBytes::from_vec(vec![byte]),
            bundle: vec![vec![byte]],
            hint: String::new(),
            expires: Time(60_000),
        };
        let id = dir.path().join("id");
        write(&svid(1), &id).expect("writes");
        write(&svid(5), &id).expect("replaces");
        let read = |name: &str| pem::parse_many(std::fs::read(id.join(name)).expect("reads")).expect("PEM");
        assert_eq!(read("svid.pem").iter().map(|pem| pem.contents()).collect::<Vec<_>>(), [[5], [6]]);
        assert_eq!((read("key.pem")[0].tag(), read("key.pem")[0].contents()), ("PRIVATE KEY", &[5][..]));
        assert_eq!(read("bundle.pem").len(), 1);
        let mode = std::fs::metadata(id.join("key.pem")).expect("metadata").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(format_remaining(Time(3_600_000), Time(30_000)), "59m");
    }
}
