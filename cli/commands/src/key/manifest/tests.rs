//! Tests for parsing key manifests and planning their changes.

use cli_common::input::manifest::OWNER_LABEL;

use super::*;

const PARENT: &str = "namespaces/default";

fn read(text: &str) -> Manifest {
    serde_saphyr::from_str(text).expect("valid manifest")
}

/// Returns the key that the cluster would create for the request.
fn created_key(request: &CreateKeyRequest) -> Key {
    Key {
        name: format!("{}/keys/{}", request.parent, request.key_id),
        algorithm: request.algorithm,
        rotation_period: request.rotation_period,
        rotation_jitter: request.rotation_jitter,
        rotate_after: request.rotate_after,
        usage_limit: request.usage_limit,
        budget: request.budget,
        description: request.description.clone(),
        labels: request.labels.clone(),
        deletion_protection: request.deletion_protection,
        exportable: request.exportable,
        masking: request.masking.clone(),
        vault_name: request.vault_name.clone(),
        derivation: request.derivation,
        rotation_paused: request.rotation_paused,
        waiting_period: request.waiting_period.or(Some(to_wire_duration(Millis::from_days(30)))),
        etag: "r1".into(),
        ..Key::default()
    }
}

fn show(steps: &[Step]) -> Vec<String> {
    let format_step = |step: &Step| match step {
        Step::Create(request) => format!("+ {}", request.key_id),
        Step::Update(request, changes) => {
            let changes = changes.iter().map(|change| format!("{} {} → {}", change.field, change.from, change.to));
            format!("~ {} {}", short_name(&request.name), changes.collect::<Vec<_>>().join(", "))
        }
        Step::Destroy(key) => format!("- {}", short_name(&key.name)),
    };
    steps.iter().map(format_step).collect()
}

const FILE: &str = "
owner: team-pay
keys:
  cards:
    algorithm: aes-256-gcm
    exportable: true
    rotation_period: 90d
    rotate_after: {uses: 1000000, bytes: 1TiB}
    labels: {env: prod}
    deletion_protection: true
  releases: {algorithm: ed25519, usage_limit: {uses: 10000}}
  plain:
";

#[test]
fn applying_keys_is_idempotent() {
    let manifest = read(FILE);
    let steps = plan(&manifest, PARENT, Vec::new(), true).expect("plan succeeds");
    assert_eq!(show(&steps), ["+ cards", "+ plain", "+ releases"]);
    let current: Vec<Key> = steps
        .iter()
        .map(|step| if let Step::Create(request) = step { created_key(request) } else { Key::default() })
        .collect();
    assert!(
        current.iter().all(|key| key.labels.get(OWNER_LABEL).is_some_and(|owner| owner == "team-pay")),
        "{current:?}"
    );
    assert_eq!(current[0].rotate_after, Some(UsageLimits { uses: 1_000_000, bytes: 1 << 40 }));
    assert_eq!(show(&plan(&manifest, PARENT, current.clone(), true).expect("plan succeeds")), [""; 0]);

    // One key edited by hand, one no longer declared, and one that the manifest does not own.
    let mut current = current;
    current[0].labels = [("env".to_owned(), "test".to_owned()), (OWNER_LABEL.to_owned(), "team-pay".to_owned())].into();
    current[0].rotation_period = None;
    let unowned = Key { name: format!("{PARENT}/keys/other"), ..Key::default() };
    let fewer = read(&FILE.replace("  plain:\n", ""));
    let all = [current.clone(), vec![unowned]].concat();
    let expected = ["~ cards rotation_period none → 90d, labels.env test → prod", "- plain"];
    assert_eq!(show(&plan(&fewer, PARENT, all.clone(), true).expect("plan succeeds")), expected);
    assert_eq!(show(&plan(&fewer, PARENT, all, false).expect("plan succeeds")), expected[..1]);
}

#[test]
fn omitted_fields_are_kept_and_none_clears() {
    let current = Key {
        name: format!("{PARENT}/keys/a"),
        rotation_period: Some(to_wire_duration(Millis::from_days(90))),
        usage_limit: Some(UsageLimits { uses: 5, bytes: 7 }),
        labels: [("env".to_owned(), "prod".to_owned())].into(),
        ..Key::default()
    };
    let steps = |file: &str| plan(&read(file), PARENT, vec![current.clone()], false).expect("plan succeeds");
    assert_eq!(show(&steps("keys: {a: {}}")), [""; 0]);
    let changed = steps("keys: {a: {rotation_period: none, usage_limit: {uses: none}}}");
    assert_eq!(show(&changed), ["~ a rotation_period 90d → none, usage_limit.uses 5 → none"]);
    let Some(Step::Update(request, _)) = changed.first() else { panic!("expected an update") };
    assert_eq!(
        request.update_mask.as_ref().expect("update mask is set").paths,
        ["rotation_period", "usage_limit.uses"]
    );
    assert_eq!((request.rotation_period, request.usage_limit), (None, Some(UsageLimits { uses: 0, bytes: 7 })));
}

#[test]
fn min_version_applies_only_to_existing_keys() {
    let manifest = read("keys: {a: {min_version: 3}}");
    let current = Key { name: format!("{PARENT}/keys/a"), primary_version: 3, min_version: 1, ..Key::default() };
    let steps = plan(&manifest, PARENT, vec![current.clone()], false).expect("plan succeeds");
    assert_eq!(show(&steps), ["~ a min_version 1 → 3"]);
    let Some(Step::Update(request, _)) = steps.first() else { panic!("expected an update") };
    assert_eq!(request.update_mask.as_ref().expect("update mask is set").paths, ["min_version"]);
    assert_eq!(request.min_version, 3);

    let raised = Key { min_version: 3, ..current };
    assert_eq!(show(&plan(&manifest, PARENT, vec![raised], false).expect("plan succeeds")), [""; 0]);
    let errors = plan(&manifest, PARENT, Vec::new(), false).expect_err("a new key has no version 3").join("\n");
    assert!(errors.contains("a: a new key has only version 1"), "{errors}");
}

#[test]
fn all_invalid_keys_are_reported_together() {
    let key_named = |name: &str| Key { name: format!("{PARENT}/keys/{name}"), ..Key::default() };
    let current = vec![
        Key { algorithm: Algorithm::Ed25519.into(), ..key_named("signs") },
        Key { destroy_time: Some(prost_types::Timestamp::default()), ..key_named("gone") },
        Key { labels: [(OWNER_LABEL.to_owned(), "ops".to_owned())].into(), ..key_named("theirs") },
        key_named("stays"),
    ];
    let file = "{owner: us, keys: {signs: {algorithm: aes-256-gcm}, gone: {}, theirs: {}, stays: {exportable: true}, Loud: {}, new: {algorithm: rot13}}}";
    let errors = plan(&read(file), PARENT, current, false).expect_err("every key is invalid").join("\n");
    for part in [
        "signs: cannot change the algorithm from ED25519",
        "gone: the key is destroyed",
        "theirs: managed by another owner, `ops`",
        "stays: the key was created as not exportable",
        "Loud: ",
        "new: unknown algorithm `rot13`",
    ] {
        assert!(errors.contains(part), "{part}: {errors}");
    }
}

#[test]
fn masking_settings_are_fixed_at_creation() {
    let file = |masking: &str| read(&format!("keys: {{ids: {{algorithm: ff1-aes-256, masking: {{{masking}}}}}}}"));
    let declared = "template: custom, alphabet: abcdef, reveal_first: 2";
    let steps = plan(&file(declared), PARENT, Vec::new(), false).expect("valid manifest");
    let [Step::Create(request)] = steps.as_slice() else { panic!("{steps:?}") };
    let masking = request.masking.as_ref().expect("masking settings");
    assert_eq!(masking.template().as_str_name(), "MASKING_TEMPLATE_CUSTOM");
    assert_eq!((masking.alphabet.as_str(), masking.reveal_first, masking.reveal_last), ("abcdef", 2, None));
    let replan =
        |masking: &str| plan(&file(masking), PARENT, vec![created_key(request)], false).map(|steps| steps.len());
    assert_eq!([declared, "template: custom", ""].map(replan), [Ok(0), Ok(0), Ok(0)]);
    for changed in ["template: us-ssn", "alphabet: fedcba", "reveal_first: 0"] {
        assert!(replan(changed).expect_err(changed)[0].contains("cannot be changed"));
    }
}

#[test]
fn parse_error_identifies_problem() {
    for (text, part) in [
        ("keys: {a: {colour: red}}", "colour"),
        ("keys: {a: {rotation_period: 90}}", "90"),
        ("keys: {a: {usage_limit: {bytes: 1GB}}}", "KiB"),
        ("key: {}", "key"),
    ] {
        let error = serde_saphyr::from_str::<Manifest>(text).expect_err(text).to_string();
        assert!(error.contains(part), "{text}: {error}");
    }
}

#[test]
fn vault_settings_change_only_if_declared() {
    let file = "keys: {a: {algorithm: vault-aes-256-gcm, vault_name: t/A, derivation: derived, rotation_paused: true}}";
    let steps = plan(&read(file), PARENT, Vec::new(), false).expect("plan succeeds");
    let [Step::Create(request)] = steps.as_slice() else { panic!("{steps:?}") };
    let update = |file: &str| plan(&read(file), PARENT, vec![created_key(request)], false).map(|steps| show(&steps));
    assert_eq!([update(file), update("keys: {a: {}}")], [Ok(Vec::new()), Ok(Vec::new())]);
    assert_eq!(
        update("keys: {a: {vault_name: t/B, rotation_paused: false}}").expect("plan succeeds"),
        ["~ a vault_name t/A → t/B, rotation_paused true → false"]
    );
    assert!(update("keys: {a: {derivation: convergent}}").is_err());
}

#[test]
fn description_changes_only_if_declared() {
    let steps = plan(&read("keys: {a: {description: old}}"), PARENT, Vec::new(), false).expect("plan succeeds");
    let [Step::Create(request)] = steps.as_slice() else { panic!("{steps:?}") };
    let update = |file: &str| plan(&read(file), PARENT, vec![created_key(request)], false).expect("plan succeeds");
    assert!(update("keys: {a: {}}").is_empty());
    assert_eq!(show(&update("keys: {a: {description: new}}")), ["~ a description old → new"]);
}

#[test]
fn budget_changes_only_if_it_is_declared() {
    let budget = "1000/1h".parse::<BudgetArg>().map(BudgetArg::to_wire).ok();
    let current = Key { name: "namespaces/default/keys/a".into(), budget, ..Key::default() };
    let changes = |declared: &str| {
        let manifest = read(&format!("keys: {{a: {{{declared}}}}}"));
        show(&plan(&manifest, PARENT, vec![current.clone()], false).expect("plan succeeds"))
    };
    assert!(changes("").is_empty() && changes("budget: 1000/60m").is_empty());
    assert_eq!(changes("budget: none"), ["~ a budget 1000/1h → none"]);
}
