//! `chancery auth operator recover`: enrolls a new admin when none is left.
//!
//! The caller connects to a node's admin socket and proves that it can unlock the node's seal.

use std::path::{Path, PathBuf};

use chancery_client::Error;
use chancery_client::proto::cluster::v1::RecoverOperatorRequest;
use clap::{ArgGroup, Args};
use cli_common::admin_socket::{admin_channel, seal_status};
use cli_common::enrollment::{Enrollment, KeyProtectionArgs, save_profile};
use cli_common::input::passphrase;
use cli_common::input::values::{parse_duration, to_wire_duration};
use cli_common::output::fields::table_date;
use cli_common::output::note;
use cli_common::{Context, Exit, Failure};
use crypto::SecretBytes;
use proto::rpc::RpcChannel as _;
use tonic::transport::Channel;
use transport::credentials::CredentialsDir;
use types::limits::RECOVERY_APPROVAL_WAIVER;
use types::{Millis, OperatorName, Reason};

/// Arguments of `auth operator recover`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("node").required(true)))]
pub(crate) struct RecoverArgs {
    /// Operator name that has never been used: lowercase letters, digits and hyphens
    name: OperatorName,
    /// Data directory of an unsealed node on this machine, which contains its admin.sock
    #[arg(long, value_name = "DIR", group = "node")]
    data_dir: Option<PathBuf>,
    /// Path of the admin socket, instead of --data-dir
    #[arg(long, value_name = "PATH", group = "node")]
    socket: Option<PathBuf>,
    /// File (mode 0600) whose first line is the node's seal passphrase; prompts if omitted
    #[arg(long, value_name = "FILE", requires = "node")]
    seal_passphrase_file: Option<PathBuf>,
    /// File (mode 0600) whose first line is one share of the node's seal; repeat for each share; prompts if omitted
    #[arg(long, value_name = "FILE", requires = "node", conflicts_with = "seal_passphrase_file")]
    share_file: Vec<PathBuf>,
    /// Lifetime of the enrollment, at most 365d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Millis>,
    #[command(flatten)]
    key: KeyProtectionArgs,
}

/// Generates a key in the credentials directory and enrolls its public key as an admin.
pub(crate) async fn run(args: RecoverArgs, context: &Context) -> Result<(), Failure> {
    let socket = args.socket.clone().or_else(|| args.data_dir.as_ref().map(|dir| dir.join("admin.sock")));
    let channel = admin_channel(&socket.unwrap_or_default()).await?;
    let credentials_dir = CredentialsDir::create(context.credentials_dir()?)?;
    if let Some(profile) = credentials_dir.profile()? {
        let message =
            format!("`{}` already holds the credentials of {}", credentials_dir.path().display(), profile.name);
        return Err(Failure::new(Exit::Conflict, message).hint("pass a new directory with --credentials"));
    }
    let (passphrase, shares) = read_secrets(&args, &channel).await?;
    let signer = args.key.load_or_generate_key(&credentials_dir, context)?;
    let request = RecoverOperatorRequest {
        operator_id: args.name.to_string(),
        spki: signer.spki_der(),
        ttl: args.ttl.map(to_wire_duration),
        passphrase: passphrase.expose().to_vec(),
        shares: shares.iter().map(|share| String::from_utf8_lossy(share.expose()).into_owned()).collect(),
        request_id: chancery_client::api::request_id(),
    };
    let response = channel.unary(request).await.map_err(|status| recovery_failure(&status))?.into_inner();
    let operator = response.operator.unwrap_or_default();
    let enrollment = Enrollment {
        cluster_id: response.cluster_id,
        cluster_key_hash: response.cluster_key_hash,
        operator: operator.name.clone(),
    };
    save_profile(&credentials_dir, &enrollment, context, &channel).await?;
    context.print_message_as(
        &operator,
        &format!(
            "enrolled {} as admin until {} → {}",
            operator.name,
            table_date(operator.expire_time.as_ref()),
            credentials_dir.path().display()
        ),
    )?;
    note(&format!(
        "next: restore the other admins with `chancery auth operator enroll NAME --public-key-file FILE --role admin \
         --cluster-wide`; for {RECOVERY_APPROVAL_WAIVER} that needs no approval, until there are enough to approve \
         each other's changes"
    ));
    note(&recovery_advice(!shares.is_empty()));
    Ok(())
}

/// Reads the passphrase or shares that the node's seal requires. Both are empty for a seal that needs no secret.
async fn read_secrets(args: &RecoverArgs, node: &Channel) -> Result<(SecretBytes, Vec<SecretBytes>), Failure> {
    let status = seal_status(node).await?;
    if status.sealed {
        return Err(Failure::new(Exit::Unavailable, "this node is sealed").hint("chancery seal unseal"));
    }
    let read_secret = |file: Option<&Path>, prompt: &str, file_option: &str| {
        passphrase::read_existing(file, prompt, file_option).map_err(|reason| Failure::new(Exit::Denied, reason))
    };
    let empty = || SecretBytes::from_vec(Vec::new());
    if !args.share_file.is_empty() {
        let shares = args.share_file.iter().map(|file| read_secret(Some(file), "", "--share-file"));
        return Ok((empty(), shares.collect::<Result<_, _>>()?));
    }
    let has_seal = |kind: &str| status.slots.iter().any(|slot| slot.seal_type == kind);
    let file = args.seal_passphrase_file.as_deref();
    if file.is_none() && (has_seal("file") || has_seal("pkcs11") || has_seal("awskms")) {
        return Ok((empty(), Vec::new()));
    }
    if file.is_some() || has_seal("passphrase") {
        return Ok((read_secret(file, "seal passphrase: ", "--seal-passphrase-file")?, Vec::new()));
    }
    let needed = status.slots.iter().map(|slot| slot.threshold).find(|needed| *needed > 0).unwrap_or(0);
    let shares = (1..=needed).map(|number| read_secret(None, &format!("share {number} of {needed}: "), "--share-file"));
    Ok((empty(), shares.collect::<Result<_, _>>()?))
}

fn recovery_advice(used_shares: bool) -> String {
    let logged = "every node has logged this recovery; `chancery cluster status` warns about it until the operator is \
                  revoked, or re-enrolled by an admin that was not itself recovered";
    let replace_shares = "a person who saw the shares used for this recovery can unseal a node: replace them with \
                          `chancery seal rekey`";
    if used_shares { format!("{logged}\n{replace_shares}") } else { logged.to_owned() }
}

fn recovery_failure(status: &tonic::Status) -> Failure {
    Failure::from(Error::from_status(status))
        .hint_for(Reason::AlreadyExists, "choose another name, or pass a new directory for the key with --credentials")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advises_replacing_shares_only_if_they_were_used() {
        assert!(recovery_advice(true).contains("shares"));
        assert!(!recovery_advice(false).contains("shares"));
    }
}
