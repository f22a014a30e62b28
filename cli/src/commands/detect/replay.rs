//! `chancery detect replay`: runs the detectors over a file of OCSF events, without a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read as _};
use std::path::{Path, PathBuf};

use clap::Args;
use detect::{Config, Detector, LineCounts, Replay};
use serde::Serialize;
use types::detection::{Alert, ResponseStep, Severity};
use types::limits::LEARNING_PERIOD_DEFAULT;
use types::{IndicatorListName, Millis, TrustDomain};

use super::read_text;
use super::validate::read_rules;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::values::{format_minute, parse_duration};
use crate::output::{Table, counted, note, printable};

const LINE_BYTES_MAX: u64 = 1 << 20;
/// Number of malformed lines that are explained.
const EXPLAINED_MAX: usize = 10;

/// Arguments of `detect replay`.
#[derive(Args, Debug)]
pub(crate) struct ReplayArgs {
    /// A file with one OCSF event on each line, or - for stdin
    file: PathBuf,
    /// Also run this Sigma file, or those in this directory; can be repeated
    #[arg(long, value_name = "PATH")]
    rules: Vec<PathBuf>,
    /// A file of known-bad addresses, ranges and certificate hashes; can be repeated
    #[arg(long, value_name = "FILE")]
    indicators: Vec<PathBuf>,
    /// Treat this key, or another system's resource ID such as an ARN, as a canary; can be repeated
    #[arg(long, value_name = "KEY")]
    canary: Vec<String>,
    /// How long to observe a new identity before reporting deviations from its baseline [default: 48h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    learning_period: Option<Millis>,
    /// Report certificates of this trust domain that have no issuance record in the file
    #[arg(long, value_name = "NAME", value_parser = TrustDomain::parse)]
    trust_domain: Option<TrustDomain>,
}

#[derive(Serialize)]
struct ReplayView {
    findings: Vec<FindingView>,
    lines: LineCounts,
}

#[derive(Serialize)]
struct FindingView {
    rule: String,
    title: String,
    summary: String,
    severity: Severity,
    technique: String,
    subject: String,
    /// The steps that the evidence would justify.
    steps: BTreeSet<ResponseStep>,
    first_event_time: String,
    last_event_time: String,
    evidence: Vec<EvidenceView>,
}

#[derive(Serialize)]
struct EvidenceView {
    time: String,
    record: String,
    description: String,
}

pub(super) fn run(args: &ReplayArgs, context: &Context) -> Result<(), Failure> {
    let mut detector = Detector::default();
    if let Some((name, error)) = detector.configure(read_config(args, context)?).first() {
        return Err(Failure::new(Exit::Invalid, format!("the rule `{name}` is invalid: {error}")));
    }
    let mut replay = Replay::new(detector);
    let read = if args.file.as_os_str() == "-" {
        read_lines(std::io::stdin().lock(), &mut replay)
    } else {
        std::fs::File::open(&args.file).and_then(|file| read_lines(BufReader::new(file), &mut replay))
    };
    let errors = read.map_err(|error| Failure::from_file_error("read", &args.file, &error))?;
    let (findings, lines) = replay.finish();
    let text = format_text(&findings, lines);
    context.print_as(&ReplayView { findings: findings.into_iter().map(FindingView::from).collect(), lines }, &text)?;
    if lines.late > 0 {
        let late = counted(lines.late, "event");
        note(&format!("warning: {late} came too late to be put in order: sort the file by `time` for exact results"));
    }
    if errors.is_empty() {
        return Ok(());
    }
    let malformed = counted(lines.malformed, "malformed line");
    Err(Failure::new(Exit::Invalid, format!("the input has {malformed}\n{}", errors.join("\n")))
        .hint("write one OCSF event on each line; `jq -c '.[]'` converts a JSON array"))
}

impl From<Alert> for FindingView {
    fn from(alert: Alert) -> Self {
        let evidence = alert.evidence.into_iter().map(|item| EvidenceView {
            time: item.at.to_rfc3339(),
            record: item.record,
            description: item.description,
        });
        Self {
            rule: format!("rules/{}", alert.rule),
            title: alert.title,
            summary: alert.summary,
            severity: alert.severity,
            technique: alert.technique,
            subject: alert.subject,
            steps: alert.steps,
            first_event_time: alert.first_event.to_rfc3339(),
            last_event_time: alert.last_event.to_rfc3339(),
            evidence: evidence.collect(),
        }
    }
}

fn read_config(args: &ReplayArgs, context: &Context) -> Result<Config, Failure> {
    let mut indicators = BTreeMap::<IndicatorListName, Vec<String>>::new();
    for path in &args.indicators {
        let (name, list) = read_list(path)?;
        indicators.entry(name).or_default().extend(list);
    }
    let is_foreign =
        |key: &str| key.contains([':', '/']) && !key.starts_with("namespaces/") && !key.starts_with("alias/");
    let canaries = args.canary.iter().map(|key| if is_foreign(key) { Ok(key.clone()) } else { context.key_name(key) });
    Ok(Config {
        rules: read_rules(&args.rules)?.into_iter().map(|rule| (rule.name, rule.text)).collect(),
        canaries: canaries.collect::<Result<_, Failure>>()?,
        indicators,
        learning_period: args.learning_period.unwrap_or(LEARNING_PERIOD_DEFAULT),
        trust_domain: args.trust_domain.as_ref().map(ToString::to_string),
        ..Config::default()
    })
}

/// Reads an indicator list. It is named after the file, if that gives a valid name.
fn read_list(path: &Path) -> Result<(IndicatorListName, Vec<String>), Failure> {
    let invalid = |message: String| Failure::new(Exit::Invalid, printable(&format!("{}:{message}", path.display())));
    let text = read_text(path)?;
    let list = detect::rules::parse_indicators(&text)
        .map_err(|error| invalid(format!("{}: {}", error.line, error.message)))?;
    let name = IndicatorListName::parse(&path.file_stem().unwrap_or_default().to_string_lossy())
        .or_else(|_| IndicatorListName::parse("indicators"));
    Ok((name.map_err(|error| invalid(error.to_string()))?, list))
}

/// Passes every line to `replay`. Returns the explanations of the first malformed ones.
fn read_lines(mut input: impl BufRead, replay: &mut Replay) -> std::io::Result<Vec<String>> {
    let (mut errors, mut line) = (Vec::new(), Vec::new());
    for number in 1_u64.. {
        line.clear();
        let length = input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
        if length == 0 {
            break;
        }
        let text = if length as u64 == LINE_BYTES_MAX && !line.ends_with(b"\n") {
            input.skip_until(b'\n')?;
            Err("it is longer than 1 MiB")
        } else {
            std::str::from_utf8(&line).map_err(|_| "it is not UTF-8 text: decompress or convert the file first")
        };
        let result = match text {
            Ok(text) => {
                replay.push(text.trim_start_matches('\u{feff}').trim_end(), number).map_err(|error| error.to_string())
            }
            Err(problem) => {
                replay.count_malformed();
                Err(format!("line {number}: {problem}"))
            }
        };
        errors.extend(result.err());
        errors.truncate(EXPLAINED_MAX);
    }
    Ok(errors)
}

fn format_text(findings: &[Alert], lines: LineCounts) -> String {
    let totals = format!(
        "{} in {}; {} of other classes skipped, {}",
        counted(findings.len() as u64, "finding"),
        counted(lines.evaluated, "event"),
        counted(lines.skipped, "event"),
        counted(lines.malformed, "malformed line"),
    );
    if findings.is_empty() {
        return totals;
    }
    let mut table = Table::new(["FIRST EVENT", "SEVERITY", "RULE", "ATT&CK", "SUMMARY"]);
    for finding in findings {
        table.row([
            format_minute(finding.first_event),
            finding.severity.to_string(),
            finding.rule.to_string(),
            if finding.technique.is_empty() { "-".to_owned() } else { finding.technique.clone() },
            finding.summary.clone(),
        ]);
    }
    format!("{}\n\n{totals}", table.text().trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_continues_after_bad_lines() {
        let event = br#"{"class_uid":6003,"time":1,"api":{"operation":"Sign"}}"#;
        let long = vec![b'x'; 3 << 20];
        let lines: [&[u8]; 5] = [event, &long, b"\xff", b"{", event];
        let mut replay = Replay::new(Detector::default());
        let errors = read_lines(lines.join(&b'\n').as_slice(), &mut replay).unwrap();
        assert_eq!(errors.iter().map(|error| &error[..6]).collect::<Vec<_>>(), ["line 2", "line 3", "line 4"]);
        let (findings, counts) = replay.finish();
        assert_eq!(
            format_text(&findings, counts),
            "0 findings in 2 events; 0 events of other classes skipped, 3 malformed lines"
        );
    }
}
