//! `chancery policy test`: decides the cases of `*.test.yaml` files with the engine that nodes and agents use.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use cli_common::input::algorithms::{algorithm_name, parse_algorithm};
use cli_common::input::text_file::read_manifest;
use cli_common::input::values::now;
use cli_common::{Context, Exit, Failure};
use policy::hypothetical::{self, Attribute};
use policy::{Authorizer, Decision, PolicySet, Request, Resource};
use serde::Deserialize;
use serde_json::Value;
use types::path_prefixes::check_prefix;
use types::{GroupName, Labels, NamespaceName, PathPrefixes, Scope, Time, TrustDomain};

use super::explain::{qualify_resource, take_time};
use super::files::Files;
use super::report::{Check, JunitArgs, Report};
use super::stored::ParentArgs;
use crate::shared::roles::parse_role;

/// Arguments of `policy test`.
#[derive(Args, Debug)]
pub(crate) struct TestArgs {
    /// Policy files (NAME.cedar) and test files (NAME.test.yaml), or directories that contain them
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    parent: ParentArgs,
    /// A file or directory of cluster policies that apply together with the namespace's; may be repeated
    #[arg(long, value_name = "PATH", conflicts_with = "cluster_wide")]
    cluster_policies: Vec<PathBuf>,
    #[command(flatten)]
    report: JunitArgs,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TestFile {
    /// The cluster's trust domain. Without it, no workload is foreign.
    trust_domain: Option<TrustDomain>,
    /// The namespace of each path prefix that the cases use.
    #[serde(default)]
    path_prefixes: PathPrefixes,
    tests: Vec<Case>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Case {
    name: String,
    principal: String,
    #[serde(default)]
    groups: BTreeSet<GroupName>,
    #[serde(default)]
    roles: Vec<String>,
    action: String,
    resource: String,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    algorithm: Option<String>,
    #[serde(default)]
    context: BTreeMap<String, Value>,
    expect: Expectation,
    /// The policy or statement that must decide.
    policy: Option<String>,
}

#[derive(Deserialize, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Expectation {
    Allow,
    Deny,
}

/// The policies under test.
struct Suite {
    cluster: Arc<PolicySet>,
    /// The policies of `namespace`, unless only the cluster's are tested.
    own: Option<Arc<PolicySet>>,
    /// The namespace in which short resource names are resolved.
    namespace: NamespaceName,
    now: Time,
}

pub(super) fn run(args: &TestArgs, context: &Context) -> Result<(), Failure> {
    let checks = check_all(&args.paths, &args.cluster_policies, &args.parent.scope(context), context.namespace())?;
    Report(checks).finish(&args.report, Failure::new(Exit::Failed, "the policy tests failed"), context)
}

/// Returns the result of every case, or of the invalid policies if there are any.
fn check_all(
    paths: &[PathBuf],
    cluster_paths: &[PathBuf],
    parent: &Scope,
    namespace: &NamespaceName,
) -> Result<Vec<Check>, Failure> {
    let files = Files::read(paths)?.require_policies()?;
    let cluster =
        if cluster_paths.is_empty() { Files::default() } else { Files::read(cluster_paths)?.require_policies()? };
    let validated = cluster.check(&Scope::Cluster).into_iter().chain(files.check(parent));
    let invalid: Vec<Check> = validated.filter(|check| !check.errors.is_empty()).collect();
    if !invalid.is_empty() {
        return Ok(invalid);
    }
    if files.tests.is_empty() {
        return Err(Failure::new(Exit::Failed, "found no test").hint("write NAME.test.yaml beside the policies"));
    }
    let given = Arc::new(PolicySet::compile(parent.namespace(), &files.documents));
    let (cluster, own) = match parent {
        Scope::Cluster => (given, None),
        _ => (Arc::new(PolicySet::compile(None, &cluster.documents)), Some(given)),
    };
    let suite = Suite { cluster, own, namespace: namespace.clone(), now: now() };
    Ok(files.tests.iter().flat_map(|path| suite.check_file(path)).collect())
}

impl Suite {
    fn check_file(&self, path: &Path) -> Vec<Check> {
        let file = path.display().to_string();
        let error = match read_manifest::<TestFile>(path) {
            Ok(parsed) if parsed.tests.is_empty() => format!("{file}: `tests` is empty"),
            Ok(parsed) => {
                let check = |case: &Case| {
                    let error = self.check_case(case, &parsed).err();
                    let errors = error.into_iter().map(|error| format!("{file}: {}: {error}", case.name)).collect();
                    Check { file: file.clone(), name: case.name.clone(), errors }
                };
                return parsed.tests.iter().map(check).collect();
            }
            Err(failure) => failure.message().to_owned(),
        };
        vec![Check { file, name: "the file is valid".to_owned(), errors: vec![error] }]
    }

    fn check_case(&self, case: &Case, file: &TestFile) -> Result<(), String> {
        file.path_prefixes
            .iter()
            .try_for_each(|(prefix, _)| check_prefix(prefix))
            .map_err(|refusal| refusal.message)?;
        let mut request = self.request(case)?;
        request.resource = request.resource.with_owner(&file.path_prefixes);
        if let Resource::Service(id, None) = &request.resource {
            return Err(format!("no namespace owns `{id}`: add its prefix to `path_prefixes` at the top of the file"));
        }
        let is_inside = request.resource.namespace().as_ref() == Some(&self.namespace);
        let mut authorizer = Authorizer::new(Arc::clone(&self.cluster), self.own.clone().filter(|_| is_inside))
            .with_path_prefixes(file.path_prefixes.clone());
        if let Some(trust_domain) = &file.trust_domain {
            authorizer = authorizer.with_trust_domain(trust_domain.clone());
        }
        let decision = authorizer.decide(&request);
        // An evaluation error denies, but a test that expects a denial would then pass for the wrong reason.
        if matches!(decision, Decision::Error { .. }) {
            return Err(decision.to_string());
        }
        let (expected, actual) = match case.expect {
            Expectation::Allow => ("allow", "denied"),
            Expectation::Deny => ("deny", "allowed"),
        };
        if decision.is_allowed() != (case.expect == Expectation::Allow) {
            return Err(format!("expected {expected}, but the request is {actual}: {decision}"));
        }
        match &case.policy {
            Some(name) if !decision.policy().is_some_and(|id| names_statement(name, id)) => {
                Err(format!("expected `{name}` to decide, but got: {decision}"))
            }
            _ => Ok(()),
        }
    }

    fn request(&self, case: &Case) -> Result<Request, String> {
        let resource = qualify_resource(&case.resource, &self.namespace);
        let (principal, action, mut resource) = hypothetical::parse(&case.principal, &case.action, &resource)?;
        let given_labels = Labels::new(case.labels.clone()).map_err(|refusal| refusal.to_string())?;
        match (&mut resource, &case.algorithm) {
            (Resource::Key { labels, algorithm, .. }, given) => {
                let given = given.as_deref().unwrap_or("aes-256-gcm");
                if algorithm_name(parse_algorithm(given)).to_lowercase().replace('_', "-") != given {
                    return Err(format!("`{given}` is not an algorithm: see `chancery key create --help`"));
                }
                *labels = given_labels;
                *algorithm = given.to_owned();
            }
            (Resource::Entry { labels, .. }, None) => *labels = given_labels,
            (_, None) if given_labels.is_empty() => {}
            _ => return Err("only keys have an `algorithm`, and only keys and entries have `labels`".to_owned()),
        }
        if hypothetical::is_mesh(action) && !case.roles.is_empty() {
            return Err("roles do not apply to traffic between services: use `groups`".to_owned());
        }
        let mut attributes = Vec::new();
        for (name, value) in &case.context {
            flatten(name, value, &mut attributes)?;
        }
        let now = take_time(&mut attributes)?.unwrap_or(self.now);
        let mut context = hypothetical::default_context(&principal, action, now);
        hypothetical::assume(&mut context, action, &attributes)?;
        let roles = case.roles.iter().map(|role| parse_role(role)).collect::<Result<_, _>>()?;
        let mut request = Request { principal, groups: case.groups.clone(), roles, action, resource, context };
        hypothetical::complete_labels(&mut request);
        Ok(request)
    }
}

/// Converts nested YAML to attributes with dotted names.
fn flatten(name: &str, value: &Value, attributes: &mut Vec<Attribute>) -> Result<(), String> {
    let is_set = name == "user.groups" || name.starts_with("user.claims.");
    let text = match value {
        Value::Object(fields) if !fields.is_empty() => {
            return fields.iter().try_for_each(|(field, value)| flatten(&format!("{name}.{field}"), value, attributes));
        }
        Value::Array(items) if is_set => return items.iter().try_for_each(|item| flatten(name, item, attributes)),
        Value::String(text) => text.clone(),
        Value::Bool(value) => value.to_string(),
        // YAML reads the version 24.10 as the number 24.1.
        Value::Number(number) if number.is_f64() => return Err(format!("put the value of `{name}` in quotes")),
        Value::Number(number) => number.to_string(),
        _ => return Err(format!("`{name}` needs a single value: give it one, or remove it")),
    };
    attributes.push((name.to_owned(), text));
    Ok(())
}

/// Returns whether `name` is the statement `id` or its policy, with or without the parent.
fn names_statement(name: &str, id: &str) -> bool {
    let short = id.rsplit_once("policies/").map_or(id, |(_, short)| short);
    [id, short].iter().any(|form| form.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('#')))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pay() -> NamespaceName {
        NamespaceName::parse("pay").expect("name")
    }

    #[test]
    fn example_policies_pass_their_tests() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/policies");
        let cluster = [dir.join("cluster")];
        let own = [dir.join("pay")];
        for checks in [
            check_all(&cluster, &[], &Scope::Cluster, &pay()),
            check_all(&own, &cluster, &Scope::Namespace(pay()), &pay()),
        ] {
            let checks = checks.expect("runs");
            assert!(checks.len() > 1 && checks.iter().all(|check| check.errors.is_empty()), "{checks:#?}");
        }
    }

    #[test]
    fn wrong_expectations_and_mistakes_fail() {
        let dir = tempfile::tempdir().expect("directory");
        let text = r#"@id("mfa") forbid (principal, action == Action::"Decrypt", resource) unless { context.mfa };"#;
        std::fs::write(dir.path().join("cards.cedar"), text).expect("writes");
        let run = || check_all(&[dir.path().to_owned()], &[], &Scope::Namespace(pay()), &pay());
        assert_eq!(run().expect_err("no test").message(), "found no test");

        let start = "name: a, principal: operators/al, roles: [key-user], action: Decrypt, resource: keys/cards";
        for (rest, expected) in [
            ("expect: deny, policy: 'cards#mfa'", ""),
            ("expect: deny, policy: namespaces/pay/policies/cards", ""),
            ("expect: allow, policy: roles/key-user, context: {mfa: true}", ""),
            (
                "expect: allow",
                "expected allow, but the request is denied: forbidden by namespaces/pay/policies/cards#mfa",
            ),
            ("expect: deny, context: {mfa: true}", "expected deny"),
            ("expect: deny, policy: card", "expected `card` to decide"),
            ("expect: deny, lables: {env: prod}", "lables"),
            ("expect: deny, context: {mfaa: true}", "it is unknown"),
            ("expect: deny, context: {mfa: [true, false]}", "a single value"),
            ("expect: deny, context: {posture: {os_version: 24.10}}", "in quotes"),
            ("expect: deny, context: {now: noon}", "not a time"),
            ("expect: deny, algorithm: aes", "not an algorithm"),
        ] {
            std::fs::write(dir.path().join("a.test.yaml"), format!("tests: [{{{start}, {rest}}}]")).expect("writes");
            let errors: String = run().expect("runs").into_iter().flat_map(|check| check.errors).collect();
            assert!(errors.contains(expected) && errors.is_empty() == expected.is_empty(), "{rest}: {errors}");
        }
    }
}
