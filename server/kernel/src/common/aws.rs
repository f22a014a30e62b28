//! What the S3 and KMS clients share: HTTP options, a runtime for blocking callers, and errors that are safe to log.
//!
//! Credentials come from `object_store`'s chain: environment variables, a web identity token, the container's
//! credentials, then the instance's.

use std::io;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use config::S3Location;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ClientOptions, ObjectStore, RetryConfig};
use tokio::runtime::{Builder, Runtime};
use transport::https;

/// Time limit for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for connecting, which is also `object_store`'s default.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Retries of one S3 request. Further retries are left to the caller, which counts them as failures.
const REQUEST_RETRIES: usize = 2;
/// Maximum length of an error message, in characters.
const ERROR_LENGTH_MAX: usize = 400;

/// Runs the requests of blocking callers, which can outlive the node's own runtime. It starts on first use.
static RUNTIME: LazyLock<io::Result<Runtime>> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).thread_name("aws").enable_all().build());

/// Creates the HTTP clients for an endpoint.
#[derive(Debug)]
pub struct Connector {
    /// The options of a client for the endpoint itself.
    pub options: ClientOptions,
    /// The client for a CA file. `object_store`'s own would refuse a server whose certificate is itself in the file.
    pinned: Option<HttpClient>,
}

/// Creates a client for the objects under a prefix. This reads certificate files, but sends no request.
pub fn open_s3(location: &S3Location) -> Result<Arc<dyn ObjectStore>, String> {
    let S3Location { bucket, prefix, endpoint, region, ca_file } = location.clone();
    let retry = RetryConfig { max_retries: REQUEST_RETRIES, retry_timeout: REQUEST_TIMEOUT, ..Default::default() };
    let builder = AmazonS3Builder::from_env();
    let keys = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
    let endpoint = endpoint.or_else(|| keys.iter().find_map(|key| builder.get_config_value(key)));
    let connector = Connector::new(endpoint.as_deref(), ca_file.as_deref(), REQUEST_TIMEOUT)?;
    let mut builder = builder
        .with_bucket_name(bucket)
        .with_client_options(connector.options.clone())
        .with_http_connector(connector)
        .with_retry(retry)
        // A bucket with object lock rejects uploads that have no checksum.
        .with_checksum_algorithm(Checksum::SHA256);
    if let Some(endpoint) = endpoint {
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    if let Some(region) = region {
        builder = builder.with_region(region);
    }
    let store = builder.build().map_err(|error| describe(&error))?;
    Ok(Arc::new(PrefixStore::new(store, prefix)))
}

impl Connector {
    /// With `ca_file`, only the certificates in that file are trusted. `timeout` limits each request.
    pub fn new(endpoint: Option<&str>, ca_file: Option<&Path>, timeout: Duration) -> Result<Self, String> {
        let allow_http = endpoint.is_some_and(|endpoint| endpoint.starts_with("http://"));
        let options = ClientOptions::new().with_timeout(timeout).with_allow_http(allow_http);
        let Some(file) = ca_file else { return Ok(Self { options, pinned: None }) };
        if allow_http {
            return Err("`ca_file` does not apply to an http:// endpoint: remove it, or check AWS_ENDPOINT_URL".into());
        }
        let builder = https::client_builder(https::tls_from_file(file)?).https_only(true).user_agent("chancery");
        let client = builder.timeout(timeout).connect_timeout(CONNECT_TIMEOUT).build();
        Ok(Self { options, pinned: Some(HttpClient::new(client.map_err(|error| describe(&error))?)) })
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // The credentials of a container or an instance come over plain HTTP.
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp).is_some_and(|value| value == "true");
        self.pinned.clone().filter(|_| !allows_http).map_or_else(|| ReqwestConnector::default().connect(options), Ok)
    }
}

/// Runs a request and blocks the calling thread until it ends.
pub fn block_on<T: Send + 'static>(request: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
    let runtime = RUNTIME.as_ref().map_err(|error| io::Error::other(error.to_string()))?;
    let (sender, receiver) = std::sync::mpsc::channel();
    runtime.spawn(async move { sender.send(request.await).is_ok() });
    receiver.recv().map_err(io::Error::other)
}

/// Describes an error and its root cause, without credentials.
pub fn describe(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let message = error.to_string();
    let cause = cause.to_string();
    redact(&if message.contains(&cause) { message } else { format!("{message}: {cause}") })
}

/// Removes URL queries, which hold the web identity token, and XML responses, which can quote the session token. Only
/// the error code of a response is kept.
fn redact(message: &str) -> String {
    let (text, xml) = message.split_once('<').unwrap_or((message, ""));
    let code = xml.split_once("Code>").and_then(|(_, rest)| rest.split('<').next());
    let words: Vec<&str> = text.split_whitespace().filter_map(|word| word.split('?').next()).chain(code).collect();
    words.join(" ").chars().filter(|c| !c.is_control()).take(ERROR_LENGTH_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_omit_credentials() {
        assert_eq!(
            redact(
                "Error performing POST https://sts.example/?WebIdentityToken=secret - 403: <?xml?><Error>\
                 <Code>AccessDenied</Code><CanonicalRequest>x-amz-security-token:secret</CanonicalRequest></Error>"
            ),
            "Error performing POST https://sts.example/ - 403: AccessDenied"
        );
    }
}
