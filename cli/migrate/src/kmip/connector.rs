//! Opens TLS connections to the KMIP server that is being migrated.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;

use clap::Args;
use cli_common::{Exit, Failure};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use transport::{Address, https, pki_file};

/// Selects the server, and the credentials for it.
#[derive(Args, Debug)]
pub(super) struct ServerArgs {
    /// Address of the other server, usually with port 5696
    #[arg(long, value_name = "HOST:PORT", value_parser = Address::parse)]
    pub(super) from: Address,
    /// The client's certificate for that server
    #[arg(long, value_name = "FILE")]
    cert: PathBuf,
    /// The private key of --cert, with mode 0600
    #[arg(long, value_name = "FILE")]
    pub(super) key: PathBuf,
    /// The CAs of that server, or its own certificate
    #[arg(long, value_name = "FILE")]
    ca_file: PathBuf,
    /// The name in that server's certificate [default: HOST]
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    server_name: Option<String>,
    /// Connect through the `openssl` program, for a server that has only CBC cipher suites
    #[arg(long)]
    openssl: bool,
}

/// An open connection.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Stream for T {}

/// The TLS implementation, with its settings.
pub(super) enum Connector {
    Rustls(TlsConnector, ServerName<'static>, Address),
    /// rustls has no CBC cipher suites, and PyKMIP's server has no others for an RSA certificate. The process of a
    /// connection is killed when it is replaced or dropped.
    OpenSsl(Command, Option<Child>),
}

impl Connector {
    /// Reads and checks the files of `args`.
    pub(super) fn new(args: &ServerArgs) -> Result<Self, Failure> {
        let name = args.server_name.clone().unwrap_or_else(|| args.from.host().into_owned());
        let verifier = ca::tls::WebVerifier::new(pki_file::certificates(&args.ca_file)?).with_any_name_if_listed();
        // Comparing the key with the certificate would refuse X.509 version 1, which many servers accept.
        let identity = CertifiedKey::new(pki_file::certificates(&args.cert)?, pki_file::signing_key(&args.key)?);
        if args.openssl {
            return Ok(Self::OpenSsl(openssl_command(args, &name), None));
        }
        let usage = |error: &dyn std::fmt::Display| Failure::new(Exit::Usage, error.to_string());
        let mut tls = Arc::unwrap_or_clone(https::tls_from_verifier(Arc::new(verifier)).map_err(|it| usage(&it))?);
        tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        let name =
            ServerName::try_from(name).map_err(|_| usage(&"`--server-name` must be a DNS name or an IP address"))?;
        Ok(Self::Rustls(Arc::new(tls).into(), name, args.from.clone()))
    }

    /// Opens a connection, which replaces the previous one.
    pub(super) async fn connect(&mut self) -> io::Result<Box<dyn Stream>> {
        match self {
            Self::Rustls(tls, name, address) => {
                let stream = TcpStream::connect(address.as_str()).await?;
                Ok(Box::new(tls.connect(name.clone(), stream).await?))
            }
            Self::OpenSsl(command, process) => {
                let child = command.spawn().map_err(|it| io::Error::other(format!("cannot run `openssl`: {it}")))?;
                let child = process.insert(child);
                let (output, input) = child.stdout.take().zip(child.stdin.take()).ok_or(io::ErrorKind::BrokenPipe)?;
                Ok(Box::new(tokio::io::join(output, input)))
            }
        }
    }

    /// Returns what to do about a connection that failed with `error`.
    pub(super) fn hint(&self, error: &io::Error) -> &'static str {
        match self {
            Self::OpenSsl(..) => "check `--from` and the files; `--server-name` can also be the server's common name",
            Self::Rustls(..) if error.to_string().contains("HandshakeFailure") => {
                "add `--openssl` if the server has only CBC cipher suites, like PyKMIP with RSA; or check `--cert`"
            }
            Self::Rustls(..) => {
                "check `--from`, `--cert` and `--key`; `--ca-file` can also hold the server's own certificate"
            }
        }
    }
}

/// Returns a command that verifies the server, and then relays its standard input and output unchanged.
fn openssl_command(args: &ServerArgs, name: &str) -> Command {
    let mut command = Command::new("openssl");
    command.args(["s_client", "-quiet", "-no_ign_eof", "-nocommands", "-connect", args.from.as_str()]);
    // Every key crosses this connection, so it must have forward secrecy.
    command.args(["-min_protocol", "TLSv1.2", "-cipher", "ECDHE+AES:DHE+AES:!aNULL"]);
    command.args(["-verify_return_error", "-verify_quiet", "-partial_chain", "-no-CApath", "-no-CAstore"]);
    command.args([if name.parse::<IpAddr>().is_ok() { "-verify_ip" } else { "-verify_hostname" }, name]);
    command.arg("-CAfile").arg(&args.ca_file).arg("-key").arg(&args.key);
    command.arg("-cert").arg(&args.cert).arg("-cert_chain").arg(&args.cert);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    command
}
