//! `chancery auth aws`: gives AWS's SDKs and tools temporary credentials for the AWS KMS API.

mod endpoint;

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use chancery_client::proto::access::v1::{AwsCredentials, CreateAwsCredentialsRequest};
use clap::Subcommand;
use cli_common::input::values::{parse_duration, to_wire_duration};
use cli_common::output::fields::rfc3339;
use cli_common::output::{self, Format};
use cli_common::process::child::{self, Program};
use cli_common::{Context, Failure};
use futures::FutureExt as _;
use serde_json::{Value, json};
use transport::private_file;
use types::Millis;

use self::endpoint::Endpoint;

/// The variables that AWS's SDKs prefer to those that `exec` sets.
const OVERRIDING_VARIABLES: [&str; 15] = [
    "AWS_ACCESS_KEY",
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_KEY",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SECURITY_TOKEN",
    "AWS_SESSION_TOKEN",
    "AWS_CREDENTIAL_EXPIRATION",
    "AWS_CREDENTIAL_FILE",
    "AWS_PROFILE",
    "AWS_DEFAULT_PROFILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
];

/// Subcommands of `aws`.
#[derive(Subcommand, Debug)]
pub(crate) enum AwsCommand {
    /// Print temporary credentials as JSON, for `credential_process` in an AWS profile
    Credentials {
        /// Lifetime, at most 12h; the caller's own credential may shorten it [default: 1h]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        ttl: Option<Millis>,
    },
    /// Run a program with a private endpoint from which AWS's SDKs get and renew credentials
    ///
    /// The program does not see other AWS credentials in the environment, AWS_PROFILE or the shared credentials file.
    /// Credentials of the default profile in ~/.aws/config still take precedence. Set AWS_ENDPOINT_URL_KMS and
    /// AWS_CA_BUNDLE yourself. The command exits with the program's exit code.
    Exec {
        /// The program and its arguments
        #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<OsString>,
    },
    /// Serve credentials to AWS's SDKs in other processes, for example as a sidecar
    ///
    /// In the application, set AWS_CONTAINER_CREDENTIALS_FULL_URI to the URL that this command prints, and
    /// AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE to the authorization file.
    Serve {
        /// Loopback address to listen on
        #[arg(long, value_name = "IP:PORT", value_parser = parse_loopback)]
        listen: SocketAddr,
        /// Write a new random token to this file (mode 0600); only a process that can read it gets credentials
        #[arg(long, value_name = "FILE")]
        authorization_file: PathBuf,
    },
}

/// Runs an `aws` subcommand.
pub(crate) async fn run(command: AwsCommand, context: &Context) -> Result<(), Failure> {
    // The client follows a renewed SVID or token file, so one client serves every request.
    let tokens = context.client().await?.tokens();
    let ttl = if let AwsCommand::Credentials { ttl } = command { ttl.map(to_wire_duration) } else { None };
    let request = CreateAwsCredentialsRequest { ttl, namespace: context.chosen_parent() };
    let fetch = move || {
        let tokens = tokens.clone();
        let request = request.clone();
        async move { Ok::<_, Failure>(tokens.create_aws_credentials(request).await?) }.boxed()
    };
    // `exec` and `serve` discard these, but must not start if the cluster refuses the caller.
    let credentials = fetch().await?;
    match command {
        AwsCommand::Credentials { .. } => {
            let document = document(&credentials, "SessionToken");
            // CHANCERY_OUTPUT must not change what an SDK reads.
            let format = if context.is_explicit("output") { context.format() } else { Format::Json };
            output::print(format, &|| Ok(document.clone()), &|| format!("{document:#}"))
        }
        AwsCommand::Exec { command } => {
            exec(&command, &Endpoint::listen((Ipv4Addr::LOCALHOST, 0).into(), Box::new(fetch)).await?).await
        }
        AwsCommand::Serve { listen, authorization_file } => {
            serve(&authorization_file, &Endpoint::listen(listen, Box::new(fetch)).await?).await
        }
    }
}

async fn exec(command: &[OsString], endpoint: &Endpoint) -> Result<(), Failure> {
    let mut program = Program::spawn(command, |command| {
        for variable in OVERRIDING_VARIABLES {
            command.env_remove(variable);
        }
        command.env("AWS_SHARED_CREDENTIALS_FILE", "/dev/null");
        command.env("AWS_CONTAINER_CREDENTIALS_FULL_URI", endpoint.url());
        command.env("AWS_CONTAINER_AUTHORIZATION_TOKEN", &endpoint.token);
    })?;
    program.wait().await
}

async fn serve(authorization_file: &Path, endpoint: &Endpoint) -> Result<(), Failure> {
    // A container's first process ignores SIGTERM unless it has a handler.
    let mut signals = child::listen_for_signals()?;
    private_file::check_replaceable(authorization_file)?;
    private_file::write(authorization_file, endpoint.token.as_bytes())?;
    output::print_line(&endpoint.url())?;
    signals.recv().await;
    // Without the file, clients stop asking whatever process takes the port next.
    let _ = std::fs::remove_file(authorization_file);
    Ok(())
}

/// Returns the JSON that AWS's SDKs read. A process and an endpoint name the session token's field differently.
fn document(credentials: &AwsCredentials, token_field: &str) -> Value {
    json!({
        "Version": 1,
        "AccessKeyId": credentials.access_key_id,
        "SecretAccessKey": credentials.secret_access_key,
        token_field: credentials.session_token,
        "Expiration": rfc3339(credentials.expire_time.as_ref()),
        "AccountId": credentials.account_id,
    })
}

fn parse_loopback(text: &str) -> Result<SocketAddr, String> {
    let address = text.parse::<SocketAddr>().ok().filter(|address| address.ip().is_loopback());
    address.ok_or_else(|| "the endpoint has no TLS: use a loopback address, such as 127.0.0.1:9911".to_owned())
}
