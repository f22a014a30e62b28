//! `chancery crypto rewrap --key KEY`: rewraps one `vault:vN:` ciphertext per line, such as a column of a table.
//!
//! Line N of the output belongs to line N of the input, and empty lines stay empty. Nothing is written unless every
//! line succeeds.

use chancery_client::Client;
use chancery_client::batch::ItemResult as _;
use chancery_client::envelope::AssociatedData;
use chancery_client::proto::kms::v1::{BatchReEncryptRequest, ReEncryptItem};
use cli_common::input::values::short_name;
use cli_common::output::counted;
use cli_common::output::progress::Progress;
use cli_common::{Context, Exit, Failure};
use prost::Message as _;
use serde::Serialize;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use types::Reason;
use types::limits::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX};

use crate::shared::data_io::{Data, IoArgs, read_failure};
use crate::shared::encryption_context::EncryptionContextArgs;
use crate::shared::staged_output::Output;
use crate::shared::vault_text;

/// The most bytes of items in one batch, which leaves room for the names, framing and checksums.
const ITEM_BYTES_MAX: usize = BATCH_BYTES_MAX - 16 * 1_024;

/// Output of `crypto rewrap --key`.
#[derive(Serialize, Default)]
struct LinesView {
    /// The key and version of the last new ciphertext.
    key: String,
    version: u32,
    rewrapped: u64,
}

/// Rewraps the ciphertexts of the key `name` to its primary version, or to that of `to`.
pub(super) async fn run(
    name: String,
    to: Option<String>,
    binding: &AssociatedData,
    files: &IoArgs,
    context: &Context,
) -> Result<(), Failure> {
    let (input, total) = files.open_input().await?;
    let mut run = Run {
        client: context.client().await?,
        request: BatchReEncryptRequest { name, destination_name: to.unwrap_or_default(), ..Default::default() },
        line_numbers: Vec::new(),
        item_bytes: 0,
        output: if files.is_inline(context) { None } else { Some(Output::create(files.output.as_deref())?) },
        text: String::new(),
        lines_written: 0,
        view: LinesView::default(),
    };
    let mut input = BufReader::new(input);
    let progress = Progress::new(total);
    let mut line = Vec::new();
    let mut number = 0;
    let mut bytes_read = 0;
    loop {
        line.clear();
        let read = (&mut input).take(vault_text::TEXT_BYTES_MAX as u64).read_until(b'\n', &mut line).await;
        if read.map_err(|error| read_failure(files.input.as_deref(), &error))? == 0 {
            break;
        }
        number += 1;
        bytes_read += line.len() as u64;
        if !line.trim_ascii().is_empty() {
            run.add(number, to_item(&line, binding).map_err(|failure| at_line(failure, number))?).await?;
        }
        progress.set(bytes_read);
    }
    run.send().await?;
    progress.clear();
    run.pad_to(number);
    if let Some(mut output) = run.output {
        output.write(run.text.as_bytes())?;
        output.finish().await?;
    }
    let summary = match &run.view {
        LinesView { rewrapped: 0, .. } => "the input has no ciphertexts".to_owned(),
        LinesView { key, version, rewrapped } => {
            format!("{} rewrapped to {} v{version}", counted(*rewrapped, "ciphertext"), short_name(key))
        }
    };
    files.print_result(context, json!(run.view), Data::Ciphertext(run.text.as_bytes()), &summary)
}

struct Run {
    client: Client,
    /// The next batch, the line number of each of its items, and their size.
    request: BatchReEncryptRequest,
    line_numbers: Vec<u64>,
    item_bytes: usize,
    /// `None` if the result is part of the JSON or YAML output.
    output: Option<Output>,
    /// The lines that are not in `output` yet.
    text: String,
    lines_written: u64,
    view: LinesView,
}

impl Run {
    async fn add(&mut self, number: u64, item: ReEncryptItem) -> Result<(), Failure> {
        if self.line_numbers.len() == BATCH_ITEMS_MAX || self.item_bytes + item.encoded_len() > ITEM_BYTES_MAX {
            self.send().await?;
        }
        self.item_bytes += item.encoded_len();
        self.line_numbers.push(number);
        self.request.items.push(item);
        Ok(())
    }

    /// Rewraps the pending items, and writes their lines.
    async fn send(&mut self) -> Result<(), Failure> {
        let items = std::mem::take(&mut self.request.items);
        let numbers = std::mem::take(&mut self.line_numbers);
        self.item_bytes = 0;
        if items.is_empty() {
            return Ok(());
        }
        let request = BatchReEncryptRequest { items, ..self.request.clone() };
        let response = self.client.crypto().batch_re_encrypt(request).await;
        let mut results =
            response.map_err(|error| Failure::from(error).append("nothing was written"))?.results.into_iter();
        for number in numbers {
            let result = results.next().unwrap_or_default().into_result();
            let new = result.map_err(|refusal| at_line(Failure::from_item_refusal(refusal), number))?;
            self.pad_to(number - 1);
            self.text.push_str(&vault_text::from_ciphertext(new.version, &new.ciphertext));
            self.pad_to(number);
            self.view = LinesView { key: new.key, version: new.version, rewrapped: self.view.rewrapped + 1 };
        }
        match &mut self.output {
            Some(output) => output.write(std::mem::take(&mut self.text).as_bytes()),
            None => Ok(()),
        }
    }

    /// Ends lines until there are `count` of them.
    fn pad_to(&mut self, count: u64) {
        self.text.extend((self.lines_written..count).map(|_| '\n'));
        self.lines_written = count;
    }
}

fn to_item(line: &[u8], binding: &AssociatedData) -> Result<ReEncryptItem, Failure> {
    let ciphertext = vault_text::to_ciphertext(line).filter(|ciphertext| ciphertext.len() <= ITEM_BYTES_MAX);
    let ciphertext = ciphertext.ok_or_else(|| {
        Failure::new(Exit::Invalid, format!("expected vault:vN:BASE64, of at most {ITEM_BYTES_MAX} bytes"))
    })?;
    Ok(ReEncryptItem {
        ciphertext,
        source_context: EncryptionContextArgs::wire_context(binding),
        source_additional_authenticated_data: binding.aad.clone(),
        destination_context: EncryptionContextArgs::wire_context(binding),
        destination_additional_authenticated_data: binding.aad.clone(),
        ..Default::default()
    })
}

fn at_line(failure: Failure, number: u64) -> Failure {
    failure
        .with_prefix(&format!("line {number}"))
        .append("nothing was written")
        .hint_for(Reason::InvalidCiphertext, "check `--key`, and pass the same `--context` that was used to encrypt")
}
