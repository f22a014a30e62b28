//! `chancery privacy subject encrypt` and `decrypt`: encrypt or decrypt one value with a subject's key.

use chancery_client::proto::kms::v1::{
    DecryptForSubjectRequest, EncryptForSubjectRequest, ItemError, SubjectCiphertext, SubjectPlaintext,
};
use clap::Args;
use cli_common::input::values::format_size;
use cli_common::{Context, Exit, Failure, ResultExt as _};
use serde_json::json;
use types::Reason;
use types::limits::UNARY_PLAINTEXT_BYTES_MAX;

use super::ids::IdArgs;
use crate::shared::ciphertext::{UNARY_BYTES_MAX, read_bytes_or_base64};
use crate::shared::data_io::{Data, IoArgs};
use crate::shared::encryption_context::EncryptionContextArgs;
use crate::shared::recipient::{RECIPIENT_OVERHEAD_BYTES, Recipient, RecipientArgs};

/// Arguments of `privacy subject encrypt`, which `privacy subject decrypt` also takes.
#[derive(Args, Debug)]
pub(crate) struct DataArgs {
    #[command(flatten)]
    id: IdArgs,
    #[command(flatten)]
    binding: EncryptionContextArgs,
    #[command(flatten)]
    files: IoArgs,
}

/// Arguments of `privacy subject decrypt`.
#[derive(Args, Debug)]
pub(crate) struct DecryptArgs {
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    recipient: RecipientArgs,
}

/// Runs `privacy subject encrypt`.
pub(super) async fn encrypt(args: DataArgs, context: &Context) -> Result<(), Failure> {
    let binding = args.binding.to_binding(context.namespace().clone())?;
    let input = args.files.read_up_to(UNARY_PLAINTEXT_BYTES_MAX + 1);
    let (subject_id, plaintext) = args.read(UNARY_PLAINTEXT_BYTES_MAX, input).await?;
    let bytes = plaintext.len();
    let pairs = EncryptionContextArgs::wire_context(&binding);
    let item = SubjectPlaintext { subject_id, plaintext, context: pairs, additional_authenticated_data: binding.aad };
    let request = EncryptForSubjectRequest { parent: context.parent(), items: vec![item] };
    let result = only(context.client().await?.subjects().encrypt(request).await?.results)?;
    check(result.error).hint_for(
        Reason::SubjectErased,
        "if the person has returned, `chancery privacy subject create ID --recreate`",
    )?;
    args.write(context, &result.ciphertext, Data::Ciphertext, bytes, "encrypted")
}

/// Runs `privacy subject decrypt`.
pub(super) async fn decrypt(args: DecryptArgs, context: &Context) -> Result<(), Failure> {
    let recipient = args.recipient.load()?;
    let args = args.data;
    let binding = args.binding.to_binding(context.namespace().clone())?;
    let (subject_id, ciphertext) =
        args.read(UNARY_BYTES_MAX, read_bytes_or_base64(&args.files, UNARY_BYTES_MAX)).await?;
    let pairs = EncryptionContextArgs::wire_context(&binding);
    let item = SubjectCiphertext { subject_id, ciphertext, context: pairs, additional_authenticated_data: binding.aad };
    let request = DecryptForSubjectRequest {
        parent: context.parent(),
        items: vec![item],
        recipient_public_key: recipient.public_key(),
    };
    let result = only(context.client().await?.subjects().decrypt(request).await?.results)?;
    check(result.error)
        .hint_for(Reason::InvalidCiphertext, "pass the ID, `--namespace` and `--context` that were used to encrypt")?;
    let output = recipient.output(result.plaintext, result.ciphertext_for_recipient)?;
    if matches!(recipient, Recipient::Other(_)) {
        let bytes = output.len().saturating_sub(RECIPIENT_OVERHEAD_BYTES);
        let verb = "decrypted, and encrypted to the recipient";
        return args.write(context, output.expose(), Data::CiphertextForRecipient, bytes, verb);
    }
    args.write(context, output.expose(), Data::Plaintext, output.len(), "decrypted")
}

impl DataArgs {
    /// Returns the subject ID and the input.
    async fn read(
        &self,
        max_bytes: usize,
        input: impl Future<Output = Result<Vec<u8>, Failure>>,
    ) -> Result<(String, Vec<u8>), Failure> {
        if self.id.reads_stdin() && self.files.input.is_none() {
            return Err(Failure::new(Exit::Usage, "the ID and the data cannot both come from stdin").hint("--in FILE"));
        }
        let id = self.id.read_one()?;
        let input = input.await?;
        if input.len() > max_bytes {
            let hint = "encrypt larger data with a random key of your own, and encrypt that key for the subject";
            return Err(Failure::new(Exit::Invalid, "a subject's key encrypts at most 64 KiB at a time").hint(hint));
        }
        Ok((id, input))
    }

    /// Writes the result, and reports the size of the plaintext.
    fn write<'a>(
        &self,
        context: &Context,
        result: &'a [u8],
        field: fn(&'a [u8]) -> Data<'a>,
        plaintext_bytes: usize,
        verb: &'static str,
    ) -> Result<(), Failure> {
        self.files.write(context, result)?;
        let summary = format!("{} {verb}", format_size(plaintext_bytes as u64));
        self.files.print_result(context, json!({ "plaintext_bytes": plaintext_bytes }), field(result), &summary)
    }
}

fn only<T>(results: Vec<T>) -> Result<T, Failure> {
    results.into_iter().next().ok_or_else(|| Failure::new(Exit::Failed, "the node returned no result"))
}

fn check(error: Option<ItemError>) -> Result<(), Failure> {
    error.map_or(Ok(()), |error| Err(Failure::from_item_refusal(chancery_client::batch::refusal(error))))
}
