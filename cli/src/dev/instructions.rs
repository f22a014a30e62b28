//! The instructions for using a running development cluster from another terminal.

use chancery_client::credentials::CredentialsDir;
use chancery_client::private_file;
use chancery_client::proto::access::v1::{CreateAccessTokenRequest, CreateAwsCredentialsRequest};
use chancery_client::tls::Identity;
use types::limits::ACCESS_TOKEN_TTL_MAX;
use zeroize::Zeroizing;

use super::dev_cluster::{DevCluster, DevPrincipal};
use super::report::{AwsEnvironment, Environment, Variables};
use super::step_error::StepError;
use super::steps::KEY;
use crate::input::values;
use crate::output::fields::certificate_pem;

const AWS_REGION: &str = "us-east-1";
const CA_FILE: &str = "ca.pem";
/// The admin's certificate and private key, in one file as curl accepts them.
const CLIENT_FILE: &str = "admin.pem";

/// Writes the files that curl and the clients of Vault and AWS need, and creates the admin's credentials for them.
pub(super) async fn prepare(cluster: &DevCluster) -> Result<Environment, StepError> {
    write_tls_files(cluster).await?;
    let ttl = Some(values::to_wire_duration(ACCESS_TOKEN_TTL_MAX));
    let (tokens, ca_file) = (cluster.client()?.tokens(), cluster.layout.path(CA_FILE).display().to_string());
    let token = tokens.create(CreateAccessTokenRequest { ttl, ..Default::default() }).await?.token;
    let nodes: Vec<_> = cluster.nodes.iter().map(|node| node.ports.api.to_string()).collect();
    let variables = Variables {
        chancery_addr: nodes.join(","),
        chancery_identity: cluster.layout.path(DevPrincipal::Operator.dir_name()).display().to_string(),
        chancery_cluster_key: cluster.cluster_key_hash()?.to_hex(),
        chancery_url: format!("https://{}", cluster.first_node_address()?),
        chancery_cacert: ca_file.clone(),
        spiffe_endpoint_socket: format!("unix://{}", cluster.agent_socket().display()),
        vault_addr: cluster.vault_url()?,
        vault_cacert: ca_file.clone(),
        vault_token: token.clone(),
    };
    let request = CreateAwsCredentialsRequest { ttl, namespace: String::new() };
    let credentials = tokens.create_aws_credentials(request).await?;
    let aws = AwsEnvironment {
        aws_endpoint_url_kms: cluster.aws_url()?,
        aws_endpoint_url_sts: cluster.aws_url()?,
        aws_ca_bundle: ca_file,
        aws_region: AWS_REGION,
        aws_default_region: AWS_REGION,
        aws_access_key_id: credentials.access_key_id,
        aws_secret_access_key: credentials.secret_access_key,
        aws_session_token: credentials.session_token,
    };
    Ok(Environment { variables, token, aws })
}

/// Returns the shell commands to print.
pub(super) fn commands(cluster: &DevCluster, Environment { variables, aws, .. }: &Environment) -> String {
    let Variables {
        chancery_addr,
        chancery_identity,
        chancery_cluster_key,
        chancery_url,
        chancery_cacert,
        spiffe_endpoint_socket,
        vault_addr,
        vault_cacert,
        vault_token,
    } = variables;
    let AwsEnvironment {
        aws_endpoint_url_kms,
        aws_endpoint_url_sts,
        aws_ca_bundle,
        aws_region,
        aws_default_region,
        aws_access_key_id,
        aws_secret_access_key,
        aws_session_token,
    } = aws;
    let bin = cluster.program().parent().map(|directory| directory.display().to_string()).unwrap_or_default();
    format!(
        r#"In another terminal:
  export PATH="{bin}:$PATH"
  export CHANCERY_ADDR={chancery_addr} CHANCERY_IDENTITY={chancery_identity}
  export CHANCERY_CLUSTER_KEY={chancery_cluster_key}
  export SPIFFE_ENDPOINT_SOCKET={spiffe_endpoint_socket}
  export CHANCERY_URL={chancery_url} CHANCERY_CACERT={chancery_cacert}
  export VAULT_ADDR={vault_addr} VAULT_CACERT={vault_cacert}
  export VAULT_TOKEN={vault_token}
  export AWS_ENDPOINT_URL_KMS={aws_endpoint_url_kms} AWS_ENDPOINT_URL_STS={aws_endpoint_url_sts}
  export AWS_CA_BUNDLE={aws_ca_bundle} AWS_REGION={aws_region} AWS_DEFAULT_REGION={aws_default_region}
  export AWS_ACCESS_KEY_ID={aws_access_key_id} AWS_SECRET_ACCESS_KEY={aws_secret_access_key}
  export AWS_SESSION_TOKEN={aws_session_token}
  curl --cacert "$CHANCERY_CACERT" --cert {client_file} \
    -H 'Content-Type: application/json' -d '{{"plaintext": "aGVsbG8="}}' "$CHANCERY_URL/v1/{KEY}:encrypt"
  aws kms encrypt --key-id {key_id} --plaintext aGVsbG8=
Ctrl-C stops everything. The tokens last {ACCESS_TOKEN_TTL_MAX}; for others, run `chancery auth token create` or
`chancery auth aws credentials`."#,
        key_id = values::short_name(KEY),
        client_file = cluster.layout.path(CLIENT_FILE).display(),
    )
}

async fn write_tls_files(cluster: &DevCluster) -> Result<(), StepError> {
    let roots: String = cluster.api_roots().await?.iter().map(|root| certificate_pem(root)).collect();
    private_file::write(&cluster.layout.path(CA_FILE), roots.as_bytes())?;

    let credentials = CredentialsDir::open(cluster.layout.path(DevPrincipal::Operator.dir_name()))?;
    let signer = credentials.read_key(&|| Err("`chancery dev` does not support encrypted keys".to_owned()))?;
    let certified = Identity::self_signed(&signer, "admin", values::now())?.certified_key();
    let mut file = Zeroizing::new(pem::encode(&pem::Pem::new("PRIVATE KEY", signer.to_pkcs8().expose())));
    file.extend(certified.cert.iter().map(|der| certificate_pem(der)));
    Ok(private_file::write(&cluster.layout.path(CLIENT_FILE), file.as_bytes())?)
}
