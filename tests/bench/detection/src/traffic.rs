//! `traffic`: replays recorded request rates as one workload each, with and without a thief (docs/BENCHMARKS.md).

use std::path::{Path, PathBuf};

use access::traffic::{Summarizer, TICK};
use detect::Config;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use types::limits::BATCH_ITEMS_MAX;
use types::{Action, Time};

use crate::leader::{self, Leader, Raised};
use crate::records::{Caller, DAY, Flow, HOUR, MINUTE, Workload, host_address, sketch};
use crate::verdict;

/// The thief's rates, as multiples of the series' mean.
const THIEF_RATES: [f64; 2] = [1.0, 2.0];
/// When the thieves start, after the start of the series. Each is replayed on its own.
const THIEF_STARTS: [u64; 2] = [3 * DAY + 5 * HOUR, 7 * DAY + 14 * HOUR];
const THIEF_DURATION: u64 = 3 * DAY;

/// The arguments of `bench-detection traffic`.
#[derive(clap::Args)]
pub(crate) struct TrafficArgs {
    /// A directory of CSV files with the rates of services. Each row starts with a time and the requests until the next.
    #[arg(long)]
    services: PathBuf,
    /// The same for bursty traffic.
    #[arg(long)]
    bursty: PathBuf,
    /// Describe each finding without a thief.
    #[arg(long)]
    verbose: bool,
}

/// The requests in each minute.
struct Series {
    name: String,
    start: u64,
    minutes: Vec<f64>,
}

/// The sums over the series of one directory.
#[derive(Default)]
struct Totals {
    weeks: f64,
    /// The findings as decryptions, and as requests in the mesh.
    findings: [usize; 2],
    contained: usize,
    /// The thieves at the highest rate, and how many of them were reported within a day.
    thieves: (usize, usize),
}

pub(crate) fn run(args: &TrafficArgs) -> Result<(), String> {
    println!("Recorded traffic. Findings are without a thief; the last columns show the hours until one is reported.");
    println!(
        "{:<24}{:>7}{:>10}{:>10}{:>7}  Thief at 1x, 2x the mean",
        "Series", "Weeks", "Mean/min", "Findings", "Mesh"
    );
    let services = score(&args.services, args.verbose)?;
    let bursty = score(&args.bursty, args.verbose)?;
    let contained = services.contained + bursty.contained;
    println!(
        "\nTarget: no response to an innocent caller, even if every rule is enforced: {} ({contained})",
        verdict(contained == 0)
    );
    let [decryptions, mesh] = services.findings.map(|count| count as f64 / services.weeks);
    println!("Findings per identity-week of services: {decryptions:.2} as decryptions, {mesh:.2} in the mesh");
    let [decryptions, mesh] = bursty.findings.map(|count| count as f64 / bursty.weeks);
    println!(
        "Target: at most 0.1 findings per identity-week on bursty traffic: {} ({decryptions:.2} as decryptions, {mesh:.2} in \
         the mesh)",
        verdict(decryptions.max(mesh) <= 0.1)
    );
    let (thieves, reported) = services.thieves;
    let is_met = verdict(reported == thieves);
    println!(
        "Target: a thief at twice a service's mean rate reported within a day: {is_met} ({reported} of {thieves})"
    );
    Ok(())
}

/// Prints a row for each series in a directory.
fn score(directory: &Path, is_verbose: bool) -> Result<Totals, String> {
    let entries = directory.read_dir().map_err(|error| format!("cannot read {}: {error}", directory.display()))?;
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "csv"));
    paths.sort();
    if paths.is_empty() {
        return Err(format!("{} has no .csv files", directory.display()));
    }
    let mut totals = Totals::default();
    for path in paths {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let text = std::fs::read_to_string(&path).map_err(|error| error.to_string());
        let series = text.and_then(|text| Series::parse(&name, &text));
        let series = series.map_err(|problem| format!("{}: {problem}", path.display()))?;
        let decryptions = series.as_decryptions(None)?;
        let mesh = series.as_mesh_requests()?;
        let mut delays = Vec::new();
        for rate in THIEF_RATES {
            for start in THIEF_STARTS.map(|offset| series.start + offset) {
                let findings = series.as_decryptions(Some((start, rate * series.mean())))?;
                // A finding that the series causes by itself does not count.
                let is_new = |found: &&Raised| decryptions.iter().all(|other| other.at.abs_diff(found.at) > HOUR);
                delays.push(findings.iter().filter(is_new).find_map(|found| found.at.checked_sub(start)));
            }
        }
        let fastest = delays.iter().rev().take(THIEF_STARTS.len());
        totals.thieves.0 += fastest.len();
        totals.thieves.1 += fastest.flatten().filter(|delay| **delay <= DAY).count();
        let weeks = series.minutes.len() as f64 / (7.0 * 1_440.0);
        totals.weeks += weeks;
        totals.findings = [totals.findings[0] + decryptions.len(), totals.findings[1] + mesh.len()];
        let all = || decryptions.iter().chain(&mesh);
        totals.contained += all().filter(|found| found.has_response).count();
        let hours = |delay: &Option<u64>| delay.map_or("-".to_owned(), |delay| delay.div_ceil(HOUR).to_string());
        let delays: Vec<_> = delays
            .chunks(THIEF_STARTS.len())
            .map(|delays| Vec::from_iter(delays.iter().map(hours)).join(" "))
            .collect();
        let name = &series.name;
        let mean = series.mean();
        let counts = (decryptions.len(), mesh.len());
        println!("{name:<24}{weeks:>7.1}{mean:>10.2}{:>10}{:>7}  {}", counts.0, counts.1, delays.join(", "));
        for Raised { at, rule, summary, .. } in all().filter(|_| is_verbose) {
            println!("  {} {rule}: {summary}", Time(*at));
        }
    }
    Ok(totals)
}

impl Series {
    /// Parses CSV with a header. A row's requests are spread evenly over the most common interval between rows.
    fn parse(name: &str, csv: &str) -> Result<Self, String> {
        let parse_row = |line: &str| {
            let mut fields = line.split(',').map(|field| field.trim().trim_matches('"'));
            let time = format!("{}Z", fields.next()?.replace(' ', "T").trim_end_matches('Z'));
            let at = u64::try_from(OffsetDateTime::parse(&time, &Rfc3339).ok()?.unix_timestamp()).ok()?;
            let value = fields.next().map(|value| if value.is_empty() { "0" } else { value })?;
            Some((at / 60, value.parse::<f64>().ok().filter(|value| value.is_finite())?.max(0.0)))
        };
        let lines = (1..).zip(csv.lines()).skip(1).filter(|(_, line)| !line.trim().is_empty());
        let rows =
            lines.map(|(number, line)| parse_row(line).ok_or(format!("line {number} must be `time,value`, in UTC")));
        let mut rows = rows.collect::<Result<Vec<_>, _>>()?;
        rows.sort_by_key(|(minute, _)| *minute);
        rows.dedup_by_key(|(minute, _)| *minute);
        let mut steps: Vec<u64> = rows.iter().zip(rows.iter().skip(1)).map(|(row, next)| next.0 - row.0).collect();
        steps.sort_unstable();
        let (step, (first, _)) = steps.get(steps.len() / 2).zip(rows.first()).ok_or("it needs at least two rows")?;
        let mut minutes = Vec::new();
        for (minute, value) in &rows {
            minutes.resize((minute - first) as usize, 0.0);
            minutes.extend(std::iter::repeat_n(value / *step as f64, *step as usize));
        }
        Ok(Self { name: name.to_owned(), start: first * MINUTE, minutes })
    }

    fn mean(&self) -> f64 {
        self.minutes.iter().sum::<f64>() / self.minutes.len() as f64
    }

    /// Returns the findings if each request decrypts another row. A thief has a start and a rate per minute.
    fn as_decryptions(&self, thief: Option<(u64, f64)>) -> Result<Vec<Raised>, String> {
        let mut leader = Leader::new(Config::default());
        let workload = Workload::new("shop", "api");
        let caller = workload.caller(host_address(0, 2), 1);
        let key = workload.resource("keys");
        let mut due = 0.0;
        let mut sent = 0;
        let end = thief.map_or(u64::MAX, |(start, _)| start + THIEF_DURATION);
        for (now, requests) in (self.start..end).step_by(MINUTE as usize).zip(&self.minutes) {
            due += requests + thief.filter(|(start, _)| *start <= now).map_or(0.0, |(_, rate)| rate);
            let rows: Vec<u64> = (std::mem::replace(&mut sent, due as u64)..sent).collect();
            let batches = rows.len().div_ceil(BATCH_ITEMS_MAX) as u64;
            for (n, batch) in (0..).zip(rows.chunks(BATCH_ITEMS_MAX)) {
                let at = now + n * MINUTE / batches;
                let record = caller.call(at, Action::BatchDecrypt, &key).with("items", batch.len());
                leader.receive(at, record.with("sketch", sketch(batch)).0)?;
            }
        }
        Ok(leader::findings(&leader.alerts))
    }

    /// Returns the findings if the requests go to another service, whose agent reports them.
    fn as_mesh_requests(&self) -> Result<Vec<Raised>, String> {
        let mut leader = Leader::new(Config::default());
        let mut summarizer = Summarizer::new(1);
        let agent = Caller::agent(0);
        let peer = Workload::new("shop", "web").id;
        let destination = Workload::new("shop", "api");
        let flow = Flow { certificate: 1, address: host_address(1, 2), path: 0, is_denied: false, peer, destination };
        let mut due = 0.0;
        let mut sent = 0;
        let ticks = MINUTE / TICK.0;
        let requests =
            self.minutes.iter().flat_map(|requests| std::iter::repeat_n(requests / ticks as f64, ticks as usize));
        for (at, requests) in (self.start..).step_by(TICK.0 as usize).zip(requests) {
            due += requests;
            let count = due as u64 - std::mem::replace(&mut sent, due as u64);
            for (flow, tally) in
                summarizer.tick(Time(at), Vec::from_iter((count > 0).then(|| (flow.clone(), count))), true)
            {
                leader.receive(at, agent.summarize(at, &flow, &tally).0)?;
            }
        }
        Ok(leader::findings(&leader.alerts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_spread_over_their_interval() {
        let csv = "t,v\n2026-01-05 00:00:00,10\n\"2026-01-05T00:02:00Z\",\"4\",0\n2026-01-05 00:04:00,2\n2026-01-05 00:07:00,6\n";
        let series = Series::parse("a", csv).unwrap();
        assert_eq!(
            (series.start, series.minutes),
            (crate::records::MONDAY, vec![5.0, 5.0, 2.0, 2.0, 1.0, 1.0, 0.0, 3.0, 3.0])
        );
        assert_eq!(Series::parse("a", "t,v\nnoon,1").err().unwrap(), "line 2 must be `time,value`, in UTC");
    }
}
