//! Checks that invalid and hostile policies are rejected with a position and a reason, and that ours are valid.

#![expect(clippy::expect_used, reason = "test helpers may panic")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use policy::limits::{POLICY_DEPTH_MAX, POLICY_DIAGNOSTICS_MAX, POLICY_NESTING_MAX, POLICY_STATEMENTS_MAX};
use policy::{
    Authorizer, Context, Diagnostic, Document, PolicySet, Request, Resource, Statement, statements, validate,
    validate_change,
};
use types::{Action, NamespaceName, Principal};

fn document(name: &str, text: &str) -> Document {
    Document { name: name.parse().expect("valid name"), text: text.to_owned() }
}

fn pay() -> NamespaceName {
    "pay".parse().expect("valid name")
}

fn when(condition: &str) -> String {
    format!("permit (principal, action == Action::\"Seal\", resource)\nwhen {{ {condition} }};")
}

/// Checks that the first error starts with `position` and contains `reason`.
#[track_caller]
fn check_rejected(namespace: Option<&NamespaceName>, text: &str, position: &str, reason: &str) {
    let errors = validate(namespace, &[document("p", text)]).expect_err(reason);
    let first = errors.first().expect("an error").to_string();
    assert!(first.starts_with(position) && first.contains(reason), "expected {position} {reason}, got {first}");
    assert!(errors.len() <= POLICY_DIAGNOSTICS_MAX);
}

#[test]
fn invalid_policy_is_rejected_with_position_and_reason() {
    let conditions = [
        ("true &&", "p:2:16:", "unexpected token"),
        ("context.mfaa", "p:2:8:", "mfaa"),
        ("context.device_compliant", "p:2:8:", "optional attribute"),
        ("principal has issuer", "p:2:22:", "the schema has no `issuer`"),
        ("context.risk == 3", "p:2:", "not compatible"),
        (r#"action == Action::"BatchDecrypt""#, "p:2:18:", r#"name `Action::"Decrypt"`"#),
        (r#"action == Action::"BatchWriteEntries""#, "p:2:", "CreateEntry"),
        (r#"action == Action::"WhoAmI""#, "p:2:", "do not govern"),
        (r#"action == Action::"Decrpyt""#, "p:2:", "unrecognized action"),
        (r#"principal in Role::"root""#, "p:2:21:", "the roles are admin"),
        (r#"principal in Group::"groups/sre""#, "p:2:", "only the name"),
        (r#"principal == User::"alice""#, "p:2:", "PROVIDER/NAME"),
        (r#"principal == Workload::"spiffe://TD/a""#, "p:2:", "SPIFFE ID"),
        (r#"resource == Key::"cards""#, "p:2:", "NAMESPACE/NAME"),
    ];
    for (condition, position, reason) in conditions {
        check_rejected(None, &when(condition), position, reason);
    }
    let policies = [
        ("permit (principal == ?principal, action, resource);", "p:1:1:", "templates"),
        ("@id(\"2\") permit (principal, action, resource);\nforbid (principal, action, resource);", "p:2:1:", "ID `2`"),
        (r#"forbid (principal, action == Action::"Sign", resource) when { resource.labels.a };"#, "p:1:", "are tags"),
        (r#"@id("a b") permit (principal, action, resource);"#, "p:1:1:", "invalid `@id`"),
        (r#"forbid (principal == Group::"sre", action, resource);"#, "p:1:1:", "can never apply"),
        (r#"forbid (principal, action == Action::"use-keys", resource);"#, "p:1:1:", "can never apply"),
    ];
    for (text, position, reason) in policies {
        check_rejected(None, text, position, reason);
    }
    assert!(validate(None, &[document("p", ""), document("p", "")]).is_err());
}

fn forbid(actions: &str, condition: &str) -> String {
    let actions: Vec<String> = actions.split(' ').map(|action| format!("Action::\"{action}\"")).collect();
    format!("forbid (principal, action in [{}], resource)\nwhen {{ {condition} }};", actions.join(", "))
}

#[test]
fn attribute_that_is_never_set_is_rejected() {
    let names = r#"context.settings.names.contains("a.example")"#;
    let ttl = "context has settings.ttl";
    for (actions, condition, reason) in [
        ("CreateKey", names, "never set for CreateKey"),
        ("CreateCertificate GrantRole", names, "never set for GrantRole"),
        ("CreateEntry", "context.settings.exportable", "never set for CreateEntry"),
        ("CreateEntry", "context.settings has profile", "never set for CreateEntry"),
        ("CreateCertificate", r#"context.settings.labels.hasTag("env")"#, "never set for CreateCertificate"),
        ("RevokeRole", ttl, "never set for RevokeRole"),
        ("CreateJoinToken", ttl, "never set for this statement's actions"),
        ("manage-keys", "context has settings && context.settings has role", "never set for this statement's"),
        ("Sign Decrypt", r#"context.encryption_context.hasTag("a")"#, "never set for Sign"),
        ("Encrypt", r#"context has "recipient""#, "never set for Encrypt"),
        ("Mask", "context has encryption_context", "never set for this statement's actions"),
        ("TcpConnect", "context has path", "does not exist"),
        ("Decrypt", "context has source_address", "does not exist"),
        ("CreateEntry", "context.settings has dns_names", "does not exist"),
        ("mesh", "context has device_compliant", "only if the principal is a user"),
    ] {
        check_rejected(None, &forbid(actions, condition), "p:", reason);
    }
    for (actions, condition) in [
        ("CreateEntry UpdateEntry CreateCertificate", names),
        ("manage-entries", ttl),
        ("use-keys", r#"context.encryption_context.hasTag("Tenant")"#),
        ("TcpConnect HttpRequest", "context has path"),
    ] {
        assert_eq!(validate(None, &[document("p", &forbid(actions, condition))]), Ok(Vec::new()), "{condition}");
    }
}

#[test]
fn string_that_can_never_match_is_rejected() {
    // Each condition is valid with the first string in place of `TEXT`, and with none of the others.
    let names = "db.example.org DB.example.org db.example.org. a_b.example.org 10.0.0.0/8 ::ffff:10.0.0.1 2001:DB8::1";
    for (action, condition, texts) in [
        ("CreateEntry", "context.settings.names.contains(TEXT)", names),
        ("CreateEntry", r#"["{a}.example", "*.a.example", "::1", TEXT].containsAll(context.settings.names)"#, names),
        ("CreateEntry", r#"context["settings"].names.containsAny([TEXT])"#, names),
        ("CreateEntry", "context.settings.names != [TEXT]", names),
        ("CreateCertificate", "context.settings has profile && context.settings.profile == TEXT", "web Web a/b"),
        ("GrantRole", "context.settings has role && [TEXT].contains(context.settings.role)", "admin Admin root"),
        ("Seal", "TEXT == context.risk", "high High hihg"),
        ("Seal", "context.credential like TEXT", "*-svid *-SVID svid"),
        ("HttpRequest", "context.method == TEXT", "POST post"),
        ("HttpRequest", "context.method like TEXT", "P* p*"),
        ("HttpRequest", "context.path like TEXT", "/Admin/* admin/* /a?b=* //admin* /a/../b /\u{e4}*"),
        ("HttpRequest", "principal.trust_domain == TEXT", "example.org Example.org spiffe://example.org"),
        ("HttpRequest", "principal.id == TEXT", "spiffe://td/A spiffe://TD/a /ns/pay/api"),
        ("HttpRequest", "resource.path == TEXT", "/ns/pay/api ns/pay/api /ns/pay/api/"),
        ("CreateKey", "resource.algorithm == TEXT", "aes-256-gcm AES_256_GCM"),
        ("CreateKey", "resource.name like TEXT", "card* Card* pay/cards"),
        ("CreateKey", "resource.hasTag(TEXT)", "Env a=b"),
        ("CreateKey", r#"context.settings.labels.hasTag("a") && context.settings.labels.getTag("a") == TEXT"#, "B ,"),
    ] {
        for (index, text) in texts.split(' ').enumerate() {
            let policy = forbid(action, &condition.replace("TEXT", &format!("\"{text}\"")));
            if index == 0 {
                assert_eq!(validate(None, &[document("p", &policy)]), Ok(Vec::new()), "{policy}");
            } else {
                check_rejected(None, &policy, "p:2:", &format!("`{text}` can never match"));
            }
        }
    }
}

#[test]
fn text_after_a_template_variable_is_checked() {
    let policy = |name: &str| forbid("CreateEntry", &format!(r#"context.settings.names.contains("{name}")"#));
    assert_eq!(validate(None, &[document("p", &policy("{pod}.{pod_namespace}.example"))]), Ok(Vec::new()));
    for name in ["{pod}.a_b.example", "{pod}..example", "{pod}.{ns}.a/b"] {
        check_rejected(None, &policy(name), "p:2:", "can never match");
    }
}

#[test]
fn stored_policy_that_is_no_longer_valid_works_and_blocks_no_other() {
    let stored = when(r#"context.risk != "High""#);
    let documents = [document("stored", &stored), document("new", &when("true"))];
    assert!(is_allowed(&stored) && validate(None, &documents).is_err());
    assert_eq!(validate_change(None, &documents, None, &|name| name.as_str() == "new"), Ok(Vec::new()));
}

#[test]
fn stored_policies_with_unknown_names_can_be_corrected_one_at_a_time() {
    let stored = document("stored", &forbid("SetIssuer", "true"));
    let documents = [stored, document("corrected", &forbid("SetIdentityProvider", "true"))];
    assert_eq!(validate_change(None, &documents, None, &|name| name.as_str() == "corrected"), Ok(Vec::new()));
}

#[test]
fn namespace_policy_cannot_name_anything_outside() {
    let scopes = [
        (r#"action, resource in Namespace::"web""#, "only to resources in it"),
        (r#"action, resource == Key::"web/cards""#, "only to resources in it"),
        (r#"action, resource == Service::"spiffe://td/ns/web/api""#, "only to resources in it"),
        (r#"action, resource == Cluster::"cluster""#, "only to resources in it"),
        (r#"action in [Action::"Seal", Action::"DestroyNamespace"], resource"#, "cannot affect"),
    ];
    for (scope, reason) in scopes {
        let text = format!("permit (principal, {scope});");
        check_rejected(Some(&pay()), &text, "p:1:1:", reason);
        assert_eq!(validate(None, &[document("p", &text)]), Ok(Vec::new()));
    }
    let text = r#"permit (principal in Namespace::"web", action, resource == Key::"pay/cards");"#;
    assert_eq!(validate(Some(&pay()), &[document("p", text)]), Ok(Vec::new()));
}

#[test]
fn permit_for_agents_gets_a_warning() {
    let warnings = |effect: &str| {
        let text = format!(r#"{effect} (principal, action == Action::"IssueSvid", resource);"#);
        validate(None, &[document("p", &text)]).expect("valid")
    };
    assert!(matches!(warnings("permit").as_slice(), [warning] if warning.message.contains("only forbid agents")));
    assert_eq!(warnings("forbid"), Vec::<Diagnostic>::new());
}

#[test]
fn forbidding_everything_gets_a_warning() {
    for (text, expected) in [
        ("forbid (principal, action, resource);", true),
        ("forbid (principal, action, resource) unless { principal is User };", false),
        ("forbid (principal is User, action, resource);", false),
        (r#"forbid (principal, action == Action::"Sign", resource);"#, false),
        (r#"forbid (principal, action, resource in Namespace::"pay");"#, false),
        ("permit (principal, action, resource);", false),
    ] {
        let warnings = validate(None, &[document("p", text)]).expect(text);
        assert_eq!(warnings.iter().any(|warning| warning.message.contains("every action")), expected, "{text}");
    }
}

#[test]
fn statements_have_ids_lines_and_annotations() {
    let text =
        "// Comment;\npermit (principal, action, resource);\n\n@id(\"no\")\nforbid (principal, action, resource);";
    let annotations = BTreeMap::from([("id".to_owned(), "no".to_owned())]);
    let expected = [
        Statement { id: "namespaces/pay/policies/p#1".into(), line: 2, is_forbid: false, annotations: BTreeMap::new() },
        Statement { id: "namespaces/pay/policies/p#no".into(), line: 4, is_forbid: true, annotations },
    ];
    assert_eq!(statements(Some(&pay()), &document("p", text)), expected);
}

/// Runs `test` with an eighth of the stack of a runtime's worker thread.
fn on_small_stack(test: fn()) {
    std::thread::Builder::new().stack_size(256 * 1_024).spawn(test).expect("spawns").join().expect("passes");
}

fn is_allowed(text: &str) -> bool {
    let authorizer = Authorizer::new(Arc::new(PolicySet::compile(None, &[document("p", text)])), None);
    let request = Request {
        principal: Principal::parse("operators/alice").expect("valid principal"),
        groups: BTreeSet::new(),
        roles: BTreeSet::new(),
        action: Action::Seal,
        resource: Resource::Cluster,
        context: Context::default(),
    };
    let decision = authorizer.decide(&request);
    assert_eq!(decision, authorizer.decide_uncached(&request));
    decision.is_allowed()
}

#[test]
fn hostile_policies_are_rejected() {
    on_small_stack(|| {
        let mut doubling = "principal".to_owned();
        for _ in 0..20 {
            doubling = format!(r#"(if {doubling} is User in Group::"a" then principal else principal)"#);
        }
        let cases = [
            (when(&format!("{}true{}", "(".repeat(3_000), ")".repeat(3_000))), "nested"),
            (when(&"[".repeat(3_000)), "nested"),
            (when(&format!("{}true", "if true then true else ".repeat(300))), "nested"),
            (when(&format!("{}1 > 0", "1+".repeat(3_000))), "depth"),
            (when(&format!("context{}", ".a".repeat(3_000))), "depth"),
            (format!("permit (principal, action, resource){};", " when { true }".repeat(500)), "depth"),
            (when(&format!("{}true", "!".repeat(3_000))), "too many"),
            (when(&format!("{doubling} == principal")), "left side of `is`"),
            (when(&format!(r#"context.risk like "*{}b""#, "a".repeat(5_000))), "`like` patterns"),
            (when(&format!(r#"context.risk == "{}""#, "a".repeat(9_000))), "statement is larger"),
            (";".repeat(POLICY_STATEMENTS_MAX + 1), "statements"),
            (";".repeat(100), "unexpected token"),
            (" ".repeat(100_000), "policy is larger"),
            ("\"\\".to_owned(), ""),
        ];
        for (text, reason) in cases {
            check_rejected(None, &text, "p:", reason);
            assert!(!is_allowed(&text));
        }
    });
}

#[test]
fn deepest_policies_work_on_a_small_stack() {
    on_small_stack(|| {
        let nesting = POLICY_NESTING_MAX - 1;
        let depth = POLICY_DEPTH_MAX - 10;
        let conditions = [
            format!("{}context.mfa{}", "!(".repeat(nesting), ")".repeat(nesting)),
            format!("{}!context.mfa", "context.mfa || ".repeat(depth)),
            format!("{}1 > 0", "1 + ".repeat(depth)),
        ];
        for condition in conditions {
            assert_eq!(validate(None, &[document("p", &when(&condition))]), Ok(Vec::new()));
            assert!(is_allowed(&when(&condition)), "{condition}");
        }
    });
}

#[test]
fn validation_work_is_bounded() {
    // Every statement is checked for each of the hundreds of types of request, and has thousands of tokens.
    let statement = format!("permit (principal, action, resource) when {{ [{}1].isEmpty() }};", "1,".repeat(3_900));
    let errors = validate(None, &[document("p", &statement.repeat(4))]).expect_err("too complex");
    assert!(errors.iter().any(|error| error.message.contains("too complex")), "{errors:?}");
}

#[test]
fn listed_actions_count_as_validation_work() {
    // Cedar checks each listed action for every type of request, even if the scope matches only a few.
    let statement = forbid(&["Seal"; 400].join(" "), "true");
    let documents: Vec<Document> = (0..6).map(|number| document(&format!("p{number}"), &statement.repeat(8))).collect();
    let errors = validate_change(None, &documents, None, &|_| false).expect_err("too complex");
    assert!(errors.iter().any(|error| error.message.contains("too complex")), "{errors:?}");
}

fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).expect("lists").map(|entry| entry.expect("lists").path());
    let all = paths.flat_map(|path| if path.is_dir() { files(&path, extension) } else { vec![path] });
    all.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

#[test]
fn shipped_and_documented_policies_are_valid() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let read = |path: &Path| std::fs::read_to_string(path).expect("reads");
    let mut policies: Vec<(PathBuf, String)> = Vec::new();
    for path in [files(&root.join("access/policy/cedar"), "cedar"), files(&root.join("deploy"), "cedar")].concat() {
        policies.push((path.clone(), read(&path)));
    }
    for path in files(&root.join("docs"), "md") {
        for block in read(&path).split("```cedar\n").skip(1) {
            policies.push((path.clone(), block.split("```").next().unwrap_or_default().to_owned()));
        }
    }
    assert!(policies.iter().any(|(path, _)| path.ends_with("docs/reference/policy.md")));
    for (path, text) in policies {
        let errors = validate(None, &[document("p", &text.replace("FINGERPRINT", &"0".repeat(64)))]).err();
        assert_eq!(errors, None, "{}:\n{text}", path.display());
    }
}
