//! Reads what a replay needs from a cluster: the detection settings, and the audit logs in the order of time.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;

use audit::{Gap, Head};
use chancery_client::Client;
use chancery_client::proto::ca::v1::GetBundleRequest;
use chancery_client::proto::cluster::v1::ListBindingsRequest;
use chancery_client::proto::security::v1 as wire;
use cli_common::input::pagination::fetch_all;
use cli_common::input::values::{from_wire_duration, from_wire_time, now, short_name};
use cli_common::lists::fetch_namespaces;
use cli_common::output::{counted, note, printable};
use cli_common::{Exit, Failure};
use detect::{Config, Event, Replay};
use prost_types::Timestamp;
use state::SimulatedCluster;
use state::rows::SecuritySettings;
use types::detection::{Window, WindowKind};
use types::limits::CANARY_SKEW;
use types::{IndicatorListName, NamespaceName, OperatorName, RuleName, Time, TrustDomain, WindowName};

use super::Setup;
use super::report::Collector;
use crate::shared::signed_notes::{Heads, read_leaves, skip_gaps, warn_unreachable};

/// The unread part of one audit log.
struct LogReader {
    head: Head,
    /// The index of the next record to download.
    next: u64,
    events: VecDeque<Event>,
}

/// Returns the cluster's current rules, canaries, indicators, windows, settings and break-glass admins.
pub(super) async fn fetch_setup(client: &Client) -> Result<Setup, Failure> {
    let detection = client.detection();
    let canaries = fetch_all(wire::ListCanariesRequest::default(), &detection).await?;
    let since = |canary: wire::Canary| (canary.key, time(canary.update_time).before(CANARY_SKEW));
    let rules = fetch_all(wire::ListRulesRequest::default(), &detection).await?;
    let rules = rules.into_iter().filter(|rule| !rule.shipped);
    let rules = rules.map(|rule| Ok((parse_name(&rule.name, RuleName::parse)?, rule.text)));
    let lists = fetch_all(wire::ListIndicatorListsRequest::default(), &detection).await?;
    let lists = lists.into_iter().map(|list| Ok((parse_name(&list.name, IndicatorListName::parse)?, list.indicators)));
    let windows = fetch_all(wire::ListWindowsRequest::default(), &detection).await?;
    let windows = windows.into_iter().map(parse_window).collect::<Result<_, _>>()?;
    let cluster = fetch_cluster(client).await?;
    let config = Config {
        rules: rules.collect::<Result<_, Failure>>()?,
        disabled_rules: cluster.settings.disabled_rules.clone(),
        canaries: canaries.into_iter().map(since).collect(),
        indicators: lists.collect::<Result<_, Failure>>()?,
        windows: Vec::new(),
        learning_period: cluster.settings.learning_period,
        trust_domain: cluster.trust_domain.as_ref().map(ToString::to_string),
        path_prefixes: cluster.path_prefixes.clone(),
    };
    Ok(Setup { config, windows, cluster })
}

/// Passes the records of all logs from the time `since` to `replay`, oldest first. It holds one chunk of each log.
pub(super) async fn read_logs(client: &Client, since: Time, replay: &mut Replay<Collector>) -> Result<(), Failure> {
    let heads = Heads::fetch(client).await?;
    warn_unreachable(&heads);
    let mut logs = Vec::new();
    for head in &heads.manifest.heads {
        let next = find_start(client, head, &heads.manifest.gaps, since).await?;
        if next > 0 {
            replay.note_gap(since);
        }
        logs.push(LogReader { head: *head, next, events: VecDeque::new() });
    }
    let total: u64 = logs.iter().map(|log| log.head.size.saturating_sub(log.next)).sum();
    note(&format!("replaying up to {}", counted(total, "audit record")));
    loop {
        for log in &mut logs {
            while log.events.is_empty() && log.next < log.head.size {
                log.download(client, replay).await?;
            }
        }
        let unread = logs.iter_mut().filter_map(|log| Some((log.events.front()?.at, log)));
        let oldest = unread.min_by_key(|(at, _)| *at).and_then(|(_, log)| log.events.pop_front());
        let Some(event) = oldest else { return Ok(()) };
        replay.push(&event);
    }
}

impl LogReader {
    /// Downloads the next chunk, and reports any records that are missing before it.
    async fn download(&mut self, client: &Client, replay: &mut Replay<Collector>) -> Result<(), Failure> {
        let Head { log, size, .. } = self.head;
        let chunk = read_leaves(client, log, self.next, size).await?;
        let (start, end) = chunk.as_ref().map_or((size, size), |chunk| (chunk.start.size(), chunk.end()));
        for leaf in chunk.iter().flat_map(|chunk| &chunk.leaves) {
            let message = || Failure::new(Exit::Failed, format!("the log {log} has a record that cannot be read"));
            let hint = "use the same version of `chancery` as the nodes";
            self.events.push_back(Event::from_leaf(leaf).ok_or_else(|| message().hint(hint))?);
        }
        if start > self.next {
            let resumed = self.events.front().map(|event| event.at);
            let before = resumed.map(|at| format!(" before {}", at.to_rfc3339())).unwrap_or_default();
            let missing = counted(start - self.next, "record");
            note(&format!("warning: the log {log} lacks {missing}{before}: see `chancery audit status`"));
            replay.note_gap(resumed.unwrap_or_else(now));
        }
        self.next = end;
        Ok(())
    }
}

/// Returns the index of a log's first record at or after `since`, or that of a gap which may have held it.
async fn find_start(client: &Client, head: &Head, gaps: &[Gap], since: Time) -> Result<u64, Failure> {
    let mut low = 0;
    let mut high = head.size;
    while low < high {
        let middle = low.midpoint(high);
        let index = skip_gaps(gaps, head.log, middle);
        let chunk = if index < high { read_leaves(client, head.log, index, index + 1).await? } else { None };
        match chunk.and_then(|chunk| Event::from_leaf(chunk.leaves.first()?)) {
            Some(event) if event.at < since => low = index + 1,
            _ => high = middle,
        }
    }
    Ok(low)
}

async fn fetch_cluster(client: &Client) -> Result<SimulatedCluster, Failure> {
    let settings = client.security().settings(wire::GetSecuritySettingsRequest {}).await?;
    let disabled_rules = settings.disabled_rules.iter().map(|rule| parse_name(rule, RuleName::parse));
    let request = ListBindingsRequest { filter: "role = admin AND scope = cluster".to_owned(), ..Default::default() };
    let bindings = fetch_all(request, &client.operators()).await?;
    let admins = bindings.iter().filter_map(|binding| binding.principal.strip_prefix("operators/"));
    let mut prefixes = BTreeMap::new();
    for namespace in fetch_namespaces(client, None).await? {
        let name = parse_name(&namespace.name, NamespaceName::parse)?;
        let owned = namespace.path_prefixes.into_iter().chain(namespace.removed_path_prefixes);
        prefixes.extend(owned.map(|prefix| (prefix, name.clone())));
    }
    let trust_domain = client.bundles().get(GetBundleRequest {}).await?.trust_domain;
    Ok(SimulatedCluster {
        settings: SecuritySettings {
            contained_max: settings.max_contained,
            response_duration: from_wire_duration(&settings.response_duration.unwrap_or_default()),
            learning_period: from_wire_duration(&settings.learning_period.unwrap_or_default()),
            disabled_rules: disabled_rules.collect::<Result<_, _>>()?,
            ..SecuritySettings::default()
        },
        trust_domain: Some(parse_name(&trust_domain, TrustDomain::parse)?),
        path_prefixes: prefixes.into(),
        break_glass_admins: admins.map(|name| parse_name(name, OperatorName::parse)).collect::<Result<_, _>>()?,
    })
}

fn parse_window(window: wire::Window) -> Result<(WindowName, Window), Failure> {
    let kind = parse_name(&window.kind, |kind| WindowKind::parse(kind).ok_or("unknown kind of window"))?;
    let rules = window.rules.iter().map(|rule| parse_name(rule, RuleName::parse)).collect::<Result<_, _>>()?;
    let name = parse_name(&window.name, WindowName::parse)?;
    let subject = window.subject;
    let reason = window.reason;
    Ok((name, Window { kind, subject, rules, start: time(window.start_time), end: time(window.end_time), reason }))
}

/// Parses the last segment of a name that the cluster sent.
fn parse_name<T, E: Display>(name: &str, parse: impl Fn(&str) -> Result<T, E>) -> Result<T, Failure> {
    parse(short_name(name)).map_err(|error| {
        Failure::new(Exit::Failed, printable(&format!("cannot read `{name}` from the cluster: {error}")))
            .hint("use the same version of `chancery` as the nodes")
    })
}

fn time(timestamp: Option<Timestamp>) -> Time {
    from_wire_time(&timestamp.unwrap_or_default())
}
