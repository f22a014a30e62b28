//! The `DetectionService` methods for indicator lists, canary keys and windows. Those for rules are in `rules`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;

use audit::Detail;
use kernel::common::etag::etag;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use kernel::wire::time::{parse_duration, time, timestamp};
use proto::security::v1 as wire;
use state::rows::Authored;
use state::{Command, DetectionCommand, Reply, State};
use types::detection::{Window, WindowKind};
use types::{IndicatorListName, KeyName, NamespaceName, Principal, Refusal, ResourceKind, WindowName};

use super::rules::existing_rule;
use crate::SecurityFeature;

impl Mutation<SecurityFeature> for wire::SetIndicatorListRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        list_name(&self.name).map(|_| Target::Named(self.name.clone()))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = list_name(&self.name)?;
        let indicators = detect::rules::parse_indicators(&self.text)
            .map_err(|error| Refusal::invalid(format!("indicator list `{name}` is invalid: {error}")))?;
        context.require_etag(&self.etag, DetectionCommand::SetIndicatorList { name, indicators }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        let name = list_name(&self.name)?;
        let row = context
            .state
            .indicator_list(&name)
            .ok_or_else(|| Refusal::not_found(ResourceKind::IndicatorList, &name))?;
        Ok(list_to_wire(context.state, &name, row))
    }
}

impl Mutation<SecurityFeature> for wire::DeleteIndicatorListRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        list_name(&self.name).map(|_| Target::Named(self.name.clone()))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        context.require_etag(&self.etag, DetectionCommand::DeleteIndicatorList(list_name(&self.name)?).into())
    }
}

impl Query<SecurityFeature> for wire::ListIndicatorListsRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let state: &State = &context.state;
        let lists = state.indicator_lists().map(|(name, row)| (name.to_string(), list_to_wire(state, name, row)));
        let message = "chancery.security.v1.IndicatorList";
        let (indicator_lists, next_page_token, detail) =
            page_by_name(&lists.collect(), &self.filter, message, self.page_size, &self.page_token)?;
        Ok((wire::ListIndicatorListsResponse { indicator_lists, next_page_token }, detail))
    }
}

impl Mutation<SecurityFeature> for wire::CreateCanaryRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(canaries_target())
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, key) = resource_name::key(&self.key)?;
        Ok(DetectionCommand::CreateCanary(namespace, key).into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        let (namespace, key) = resource_name::key(&self.key)?;
        let row =
            context.state.canary(&namespace, &key).ok_or_else(|| Refusal::not_found(ResourceKind::Canary, &key))?;
        Ok(canary_to_wire(&namespace, &key, row))
    }
}

impl Mutation<SecurityFeature> for wire::DeleteCanaryRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(canaries_target())
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, key) = resource_name::key(&self.key)?;
        Ok(DetectionCommand::DeleteCanary(namespace, key).into())
    }
}

impl Query<SecurityFeature> for wire::ListCanariesRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(canaries_target())
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let canaries = context.state.canaries().map(|((namespace, key), row)| canary_to_wire(namespace, key, row));
        let canaries = canaries.map(|canary| (canary.key.clone(), canary)).collect();
        let message = "chancery.security.v1.Canary";
        let (canaries, next_page_token, detail) =
            page_by_name(&canaries, &self.filter, message, self.page_size, &self.page_token)?;
        Ok((wire::ListCanariesResponse { canaries, next_page_token }, detail))
    }
}

impl Mutation<SecurityFeature> for wire::CreateWindowRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        window_name(&self.name).map(|_| Target::Named(self.name.clone()))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = window_name(&self.name)?;
        let window = parse_window(self, context.state)?;
        Ok(DetectionCommand::CreateWindow { name, window }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        let name = window_name(&self.name)?;
        let row = context.state.window(&name).ok_or_else(|| Refusal::not_found(ResourceKind::Window, &name))?;
        Ok(window_to_wire(context.state, &name, row))
    }
}

impl Mutation<SecurityFeature> for wire::DeleteWindowRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        window_name(&self.name).map(|_| Target::Named(self.name.clone()))
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(DetectionCommand::DeleteWindow(window_name(&self.name)?).into())
    }
}

impl Query<SecurityFeature> for wire::ListWindowsRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let windows =
            context.state.windows().map(|(name, row)| (name.to_string(), window_to_wire(&context.state, name, row)));
        let message = "chancery.security.v1.Window";
        let (windows, next_page_token, detail) =
            page_by_name(&windows.collect(), &self.filter, message, self.page_size, &self.page_token)?;
        Ok((wire::ListWindowsResponse { windows, next_page_token }, detail))
    }
}

/// Returns one page of a short list, the token for the next page, and the details for the audit record. `filter` is as
/// for [`list_page`].
pub(crate) fn page_by_name<M: prost::Message + Clone>(
    items: &BTreeMap<String, M>,
    filter: &str,
    message: &'static str,
    page_size: i32,
    page_token: &str,
) -> Result<(Vec<M>, String, Detail), Refusal> {
    let after = page::parse_token(page_token, |text| Some(text.to_owned()))?;
    let result = list_page(filter, message, page::size(page_size)?, after, |after, size| {
        let start = after.cloned().map_or(Bound::Unbounded, Bound::Excluded);
        let rest = items.range::<String, _>((start, Bound::Unbounded));
        state::page(rest, size, |(name, _)| (*name).clone()).map(|(_, item)| item.clone())
    })?;
    let detail = Detail::new().count("items", result.items.len() as u64);
    Ok((result.items, page::token(result.next), detail))
}

/// Returns the target of every call about canaries. Naming the key would show the audit record to the readers of its
/// namespace, and let that namespace's policies decide the call.
fn canaries_target() -> Target {
    Target::Named("canaries".to_owned())
}

fn list_name(name: &str) -> Result<IndicatorListName, Refusal> {
    resource_name::cluster_scoped(name, "indicatorLists", IndicatorListName::parse)
}

fn window_name(name: &str) -> Result<WindowName, Refusal> {
    resource_name::cluster_scoped(name, "windows", WindowName::parse)
}

fn parse_window(request: &wire::CreateWindowRequest, state: &State) -> Result<Window, Refusal> {
    let kind = match request.kind.as_str() {
        "" => WindowKind::Maintenance,
        text => WindowKind::parse(text).ok_or_else(|| Refusal::invalid("`kind` must be `maintenance` or `drill`"))?,
    };
    let subject = request.subject.clone();
    // A misspelled subject would silently match nothing.
    if !subject.ends_with('*') && Principal::parse(&subject).is_none() && subject.parse::<IpAddr>().is_err() {
        return Err(Refusal::invalid(
            "`subject` must be a principal, such as `operators/alice` or a SPIFFE ID, or a prefix followed by `*`",
        ));
    }
    let rules = request.rules.iter().map(|rule| existing_rule(state, rule)).collect::<Result<BTreeSet<_>, _>>()?;
    if kind == WindowKind::Maintenance
        && let Some(rule) = rules.iter().find(|rule| detect::rules::is_mandatory(rule))
    {
        return Err(Refusal::invalid(format!("rule `{rule}` always runs: remove it from the maintenance window")));
    }
    // Records of changes carry the state's time, which is a little behind this node's clock.
    let start = request.start_time.as_ref().map_or(Ok(state.time()), |start| time("start_time", start))?;
    let duration = request.duration.as_ref().ok_or_else(|| Refusal::invalid("`duration` is required"))?;
    let end = start.after(parse_duration("duration", duration)?);
    Ok(Window { kind, subject, rules, start, end, reason: request.reason.clone() })
}

fn list_to_wire(state: &State, name: &IndicatorListName, row: &Authored<Vec<String>>) -> wire::IndicatorList {
    wire::IndicatorList {
        name: format!("indicatorLists/{name}"),
        indicators: row.value.clone(),
        updated_by: row.actor.to_string(),
        update_time: timestamp(row.updated.wall),
        etag: etag(state, row.revision),
    }
}

fn canary_to_wire(namespace: &NamespaceName, key: &KeyName, row: &Authored<()>) -> wire::Canary {
    wire::Canary {
        key: format!("namespaces/{namespace}/keys/{key}"),
        updated_by: row.actor.to_string(),
        update_time: timestamp(row.updated.wall),
    }
}

fn window_to_wire(state: &State, name: &WindowName, row: &Authored<Window>) -> wire::Window {
    let window = row.at(state.now());
    wire::Window {
        name: format!("windows/{name}"),
        kind: window.kind.to_string(),
        subject: window.subject.clone(),
        rules: window.rules.iter().map(|rule| format!("rules/{rule}")).collect(),
        start_time: timestamp(window.start),
        end_time: timestamp(window.end),
        reason: window.reason.clone(),
        updated_by: row.actor.to_string(),
        update_time: timestamp(row.updated.wall),
    }
}
