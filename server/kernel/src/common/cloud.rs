//! Clients for S3, Google Cloud Storage and Azure Blob Storage, and what they share with the AWS KMS client: HTTP
//! options, a runtime for blocking callers, and errors that are safe to log.
//!
//! Credentials come from `object_store`'s chain for each cloud (docs/operate/object-storage.md).

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::str::FromStr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use config::{BucketLocation, StorageApi};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzure, MicrosoftAzureBuilder};
use object_store::client::{HttpClient, HttpConnector};
use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ClientOptions, ObjectStore, RetryConfig};
use rustls::ClientConfig;
use tokio::runtime::{Builder, Runtime};
use transport::https;
use types::Millis;

/// Time limit for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for connecting, which is also `object_store`'s default.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Retries of one request to a bucket. Further retries are left to the caller, which counts them as failures.
const REQUEST_RETRIES: usize = 2;
/// Maximum length of an error message, in characters.
const ERROR_LENGTH_MAX: usize = 400;
/// The variable with the type of server-side encryption that an upload to S3 asks for.
const ENCRYPTION_VARIABLE: &str = "AWS_SERVER_SIDE_ENCRYPTION";
/// The variable with the KMS key for that encryption.
const KMS_KEY_VARIABLE: &str = "AWS_SSE_KMS_KEY_ID";

/// Runs the requests of blocking callers, which can outlive the node's own runtime. It starts on first use.
static RUNTIME: LazyLock<io::Result<Runtime>> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).thread_name("cloud").enable_all().build());

/// Creates the HTTP clients for an endpoint and for its credentials.
///
/// `object_store`'s own clients would inherit the process's restriction to TLS 1.3, refuse a server whose certificate
/// is itself in the CA file, and need a system trust store even for plain HTTP.
#[derive(Debug)]
pub struct Connector {
    /// The options of a client for the endpoint itself.
    pub options: ClientOptions,
    tls: Arc<ClientConfig>,
    timeout: Duration,
}

/// The environment variables that are not empty. `object_store` would take an empty one as a setting.
struct Variables(BTreeMap<String, String>);

/// Creates a client for the objects under a prefix. This reads certificates and credentials, but sends no request.
pub fn open(location: &BucketLocation) -> Result<Arc<dyn ObjectStore>, String> {
    open_with(location, Variables::from_environment())
}

impl Connector {
    /// With `ca_file`, only the certificates in that file are trusted. `timeout` limits each request.
    pub fn new(endpoint: Option<&str>, ca_file: Option<&Path>, timeout: Duration) -> Result<Self, String> {
        let allow_http = endpoint.is_some_and(|endpoint| endpoint.starts_with("http://"));
        let tls = match ca_file {
            Some(file) => https::tls_from_file(file)?,
            None => {
                let native = rustls_native_certs::load_native_certs();
                https::tls_from_roots(native.certs).map_err(|error| error.to_string())?
            }
        };
        Ok(Self { options: ClientOptions::new().with_allow_http(allow_http), tls, timeout })
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // A metadata service has plain HTTP, and a shorter time limit because most hosts have none.
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp).is_some_and(|value| value == "true");
        let connect_timeout = options.get_config_value(&ClientConfigKey::ConnectTimeout);
        let connect_timeout = connect_timeout.and_then(|text| text.parse::<Millis>().ok());
        let client = https::client_builder(Arc::clone(&self.tls))
            .https_only(!allows_http)
            .user_agent("chancery")
            .timeout(self.timeout)
            .connect_timeout(connect_timeout.map_or(CONNECT_TIMEOUT, Millis::to_std))
            .build();
        client
            .map(HttpClient::new)
            .map_err(|error| object_store::Error::Generic { store: "HTTP", source: error.into() })
    }
}

impl Variables {
    fn from_environment() -> Self {
        let text =
            std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self(text.filter(|(_, value)| !value.is_empty()).collect())
    }

    /// Sets a variable, unless there is no value.
    fn set(&mut self, name: &str, value: Option<String>) {
        self.0.extend(value.map(|value| (name.to_owned(), value)));
    }

    fn get(&self, name: &str) -> Option<String> {
        self.0.get(name).cloned()
    }

    /// Returns the variables with this prefix that `object_store` knows, as its configuration keys.
    fn into_config<K: FromStr>(self, prefix: &str) -> Vec<(K, String)> {
        let variables = self.0.into_iter().filter(|(name, _)| name.starts_with(prefix));
        variables.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse::<K>().ok()?, value))).collect()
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

fn open_with(location: &BucketLocation, variables: Variables) -> Result<Arc<dyn ObjectStore>, String> {
    let options = &location.options;
    let connector = Connector::new(options.endpoint.as_deref(), options.ca_file.as_deref(), REQUEST_TIMEOUT)?;
    let store: Arc<dyn ObjectStore> = match location.api {
        StorageApi::S3 => Arc::new(open_s3(location, variables, connector)?),
        StorageApi::Gcs => Arc::new(open_gcs(location, variables, connector)?),
        StorageApi::Azure => Arc::new(open_azure(location, variables, connector)?),
    };
    Ok(Arc::new(PrefixStore::new(store, location.prefix.as_str())))
}

fn open_s3(location: &BucketLocation, mut variables: Variables, connector: Connector) -> Result<AmazonS3, String> {
    let options = location.options.clone();
    variables.set("AWS_ENDPOINT_URL_S3", options.endpoint);
    variables.set("AWS_REGION", options.region);
    variables.set("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", options.virtual_hosted.map(|value| value.to_string()));
    variables.set(ENCRYPTION_VARIABLE, options.encryption);
    variables.set(KMS_KEY_VARIABLE, options.kms_key_id);
    // `object_store` ignores a key that comes without a type.
    if variables.get(KMS_KEY_VARIABLE).is_some() && variables.get(ENCRYPTION_VARIABLE).is_none() {
        variables.set(ENCRYPTION_VARIABLE, Some("aws:kms".to_owned()));
    }
    let mut builder = AmazonS3Builder::new();
    for (key, value) in variables.into_config::<AmazonS3ConfigKey>("AWS_") {
        builder = builder.with_config(key, value);
    }
    builder
        .with_bucket_name(location.bucket.as_str())
        .with_client_options(connector.options.clone())
        .with_http_connector(connector)
        .with_retry(retry_config())
        // A bucket with object lock rejects uploads that have no checksum.
        .with_checksum_algorithm(Checksum::SHA256)
        // Some services lack `DeleteObjects`, and we delete one object at a time anyway.
        .with_disable_bulk_delete(true)
        .build()
        .map_err(|error| describe(&error))
}

fn open_gcs(
    location: &BucketLocation,
    mut variables: Variables,
    connector: Connector,
) -> Result<GoogleCloudStorage, String> {
    variables.set("GOOGLE_BASE_URL", location.options.endpoint.clone());
    let mut builder = GoogleCloudStorageBuilder::new();
    for (key, value) in variables.into_config::<GoogleConfigKey>("GOOGLE_") {
        builder = builder.with_config(key, value);
    }
    builder
        .with_bucket_name(location.bucket.as_str())
        .with_client_options(connector.options.clone())
        .with_http_connector(connector)
        .with_retry(retry_config())
        .build()
        .map_err(|error| describe(&error))
}

fn open_azure(
    location: &BucketLocation,
    mut variables: Variables,
    connector: Connector,
) -> Result<MicrosoftAzure, String> {
    let options = location.options.clone();
    let account = options.account.ok_or("the storage account is not known: set `account` or AZURE_STORAGE_ACCOUNT")?;
    variables.set("AZURE_STORAGE_ENDPOINT", options.endpoint);
    // The Azure CLI has the first of these names, and App Service and Container Apps set the second.
    variables.set("AZURE_STORAGE_ACCOUNT_KEY", variables.get("AZURE_STORAGE_KEY"));
    variables.set("AZURE_MSI_ENDPOINT", variables.get("IDENTITY_ENDPOINT"));
    let mut builder = MicrosoftAzureBuilder::new();
    for (key, value) in variables.into_config::<AzureConfigKey>("AZURE_") {
        builder = builder.with_config(key, value);
    }
    builder
        .with_account(account)
        .with_container_name(location.bucket.as_str())
        // This option would replace the endpoint, from which the destination's site is derived.
        .with_use_emulator(false)
        .with_client_options(connector.options.clone())
        .with_http_connector(connector)
        .with_retry(retry_config())
        .build()
        .map_err(|error| describe(&error))
}

fn retry_config() -> RetryConfig {
    RetryConfig { max_retries: REQUEST_RETRIES, retry_timeout: REQUEST_TIMEOUT, ..RetryConfig::default() }
}

/// Removes URL queries, which hold a web identity token or an Azure SAS, and XML responses, which can quote the session
/// token. Only the error code of a response is kept.
fn redact(message: &str) -> String {
    let (text, xml) = message.split_once('<').unwrap_or((message, ""));
    let code = xml.split_once("Code>").and_then(|(_, rest)| rest.split('<').next());
    let words: Vec<&str> = text.split_whitespace().filter_map(|word| word.split('?').next()).chain(code).collect();
    words.join(" ").chars().filter(|c| !c.is_control()).take(ERROR_LENGTH_MAX).collect()
}

#[cfg(test)]
mod tests {
    use config::BucketOptions;
    use object_store::{ObjectStoreExt as _, PutMode};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    const AWS_KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];

    #[derive(Clone, Copy)]
    enum Call {
        Create,
        Delete,
    }

    /// Makes a call over plain HTTP, and returns the head of its request in lowercase.
    async fn request(api: StorageApi, options: BucketOptions, variables: &[(&str, &str)], call: Call) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let endpoint = Some(format!("http://{}", listener.local_addr().expect("has an address")));
        let options = BucketOptions { endpoint, ..options };
        let location = BucketLocation { api, bucket: "bucket".to_owned(), prefix: "prefix".to_owned(), options };
        let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let store = open_with(&location, Variables(variables.collect())).expect("opens");
        let path = object_store::path::Path::from("name");
        let send = async {
            let result = match call {
                Call::Create => store.put_opts(&path, Vec::<u8>::new().into(), PutMode::Create.into()).await.map(drop),
                Call::Delete => store.delete(&path).await,
            };
            result.expect("succeeds");
        };
        let serve = async {
            let (mut stream, _) = listener.accept().await.expect("accepts");
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.expect("reads"));
            }
            stream.write_all(b"HTTP/1.1 200 OK\r\nETag: \"1\"\r\nContent-Length: 0\r\n\r\n").await.expect("writes");
            (String::from_utf8(head).expect("is text"), stream)
        };
        let ((), (head, _stream)) = tokio::join!(send, serve);
        head.to_ascii_lowercase()
    }

    #[tokio::test]
    async fn each_cloud_gets_its_precondition_and_credentials() {
        let azure = BucketOptions { account: Some("account".to_owned()), ..BucketOptions::default() };
        let gcs_token = [("GOOGLE_BEARER_TOKEN", "token")];
        let azure_key = [("AZURE_STORAGE_KEY", "a2V5")];
        for (api, options, variables, condition, credentials) in [
            (StorageApi::S3, BucketOptions::default(), &AWS_KEYS[..], "if-none-match: *", "credential=id/"),
            (StorageApi::Gcs, BucketOptions::default(), &gcs_token[..], "if-generation-match: 0", "bearer token"),
            (StorageApi::Azure, azure, &azure_key[..], "if-none-match: *", "sharedkey account:"),
        ] {
            let head = request(api, options, variables, Call::Create).await;
            assert!(head.starts_with("put /bucket/prefix"), "{head}");
            assert!(head.contains(condition) && head.contains(credentials), "{head}");
        }
    }

    #[tokio::test]
    async fn s3_deletes_without_the_bulk_operation() {
        let head = request(StorageApi::S3, BucketOptions::default(), &AWS_KEYS, Call::Delete).await;
        assert!(head.starts_with("delete /bucket/prefix/name "), "{head}");
    }

    #[tokio::test]
    async fn s3_upload_follows_the_settings() {
        let managed = BucketOptions { encryption: Some("AES256".to_owned()), ..BucketOptions::default() };
        let kms = BucketOptions { kms_key_id: Some("alias/backups".to_owned()), ..BucketOptions::default() };
        let hosted = BucketOptions { virtual_hosted: Some(true), ..BucketOptions::default() };
        for (options, expected) in [
            (managed, "x-amz-server-side-encryption: aes256"),
            (kms.clone(), "x-amz-server-side-encryption: aws:kms"),
            (kms, "x-amz-server-side-encryption-aws-kms-key-id: alias/backups"),
            (hosted, "put /prefix/name "),
        ] {
            let head = request(StorageApi::S3, options, &AWS_KEYS, Call::Create).await;
            assert!(head.contains(expected), "{head}");
        }
    }

    #[test]
    fn tls_1_2_is_offered_without_a_ca_file() {
        crypto::tls::install_provider();
        let connector = Connector::new(None, None, REQUEST_TIMEOUT).expect("creates");
        assert!(connector.tls.crypto_provider().cipher_suites.iter().any(|suite| suite.tls13().is_none()));
    }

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
