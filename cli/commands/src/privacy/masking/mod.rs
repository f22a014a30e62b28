//! `chancery privacy mask`, `unmask` and `remask`: convert columns of a data set (docs/operate/masking.md).
//!
//! `reader` finds the values that `rules` names in each row, `convert` replaces them, and `output` holds the result
//! until all of it is written. All other bytes of the input are copied unchanged.

mod convert;
mod csv;
mod json_lines;
pub(crate) mod reader;
pub(crate) mod rules;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use chancery_client::Client;
use chancery_client::proto::kms::v1::{Algorithm, GetKeyRequest};
use clap::{ArgGroup, Args, ValueEnum};
use cli_common::input::text_file::read_manifest;
use cli_common::output::progress::Progress;
use cli_common::output::{Format, Show, counted, note, printable};
use cli_common::{Context, Exit, Failure};
use futures::TryStreamExt as _;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use self::convert::{Conversion, Converter};
use self::reader::{Reader, Syntax};
use self::rules::{PinnedKey, Rule, Rules};
use crate::shared::data_io::IoArgs;
use crate::shared::staged_output::Output;

/// Number of chunks of rows that are converted at the same time.
const CHUNKS_IN_FLIGHT: usize = 8;

/// Arguments of `mask`, which `unmask` shares.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("columns").required(true).args(["rules", "key"])))]
pub(crate) struct MaskArgs {
    /// YAML file that gives each column's key and version
    #[arg(long, value_name = "FILE")]
    rules: Option<PathBuf>,
    /// Use this key for an input with one value per line
    #[arg(long, value_name = "KEY", requires = "pinned", conflicts_with_all = ["data_format", "delimiter"])]
    key: Option<String>,
    /// Version of --key
    #[arg(id = "pinned", long = "version", value_name = "N", conflicts_with = "rules",
          value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    /// Tweak for --key; values with different tweaks cannot be joined
    #[arg(long, value_name = "TEXT", conflicts_with = "rules")]
    tweak: Option<String>,
    #[command(flatten)]
    data: DataArgs,
}

/// Arguments of `unmask`.
#[derive(Args, Debug)]
pub(crate) struct UnmaskArgs {
    #[command(flatten)]
    common: MaskArgs,
    /// Write partial values or placeholders where policy does not allow clear values, instead of failing
    #[arg(long)]
    allow_redaction: bool,
}

/// Arguments of `remask`.
#[derive(Args, Debug)]
pub(crate) struct RemaskArgs {
    /// Rules that the input was masked with
    #[arg(long, value_name = "FILE")]
    rules: PathBuf,
    /// The same rules with other key versions
    #[arg(long, value_name = "FILE")]
    to_rules: PathBuf,
    #[command(flatten)]
    data: DataArgs,
}

/// The data set's files and syntax.
#[derive(Args, Debug)]
struct DataArgs {
    #[command(flatten)]
    files: IoArgs,
    /// Format of the data [default: jsonl if --in ends with .jsonl or .ndjson, otherwise csv]
    #[arg(long = "format", value_name = "FORMAT")]
    data_format: Option<DataFormat>,
    /// Field delimiter of CSV: a punctuation character, or `tab` [default: ,]
    #[arg(long, value_name = "CHAR", value_parser = parse_delimiter)]
    delimiter: Option<u8>,
    /// Leave unquoted values that equal this text as they are, such as `\N` or NULL; not for JSON
    #[arg(long = "null", value_name = "TEXT")]
    null_marker: Option<String>,
    /// When masking, write `****` for a value that the key cannot mask, instead of failing; otherwise, leave `****` as
    /// it is
    #[arg(long)]
    redact_unmaskable: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum DataFormat {
    /// Comma-separated values with a header row.
    Csv,
    /// One JSON object per line.
    Jsonl,
}

/// Output of `mask`, `unmask` and `remask`.
#[derive(Serialize, Default)]
struct Summary {
    #[serde(skip)]
    verb: &'static str,
    /// The number of rows, without the header.
    rows: u64,
    /// The number of converted values.
    values: u64,
    /// Columns that the rules name, but that were left as they are.
    unchanged_columns: Vec<String>,
    /// Columns for which policy allowed only the view `partial` or `redacted`.
    views: BTreeMap<String, BTreeSet<&'static str>>,
    /// The number of values in each column that are `****` because its key could not mask them.
    unmaskable: BTreeMap<String, u64>,
}

/// Masks a data set.
pub(crate) async fn mask(args: MaskArgs, context: &Context) -> Result<(), Failure> {
    let (rules, syntax) = args.load(context)?;
    let to_conversion = |rule: &Rule| match rule {
        Rule::Key(key) => Conversion::Mask(key.clone()),
        Rule::Redact { keep_last } => Conversion::Redact { keep_last: *keep_last },
    };
    let conversions = rules.columns.values().map(to_conversion).collect();
    until_sigterm(convert_all("masked", &rules, conversions, &args.data, syntax, context.client().await?, context))
        .await
}

/// Unmasks a data set, except for its one-way columns.
pub(crate) async fn unmask(args: UnmaskArgs, context: &Context) -> Result<(), Failure> {
    let UnmaskArgs { common: args, allow_redaction } = args;
    let (rules, syntax) = args.load(context)?;
    let client = context.client().await?;
    let mut conversions = Vec::new();
    for (column, rule) in &rules.columns {
        conversions.push(match rule {
            // With `--key`, nothing else would be converted, so let the node refuse a token key.
            Rule::Key(key) if syntax == Syntax::Lines || !is_token_key(&client, column, key).await? => {
                Conversion::Unmask { key: key.clone(), allow_redaction }
            }
            Rule::Key(_) | Rule::Redact { .. } => Conversion::Keep,
        });
    }
    until_sigterm(convert_all("unmasked", &rules, conversions, &args.data, syntax, client, context)).await
}

/// Converts a masked data set to other versions of its keys.
pub(crate) async fn remask(args: RemaskArgs, context: &Context) -> Result<(), Failure> {
    let old = load_rules(&args.rules, context)?;
    let new = load_rules(&args.to_rules, context)?;
    let conversions = convert::plan_remask(&old, &new)?;
    let syntax = args.data.syntax(context)?;
    until_sigterm(convert_all("remasked", &new, conversions, &args.data, syntax, context.client().await?, context))
        .await
}

impl MaskArgs {
    fn load(&self, context: &Context) -> Result<(Rules, Syntax), Failure> {
        let syntax = self.data.syntax(context)?;
        match (&self.rules, &self.key, self.version) {
            (Some(path), ..) => Ok((load_rules(path, context)?, syntax)),
            (None, Some(key), Some(version)) => {
                let tweak = self.tweak.clone().unwrap_or_default();
                Ok((Rules::single(PinnedKey { name: context.key_name(key)?, version, tweak }), Syntax::Lines))
            }
            _ => Err(Failure::new(Exit::Usage, "pass --rules, or --key and --version")),
        }
    }
}

impl DataArgs {
    /// Checks the flags, and returns the syntax that they select.
    fn syntax(&self, context: &Context) -> Result<Syntax, Failure> {
        if self.files.output.is_none() && context.format() != Format::Table {
            let text = "`-o json` and `-o yaml` print a summary on stdout: write the data to a file with --out";
            return Err(Failure::new(Exit::Usage, text));
        }
        let extension = self.files.input.as_deref().and_then(Path::extension);
        let is_jsonl = extension.is_some_and(|extension| extension == "jsonl" || extension == "ndjson");
        match (self.data_format.unwrap_or(if is_jsonl { DataFormat::Jsonl } else { DataFormat::Csv }), self.delimiter) {
            (DataFormat::Csv, delimiter) => Ok(Syntax::Csv { delimiter: delimiter.unwrap_or(b',') }),
            (DataFormat::Jsonl, None) if self.null_marker.is_some() => {
                Err(Failure::new(Exit::Usage, "--null does not apply to JSON, whose nulls are kept anyway: remove it"))
            }
            (DataFormat::Jsonl, None) => Ok(Syntax::JsonLines),
            (DataFormat::Jsonl, Some(_)) => {
                Err(Failure::new(Exit::Usage, "--delimiter applies only to CSV: remove it"))
            }
        }
    }
}

impl Show for Summary {
    fn text(&self) -> String {
        let values = counted(self.values, "value");
        let rows = counted(self.rows, "row");
        let mut lines = vec![format!("{} {values} in {rows}", self.verb)];
        if !self.unchanged_columns.is_empty() {
            let cause = if self.verb == "unmasked" { "they are one-way" } else { "their rules are the same" };
            let columns = printable(&self.unchanged_columns.join(", "));
            lines.push(format!("left these columns as they are, because {cause}: {columns}"));
        }
        for (column, views) in &self.views {
            let views = Vec::from_iter(views.iter().copied()).join(" or ");
            lines.push(format!("policy allowed only the {views} view of `{}`", printable(column)));
        }
        for (column, count) in &self.unmaskable {
            let values = counted(*count, "unmaskable value");
            let column = printable(column);
            lines.push(format!("`{column}` has **** in place of {values}"));
        }
        lines.join("\n")
    }
}

/// Runs a command, and drops it on SIGTERM, which would otherwise leave a temporary file with clear values.
async fn until_sigterm(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let mut terminate = signal(SignalKind::terminate())
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot handle SIGTERM: {error}")))?;
    tokio::select! {
        result = command => result,
        _ = terminate.recv() => Err(Failure::new(Exit::Failed, "stopped by SIGTERM")),
    }
}

/// Applies one conversion to each column of `rules`, and prints the summary.
async fn convert_all(
    verb: &'static str,
    rules: &Rules,
    conversions: Vec<Conversion>,
    data: &DataArgs,
    syntax: Syntax,
    client: Client,
    context: &Context,
) -> Result<(), Failure> {
    let (input, total) = data.files.open_input().await?;
    let reader = Reader::new(input, syntax, rules)?.with_null_marker(data.null_marker.as_deref());
    let columns = rules.columns.keys().cloned().zip(conversions).collect();
    let converter = Converter { client, syntax, columns, redact_unmaskable: data.redact_unmaskable };
    let mut output = Output::create(data.files.output.as_deref())?;
    let progress = Progress::new(total);
    let kept = converter.columns.iter().filter(|(_, conversion)| *conversion == Conversion::Keep);
    let unchanged_columns = kept.map(|(column, _)| column.clone()).collect();
    let mut summary = Summary { verb, unchanged_columns, ..Summary::default() };

    let chunks = futures::stream::try_unfold(reader, |mut reader| async move {
        let rows = reader.next_chunk().await?;
        Ok::<_, Failure>((!rows.is_empty()).then_some((rows, reader)))
    });
    let mut chunks = std::pin::pin!(chunks.map_ok(|rows| converter.convert(rows)).try_buffered(CHUNKS_IN_FLIGHT));
    let mut bytes_read = 0;
    while let Some(chunk) = chunks.try_next().await.map_err(|failure| failure.append("nothing was written"))? {
        output.write(&chunk.output)?;
        bytes_read += chunk.input_bytes;
        progress.set(bytes_read);
        summary.rows += chunk.rows;
        summary.values += chunk.values;
        for (column, count) in chunk.unmaskable {
            summary.values -= count;
            *summary.unmaskable.entry(column).or_default() += count;
        }
        for (column, view) in chunk.views {
            summary.views.entry(column).or_default().insert(view);
        }
    }
    progress.clear();
    output.finish().await?;

    if matches!(syntax, Syntax::Csv { .. }) {
        summary.rows = summary.rows.saturating_sub(1);
    }
    if data.files.output.is_some() {
        return context.print(&summary);
    }
    note(&summary.text());
    Ok(())
}

fn load_rules(path: &Path, context: &Context) -> Result<Rules, Failure> {
    if path == Path::new("-") {
        return Err(Failure::new(Exit::Usage, "stdin is for the data: put the rules in a file"));
    }
    // The other lines of a YAML error quote the file, which may be the data set by mistake.
    let first_line =
        |failure: Failure| Failure::new(failure.exit(), failure.message().lines().next().unwrap_or_default());
    let rules = Rules::new(read_manifest(path).map_err(first_line)?, |key| context.key_name(key));
    rules.map_err(|failure| failure.with_prefix(&format!("`{}`", path.display())))
}

async fn is_token_key(client: &Client, column: &str, key: &PinnedKey) -> Result<bool, Failure> {
    let found = client.keys().get(GetKeyRequest { name: key.name.clone() }).await;
    let found = found.map_err(|error| Failure::from(error).with_prefix(&format!("column `{}`", printable(column))))?;
    Ok(found.algorithm() == Algorithm::HmacSha256Token)
}

fn parse_delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\t" => Ok(b'\t'),
        [byte] if byte.is_ascii_punctuation() && *byte != b'"' => Ok(*byte),
        _ => Err("use one punctuation character other than a quote, or `tab`".to_owned()),
    }
}
