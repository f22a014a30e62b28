//! A client for the HTTP API of the Vault or OpenBao server that is being migrated.

use std::error::Error as _;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cli_common::output::{note, printable};
use cli_common::{Exit, Failure};
use crypto::SecretBytes;
use reqwest::Method;
use reqwest::header::{HeaderMap, HeaderValue};
use serde::Deserialize;
use serde_json::Value;
use transport::https;
use url::{Host, Url};
use zeroize::Zeroizing;

const DEFAULT_ADDRESS: &str = "https://127.0.0.1:8200";
/// Enough for the backup of a 4,096-bit RSA key with thousands of versions.
const RESPONSE_BYTES_MAX: usize = 128 << 20;
/// Variables of the vault CLI that have no effect here.
const UNSUPPORTED_VARIABLES: [&str; 4] =
    ["VAULT_SKIP_VERIFY", "VAULT_CAPATH", "VAULT_CLIENT_CERT", "VAULT_TLS_SERVER_NAME"];

/// A connection to the source. Paths are relative to `/v1/` and to its namespace.
pub(super) struct Vault {
    http: reqwest::Client,
    address: Url,
    /// The value of `VAULT_NAMESPACE` without slashes at its ends, or empty for the root namespace.
    pub(super) namespace: String,
}

/// The `data` of a response. A field that is missing or has another type reads as empty, false or zero.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(transparent)]
pub(super) struct Data(pub(super) Value);

#[derive(Deserialize)]
struct Envelope<T> {
    data: T,
    /// A new token, in place of `data`.
    #[serde(default)]
    auth: Data,
}

impl Vault {
    /// Connects with the environment variables of the vault CLI.
    pub(super) async fn connect(timeout: Duration) -> Result<Self, Failure> {
        let usage = |message: String| Failure::new(Exit::Usage, message);
        let text = variable("VAULT_ADDR").unwrap_or_else(|| DEFAULT_ADDRESS.to_owned());
        let address = Url::parse(&text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let address = address.ok_or_else(|| usage(format!("VAULT_ADDR `{text}` is not an http or https URL")))?;
        for name in UNSUPPORTED_VARIABLES.iter().filter(|name| variable(name).is_some()) {
            note(&format!("warning: {name} is ignored; Vault's certificate is verified with VAULT_CACERT"));
        }
        if address.scheme() == "http" && !is_loopback(&address) {
            note("warning: VAULT_ADDR uses plain HTTP, so the token and the keys cross the network unencrypted");
        }
        let namespace = variable("VAULT_NAMESPACE").unwrap_or_default().trim_matches('/').to_owned();
        let namespace = if namespace == "root" { String::new() } else { namespace };
        let token = HeaderValue::from_str(read_token()?.trim());
        let mut token = token.map_err(|_| usage("Vault's token has an invalid character".to_owned()))?;
        token.set_sensitive(true);
        let mut headers = HeaderMap::new();
        headers.insert("x-vault-token", token);
        let tls = match variable("VAULT_CACERT") {
            Some(path) => https::tls_from_file(Path::new(&path)).map_err(|error| format!("VAULT_CACERT: {error}")),
            None => https::tls_from_roots(rustls_native_certs::load_native_certs().certs).map_err(|e| e.to_string()),
        };
        // It follows no redirect, which would take the token to another server.
        let mut builder = https::client_builder(tls.map_err(usage)?);
        if is_loopback(&address) {
            builder = builder.no_proxy();
        }
        let http = builder.default_headers(headers).timeout(timeout).build();
        let vault = Self { http: http.map_err(|error| usage(error.to_string()))?, address, namespace };
        vault.check_not_chancery().await?;
        Ok(vault)
    }

    /// Returns a connection to another namespace. The root's name is empty.
    pub(super) fn in_namespace(&self, namespace: &str) -> Self {
        Self { http: self.http.clone(), address: self.address.clone(), namespace: namespace.to_owned() }
    }

    /// Reads a path.
    pub(super) async fn read(&self, path: &str) -> Result<Data, Failure> {
        parse_data(path, &self.send(Method::GET, path, None, None).await?)
    }

    /// Reads a path that may not exist, for example in an older release. Its data is then empty.
    pub(super) async fn read_optional(&self, path: &str) -> Result<Data, Failure> {
        match self.read(path).await {
            Err(failure) if failure.exit() == Exit::NotFound => Ok(Data::default()),
            result => result,
        }
    }

    /// Lists the names below a path.
    pub(super) async fn list(&self, path: &str) -> Result<Vec<String>, Failure> {
        match self.send(Method::GET, path, Some("list=true"), None).await {
            Ok(body) => Ok(parse_data(path, &body)?.list("keys")),
            // Vault answers 404 for an empty list.
            Err(failure) if failure.exit() == Exit::NotFound => Ok(Vec::new()),
            Err(failure) => Err(failure),
        }
    }

    /// Writes to a path.
    pub(super) async fn write(&self, path: &str, body: Value) -> Result<Data, Failure> {
        parse_data(path, &self.send(Method::POST, path, None, Some(body)).await?)
    }

    /// Returns the plaintext backup of a key, as JSON. Vault records the time of the backup in the key.
    pub(super) async fn backup(&self, mount: &str, key: &str) -> Result<SecretBytes, Failure> {
        #[derive(Deserialize)]
        struct Backup<'a> {
            backup: &'a str,
        }
        let body = self.send(Method::GET, &format!("{mount}/backup/{key}"), None, None).await?;
        let response = serde_json::from_slice::<Envelope<Backup<'_>>>(body.expose()).ok();
        let json = response.and_then(|response| STANDARD.decode(response.data.backup).ok());
        json.map(SecretBytes::from_vec).ok_or_else(|| Failure::new(Exit::Invalid, super::backup::CORRUPT))
    }

    /// After the switch, Vault's old address leads here, where every key would trivially match itself.
    async fn check_not_chancery(&self) -> Result<(), Failure> {
        let status = match self.send(Method::GET, "sys/seal-status", None, None).await {
            Ok(body) => serde_json::from_slice::<Data>(body.expose()).unwrap_or_default(),
            Err(failure) if failure.exit() == Exit::Unavailable => {
                return Err(failure.hint("check VAULT_ADDR and VAULT_CACERT"));
            }
            // Vault does not serve this path in every namespace.
            Err(_) => return Ok(()),
        };
        if status.text("version").contains("chancery") {
            let message = format!("VAULT_ADDR `{}` is a Chancery node", self.address);
            return Err(Failure::new(Exit::Usage, message).hint("set it to an address of the Vault server"));
        }
        Ok(())
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        query: Option<&str>,
        body: Option<Value>,
    ) -> Result<SecretBytes, Failure> {
        let mut url = self.address.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().push("v1").extend(path.split('/'));
        }
        url.set_query(query);
        let mut request = self.http.request(method, url);
        if !self.namespace.is_empty() {
            request = request.header("x-vault-namespace", self.namespace.as_str());
        }
        if let Some(body) = body {
            request = request.header("content-type", "application/json").body(body.to_string());
        }
        let unreachable = |error: reqwest::Error| {
            let cause = std::iter::successors(error.source(), |&source| source.source()).last();
            let cause = cause.map_or_else(|| error.to_string(), ToString::to_string);
            Failure::new(Exit::Unavailable, format!("no complete response from Vault at {}: {cause}", self.address))
        };
        let mut response = request.send().await.map_err(unreachable)?;
        let mut body = SecretBytes::with_capacity(0);
        while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
            if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
                let message = format!("Vault's response for `{path}` is larger than {RESPONSE_BYTES_MAX} bytes");
                return Err(Failure::new(Exit::Invalid, message));
            }
            body.extend_from_slice(&chunk);
        }
        let status = response.status().as_u16();
        let (exit, advice) = match status {
            200..=299 => return Ok(body),
            300..=399 => (Exit::Failed, "; set VAULT_ADDR to the active node"),
            401 | 403 => (Exit::Denied, "; check VAULT_TOKEN and its policies"),
            404 => (Exit::NotFound, ""),
            412 | 429 | 502..=504 => (Exit::Unavailable, ""),
            _ => (Exit::Failed, ""),
        };
        let errors = serde_json::from_slice::<Data>(body.expose()).unwrap_or_default().list("errors").join(" ");
        let errors = errors.replace("1 error occurred:\n\t*", "").split_whitespace().collect::<Vec<_>>().join(" ");
        let errors = if errors.is_empty() { errors } else { format!(" ({errors:.300})") };
        Err(Failure::new(exit, printable(&format!("Vault answered `{path}` with HTTP {status}{errors}{advice}"))))
    }
}

impl Data {
    pub(super) fn text(&self, name: &str) -> &str {
        self.0.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    pub(super) fn flag(&self, name: &str) -> bool {
        self.0.get(name).and_then(Value::as_bool).unwrap_or_default()
    }

    pub(super) fn number(&self, name: &str) -> u64 {
        self.0.get(name).and_then(Value::as_u64).unwrap_or_default()
    }

    /// Returns a number of seconds as a duration, or `None` for zero.
    pub(super) fn duration(&self, name: &str) -> Option<prost_types::Duration> {
        let seconds = i64::try_from(self.number(name)).ok().filter(|seconds| *seconds > 0)?;
        Some(prost_types::Duration { seconds, nanos: 0 })
    }

    pub(super) fn list(&self, name: &str) -> Vec<String> {
        let values = self.0.get(name).and_then(Value::as_array).into_iter().flatten();
        values.filter_map(Value::as_str).map(str::to_owned).collect()
    }

    /// Returns the entries of a table of mounts by path, without the final slash.
    pub(super) fn into_mounts(self) -> std::collections::BTreeMap<String, Self> {
        let Value::Object(table) = self.0 else { return Default::default() };
        table.into_iter().map(|(path, mount)| (path.trim_end_matches('/').to_owned(), Self(mount))).collect()
    }
}

fn parse_data(path: &str, body: &SecretBytes) -> Result<Data, Failure> {
    if body.is_empty() {
        return Ok(Data::default());
    }
    let response = serde_json::from_slice::<Envelope<Data>>(body.expose());
    let malformed = |_| Failure::new(Exit::Failed, format!("the response for `{path}` is not from Vault's API"));
    response.map(|Envelope { data, auth }| if data.0.is_null() { auth } else { data }).map_err(malformed)
}

/// Reads a `VAULT_` variable. If BAO_ADDR selects the server, the `BAO_` variable comes first, as in the bao CLI.
fn variable(name: &str) -> Option<String> {
    let read = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    read("BAO_ADDR").and_then(|_| read(&name.replace("VAULT_", "BAO_"))).or_else(|| read(name))
}

fn read_token() -> Result<Zeroizing<String>, Failure> {
    let saved = || std::fs::read_to_string(etcetera::home_dir().ok()?.join(".vault-token")).ok();
    variable("VAULT_TOKEN").or_else(saved).map(Zeroizing::new).ok_or_else(|| {
        Failure::new(Exit::Usage, "there is no token for Vault").hint("set VAULT_TOKEN, or run `vault login`")
    })
}

fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    }
}
