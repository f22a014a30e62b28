//! The forms that edit, revoke and delete a resource of any kind.

use axum::response::Response;
use manifest::{Change, Cluster, Item, OWNER_LABEL, Setting, Step};
use proto::descriptors;
use serde_json::{Map, Value, json};
use types::shell::shell_quote;
use types::{Action, Reason, Refusal};

use super::{Target, display_name, fields, namespace_in, param_name, scope};
use crate::pages::context::{Context, url};
use crate::pages::failure::Failure;
use crate::pages::layout::Page;
use crate::pages::view::{Field, Form, Part, Tone};
use crate::public::not_found;

/// The changes that lose keys or credentials for good. The user confirms them by typing the resource's name.
const IRREVERSIBLE: [Action; 5] = [
    Action::DestroyKey,
    Action::RevokeOperator,
    Action::RevokeAgent,
    Action::DeleteLoginRole,
    Action::DeleteIdentityProvider,
];

/// Shows the settings, then the diff of the user's changes, and saves exactly the diff that it showed.
pub(crate) async fn edit(context: Context) -> Response {
    let Some(target) = Target::of(&context) else { return not_found() };
    let item = match target.fetch().await {
        Ok(item) => item,
        Err(failure) => return target.failed(&failure),
    };
    let Some(action) = item.update_action() else { return not_found() };
    let title = target.title();
    let back = target.href("view");
    let settings = form_settings(&item);
    // Unlike an etag, this exists for every kind, and survives a key's rotation.
    let version =
        digest(settings.iter().map(|setting| setting.text.as_str()).collect::<Value>().to_string().as_bytes());
    let page = Page::detail(target.kind.area(), &format!("Edit {title}"), &target.ids.join(" · "));
    if context.is_post
        && let Some(request) = context.optional_param("sent").and_then(|sent| hex::decode(sent).ok())
    {
        let step = Step { action, request };
        return match send(&context, &step).await {
            Ok(()) => context.redirect(&back, &format!("Updated {title}.")),
            Err(error) if error.is_transient() || error.refusal.reason == Reason::ApprovalRequired => {
                offer_retry(&target, page, &step, &error)
            }
            Err(error) => target.failed(&error),
        };
    }
    let mut parts: Vec<Part> = owner_notice(&item).into_iter().collect();

    let is_current = context.is_post && context.param("version") == version;
    let mut failure = None;
    let mut reviewed = String::new();
    match context.is_post.then(|| update(&context, &item, &settings, action)) {
        None => {}
        Some(Err(error)) => failure = Some(error),
        Some(Ok(None)) => return context.redirect(&back, &format!("There was nothing to change in {title}.")),
        Some(Ok(Some((_, change)))) if !is_current => {
            let text = "it was changed while you were editing it, so nothing was saved. The form now has the current \
                        settings. Yours differed from them as follows";
            failure = Some(Failure { action, refusal: Refusal::new(Reason::PreconditionFailed, text) });
            parts = vec![Part::Code(change.diff.join("\n"))];
        }
        Some(Ok(Some((step, change)))) => {
            reviewed = digest(&step.request);
            if context.param("reviewed") == reviewed {
                match send(&context, &step).await {
                    Ok(()) => return context.redirect(&back, &format!("Updated {title}.")),
                    Err(error) if error.is_transient() => return offer_retry(&target, page, &step, &error),
                    Err(error) => failure = Some(error),
                }
            } else {
                parts.push(Part::notice(Tone::Info, "Not saved yet", "Check these changes, and save them below."));
            }
            parts.push(Part::Code(change.diff.join("\n")));
        }
    }
    let submit = if reviewed.is_empty() { "Review changes" } else { "Save changes" };
    let mut form =
        form(&target, submit, "", failure.as_ref()).hidden("version", &version).hidden("reviewed", &reviewed);
    // Only a submitted form can fill in the fields. A link could otherwise hide a change among them.
    let typed = |setting: &Setting| input(&context, &setting.name).filter(|_| is_current);
    form.fields.extend(settings.iter().map(|setting| field(setting, typed(setting).unwrap_or(&setting.text))));
    page.change(parts, form, failure.as_ref()).render(&context)
}

/// Asks to confirm a change that needs no input, such as a deletion, and executes it.
pub(crate) async fn confirm(context: Context) -> Response {
    let Some(target) = Target::of(&context) else { return not_found() };
    let kind = target.kind;
    let title = target.title();
    let verb = context.param("verb");
    let Some(&(label, action)) = kind.verbs.iter().find(|(label, _)| label.to_lowercase() == verb) else {
        return not_found();
    };
    let mut failure = None;
    if context.is_post {
        match execute(&target, action).await {
            Ok(()) => return succeeded(&target, label, action),
            Err(error) => failure = Some(error),
        }
    }
    let mut parts = vec![Part::warnings("What this does", &consequences(action))];
    // The change may have been committed, so a retry must be the same request, even if the resource is gone.
    let mut etag = context.param("etag").to_owned();
    if !failure.as_ref().is_some_and(Failure::is_transient) {
        let item = match target.fetch().await {
            Ok(item) => item,
            Err(missing) => return target.failed(&failure.unwrap_or(missing)),
        };
        parts.extend(owner_notice(&item).into_iter().chain(fields::details(&item)));
        etag = item.etag;
    }
    let mut form = form(&target, &format!("{label} {}", kind.noun), &command(&target, verb), failure.as_ref());
    if IRREVERSIBLE.contains(&action) {
        let hint = format!("Type `{}` to confirm.", display_name(kind, &target.ids));
        let typed = if context.is_post { context.param("confirm") } else { "" };
        form = form.field(Field::text("confirm", "Name", typed).required().hint(&hint));
    }
    let form = if matches!(action, Action::RestoreKey | Action::ResumeOperator) { form } else { form.dangerous() };
    Page::detail(kind.area(), &format!("{label} {title}?"), &target.ids.join(" · "))
        .change(parts, form.hidden("etag", &etag), failure.as_ref())
        .render(&context)
}

fn form(target: &Target<'_>, submit: &str, command: &str, failure: Option<&Failure>) -> Form {
    let form = target.context.change_form(submit, command, failure).hidden("ns", namespace_in(&target.ids));
    let form = target.id_fields().into_iter().fold(form, |form, (field, id)| form.hidden(param_name(field), id));
    form.cancel(&target.href("view"))
}

/// Shows a form that sends the same request again. After the commit, the edit form would find nothing to change.
fn offer_retry(target: &Target<'_>, page: Page, step: &Step, failure: &Failure) -> Response {
    let form = form(target, "Save changes", "", Some(failure)).hidden("sent", &hex::encode(&step.request));
    page.change(Vec::new(), form, Some(failure)).render(target.context)
}

/// Returns the item's settings, with labels as `name=value` like everywhere else in the console.
fn form_settings(item: &Item) -> Vec<Setting> {
    let mut settings = item.settings();
    if let Some(setting) = settings.iter_mut().find(|setting| setting.name == "labels") {
        let labels = item.fields.get("labels").and_then(Value::as_object).into_iter().flatten();
        let lines = labels.map(|(name, value)| format!("{name}={}", value.as_str().unwrap_or_default()));
        setting.text = lines.collect::<Vec<_>>().join("\n");
        setting.help = setting.help.replace("name: value", "name=value");
    }
    settings
}

/// Converts each `name=value` line to the YAML that [`Item::update`] reads, and keeps the other lines.
fn labels_as_yaml(text: &str) -> String {
    let lines = text.lines().map(|line| match line.split_once('=') {
        Some((name, value)) => format!("{}: {}", Value::from(name), Value::from(value)),
        None => line.to_owned(),
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn input<'a>(context: &'a Context, setting: &str) -> Option<&'a str> {
    context.optional_param(&format!("set-{setting}"))
}

fn field(setting: &Setting, text: &str) -> Field {
    let name = format!("set-{}", setting.name);
    let label = fields::label(&setting.name);
    let choices = setting.choices.iter().map(|choice| match choice.as_str() {
        "" => ("", "Not set"),
        "true" => ("true", "Yes"),
        "false" => ("false", "No"),
        other => (other, other),
    });
    match (setting.choices.is_empty(), setting.is_multiline) {
        (false, _) => Field::select(&name, &label, text, &choices.collect::<Vec<_>>()),
        (true, true) => Field::lines(&name, &label, text),
        (true, false) => Field::text(&name, &label, text),
    }
    .hint(&setting.help)
}

/// Builds the request for the submitted values of `settings`.
fn update(
    context: &Context,
    item: &Item,
    settings: &[Setting],
    action: Action,
) -> Result<Option<(Step, Change)>, Failure> {
    let is_shown = |name: &str| settings.iter().any(|setting| setting.name == name);
    let result = item.update(|name| {
        let text = input(context, name).filter(|_| is_shown(name))?;
        Some(if name == "labels" { labels_as_yaml(text) } else { text.to_owned() })
    });
    result.map_err(|problem| Failure::invalid(action, problem))
}

async fn execute(target: &Target<'_>, action: Action) -> Result<(), Failure> {
    let context = target.context;
    let name = display_name(target.kind, &target.ids);
    if IRREVERSIBLE.contains(&action) && context.param("confirm") != name {
        return Err(Failure::invalid(action, format!("type {name} to confirm")));
    }
    let mut values: Map<String, Value> = target.id_fields().into_iter().map(|(k, v)| (k.into(), v.into())).collect();
    // Each request takes only the values for which it has a field.
    let others = [
        ("binding", json!(values)),
        ("changes", json!({"delete": [name]})),
        ("parent", json!(scope(namespace_in(&target.ids)))),
        ("etag", json!(context.param("etag"))),
    ];
    values.extend(others.map(|(field, value)| (field.to_owned(), value)));
    send(context, &Step::call(action, values).map_err(|problem| Failure::invalid(action, problem))?).await
}

async fn send(context: &Context, step: &Step) -> Result<(), Failure> {
    let result = Cluster::call(&context.session, step.action, step.with_request_id(&context.request_id())).await;
    result.map(drop).map_err(|refusal| Failure { action: step.action, refusal })
}

fn succeeded(target: &Target<'_>, label: &str, action: Action) -> Response {
    let done = match action {
        Action::DestroyKey => "Scheduled the destruction of".to_owned(),
        Action::RevokeAgent => "Banned".to_owned(),
        _ => format!("{}ed", label.trim_end_matches('e')),
    };
    let list = url(target.kind.area().path, &[("ns", namespace_in(&target.ids))]);
    let next = if target.kind.read == Action::ListKeys { target.href("view") } else { list };
    target.context.redirect(&next, &format!("{done} {}.", target.title()))
}

/// Returns the sentences that say what a change does. The default is the RPC's description.
fn consequences(action: Action) -> Vec<String> {
    let text = match action {
        Action::ApplyPolicies => {
            "Deletes the policy. Calls that it forbids may then succeed, and those it permits fail"
        }
        Action::DeleteRule => "Deletes the rule, so that it raises no more findings",
        Action::RevokeRole => "The principal loses this access at once, unless another role or a policy gives it",
        Action::RevokeAccessTokens => "No node accepts the token anymore. If it is your session's, you are logged out",
        Action::RevokeOperator => {
            "The operator's key stops working, and cannot be enrolled again. Its roles and memberships are removed. \
             Access that it gave to others remains. The command below revokes the operator in the same way, and then \
             lists that access. You can run it after revoking here"
        }
        Action::DeleteAttestor => {
            "No more agents can enroll through it. It is removed from every group, so the agents that it admitted lose \
             the roles that they had through it"
        }
        Action::DeleteAgent => {
            "The agent loses its roles and memberships, but can enroll again. The SVIDs on its host stay valid until \
             they expire. If the host is compromised, ban the agent instead"
        }
        Action::DeleteHold => {
            "The subjects that it covers can then be erased for good, unless another hold covers them. If it is the \
             last hold, the namespace can be destroyed, and a scheduled destruction runs as soon as it is due"
        }
        Action::DeleteAlias => "Calls that name the key by this alias will fail. The key is not affected",
        Action::DeleteMount => {
            "Vault clients that use this mount will fail. Its keys stay in their namespace, and lose their Vault names"
        }
        Action::DeleteEntry => {
            "Its workloads lose this identity and cannot renew it, unless another entry gives it to them. SVIDs that \
             were already issued are not revoked"
        }
        Action::DeleteCertificateProfile => {
            "Requests and renewals that use this profile will fail. Certificates that were already issued are not \
             revoked"
        }
        Action::DestroyKey => {
            "Destroys every version after the key's waiting period, during which you can restore it. Data that it \
             encrypted is then lost for good. The key must be disabled, and unused for 7 days"
        }
        _ => descriptors::method(action.as_str()).map_or("", |method| descriptors::comment(method.full_name())),
    };
    text.trim_end_matches('.').split(". ").map(str::to_owned).collect()
}

/// Warns that another program may undo a change. The cluster does not record which resources a manifest declares.
fn owner_notice(item: &Item) -> Option<Part> {
    if let Some(owner) = item.fields.get("labels").and_then(|labels| labels.get(OWNER_LABEL)?.as_str()) {
        let text = "Make the change there, or the next sync may undo it.";
        return Some(Part::notice(Tone::Warning, &format!("Managed by {owner}"), text));
    }
    let text = "If a manifest declares this resource, make the same change in that file.";
    item.update_action().map(|_| Part::Text(text.to_owned()))
}

/// Returns the equivalent of a verb on the command line.
fn command(target: &Target<'_>, verb: &str) -> String {
    let mut words = vec![display_name(target.kind, &target.ids)];
    let namespace = namespace_in(&target.ids);
    if let [principal, _, scope] = *target.ids.as_slice() {
        words.insert(0, principal);
        match *scope.splitn(4, '/').collect::<Vec<_>>().as_slice() {
            [_, _, "keys", key] => words.extend(["--key", key]),
            [_, _, _, labels] => words.extend(labels.split(',').flat_map(|label| ["--label", label])),
            _ => {}
        }
    }
    if !namespace.is_empty() {
        words.extend(["--namespace", namespace]);
    } else if matches!(target.kind.read, Action::ListBindings | Action::ListPolicies) {
        words.push("--cluster-wide");
    }
    format!(
        "chancery {} {verb} {}",
        target.kind.command,
        words.into_iter().map(shell_quote).collect::<Vec<_>>().join(" ")
    )
}

fn digest(bytes: &[u8]) -> String {
    hex::encode(crypto::hash::sha256(bytes))
}
