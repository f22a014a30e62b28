//! `chancery security replay`: runs the detectors over a cluster's audit logs or a file of OCSF events, and shows the
//! findings and responses of a cluster in `enforce` mode.

mod cluster;
mod report;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read as _};
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use cli_common::input::values::{TimeArg, parse_duration, parse_past_time};
use cli_common::output::{counted, note, printable};
use cli_common::{Context, Exit, Failure, cluster_time};
use detect::{Config, Replay};
use state::SimulatedCluster;
use types::detection::Window;
use types::{IndicatorListName, Millis, Time, TrustDomain, WindowName};

use self::report::Collector;
use super::read_text;
use super::validate::read_rules;

const LINE_BYTES_MAX: u64 = 1 << 20;
/// Number of malformed lines that are explained.
const EXPLAINED_MAX: usize = 10;

/// Arguments of `security replay`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("input").required(true).args(["file", "since"])))]
pub(crate) struct ReplayArgs {
    /// A file with one OCSF event on each line, or - for stdin; needs no cluster
    file: Option<PathBuf>,
    /// Replay the cluster's audit records since this time (RFC 3339) or age (30d), with its current rules and settings
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    since: Option<TimeArg>,
    /// Also run this Sigma file, or those in this directory; can be repeated
    #[arg(long, value_name = "PATH")]
    rules: Vec<PathBuf>,
    /// A file of known-bad addresses, ranges and certificate hashes; can be repeated
    #[arg(long, value_name = "FILE")]
    indicators: Vec<PathBuf>,
    /// Treat this key, or another system's resource ID such as an ARN, as a canary; can be repeated
    #[arg(long, value_name = "KEY", conflicts_with = "since")]
    canary: Vec<String>,
    /// How long to observe a new identity before reporting deviations from its baseline [default: the cluster's,
    /// or 48h for a file]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    learning_period: Option<Millis>,
    /// Report certificates of this trust domain that have no issuance record in the file
    #[arg(long, value_name = "NAME", value_parser = TrustDomain::parse, conflicts_with = "since")]
    trust_domain: Option<TrustDomain>,
}

/// The configuration to replay with.
#[derive(Default)]
struct Setup {
    config: Config,
    windows: BTreeMap<WindowName, Window>,
    cluster: SimulatedCluster,
}

pub(super) async fn run(args: &ReplayArgs, context: &Context) -> Result<(), Failure> {
    let (replay, learning_period, errors) = match &args.file {
        Some(file) => {
            let (mut replay, learning_period) = start(Setup::default(), args, context)?;
            let read = if file.as_os_str() == "-" {
                read_lines(std::io::stdin().lock(), &mut replay)
            } else {
                std::fs::File::open(file).and_then(|file| read_lines(BufReader::new(file), &mut replay))
            };
            (replay, learning_period, read.map_err(|error| Failure::from_file_error("read", file, &error))?)
        }
        None => {
            let client = context.client().await?;
            let (mut replay, learning_period) = start(cluster::fetch_setup(&client).await?, args, context)?;
            let since = cluster_time::resolve(&client, args.since.unwrap_or(TimeArg::At(Time::EPOCH))).await?;
            cluster::read_logs(&client, since, &mut replay).await?;
            (replay, learning_period, Vec::new())
        }
    };
    let (collector, lines) = replay.finish();
    let is_learning = collector.period.is_some_and(|(first, last)| last.since(first) < learning_period);
    context.print(&collector.into_view(lines, args.file.is_some()))?;
    if is_learning {
        note(&format!(
            "warning: the events span less than the learning period of {learning_period}, so no baseline was applied"
        ));
    }
    if lines.late > 0 {
        let advice = if args.file.is_some() { ": sort the file by `time` for exact results" } else { "" };
        note(&format!("warning: {} came too late to be put in order{advice}", counted(lines.late, "event")));
    }
    if errors.is_empty() {
        return Ok(());
    }
    let malformed = counted(lines.malformed, "malformed line");
    Err(Failure::new(Exit::Invalid, format!("the input has {malformed}\n{}", errors.join("\n")))
        .hint("write one OCSF event on each line; `jq -c '.[]'` converts a JSON array"))
}

/// Adds the flags to `setup`, and starts a replay. Also returns its learning period.
fn start(setup: Setup, args: &ReplayArgs, context: &Context) -> Result<(Replay<Collector>, Millis), Failure> {
    let Setup { mut config, windows, mut cluster } = setup;
    config.rules.extend(read_rules(&args.rules)?.into_iter().map(|rule| (rule.name, rule.text)));
    for path in &args.indicators {
        let (name, list) = read_list(path)?;
        config.indicators.entry(name).or_default().extend(list);
    }
    for key in &args.canary {
        let is_foreign = key.contains([':', '/']) && !key.starts_with("namespaces/") && !key.starts_with("alias/");
        config.canaries.insert(if is_foreign { key.clone() } else { context.key_name(key)? });
    }
    let learning_period = args.learning_period.unwrap_or(config.learning_period);
    config.learning_period = learning_period;
    if let Some(name) = &args.trust_domain {
        (config.trust_domain, cluster.trust_domain) = (Some(name.to_string()), Some(name.clone()));
    }
    let (replay, invalid) = Replay::new(config, windows, Collector::new(cluster));
    for (name, error) in invalid {
        note(&printable(&format!("warning: rule `{name}` does not run: {error}")));
    }
    Ok((replay, learning_period))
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
fn read_lines(mut input: impl BufRead, replay: &mut Replay<Collector>) -> std::io::Result<Vec<String>> {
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
                let text = text.trim_start_matches('\u{feff}').trim_end();
                replay.push_line(text, number).map_err(|error| error.to_string())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_continues_after_bad_lines() {
        let event = br#"{"class_uid":6003,"time":1,"api":{"operation":"Sign"}}"#;
        let long = vec![b'x'; 3 << 20];
        let lines: [&[u8]; 5] = [event, &long, b"\xff", b"{", event];
        let collector = Collector::new(SimulatedCluster::default());
        let (mut replay, _) = Replay::new(Config::default(), BTreeMap::new(), collector);
        let errors = read_lines(lines.join(&b'\n').as_slice(), &mut replay).unwrap();
        assert_eq!(errors.iter().map(|error| &error[..6]).collect::<Vec<_>>(), ["line 2", "line 3", "line 4"]);
        let (_, counts) = replay.finish();
        assert_eq!((counts.evaluated, counts.malformed), (2, 3));
    }
}
