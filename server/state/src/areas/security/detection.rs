//! Stores the configuration of detection and response. The leader validates rules, indicators and rule names before it
//! proposes a change, so that `apply` does not depend on the detectors of a build.
//!
//! The audit record of a change that may hide an attack has the detail `weakened`, which names what it weakened.

use std::collections::BTreeSet;

use types::detection::{Window, WindowKind};
use types::{
    Action, IndicatorListName, KeyName, Millis, NamespaceName, Reason, Refusal, ResourceKind, Revision, RuleName,
    WindowName,
};

use super::responses;
use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::keys::lifecycle::find_key;
use crate::areas::values::Values;
use crate::limits::{
    ALERT_TEXT_BYTES_MAX, CANARIES_MAX, CONTAINED_MAX, INDICATOR_BYTES_MAX, INDICATOR_LISTS_MAX, INDICATORS_MAX,
    INDICATORS_PER_LIST_MAX, LEARNING_PERIOD_MAX, LEARNING_PERIOD_MIN, RESPONSE_DURATION_MAX, RESPONSE_DURATION_MIN,
    RULE_BYTES_MAX, RULES_BYTES_MAX, RULES_MAX, WINDOW_DURATION_MAX, WINDOW_LEAD_MAX, WINDOWS_MAX,
};
use crate::model::{Authored, DetectionCommand, Reply, SecuritySettings};
use crate::store::State;

/// How far before the present a window may start, to allow for the caller's clock and for the time to commit it.
const START_SLACK: Millis = Millis::from_secs(60);

pub(crate) fn describe(command: &DetectionCommand) -> Description<'_> {
    // A key's own name would show the record to the readers of its namespace.
    let canaries = || Target::named("canaries".to_owned());
    let window = |name: &WindowName| Target::named(format!("windows/{name}"));
    let (action, target, impact) = match command {
        DetectionCommand::SetRule { name, .. } => (Action::SetRule, rule_target(name), Impact::GROWS),
        DetectionCommand::DeleteRule(name) => (Action::DeleteRule, rule_target(name), Impact::NONE),
        DetectionCommand::SetIndicatorList { name, .. } => (Action::SetIndicatorList, list_target(name), Impact::GROWS),
        DetectionCommand::DeleteIndicatorList(name) => (Action::DeleteIndicatorList, list_target(name), Impact::NONE),
        DetectionCommand::CreateCanary(..) => (Action::CreateCanary, canaries(), Impact::GROWS),
        DetectionCommand::DeleteCanary(..) => (Action::DeleteCanary, canaries(), Impact::NONE),
        DetectionCommand::CreateWindow { name, .. } => (Action::CreateWindow, window(name), Impact::GROWS),
        DetectionCommand::DeleteWindow(name) => (Action::DeleteWindow, window(name), Impact::NONE),
        // The command replaces all settings. With the revision as a precondition, the leader builds it again after a
        // concurrent update. It needs no disk space, so that enforcement can be turned off on a full disk.
        DetectionCommand::SetSettings(_) => {
            let target = Target::named("security/settings".to_owned());
            let target = target.with_revision(|state| Some(state.security_settings_revision()));
            (Action::UpdateSecuritySettings, target, Impact::NONE)
        }
    };
    Description::new(action, target, Actor::Caller, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &DetectionCommand) -> HandlerResult {
    match command {
        DetectionCommand::SetRule { name, text } => set_rule(ctx, name, text),
        DetectionCommand::DeleteRule(name) => delete_rule(ctx, name),
        DetectionCommand::SetIndicatorList { name, indicators } => set_list(ctx, name, indicators),
        DetectionCommand::DeleteIndicatorList(name) => delete_list(ctx, name),
        DetectionCommand::CreateCanary(namespace, key) => create_canary(ctx, namespace, key),
        DetectionCommand::DeleteCanary(namespace, key) => delete_canary(ctx, namespace, key),
        DetectionCommand::CreateWindow { name, window } => create_window(ctx, name, window),
        DetectionCommand::DeleteWindow(name) => delete_window(ctx, name),
        DetectionCommand::SetSettings(settings) => set_settings(ctx, settings),
    }
    .map(|()| Reply::Done)
}

impl State {
    /// Returns the settings of detection and response, or the defaults if they were never changed.
    #[must_use]
    pub fn security_settings(&self) -> SecuritySettings {
        self.security_settings_table().get(&()).map(|row| row.value.clone()).unwrap_or_default()
    }

    /// Returns the setting `deferred_audit_sync`, without copying the others.
    #[must_use]
    pub fn defers_audit_sync(&self) -> bool {
        self.security_settings_table().get(&()).is_some_and(|row| row.value.deferred_audit_sync)
    }

    /// Returns the revision of the settings. The defaults have revision 1, which is too early for any change to them,
    /// so that they have an etag too.
    #[must_use]
    pub fn security_settings_revision(&self) -> Revision {
        self.security_settings_table().get(&()).map_or(Revision(1), |row| row.revision)
    }

    /// Returns a hash that changes whenever the rules, indicator lists, canaries, windows or settings do.
    #[must_use]
    pub fn detection_revision(&self) -> [u8; 32] {
        let mut sum = *self.rule_table().sum();
        sum.merge(self.indicator_list_table().sum());
        sum.merge(self.canary_table().sum());
        sum.merge(self.window_table().sum());
        sum.merge(self.security_settings_table().sum());
        sum.to_bytes()
    }

    /// Returns the Sigma YAML of a user-written rule.
    #[must_use]
    pub fn rule(&self, name: &RuleName) -> Option<&Authored<String>> {
        self.rule_table().get(name)
    }

    /// Returns the user-written rules, ordered by name.
    pub fn rules(&self) -> impl Iterator<Item = (&RuleName, &Authored<String>)> {
        self.rule_table().iter()
    }

    /// Returns an indicator list.
    #[must_use]
    pub fn indicator_list(&self, name: &IndicatorListName) -> Option<&Authored<Vec<String>>> {
        self.indicator_list_table().get(name)
    }

    /// Returns the indicator lists, ordered by name.
    pub fn indicator_lists(&self) -> impl Iterator<Item = (&IndicatorListName, &Authored<Vec<String>>)> {
        self.indicator_list_table().iter()
    }

    /// Returns the canary mark of a key, if it has one.
    #[must_use]
    pub fn canary(&self, namespace: &NamespaceName, key: &KeyName) -> Option<&Authored<()>> {
        self.canary_table().get(&(namespace.clone(), key.clone()))
    }

    /// Returns the canary keys, ordered by namespace and name.
    pub fn canaries(&self) -> impl Iterator<Item = (&(NamespaceName, KeyName), &Authored<()>)> {
        self.canary_table().iter()
    }

    /// Returns a maintenance window or a drill.
    #[must_use]
    pub fn window(&self, name: &WindowName) -> Option<&Authored<Window>> {
        self.window_table().get(name)
    }

    /// Returns the maintenance windows and drills, ordered by name. Those that ended stay until they are pruned.
    pub fn windows(&self) -> impl Iterator<Item = (&WindowName, &Authored<Window>)> {
        self.window_table().iter()
    }
}

fn rule_target(name: &RuleName) -> Target<'_> {
    Target::named(format!("rules/{name}")).with_revision(move |state| state.rule(name).map(|row| row.revision))
}

fn list_target(name: &IndicatorListName) -> Target<'_> {
    Target::named(format!("indicatorLists/{name}"))
        .with_revision(move |state| state.indicator_list(name).map(|row| row.revision))
}

pub(super) fn authored<T>(ctx: &ApplyContext<'_>, value: T) -> Authored<T> {
    Authored { value, actor: ctx.actor.clone(), updated: ctx.now, revision: ctx.revision }
}

fn set_rule(ctx: &mut ApplyContext<'_>, name: &RuleName, text: &str) -> Result<(), Refusal> {
    let old = ctx.state.rule(name).map(|row| row.value.clone());
    if old.as_deref() == Some(text) {
        return Ok(());
    }
    if old.is_none() {
        checks::capacity("rules", ctx.state.rule_table().len(), RULES_MAX)?;
    }
    if text.len() > RULE_BYTES_MAX {
        let message = format!("rule `{name}` is larger than {RULE_BYTES_MAX} bytes: split it into several");
        return refuse(Reason::LimitExceeded, message);
    }
    let others: usize = ctx.state.rules().filter(|(other, _)| *other != name).map(|(_, row)| row.value.len()).sum();
    if others + text.len() > RULES_BYTES_MAX {
        let message = format!("all rules together can have at most {RULES_BYTES_MAX} bytes: delete some first");
        return refuse(Reason::LimitExceeded, message);
    }
    ctx.audit_changes(&rule_values(old.as_deref().unwrap_or_default()), &rule_values(text));
    // The new text may match less than the old one, so every replacement counts as weakening.
    if old.is_some() {
        ctx.audit_text("weakened", "rule");
    }
    let row = authored(ctx, text.to_owned());
    ctx.state.put_rule(name.clone(), row);
    Ok(())
}

fn delete_rule(ctx: &mut ApplyContext<'_>, name: &RuleName) -> Result<(), Refusal> {
    let old = rule_values(&ctx.state.rule(name).ok_or_else(|| Refusal::not_found(ResourceKind::Rule, name))?.value);
    ctx.audit_changes(&old, &Values::new());
    ctx.audit_text("weakened", "rule");
    ctx.state.remove_rule(name);
    // Otherwise the next rule with this name would start disabled or enforced.
    let mut settings = ctx.state.security_settings();
    if settings.disabled_rules.remove(name) | settings.enforced_rules.remove(name) {
        let row = authored(ctx, settings);
        ctx.state.put_security_settings(row);
        responses::end_unenforced(ctx);
    }
    Ok(())
}

fn rule_values(text: &str) -> Values {
    Values::new().digest("sha256", text.as_bytes()).text("text", &text.replace('\n', "%0A"))
}

fn set_list(ctx: &mut ApplyContext<'_>, name: &IndicatorListName, indicators: &[String]) -> Result<(), Refusal> {
    let old = ctx.state.indicator_list(name).map(|row| row.value.as_slice());
    if old == Some(indicators) {
        return Ok(());
    }
    if old.is_none() {
        checks::capacity("indicator lists", ctx.state.indicator_list_table().len(), INDICATOR_LISTS_MAX)?;
    }
    if indicators.iter().any(|indicator| indicator.len() > INDICATOR_BYTES_MAX) {
        return refuse(Reason::InvalidArgument, format!("an indicator can be at most {INDICATOR_BYTES_MAX} bytes"));
    }
    let others = ctx.state.indicator_lists().filter(|(other, _)| *other != name);
    let others: usize = others.map(|(_, row)| row.value.len()).sum();
    if indicators.len() > INDICATORS_PER_LIST_MAX || others + indicators.len() > INDICATORS_MAX {
        let message = format!(
            "a list can have at most {INDICATORS_PER_LIST_MAX} indicators, and all lists together {INDICATORS_MAX}: \
             remove some, or use CIDR ranges"
        );
        return refuse(Reason::LimitExceeded, message);
    }
    let kept: BTreeSet<&String> = indicators.iter().collect();
    let removed: Vec<&str> =
        old.unwrap_or_default().iter().filter(|indicator| !kept.contains(indicator)).map(String::as_str).collect();
    let removed = removed.join(" ");
    let old = old.map(list_values).unwrap_or_default();
    ctx.audit_changes(&old, &list_values(indicators));
    if !removed.is_empty() {
        ctx.audit_text("removed", &removed);
        ctx.audit_text("weakened", "indicators");
    }
    let row = authored(ctx, indicators.to_vec());
    ctx.state.put_indicator_list(name.clone(), row);
    Ok(())
}

fn delete_list(ctx: &mut ApplyContext<'_>, name: &IndicatorListName) -> Result<(), Refusal> {
    let old = ctx.state.indicator_list(name).ok_or_else(|| Refusal::not_found(ResourceKind::IndicatorList, name))?;
    let old = list_values(&old.value);
    ctx.audit_changes(&old, &Values::new());
    ctx.audit_text("weakened", "indicators");
    ctx.state.remove_indicator_list(name);
    Ok(())
}

fn list_values(indicators: &[String]) -> Values {
    Values::new().count("indicators", indicators.len() as u64).digest("sha256", indicators.join("\n").as_bytes())
}

fn create_canary(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, key: &KeyName) -> Result<(), Refusal> {
    if find_key(ctx, namespace, key)?.destroyed.is_some() {
        return refuse(Reason::KeyDestroyed, format!("key `{key}` was destroyed: choose another name for the canary"));
    }
    if ctx.state.canary(namespace, key).is_some() {
        return refuse(Reason::AlreadyExists, format!("key `{key}` is already a canary"));
    }
    checks::capacity("canaries", ctx.state.canary_table().len(), CANARIES_MAX)?;
    ctx.audit_text_change("canary", "", &format!("namespaces/{namespace}/keys/{key}"));
    let row = authored(ctx, ());
    ctx.state.put_canary((namespace.clone(), key.clone()), row);
    Ok(())
}

fn delete_canary(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, key: &KeyName) -> Result<(), Refusal> {
    ctx.state.canary(namespace, key).ok_or_else(|| Refusal::not_found(ResourceKind::Canary, key))?;
    ctx.audit_text_change("canary", &format!("namespaces/{namespace}/keys/{key}"), "");
    ctx.audit_text("weakened", "canary");
    ctx.state.remove_canary(&(namespace.clone(), key.clone()));
    Ok(())
}

fn create_window(ctx: &mut ApplyContext<'_>, name: &WindowName, window: &Window) -> Result<(), Refusal> {
    check_window(ctx, window)?;
    let old = match ctx.state.window(name) {
        None => {
            checks::capacity("windows", ctx.state.window_table().len(), WINDOWS_MAX)?;
            Values::new()
        }
        // A deployment can use the same name each time. An ended drill keeps its name, because the metrics count it.
        Some(old) if old.value.kind == WindowKind::Maintenance && old.end().has_passed(ctx.now) => {
            window_values(&old.value)
        }
        Some(_) => {
            let message = format!("window `{name}` already exists: delete it or choose another name");
            return refuse(Reason::AlreadyExists, message);
        }
    };
    ctx.audit_changes(&old, &window_values(window));
    // `audit_changes` leaves out the fields that the replaced window shares.
    ctx.audit_text("new_kind", window.kind.as_str());
    ctx.audit_text("new_subject", &window.subject);
    if window.applies_to_subject(&ctx.actor.to_string()) {
        ctx.audit_text("weakened", "own_alerts");
    }
    let row = authored(ctx, window.clone());
    ctx.state.put_window(name.clone(), row);
    Ok(())
}

fn check_window(ctx: &ApplyContext<'_>, window: &Window) -> Result<(), Refusal> {
    let prefix = window.subject.strip_suffix('*').unwrap_or(&window.subject);
    let message = if window.subject.is_empty() || prefix.contains('*') {
        "a window's subject must be a principal, or a prefix followed by one `*`".to_owned()
    } else if window.subject.len().max(window.reason.len()) > ALERT_TEXT_BYTES_MAX {
        format!("a window's subject and reason can each be at most {ALERT_TEXT_BYTES_MAX} bytes")
    } else if window.start.after(START_SLACK) < ctx.now.wall {
        "a window cannot start in the past: leave out the start time to start it now".to_owned()
    } else if window.start > ctx.now.wall.after(WINDOW_LEAD_MAX) {
        format!("a window must start within {WINDOW_LEAD_MAX}: choose an earlier start time")
    } else if window.end <= window.start.max(ctx.now.wall) || window.end.since(window.start) > WINDOW_DURATION_MAX {
        format!("a window must end in the future, and can last at most {WINDOW_DURATION_MAX}: choose another duration")
    } else {
        return Ok(());
    };
    refuse(Reason::InvalidArgument, message)
}

fn delete_window(ctx: &mut ApplyContext<'_>, name: &WindowName) -> Result<(), Refusal> {
    let old =
        window_values(&ctx.state.window(name).ok_or_else(|| Refusal::not_found(ResourceKind::Window, name))?.value);
    ctx.audit_changes(&old, &Values::new());
    ctx.state.remove_window(name);
    Ok(())
}

fn window_values(window: &Window) -> Values {
    Values::new()
        .text("kind", window.kind.as_str())
        .text("subject", &window.subject)
        .list("rules", &window.rules)
        .text("start", &window.start.to_rfc3339())
        .text("end", &window.end.to_rfc3339())
        .text("reason", &window.reason)
}

fn set_settings(ctx: &mut ApplyContext<'_>, new: &SecuritySettings) -> Result<(), Refusal> {
    if new.contained_max > CONTAINED_MAX {
        return refuse(Reason::InvalidArgument, format!("`max_contained` must be from 0 to {CONTAINED_MAX}"));
    }
    for (what, value, min, max) in [
        ("response duration", new.response_duration, RESPONSE_DURATION_MIN, RESPONSE_DURATION_MAX),
        ("learning period", new.learning_period, LEARNING_PERIOD_MIN, LEARNING_PERIOD_MAX),
    ] {
        if !(min..=max).contains(&value) {
            return refuse(Reason::InvalidArgument, format!("the {what} must be from {min} to {max}"));
        }
    }
    let old = ctx.state.security_settings();
    if old == *new {
        return Ok(());
    }
    ctx.audit_changes(&settings_values(&old), &settings_values(new));
    let weakened = [
        ("enforced_rules", !old.enforced_rules.is_subset(&new.enforced_rules)),
        ("max_contained", new.contained_max < old.contained_max),
        ("response_duration", new.response_duration < old.response_duration),
        ("learning_period", new.learning_period > old.learning_period),
        ("disabled_rules", !new.disabled_rules.is_subset(&old.disabled_rules)),
        ("deferred_audit_sync", new.deferred_audit_sync && !old.deferred_audit_sync),
    ];
    let weakened: Vec<&str> = weakened.iter().filter(|(_, is_weaker)| *is_weaker).map(|(name, _)| *name).collect();
    ctx.audit_long_text(&["weakened"], &weakened.join(" "));
    let row = authored(ctx, new.clone());
    ctx.state.put_security_settings(row);
    responses::end_unenforced(ctx);
    Ok(())
}

fn settings_values(settings: &SecuritySettings) -> Values {
    Values::new()
        .list("enforced_rules", &settings.enforced_rules)
        .count("max_contained", u64::from(settings.contained_max))
        .text("response_duration", &settings.response_duration.to_string())
        .text("learning_period", &settings.learning_period.to_string())
        .list("disabled_rules", &settings.disabled_rules)
        .flag("deferred_audit_sync", settings.deferred_audit_sync)
}
