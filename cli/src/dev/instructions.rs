//! The instructions for using a running development cluster from another terminal.

use chancery_client::credentials::CredentialsDir;
use chancery_client::private_file;
use chancery_client::proto::access::v1::CreateAccessTokenRequest;
use chancery_client::tls::Identity;
use types::limits::ACCESS_TOKEN_TTL_MAX;
use zeroize::Zeroizing;

use super::dev_cluster::{DevCluster, DevPrincipal};
use super::report::VaultEnvironment;
use super::step_error::StepError;
use super::steps::KEY;
use crate::input::values;
use crate::output::fields::certificate_pem;

const CA_FILE: &str = "ca.pem";
/// The admin's certificate and private key, in one file as curl accepts them.
const CLIENT_FILE: &str = "admin.pem";

/// Writes the files that curl and Vault's clients need, and creates an admin token for those clients.
pub(super) async fn prepare(cluster: &DevCluster) -> Result<VaultEnvironment, StepError> {
    write_tls_files(cluster).await?;
    let ttl = Some(values::to_wire_duration(ACCESS_TOKEN_TTL_MAX));
    let token = cluster.client()?.tokens().create(CreateAccessTokenRequest { ttl, ..Default::default() }).await?;
    let vault_cacert = cluster.layout.path(CA_FILE).display().to_string();
    Ok(VaultEnvironment { vault_addr: cluster.vault_url()?, vault_cacert, vault_token: token.token })
}

/// Returns the shell commands to print.
pub(super) fn commands(cluster: &DevCluster, vault: &VaultEnvironment) -> String {
    let VaultEnvironment { vault_addr, vault_cacert, vault_token } = vault;
    let bin = cluster.program().parent().map(|directory| directory.display().to_string()).unwrap_or_default();
    let nodes: Vec<_> = cluster.nodes.iter().map(|node| node.ports.api.to_string()).collect();
    let path = |name: &str| cluster.layout.path(name).display().to_string();
    format!(
        r#"In another terminal:
  export PATH="{bin}:$PATH"
  export CHANCERY_ADDR={addresses} CHANCERY_IDENTITY={admin}
  export SPIFFE_ENDPOINT_SOCKET=unix://{socket}
  export CHANCERY_URL=https://{first} CHANCERY_CACERT={ca_file}
  export VAULT_ADDR={vault_addr} VAULT_CACERT={vault_cacert}
  export VAULT_TOKEN={vault_token}
  curl --cacert "$CHANCERY_CACERT" --cert {client_file} \
    -H 'Content-Type: application/json' -d '{{"plaintext": "aGVsbG8="}}' "$CHANCERY_URL/v1/{KEY}:encrypt"
The token lasts {ACCESS_TOKEN_TTL_MAX}; `chancery token create` prints another. Ctrl-C stops everything."#,
        addresses = nodes.join(","),
        admin = path(DevPrincipal::Operator.dir_name()),
        socket = cluster.agent_socket().display(),
        first = nodes.first().map_or("", String::as_str),
        ca_file = path(CA_FILE),
        client_file = path(CLIENT_FILE),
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
