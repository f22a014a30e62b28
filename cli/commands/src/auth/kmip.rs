//! `chancery auth kmip`: enrolls the clients of the KMIP port (docs/operate/kmip.md).

use std::path::{Path, PathBuf};

use chancery_client::Client;
use chancery_client::proto::access::v1::{
    CreateLoginSecretRequest, CreateLoginSecretResponse, ListAccessTokensRequest, ListLoginRolesRequest, LoginRole,
    SetLoginRoleRequest,
};
use chancery_client::proto::ca::v1::GetApiTlsRequest;
use chancery_client::proto::cluster::v1::{Binding, GrantRoleRequest, ListBindingsRequest};
use clap::{Args, Subcommand};
use cli_common::input::pagination::fetch_all;
use cli_common::input::values::{parse_duration, short_name, to_wire_duration};
use cli_common::output::fields::{certificate_pem, format_fields, rfc3339, table_time, to_pem};
use cli_common::{Context, Exit, Failure, cluster_time};
use crypto::sign::P256Signer;
use serde_json::json;
use transport::pki_file::PkiFile;
use transport::private_file;
use types::limits::CLIENT_CERTIFICATE_TTL_MAX;
use types::{LoginRoleName, Millis, Reason, Role, Time};
use zeroize::Zeroizing;

use crate::shared::pem_files::write_public;

const TTL_DEFAULT: Millis = Millis::from_days(1_826);
const CERTIFICATE_FILE: &str = "client.crt";
const KEY_FILE: &str = "client.key";
const COMBINED_FILE: &str = "client.pem";
const CA_FILE: &str = "ca.crt";

/// Subcommands of `auth kmip`.
#[derive(Subcommand, Debug)]
pub(crate) enum KmipCommand {
    /// Enroll a KMIP client, write its certificate, key and CA file, and print its settings
    ///
    /// Creates the login role NAME and grants it `kmip-client`, unless that was done before. To renew a certificate,
    /// enroll the same NAME into a new directory, and then revoke the old one with `auth token revoke`.
    Enroll(EnrollArgs),
}

/// Arguments of `auth kmip enroll`.
#[derive(Args, Debug)]
pub(crate) struct EnrollArgs {
    /// Name of the client; all certificates with this name share its objects
    #[arg(value_parser = LoginRoleName::parse)]
    name: LoginRoleName,
    /// Directory for client.crt, client.key, client.pem and ca.crt; if client.crt exists, it is enrolled as it is
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Lifetime, at most 3660d [default: 5 years, or that of an existing client.crt]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Millis>,
}

/// Runs `auth kmip enroll`. The files come first, so that a repeated command sends the same requests.
pub(crate) async fn run(KmipCommand::Enroll(args): KmipCommand, context: &Context) -> Result<(), Failure> {
    if args.ttl.is_some_and(|ttl| !(Millis::from_secs(1)..=CLIENT_CERTIFICATE_TTL_MAX).contains(&ttl)) {
        return Err(Failure::new(Exit::Invalid, "`--ttl` must be between 1s and 3660d"));
    }
    let dir = std::path::absolute(&args.out).map_err(|error| Failure::from_file_error("use", &args.out, &error))?;
    let client = context.client().await?;
    let role = find_role(&client, &args.name, context).await?;
    let now = cluster_time::fetch(&client).await?;
    let (certificate, new_key) = if dir.join(CERTIFICATE_FILE).exists() {
        (read_certificate(&dir.join(CERTIFICATE_FILE), now)?, None)
    } else {
        let key = P256Signer::generate();
        let end = now.after(args.ttl.unwrap_or(TTL_DEFAULT));
        let certificate = ca::self_signed(&key, args.name.as_str(), now.before(Millis::from_hours(1)), end);
        (certificate.map_err(|error| Failure::new(Exit::Failed, error.to_string()))?, Some(key))
    };
    let tls = client.authorities().get_api_tls(GetApiTlsRequest {}).await?;
    let roots = to_pem("CERTIFICATE", tls.active_root.iter().chain(&tls.prepared_root).map(|root| &root.certificate));
    check_files(&dir, new_key.is_some(), &roots)?;
    if !context.dry_run() {
        write_files(&dir, &certificate, new_key.as_ref(), &roots)?;
    }

    let (role, token) = enroll(&client, &args, role, certificate, context).await.map_err(|failure| {
        let renew = "to renew it, enroll into a new directory, and then run `chancery auth token revoke` on the old ID";
        let repeat = "run the same command again after each approval; a new client needs up to three";
        failure.hint_for(Reason::AlreadyExists, renew).hint_for(Reason::ApprovalRequired, repeat)
    })?;
    let principal = role.spiffe_id;
    let expiry = token.expire_time.as_ref();
    if context.dry_run() {
        let text = format!("would enroll {principal}, and write its files to {}", dir.display());
        return context.print_as(&json!({ "principal": principal, "directory": dir }), &text);
    }
    let view = json!({ "name": token.name, "principal": principal, "expire_time": rfc3339(expiry), "directory": dir });
    let fields = [
        ("enrolled", principal),
        ("files", dir.display().to_string()),
        ("expires", table_time(expiry)),
        ("to revoke", format!("chancery auth token revoke {}", short_name(&token.name))),
    ];
    context.print_as(&view, &format!("{}\n\n{}", format_fields(&fields), settings(&dir).trim_end()))
}

/// Returns the client's login role, if it exists.
///
/// A role with other credentials is refused, because their holders could then rename and destroy the client's objects.
async fn find_role(client: &Client, name: &LoginRoleName, context: &Context) -> Result<Option<LoginRole>, Failure> {
    let request = ListLoginRolesRequest { filter: format!("name=\"loginRoles/{name}\""), ..Default::default() };
    let Some(role) = fetch_all(request, &client.login_roles()).await?.pop() else { return Ok(None) };
    if role.namespace != context.parent() {
        let namespace = short_name(&role.namespace);
        let failure = Failure::new(Exit::Conflict, format!("login role `{name}` is in namespace `{namespace}`"));
        return Err(failure.hint(format!("choose another name, or pass `--namespace {namespace}`")));
    }
    let filter = format!("principal=\"{}\" AND kind=\"fixed-token\"", role.spiffe_id);
    let tokens = fetch_all(ListAccessTokensRequest { filter, ..Default::default() }, &client.tokens()).await?;
    if !(tokens.is_empty() && role.role_id.is_empty() && role.identity_provider.is_empty()) {
        let message = format!("login role `{name}` is already used with AppRole, a JWT or a fixed token");
        return Err(Failure::new(Exit::Conflict, message).hint("choose another name"));
    }
    Ok(Some(role))
}

/// Creates the login role and its binding if they are missing, and enrolls `certificate` (DER).
async fn enroll(
    client: &Client,
    args: &EnrollArgs,
    role: Option<LoginRole>,
    certificate: Vec<u8>,
    context: &Context,
) -> Result<(LoginRole, CreateLoginSecretResponse), Failure> {
    let name = format!("loginRoles/{}", args.name);
    let validate_only = context.dry_run();
    let is_new = role.is_none();
    let role = match role {
        Some(role) => role,
        None => {
            let login_role = Some(LoginRole { name: name.clone(), namespace: context.parent(), ..Default::default() });
            client.login_roles().set(SetLoginRoleRequest { login_role, validate_only, ..Default::default() }).await?
        }
    };
    // A renewal must not widen a binding that an admin has narrowed, or remove its expiry.
    let principal = role.spiffe_id.clone();
    let role_name = Role::KmipClient.to_string();
    let filter = format!("principal=\"{principal}\" AND role=\"{role_name}\"");
    if fetch_all(ListBindingsRequest { filter, ..Default::default() }, &client.operators()).await?.is_empty() {
        let binding = Some(Binding { principal, role: role_name, scope: context.parent(), ..Default::default() });
        client.operators().grant_role(GrantRoleRequest { binding, validate_only, ..Default::default() }).await?;
    }
    if validate_only && is_new {
        return Ok((role, CreateLoginSecretResponse::default()));
    }
    let ttl = args.ttl.map(to_wire_duration);
    let request = CreateLoginSecretRequest { name, certificate, ttl, validate_only, ..Default::default() };
    Ok((role, client.login_roles().create_secret(request).await?))
}

/// Returns the first certificate in a file (DER), unless it has expired or the TLS handshake would reject it.
fn read_certificate(path: &Path, now: Time) -> Result<Vec<u8>, Failure> {
    let file = PkiFile::open(path)?;
    let der = file.parse(crypto::pki_file::certificates)?.into_iter().next().unwrap_or_default();
    let info = ca::pki::inspect(&der).map_err(|refusal| file.invalid(refusal.message))?;
    let schemes = crypto::tls::provider().signature_verification_algorithms.mapping;
    let mut key_types = schemes.iter().flat_map(|(_, verifiers)| *verifiers).map(|it| it.public_key_alg_id());
    let is_verifiable = key_types.any(|id| info.spki.windows(id.len()).any(|bytes| bytes == &*id));
    let reason = if rustls::server::ParsedCertificate::try_from(&der.as_slice().into()).is_err() {
        "TLS needs an X.509 version 3 certificate without unknown critical extensions"
    } else if !is_verifiable || !ca::RequestedKey::from_spki(&info.spki).is_ok_and(|key| key.is_supported()) {
        "TLS needs an RSA key of 2048 to 8192 bits, an ECDSA key on P-256, P-384 or P-521, or an Ed25519 key"
    } else if info.not_after <= now {
        "the certificate has expired"
    } else {
        return Ok(der);
    };
    Err(Failure::from(file.invalid(reason)).hint("replace it, or enroll into a new directory to generate one"))
}

/// Checks that [`write_files`] would not replace a file of the user's.
fn check_files(dir: &Path, has_new_key: bool, roots: &str) -> Result<(), Failure> {
    let key = [KEY_FILE, COMBINED_FILE].into_iter().find(|name| has_new_key && dir.join(name).exists());
    let has_other_roots = std::fs::read(dir.join(CA_FILE)).is_ok_and(|old| old != roots.as_bytes());
    let Some(name) = key.or(has_other_roots.then_some(CA_FILE)) else { return Ok(()) };
    let message = format!("`{}` exists, and would be replaced", dir.join(name).display());
    Err(Failure::new(Exit::Conflict, message).hint("move it, or choose another `--out`"))
}

fn write_files(dir: &Path, certificate: &[u8], new_key: Option<&P256Signer>, roots: &str) -> Result<(), Failure> {
    if !dir.exists() {
        private_file::create_dir(dir)?;
    }
    let certificate = certificate_pem(certificate);
    let key_pem = |key: &[u8]| Zeroizing::new(to_pem("PRIVATE KEY", [&*Zeroizing::new(key.to_vec())]));
    if let Some(key) = new_key {
        private_file::write_new(&dir.join(KEY_FILE), key_pem(key.to_pkcs8().expose()).as_bytes())?;
        write_public(&dir.join(CERTIFICATE_FILE), &certificate)?;
    }
    // An appliance does not give out its key.
    let key = PkiFile::open(&dir.join(KEY_FILE)).and_then(|file| file.parse(crypto::pki_file::private_key));
    if let (Ok(key), false) = (key, dir.join(COMBINED_FILE).exists()) {
        let both = Zeroizing::new(certificate + key_pem(key.expose()).as_str());
        private_file::write_new(&dir.join(COMBINED_FILE), both.as_bytes())?;
    }
    write_public(&dir.join(CA_FILE), roots)
}

/// Returns the settings of common clients for the files in `dir`.
fn settings(dir: &Path) -> String {
    let paths = [CERTIFICATE_FILE, KEY_FILE, COMBINED_FILE, CA_FILE].map(|name| dir.join(name));
    let [certificate, key, both, ca] = paths.each_ref().map(|path| path.display());
    if !dir.join(COMBINED_FILE).exists() {
        return format!("Give the client {ca}, with which it verifies the nodes.");
    }
    format!(include_str!("kmip_settings.txt"), certificate = certificate, key = key, both = both, ca = ca)
}
