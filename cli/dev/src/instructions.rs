//! The instructions for using a running development cluster from another terminal.

use chancery_client::proto::access::v1::{CreateAccessTokenRequest, CreateAwsCredentialsRequest};
use cli_common::input::values;
use cli_common::output::fields::certificate_pem;
use transport::credentials::CredentialsDir;
use transport::private_file;
use transport::tls::Identity;
use types::limits::ACCESS_TOKEN_TTL_MAX;
use types::shell::shell_quote;
use zeroize::Zeroizing;

use crate::dev_cluster::{DevCluster, DevPrincipal};
use crate::report::Environment;
use crate::step_error::StepError;
use crate::steps::KEY;

const AWS_REGION: &str = "us-east-1";
const CA_FILE: &str = "ca.pem";
/// The admin's certificate and private key, in one file as curl accepts them.
const CLIENT_FILE: &str = "admin.pem";

/// Writes the files that curl and the clients of Vault and AWS need, and creates the admin's credentials for them.
pub(super) async fn prepare(cluster: &DevCluster) -> Result<Environment, StepError> {
    write_tls_files(cluster).await?;
    let ttl = Some(values::to_wire_duration(ACCESS_TOKEN_TTL_MAX));
    let tokens = cluster.client()?.tokens();
    let ca_file = cluster.layout.path(CA_FILE).display().to_string();
    let token = tokens.create(CreateAccessTokenRequest { ttl, ..Default::default() }).await?.token;
    let nodes: Vec<_> = cluster.nodes.iter().map(|node| node.ports.api.to_string()).collect();
    let variables = [
        ("CHANCERY_ADDR", nodes.join(",")),
        ("CHANCERY_CACERT", ca_file.clone()),
        ("CHANCERY_CLUSTER_KEY", cluster.cluster_key_hash()?.to_hex()),
        ("CHANCERY_CREDENTIALS", cluster.layout.path(DevPrincipal::Operator.dir_name()).display().to_string()),
        ("CHANCERY_URL", format!("https://{}", cluster.first_node_address()?)),
        ("SPIFFE_ENDPOINT_SOCKET", format!("unix://{}", cluster.agent_socket().display())),
        ("VAULT_ADDR", cluster.vault_url()?),
        ("VAULT_CACERT", ca_file.clone()),
        ("VAULT_TOKEN", token.clone()),
    ];
    let request = CreateAwsCredentialsRequest { ttl, namespace: String::new() };
    let credentials = tokens.create_aws_credentials(request).await?;
    let aws = [
        ("AWS_ACCESS_KEY_ID", credentials.access_key_id),
        ("AWS_CA_BUNDLE", ca_file),
        // boto3 and version 1 of the aws CLI do not read `AWS_REGION`.
        ("AWS_DEFAULT_REGION", AWS_REGION.to_owned()),
        ("AWS_ENDPOINT_URL_KMS", cluster.aws_url()?),
        ("AWS_ENDPOINT_URL_STS", cluster.aws_url()?),
        ("AWS_REGION", AWS_REGION.to_owned()),
        ("AWS_SECRET_ACCESS_KEY", credentials.secret_access_key),
        ("AWS_SESSION_TOKEN", credentials.session_token),
    ];
    Ok(Environment { variables: variables.into(), token, aws: aws.into() })
}

/// Returns the shell commands to print.
pub(super) fn commands(cluster: &DevCluster, Environment { variables, aws, .. }: &Environment) -> String {
    let bin = cluster.program().parent().map(|directory| directory.display().to_string()).unwrap_or_default();
    let assignments: Vec<_> =
        variables.iter().chain(aws).map(|(name, value)| format!("{name}={}", shell_quote(value))).collect();
    let exports: Vec<_> = assignments.chunks(2).map(|pair| format!("  export {}", pair.join(" "))).collect();
    format!(
        r#"In another terminal:
  export PATH={bin}:"$PATH"
{exports}

  # Then, for example:
  curl --cacert "$CHANCERY_CACERT" --cert {client_file} \
    -H 'Content-Type: application/json' -d '{{"plaintext": "aGVsbG8="}}' "$CHANCERY_URL/v1/{KEY}:encrypt"
  aws kms encrypt --key-id {key_id} --plaintext aGVsbG8=
Ctrl-C stops everything. The tokens last {ACCESS_TOKEN_TTL_MAX}; for others, run `chancery auth token create` or
`chancery auth aws credentials`."#,
        bin = shell_quote(&bin),
        exports = exports.join("\n"),
        key_id = values::short_name(KEY),
        client_file = shell_quote(&cluster.layout.path(CLIENT_FILE).display().to_string()),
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
