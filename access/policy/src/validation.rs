//! Checks policies before they are stored: against the schema, and for statements that can never have an effect.

use cedar_policy::ffi::DetailedError;
use cedar_policy::{ActionConstraint, ValidationMode};
use types::path_prefixes::is_reserved;
use types::{AcmeAccountId, Action, AliasName, NamespaceName, PathPrefixes, PolicyName, Role, SpiffeId, UserId};

use crate::document::{self, Diagnostic, Document};
use crate::limits::{POLICY_DIAGNOSTICS_MAX, POLICY_VALIDATION_WORK_MAX};
use crate::policy_set::NAMESPACE_LIFECYCLE;
use crate::rule::Rule;
use crate::schema::{Kind, Model, Uid, canonical_action};
use crate::source::{Outline, Problem};
use crate::{conditions, stack};

/// The cost of an invalid statement relative to a valid one. At each error, Cedar searches for a name to suggest.
const FAILURE_WORK_FACTOR: usize = 64;

/// Validates the policies of `namespace`, or of the cluster, and returns warnings. Large policies take noticeable CPU
/// time, so do not call this on an async runtime's worker thread.
///
/// # Errors
/// Returns the first errors if a policy does not parse, exceeds a limit, fails Cedar's strict validation, or has a
/// statement that can never apply.
pub fn validate(namespace: Option<&NamespaceName>, documents: &[Document]) -> Result<Vec<Diagnostic>, Vec<Diagnostic>> {
    validate_change(namespace, documents, None, &|_| true)
}

/// Validates the policies that a change would leave. All of them count toward the limits, but only the statements of
/// those that `is_changed` selects are checked, so that a policy which an earlier build accepted blocks no other.
///
/// [`validate`] assumes that the namespace owns the services outside `/ns/` that its policies name. If the cluster's
/// path prefixes are given, this checks that too.
///
/// # Errors
/// Returns the same errors as [`validate`].
pub fn validate_change(
    namespace: Option<&NamespaceName>,
    documents: &[Document],
    prefixes: Option<&PathPrefixes>,
    is_changed: &dyn Fn(&PolicyName) -> bool,
) -> Result<Vec<Diagnostic>, Vec<Diagnostic>> {
    stack::for_parsing(|| {
        let parsed = document::parse_all(namespace, documents)?;
        let mut checks = Vec::<(&Document, Check<'_>)>::new();
        let mut work = 0_usize;
        for (document, outline, rule) in &parsed {
            let problem = |message: &str| vec![document.diagnostic(Problem::new(outline.span.start, message))];
            let check = Check { model: Model::get().map_err(problem)?, text: &document.text, outline, rule };
            work = work.saturating_add(check.cost());
            if work > POLICY_VALIDATION_WORK_MAX {
                return Err(problem("the policies are too complex to validate: name fewer actions in their scopes"));
            }
            if is_changed(&document.name) {
                checks.push((*document, check));
            }
        }
        let mut errors = Vec::<Diagnostic>::new();
        let mut warnings = Vec::<Diagnostic>::new();
        for (document, check) in checks {
            if work > POLICY_VALIDATION_WORK_MAX || errors.len() >= POLICY_DIAGNOSTICS_MAX {
                break;
            }
            let (list, problems) = match check.run(namespace, prefixes) {
                Ok(problems) => (&mut warnings, problems),
                Err(problems) => {
                    work = work.saturating_add(check.cost().saturating_mul(FAILURE_WORK_FACTOR));
                    (&mut errors, problems)
                }
            };
            let room = POLICY_DIAGNOSTICS_MAX.saturating_sub(list.len());
            list.extend(problems.into_iter().take(room).map(|problem| document.diagnostic(problem)));
        }
        if errors.is_empty() { Ok(warnings) } else { Err(errors) }
    })
}

/// The validation of one statement.
struct Check<'a> {
    model: &'a Model,
    /// The whole policy.
    text: &'a str,
    outline: &'a Outline,
    rule: &'a Rule,
}

impl Check<'_> {
    /// Returns the statement's warnings, or its errors.
    fn run(
        &self,
        namespace: Option<&NamespaceName>,
        prefixes: Option<&PathPrefixes>,
    ) -> Result<Vec<Problem>, Vec<Problem>> {
        let start = self.outline.span.start;
        self.check_literals().map_err(|problem| vec![problem])?;
        let result = self.model.validator.validate(&self.rule.cedar, ValidationMode::Strict);
        if !result.validation_passed() {
            return Err(distinct(result.validation_errors().map(DetailedError::from), start));
        }
        self.check_scope(namespace, prefixes).map_err(|message| vec![Problem::new(start, message)])?;
        let statement = self.text.get(self.outline.span.clone()).unwrap_or_default();
        let error_at = |text: &str, message| vec![Problem::new(start + statement.find(text).unwrap_or(0), message)];
        conditions::check(self.rule, &self.request_types()).map_err(|defect| error_at(&defect.text, defect.message))?;
        if let Some(name) = &self.outline.unknown_name {
            return Err(error_at(name, format!("the schema has no `{name}`: see `chancery policy schema`")));
        }
        let mut warnings = distinct(result.validation_warnings().map(DetailedError::from), start);
        let is_for_agents = self.request_types().iter().all(|(principal, ..)| *principal == Kind::Agent)
            || self.rule.principal.entity == Some(Uid::new(Kind::Role, Role::Deliverer.as_str()));
        if is_for_agents && !self.rule.is_forbid {
            let message = "this statement has no effect, because policies can only forbid agents: grant the \
                           `deliverer` role instead";
            warnings.push(Problem::new(start, message));
        }
        let is_unscoped = self.rule.principal.is_any()
            && self.rule.resource.is_any()
            && self.rule.actions.len() == self.model.actions.len();
        if self.rule.is_forbid && is_unscoped && !self.rule.is_conditional {
            let message = "this statement forbids every action to every principal: unless you intend that, narrow its \
                           scope or add a condition";
            warnings.push(Problem::new(start, message));
        }
        Ok(warnings)
    }

    /// Returns the combinations of principal type, action and resource type that the scope can match.
    fn request_types(&self) -> Vec<(Kind, Action, Kind)> {
        let mut types = Vec::new();
        for (action, declaration) in self.model.actions.iter().filter(|(action, _)| self.rule.actions.contains(*action))
        {
            for principal in declaration.principals.iter().filter(|kind| self.rule.principal.admits(**kind)) {
                let resources = declaration.resources.iter().filter(|kind| self.rule.resource.admits(**kind));
                types.extend(resources.map(|resource| (*principal, *action, *resource)));
            }
        }
        types
    }

    /// Estimates the work of Cedar's validator, which checks the scope once for every type of request in the schema,
    /// and the conditions once for each type that the scope matches.
    fn cost(&self) -> usize {
        let listed_actions = match self.rule.cedar.policies().next().map(|policy| policy.action_constraint()) {
            Some(ActionConstraint::In(actions)) => actions.len(),
            _ => 1,
        };
        let declarations = self.model.actions.values();
        let all_types: usize = declarations.map(|action| action.principals.len() * action.resources.len()).sum();
        all_types * (2 + listed_actions) + self.request_types().len() * self.outline.tokens
    }

    fn check_literals(&self) -> Result<(), Problem> {
        for literal in self.rule.cedar.policies().flat_map(|policy| policy.entity_literals()) {
            let uid = Uid::of(&literal);
            if let Some(advice) = literal_advice(self.model, &uid) {
                let statement = self.text.get(self.outline.span.clone()).unwrap_or_default();
                let offset = self.outline.span.start + statement.find(&literal.to_string()).unwrap_or(0);
                return Err(Problem::new(offset, format!("`{literal}` can never match: {advice}")));
            }
        }
        Ok(())
    }

    fn check_scope(&self, namespace: Option<&NamespaceName>, prefixes: Option<&PathPrefixes>) -> Result<(), String> {
        let types = self.request_types();
        if types.is_empty() {
            return Err("the statement can never apply, because none of its actions has this type of principal and \
                        resource: use `in` rather than `==` for a group, role, action group or namespace"
                .to_owned());
        }
        let Some(namespace) = namespace else { return Ok(()) };
        let is_outside = |uid: &Uid| !may_be_inside(uid, namespace, prefixes);
        if self.rule.resource.entity.as_ref().is_some_and(is_outside) {
            return Err(format!(
                "a policy of namespace `{namespace}` applies only to resources in it: move the statement to the \
                 resource's namespace (`--namespace`) or to a cluster policy (`--cluster-wide`)"
            ));
        }
        if types.iter().all(|(_, action, resource)| *resource == Kind::Cluster || NAMESPACE_LIFECYCLE.contains(action))
        {
            return Err(format!(
                "a policy of namespace `{namespace}` cannot affect these actions: use a cluster policy"
            ));
        }
        Ok(())
    }
}

/// Orders Cedar's diagnostics and keeps one for each position. Cedar repeats them for every action.
fn distinct(diagnostics: impl Iterator<Item = DetailedError>, statement_start: usize) -> Vec<Problem> {
    let mut problems: Vec<_> = diagnostics.map(|error| Problem::from_cedar(&error, statement_start)).collect();
    problems.sort();
    problems.dedup_by_key(|problem| problem.offset);
    problems
}

/// Returns what to write instead if no request can contain the entity. Cedar reports unknown types and actions.
fn literal_advice(model: &Model, uid: &Uid) -> Option<String> {
    let id = uid.id.as_str();
    // All names but those of aliases have the same syntax.
    let is_name = |text: &str| NamespaceName::parse(text).is_ok();
    let (is_valid, advice) = match uid.kind {
        Kind::Operator | Kind::Agent | Kind::Group | Kind::Namespace => {
            (is_name(id), "write only the name, in lowercase letters, digits and hyphens")
        }
        Kind::Alias => (
            id.split_once('/').is_some_and(|(namespace, name)| is_name(namespace) && AliasName::parse(name).is_ok()),
            "write `NAMESPACE/NAME`",
        ),
        Kind::Key | Kind::Entry => (
            id.split_once('/').is_some_and(|(namespace, name)| is_name(namespace) && is_name(name)),
            "write `NAMESPACE/NAME`",
        ),
        Kind::AcmeAccount => (
            id.split_once('/').is_some_and(|(namespace, account)| {
                is_name(namespace) && AcmeAccountId::from_hex(account).is_some_and(|id| id.to_hex() == account)
            }),
            "write `NAMESPACE/ID`",
        ),
        Kind::User | Kind::EndUser => (UserId::parse(id).is_some(), "write `PROVIDER/NAME`"),
        Kind::Workload | Kind::Service => (
            SpiffeId::parse(id).is_ok_and(|parsed| parsed.to_string() == id),
            "write one SPIFFE ID, with a lowercase trust domain and no wildcard",
        ),
        Kind::Cluster => (id == "cluster", "write `Cluster::\"cluster\"`"),
        Kind::EncryptionContext => (false, "use `context.encryption_context`"),
        Kind::Labels => (false, "use `context.settings.labels`"),
        Kind::Role => {
            return Role::parse(id)
                .is_none()
                .then(|| format!("the roles are {}", Role::ALL.map(Role::as_str).join(", ")));
        }
        Kind::Action => {
            let action = Action::ALL.iter().copied().find(|action| action.name() == id)?;
            return match canonical_action(action) {
                Action::BatchWriteEntries => Some("name CreateEntry, UpdateEntry or DeleteEntry instead".to_owned()),
                Action::CreateAccessToken if action != Action::CreateAccessToken => Some(
                    "name `Action::\"CreateAccessToken\"`, which also covers login links and AWS credentials"
                        .to_owned(),
                ),
                Action::CreateAcmeOrder | Action::FinalizeAcmeOrder => {
                    Some("name `Action::\"CreateCertificate\"`, which also covers ACME orders".to_owned())
                }
                single if single != action => {
                    Some(format!("name `Action::\"{}\"`, which also covers its batches and streams", single.name()))
                }
                _ if model.actions.contains_key(&action) => None,
                _ => Some("policies do not govern this action, so remove it".to_owned()),
            };
        }
        Kind::Unknown => return None,
    };
    (!is_valid).then(|| advice.to_owned())
}

/// Returns whether the namespace is or contains a resource. Without `prefixes`, it may own any assignable path.
fn may_be_inside(uid: &Uid, namespace: &NamespaceName, prefixes: Option<&PathPrefixes>) -> bool {
    match uid.kind {
        Kind::Namespace | Kind::Key | Kind::Alias | Kind::Entry => uid.id.split('/').next() == Some(namespace.as_str()),
        Kind::Service => SpiffeId::parse(&uid.id).is_ok_and(|id| match prefixes {
            Some(prefixes) => prefixes.owns(namespace, &id),
            None => id.is_under_namespace_path(namespace) || !is_reserved(id.path()),
        }),
        _ => false,
    }
}
