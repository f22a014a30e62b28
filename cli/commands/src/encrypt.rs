//! `chancery encrypt`: encrypts a file or stdin.

use std::io::IsTerminal as _;

use chancery_client::envelope::{AssociatedData, EncryptSummary, KmsKeyProvider, encrypt, encrypt_to_file};
use chancery_client::proto::kms::v1::{EncryptRequest, EncryptResponse};
use clap::Args;
use cli_common::input::values::{format_size, namespace_of};
use cli_common::output::progress::Progress;
use cli_common::{Context, Failure};
use tokio::io::AsyncReadExt as _;
use types::limits::UNARY_PLAINTEXT_BYTES_MAX;
use zeroize::Zeroizing;

use crate::shared::ciphertext::write_text;
use crate::shared::data_io::{Data, IoArgs, cipher_view, read_failure, stdout_or_buffer};
use crate::shared::encryption_context::EncryptionContextArgs;
use crate::shared::keys::{add_key_hints, explain_vault_format};
use crate::shared::{armor, vault_text};

/// Arguments of `encrypt`.
#[derive(Args, Debug)]
pub(crate) struct EncryptArgs {
    /// Short name, alias/NAME, or namespaces/NAMESPACE/keys/NAME
    key: String,
    /// Write the ciphertext as text (base64), which can be copied and pasted [default: only on a terminal]
    #[arg(short, long)]
    armor: bool,
    #[command(flatten)]
    binding: EncryptionContextArgs,
    #[command(flatten)]
    files: IoArgs,
}

/// Encrypts a file or stdin.
pub(crate) async fn run(mut args: EncryptArgs, context: &Context) -> Result<(), Failure> {
    args.armor |= args.files.output.is_none() && std::io::stdout().is_terminal();
    let key = context.key_or_alias_name(&args.key)?;
    let binding = args.binding.to_binding(namespace_of(&key).unwrap_or_else(|| context.namespace().clone()))?;
    let (mut rest, total) = args.files.open_input().await?;
    // The full size is reserved, because reallocation would leave plaintext in freed memory.
    let mut start = Zeroizing::new(Vec::with_capacity(UNARY_PLAINTEXT_BYTES_MAX + 1));
    let read = (&mut rest).take(UNARY_PLAINTEXT_BYTES_MAX as u64 + 1).read_to_end(&mut start).await;
    if read.map_err(|error| read_failure(args.files.input.as_deref(), &error))? <= UNARY_PLAINTEXT_BYTES_MAX {
        return encrypt_on_node(&args, key, binding, &start, context).await;
    }
    let input = start.as_slice().chain(rest);
    let keys = KmsKeyProvider::new(context.client().await?, key.clone());
    let progress = Progress::new(total);
    let mut buffer = Vec::new();
    let encrypted = match &args.files.output {
        _ if args.armor && !args.files.is_inline(context) => {
            let produce = async |output| encrypt(&keys, &binding, input, output, |bytes| progress.set(bytes)).await;
            write_text(&args.files, produce).await?
        }
        Some(path) => encrypt_to_file(&keys, &binding, input, path, |bytes| progress.set(bytes)).await,
        None => {
            encrypt(&keys, &binding, input, stdout_or_buffer(context, &mut buffer), |bytes| progress.set(bytes)).await
        }
    };
    progress.clear();
    let EncryptSummary { version, bytes } = encrypted.map_err(|error| {
        let message = "a Vault key cannot encrypt a file of more than 64 KiB: use a native key";
        explain_vault_format(add_key_hints(args.files.to_failure(error), &args.key), message)
    })?;
    let summary = format!("{} encrypted with v{version}", format_size(bytes));
    args.files.print_result(context, cipher_view(&key, version, bytes), Data::Ciphertext(&buffer), &summary)
}

/// Encrypts a single message. Unlike envelope encryption, this also works with a Vault key.
async fn encrypt_on_node(
    args: &EncryptArgs,
    key: String,
    binding: AssociatedData,
    plaintext: &[u8],
    context: &Context,
) -> Result<(), Failure> {
    let request = EncryptRequest {
        name: key.clone(),
        plaintext: plaintext.to_vec(),
        context: EncryptionContextArgs::wire_context(&binding),
        additional_authenticated_data: binding.aad,
        ..Default::default()
    };
    let response = context.client().await?.crypto().encrypt(request).await;
    let EncryptResponse { ciphertext, version, .. } =
        response.map_err(|error| add_key_hints(Failure::from(error), &args.key))?;
    let output = if vault_text::has_prefix(&ciphertext) {
        [ciphertext.as_slice(), b"\n"].concat()
    } else if args.armor {
        armor::encode(&ciphertext).into_bytes()
    } else {
        ciphertext.clone()
    };
    args.files.write(context, &output)?;
    let plaintext_bytes = plaintext.len() as u64;
    let summary = format!("{} encrypted with v{version}", format_size(plaintext_bytes));
    args.files.print_result(
        context,
        cipher_view(&key, version, plaintext_bytes),
        Data::Ciphertext(&ciphertext),
        &summary,
    )
}
