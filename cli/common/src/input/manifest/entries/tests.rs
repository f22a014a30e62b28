//! Tests for parsing entry manifests and planning their changes.

use super::*;

fn read(text: &str) -> Manifest {
    serde_saphyr::from_str(text).expect("valid manifest")
}

fn pay() -> NamespaceName {
    NamespaceName::parse("pay").expect("valid namespace name")
}

/// Returns the entry that the cluster would create for the request.
fn created_entry(request: &CreateEntryRequest) -> Entry {
    let mut entry = request.entry.clone().unwrap_or_default();
    entry.name = format!("{}/entries/{}", request.parent, request.entry_id);
    entry.svid_ttl = entry.svid_ttl.or(Some(to_wire_duration(SVID_TTL_DEFAULT)));
    entry.selectors.sort();
    entry
}

fn show(steps: &[Step]) -> Vec<String> {
    let format_step = |step: &Step| match step {
        Step::Create(request) => format!("+ {}", request.entry_id),
        Step::Update(request, changes) => {
            let name = request.entry.as_ref().map(|entry| short_name(&entry.name)).unwrap_or_default();
            let changes = changes.iter().map(|change| format!("{} {} → {}", change.field, change.from, change.to));
            format!("~ {name} {}", changes.collect::<Vec<_>>().join(", "))
        }
        Step::Delete(entry) => format!("- {}", short_name(&entry.name)),
    };
    steps.iter().map(format_step).collect()
}

const FILE: &str = "
owner: team-pay
parent_agent: edge-7
entries:
  api:
    selectors: [unix:uid:1000, unix:path:/usr/bin/api]
    svid_ttl: 30m
    dns_names: [api.pay.example]
    labels: {env: prod}
  batch:
    path: /ns/pay/jobs/batch
    parent_agent: agents/edge-8
    selectors: [unix:uid:1001]
    expire_time: 2027-01-01T00:00:00Z
";

#[test]
fn applying_entries_is_idempotent() {
    let manifest = read(FILE);
    let steps = plan(&manifest, &pay(), Vec::new(), true).expect("plan succeeds");
    assert_eq!(show(&steps), ["+ api", "+ batch"]);
    let current = steps
        .iter()
        .map(|step| if let Step::Create(request) = step { created_entry(request) } else { Entry::default() });
    let mut current: Vec<Entry> = current.collect();
    let paths_and_parents: Vec<_> =
        current.iter().map(|entry| (entry.path.as_str(), entry.parent_agent.as_str())).collect();
    assert_eq!(paths_and_parents, [("/ns/pay/api", "agents/edge-7"), ("/ns/pay/jobs/batch", "agents/edge-8")]);
    assert_eq!(show(&plan(&manifest, &pay(), current.clone(), true).expect("plan succeeds")), [""; 0]);

    // One entry edited by hand, one no longer declared, and one that the manifest does not own.
    current[0].selectors.pop();
    current[0].labels.remove("env");
    let unowned = Entry { name: "namespaces/pay/entries/other".to_owned(), ..Entry::default() };
    current.push(unowned);
    let fewer = read(FILE.split("  batch:").next().expect("text before `batch`"));
    let expected = [
        "~ api selectors unix:path:/usr/bin/api → unix:uid:1000 unix:path:/usr/bin/api, labels.env none → prod",
        "- batch",
    ];
    assert_eq!(show(&plan(&fewer, &pay(), current.clone(), true).expect("plan succeeds")), expected);
    assert_eq!(show(&plan(&fewer, &pay(), current, false).expect("plan succeeds")), expected[..1]);
}

#[test]
fn omitted_fields_are_kept_and_none_clears() {
    let current = Entry {
        name: "namespaces/pay/entries/api".to_owned(),
        selectors: vec!["unix:uid:1".to_owned()],
        svid_ttl: Some(to_wire_duration(Millis::from_hours(2))),
        hint: "main".to_owned(),
        expire_time: Some(to_wire_time(types::Time(1_000))),
        ..Entry::default()
    };
    let steps = |file: &str| plan(&read(file), &pay(), vec![current.clone()], false).expect("plan succeeds");
    assert_eq!(show(&steps("entries: {api: }")), [""; 0]);
    let changed = steps("entries: {api: {expire_time: none, svid_ttl: none, hint: ''}}");
    let expected = "~ api svid_ttl 2h → 1h, hint main → none, expire_time 1970-01-01T00:00:01Z → none";
    assert_eq!(show(&changed), [expected]);
    let Some(Step::Update(request, _)) = changed.first() else { panic!("expected an update") };
    assert_eq!(request.update_mask.as_ref().expect("update mask is set").paths, ["svid_ttl", "hint", "expire_time"]);
    let new = steps("entries: {new: {parent_agent: agents/edge, selectors: ['unix:uid:1'], svid_ttl: none}}");
    let [Step::Create(request)] = &new[..] else { panic!("expected one create") };
    assert_eq!(request.entry.as_ref().expect("entry is set").svid_ttl, None, "the cluster rejects a zero TTL");
    assert_eq!(request.entry.as_ref().expect("entry is set").selectors, current.selectors);
}

#[test]
fn batches_split_at_count_and_size_limits() {
    let sizes = |count: usize, length: usize| {
        let entry = || Some(Entry { selectors: vec!["a".repeat(length)], ..Entry::default() });
        let create =
            |number| CreateEntryRequest { entry_id: format!("n{number}"), entry: entry(), ..Default::default() };
        let steps: Vec<_> = (0..count).map(|number| Step::Create(Box::new(create(number)))).collect();
        batches(&pay(), &steps).iter().map(|batch| batch.creates.len()).collect::<Vec<_>>()
    };
    assert_eq!(sizes(0, 0), [0; 0]);
    assert_eq!(sizes(ENTRY_BATCH_MAX, 100), [ENTRY_BATCH_MAX]);
    assert_eq!(sizes(ENTRY_BATCH_MAX + 1, 100), [ENTRY_BATCH_MAX, 1]);
    let half = ENTRY_BATCH_BYTES_MAX / 2;
    assert_eq!(sizes(3, half - 100), [2, 1]);
    assert_eq!(sizes(2, 3 * half), [1, 1], "an oversized step gets its own batch, for the cluster to reject");
}

#[test]
fn all_invalid_entries_are_reported_together() {
    let foreign = Entry {
        name: "namespaces/pay/entries/foreign".to_owned(),
        labels: [("managed-by".to_owned(), "ops".to_owned())].into(),
        ..Entry::default()
    };
    let file = "{owner: us, entries: {foreign: {}, Loud: {parent_agent: a}, new: {}, odd: {parent_agent: A/b}}}";
    let errors = plan(&read(file), &pay(), vec![foreign], false).expect_err("every entry is invalid").join("\n");
    for part in ["foreign: managed by another owner, `ops`", "Loud: ", "new: a new entry needs `parent_agent`", "odd: "]
    {
        assert!(errors.contains(part), "{part}: {errors}");
    }
}

#[test]
fn parse_error_identifies_problem() {
    for (text, part) in [
        ("entries: {a: {colour: red}}", "colour"),
        ("entries: {a: {expire_time: soon}}", "RFC 3339"),
        ("keys: {}", "keys"),
    ] {
        let error = serde_saphyr::from_str::<Manifest>(text).expect_err(text).to_string();
        assert!(error.contains(part), "{text}: {error}");
    }
}
