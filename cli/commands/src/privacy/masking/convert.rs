//! Converts the values in a chunk of rows, locally or with batched calls to `MaskingService`.

use std::collections::BTreeSet;
use std::time::Duration;

use chancery_client::batch::masking_value;
use chancery_client::proto::kms::v1::{MaskRequest, MaskingResult, RemaskRequest, UnmaskRequest, UnmaskView};
use chancery_client::{Client, Error};
use cli_common::output::printable;
use cli_common::{Exit, Failure};
use types::Reason;
use types::limits::{BATCH_BYTES_MAX, MASKING_VALUES_MAX};

use super::reader::{Row, Syntax};
use super::rules::{PinnedKey, Rule, Rules};

/// A longer value is not sent. Nodes refuse it anyway, but it could make a whole call too large.
const VALUE_BYTES_MAX: usize = 16 * 1_024;
/// The size of the values in one call, which leaves room for their encoding and the other fields.
const CALL_BYTES_MAX: usize = BATCH_BYTES_MAX - 2 * VALUE_BYTES_MAX;
/// How many times to repeat a call that was still rate limited at its timeout. The SDK retries until then.
const RATE_LIMIT_RETRIES: u32 = 30;
const RATE_LIMIT_DELAY: Duration = Duration::from_secs(1);
const UNMASKABLE_HINT: &str = "if the value stands for NULL, pass it as --null; or else pass --redact-unmaskable";
/// What replaces a redacted value.
const REDACTED: &str = "****";

/// What to do with the values of one column.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Conversion {
    Keep,
    Redact { keep_last: usize },
    Mask(PinnedKey),
    Unmask { key: PinnedKey, allow_redaction: bool },
    Remask { key: PinnedKey, source_version: u32 },
}

/// Converts the chunks of one data set.
pub(super) struct Converter {
    pub(super) client: Client,
    pub(super) syntax: Syntax,
    /// The name and conversion of each column, in the order of [`Rules::columns`].
    pub(super) columns: Vec<(String, Conversion)>,
    /// Whether a value that its key cannot mask becomes [`REDACTED`], which unmasking and remasking then keep.
    pub(super) redact_unmaskable: bool,
}

/// A converted chunk.
#[derive(Default)]
pub(super) struct Converted {
    pub(super) output: Vec<u8>,
    pub(super) input_bytes: u64,
    pub(super) rows: u64,
    pub(super) values: u64,
    /// The columns that were not unmasked in clear, each with its view.
    pub(super) views: BTreeSet<(String, &'static str)>,
    /// The columns that have values which their key could not mask, each with their number.
    pub(super) unmaskable: Vec<(String, u64)>,
}

/// A value to replace, with the number of its row.
type Slot<'a> = (u64, &'a mut String);

impl Conversion {
    const fn is_remote(&self) -> bool {
        !matches!(self, Self::Keep | Self::Redact { .. })
    }
}

impl Converter {
    /// Converts every cell, or fails. The calls for one chunk are sequential, which bounds the calls in flight.
    pub(super) async fn convert(&self, mut rows: Vec<Row>) -> Result<Converted, Failure> {
        let mut converted = Converted { rows: rows.len() as u64, ..Converted::default() };
        let mut slots: Vec<Vec<Slot<'_>>> = self.columns.iter().map(|_| Vec::new()).collect();
        for Row { number, cells, .. } in &mut rows {
            // Drop the cells of unchanged columns, so that their bytes are copied as they are.
            cells.retain(|cell| !matches!(self.columns.get(cell.column), Some((_, Conversion::Keep))));
            for cell in cells {
                let slots = slots.get_mut(cell.column).ok_or_else(|| internal("a value has no rule"))?;
                slots.push((*number, &mut cell.value));
                converted.values += 1;
            }
        }
        for ((name, conversion), mut slots) in self.columns.iter().zip(slots) {
            let views = self.convert_column(name, conversion, slots.iter_mut().collect()).await?;
            let redacted = slots.iter().filter(|(_, value)| value.as_str() == REDACTED).count() as u64;
            if self.redact_unmaskable && conversion.is_remote() && redacted > 0 {
                converted.unmaskable.push((name.clone(), redacted));
            }
            converted.views.extend(views.into_iter().map(|view| (name.clone(), view)));
        }
        for row in &rows {
            row.write(self.syntax, &mut converted.output)?;
            converted.input_bytes += row.bytes.len() as u64;
        }
        Ok(converted)
    }

    /// Replaces the values of one column. Returns the views other than the clear one that policy chose.
    async fn convert_column(
        &self,
        name: &str,
        conversion: &Conversion,
        mut slots: Vec<&mut Slot<'_>>,
    ) -> Result<Vec<&'static str>, Failure> {
        let column = (self.syntax != Syntax::Lines).then(|| format!("column `{}`", printable(name)));
        let at_row = |row: u64, failure: Failure| match &column {
            Some(column) => failure.with_prefix(&format!("row {row}, {column}")),
            None => failure.with_prefix(&format!("row {row}")),
        };
        let is_remote = conversion.is_remote();
        let may_redact = self.redact_unmaskable && matches!(conversion, Conversion::Mask(_));
        if self.redact_unmaskable && is_remote {
            for (_, value) in slots.iter_mut().filter(|(_, value)| may_redact && value.len() > VALUE_BYTES_MAX) {
                REDACTED.clone_into(value);
            }
            slots.retain(|(_, value)| value.as_str() != REDACTED);
        }
        if let Some((row, _)) = slots.iter().find(|(_, value)| is_remote && value.len() > VALUE_BYTES_MAX) {
            return Err(at_row(
                *row,
                Failure::new(Exit::Invalid, "the value is too long to mask: use `redact` or --redact-unmaskable"),
            ));
        }
        let mut views = Vec::new();
        let mut remaining = slots.as_mut_slice();
        while !remaining.is_empty() {
            let length = batch_length(remaining.iter().map(|(_, value)| value.len()));
            let (batch, rest) = remaining.split_at_mut(length);
            remaining = rest;
            let values: Vec<String> = batch.iter_mut().map(|(_, value)| std::mem::take(&mut **value)).collect();
            let (results, view) = self.call_with_retries(conversion, &values).await.map_err(|error| match &column {
                Some(column) => Failure::from(error).with_prefix(column),
                None => Failure::from(error),
            })?;
            if results.len() != batch.len() {
                return Err(internal("the node returned the wrong number of results"));
            }
            for ((row, value), result) in batch.iter_mut().zip(results) {
                **value = match masking_value(result) {
                    Ok(converted) => converted,
                    Err(refusal) => {
                        let is_unmaskable = matches!(conversion, Conversion::Mask(_))
                            && matches!(refusal.reason, Reason::InvalidArgument | Reason::LimitExceeded);
                        let failure = at_row(*row, Failure::from_item_refusal(refusal));
                        match (is_unmaskable, may_redact) {
                            (true, true) => REDACTED.to_owned(),
                            (true, false) => return Err(failure.hint(UNMASKABLE_HINT)),
                            (false, _) => return Err(failure),
                        }
                    }
                };
            }
            views.extend(view);
        }
        Ok(views)
    }

    async fn call_with_retries(
        &self,
        conversion: &Conversion,
        values: &[String],
    ) -> Result<(Vec<MaskingResult>, Option<&'static str>), Error> {
        for _ in 0..RATE_LIMIT_RETRIES {
            match self.call(conversion, values.to_vec()).await {
                Err(error) if error.reason() == Some(Reason::RateLimited) => tokio::time::sleep(RATE_LIMIT_DELAY).await,
                result => return result,
            }
        }
        self.call(conversion, values.to_vec()).await
    }

    /// Converts one batch. Also returns the view, if policy allowed less than the clear values.
    async fn call(
        &self,
        conversion: &Conversion,
        values: Vec<String>,
    ) -> Result<(Vec<MaskingResult>, Option<&'static str>), Error> {
        let masking = self.client.masking();
        let local = |value: String| MaskingResult { value, error: None };
        Ok(match conversion {
            Conversion::Keep => (values.into_iter().map(local).collect(), None),
            Conversion::Redact { keep_last } => {
                (values.iter().map(|value| local(redact(value, *keep_last))).collect(), None)
            }
            Conversion::Mask(key) => {
                let PinnedKey { name, version, tweak } = key.clone();
                (masking.mask(MaskRequest { name, version, tweak, values }).await?.results, None)
            }
            Conversion::Unmask { key, allow_redaction } => {
                let PinnedKey { name, version, tweak } = key.clone();
                let allow_redaction = *allow_redaction;
                let response = masking.unmask(UnmaskRequest { name, version, tweak, values, allow_redaction }).await?;
                let view = match response.view() {
                    UnmaskView::Clear => None,
                    UnmaskView::Partial => Some("partial"),
                    UnmaskView::Redacted | UnmaskView::Unspecified => Some("redacted"),
                };
                (response.results, view)
            }
            Conversion::Remask { key, source_version } => {
                let PinnedKey { name, version, tweak } = key.clone();
                let source_version = *source_version;
                (masking.remask(RemaskRequest { name, source_version, version, tweak, values }).await?.results, None)
            }
        })
    }
}

/// Returns the conversion of each column from the `old` rules to the `new` ones, which may differ only in versions.
pub(super) fn plan_remask(old: &Rules, new: &Rules) -> Result<Vec<Conversion>, Failure> {
    let invalid = |text: String| Failure::new(Exit::Invalid, text);
    if !old.columns.keys().eq(new.columns.keys()) {
        return Err(invalid("--rules and --to-rules have different columns: change only the versions".to_owned()));
    }
    let mut conversions = Vec::new();
    for ((column, from), to) in old.columns.iter().zip(new.columns.values()) {
        conversions.push(match (from, to) {
            _ if from == to => Conversion::Keep,
            (Rule::Key(from), Rule::Key(to)) if from.name == to.name && from.tweak == to.tweak => {
                Conversion::Remask { key: to.clone(), source_version: from.version }
            }
            _ => {
                let column = printable(column);
                return Err(invalid(format!(
                    "the rules for `{column}` differ in more than the version: unmask and mask it"
                )));
            }
        });
    }
    if conversions.iter().all(|conversion| *conversion == Conversion::Keep) {
        return Err(invalid(
            "--rules and --to-rules have the same versions: set the new ones in --to-rules".to_owned(),
        ));
    }
    Ok(conversions)
}

/// Returns `****` and the last `keep_last` characters. They are left out if less than a third would be hidden.
pub(super) fn redact(value: &str, keep_last: usize) -> String {
    let length = value.chars().count();
    let hidden = length.saturating_sub(keep_last);
    let skipped = if hidden * 3 >= length { hidden } else { length };
    REDACTED.chars().chain(value.chars().skip(skipped)).collect()
}

/// Returns how many of the leading values, given by their sizes, fit in one call. It is at least one.
pub(super) fn batch_length(sizes: impl Iterator<Item = usize>) -> usize {
    let mut total = 0_usize;
    let fitting = sizes.take(MASKING_VALUES_MAX).take_while(|size| {
        total += *size;
        total <= CALL_BYTES_MAX
    });
    fitting.count().max(1)
}

fn internal(text: &str) -> Failure {
    Failure::new(Exit::Failed, text)
}
