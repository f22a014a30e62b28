//! Files, what they come to, and what can never be.

use super::*;

fn read(text: &str) -> Declared {
    serde_saphyr::from_str(text).expect("a file")
}

fn pay() -> NamespaceName {
    NamespaceName::parse("pay").expect("a name")
}

/// The entry that a cluster makes of a request.
fn made(request: &CreateEntryRequest) -> Entry {
    let mut entry = request.entry.clone().unwrap_or_default();
    entry.name = format!("{}/entries/{}", request.parent, request.entry_id);
    entry.svid_ttl = entry.svid_ttl.or(Some(to_wire_duration(SVID_TTL_DEFAULT)));
    entry.selectors.sort();
    entry
}

fn show(steps: &[Step]) -> Vec<String> {
    let one = |step: &Step| match step {
        Step::Create(request) => format!("+ {}", request.entry_id),
        Step::Update(request, changes) => {
            let name = request.entry.as_ref().map(|entry| short(&entry.name)).unwrap_or_default();
            let changes = changes.iter().map(|change| format!("{} {} → {}", change.field, change.from, change.to));
            format!("~ {name} {}", changes.collect::<Vec<_>>().join(", "))
        }
        Step::Delete(entry) => format!("- {}", short(&entry.name)),
    };
    steps.iter().map(one).collect()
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
fn the_same_file_twice_changes_nothing() {
    let declared = read(FILE);
    let steps = plan(&declared, &pay(), Vec::new(), true).expect("can be");
    assert_eq!(show(&steps), ["+ api", "+ batch"]);
    let held = steps.iter().map(|step| if let Step::Create(request) = step { made(request) } else { Entry::default() });
    let mut held: Vec<Entry> = held.collect();
    let places: Vec<_> = held.iter().map(|entry| (entry.path.as_str(), entry.parent_agent.as_str())).collect();
    assert_eq!(places, [("/ns/pay/api", "agents/edge-7"), ("/ns/pay/jobs/batch", "agents/edge-8")]);
    assert_eq!(show(&plan(&declared, &pay(), held.clone(), true).expect("can be")), [""; 0]);

    // One that was changed by hand, one that is no longer declared, one of somebody else.
    held[0].selectors.pop();
    held[0].labels.remove("env");
    let stranger = Entry { name: "namespaces/pay/entries/other".to_owned(), ..Entry::default() };
    held.push(stranger);
    let fewer = read(FILE.split("  batch:").next().expect("a part"));
    let expected = [
        "~ api selectors unix:path:/usr/bin/api → unix:uid:1000 unix:path:/usr/bin/api, labels.env none → prod",
        "- batch",
    ];
    assert_eq!(show(&plan(&fewer, &pay(), held.clone(), true).expect("can be")), expected);
    assert_eq!(show(&plan(&fewer, &pay(), held, false).expect("can be")), expected[..1]);
}

#[test]
fn what_is_not_said_stays_and_none_takes_away() {
    let held = Entry {
        name: "namespaces/pay/entries/api".to_owned(),
        selectors: vec!["unix:uid:1".to_owned()],
        svid_ttl: Some(to_wire_duration(Millis::from_hours(2))),
        hint: "main".to_owned(),
        expire_time: Some(to_wire_time(types::Time(1_000))),
        ..Entry::default()
    };
    let steps = |file: &str| plan(&read(file), &pay(), vec![held.clone()], false).expect("can be");
    assert_eq!(show(&steps("entries: {api: }")), [""; 0]);
    let changed = steps("entries: {api: {expire_time: none, svid_ttl: none, hint: ''}}");
    let expected = "~ api svid_ttl 2h → 1h, hint main → none, expire_time 1970-01-01T00:00:01Z → none";
    assert_eq!(show(&changed), [expected]);
    let Some(Step::Update(request, _)) = changed.first() else { panic!("it changes") };
    assert_eq!(request.update_mask.as_ref().expect("a mask").paths, ["svid_ttl", "hint", "expire_time"]);
    let new = steps("entries: {new: {parent_agent: agents/edge, selectors: ['unix:uid:1'], svid_ttl: none}}");
    let [Step::Create(request)] = &new[..] else { panic!("it is made") };
    assert_eq!(request.entry.as_ref().expect("an entry").svid_ttl, None, "the cluster refuses zero");
    assert_eq!(request.entry.as_ref().expect("an entry").selectors, held.selectors);
}

#[test]
fn changes_come_in_one_batch_unless_they_are_too_many_or_too_long() {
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
    assert_eq!(sizes(2, 3 * half), [1, 1], "one that is too long for any is for the cluster to refuse");
}

#[test]
fn what_can_never_be_is_told_of_all_entries_at_once() {
    let theirs = Entry {
        name: "namespaces/pay/entries/theirs".to_owned(),
        labels: [("managed-by".to_owned(), "ops".to_owned())].into(),
        ..Entry::default()
    };
    let file = "{owner: us, entries: {theirs: {}, Loud: {parent_agent: a}, new: {}, odd: {parent_agent: A/b}}}";
    let wrong = plan(&read(file), &pay(), vec![theirs], false).expect_err("none of it can be").join("\n");
    for part in
        ["theirs: it is another file's, of `ops`", "Loud: ", "new: it is new and names no `parent_agent`", "odd: "]
    {
        assert!(wrong.contains(part), "{part}: {wrong}");
    }
}

#[test]
fn a_file_that_cannot_be_read_says_where() {
    for (text, part) in [
        ("entries: {a: {colour: red}}", "colour"),
        ("entries: {a: {expire_time: soon}}", "RFC 3339"),
        ("keys: {}", "keys"),
    ] {
        let error = serde_saphyr::from_str::<Declared>(text).expect_err(text).to_string();
        assert!(error.contains(part), "{text}: {error}");
    }
}
