//! Tests that any modification of a journal is detected, and that a torn tail is not mistaken for one.

use crypto::sign::P256Signer;

use super::*;

const CLUSTER: ClusterId = ClusterId([3; 16]);

fn line(end: JournalPosition, index: u64, event: JournalEvent) -> JournalLine {
    let (number, previous) = (end.next_line, end.previous);
    JournalLine { number, previous, cluster: CLUSTER, generation: Generation::FIRST, index, at: Time(index), event }
}

fn push(file: &mut String, end: &mut JournalPosition, signer: &P256Signer, line: &JournalLine) {
    let (body, signed) = line.to_body();
    let text = JournalLine::format_line(&body, &signer.sign(&signed));
    *end = end.advance(line, &text);
    file.push_str(&text);
    file.push('\n');
}

fn sample_events(signer: &P256Signer) -> Vec<JournalEvent> {
    let (key_id, spki) = (KeyId([7; 16]), SpkiHash([9; 32]));
    let namespace = NamespaceName::parse("pay").expect("valid name");
    let key = KeyName::parse("orders").expect("valid name");
    let (alice, edge) =
        (OperatorName::parse("alice").expect("valid name"), AgentName::parse("edge").expect("valid name"));
    let role_revoked = |principal: &str, role, scope| {
        JournalEvent::RoleRevoked(Binding {
            principal: Principal::parse(principal).expect("valid principal"),
            role,
            scope,
        })
    };
    vec![
        JournalEvent::Start(signer.spki_der()),
        JournalEvent::Gap,
        JournalEvent::Destroyed {
            namespace: namespace.clone(),
            key: key.clone(),
            key_id,
            versions: vec![1, 2],
            whole: false,
        },
        JournalEvent::Disabled { namespace: namespace.clone(), key: key.clone(), key_id, version: None },
        JournalEvent::Disabled { namespace: namespace.clone(), key, key_id, version: Some(2) },
        JournalEvent::HighestVersion { key_id, last: 3 },
        JournalEvent::OperatorRevoked { name: alice.clone(), spki },
        JournalEvent::OperatorExpiryShortened { name: alice, spki, expires: Time(9) },
        JournalEvent::AgentRevoked { name: edge.clone(), spki },
        JournalEvent::AgentReplaced { name: edge.clone(), spki },
        JournalEvent::AgentEvicted { name: edge, spki },
        JournalEvent::AuthorityTainted { spki },
        role_revoked("operators/alice", Role::Admin, Scope::Cluster),
        role_revoked("spiffe://td/ns/pay/a", Role::KeyUser, Scope::Namespace(namespace.clone())),
        role_revoked("groups/sre", Role::KeyUser, Scope::parse("namespaces/pay/keys/cards").expect("valid scope")),
        role_revoked("users/corp/a b", Role::KeyUser, Scope::parse("namespaces/pay/labels/a=b").expect("valid scope")),
        JournalEvent::EntryWithdrawn {
            namespace: namespace.clone(),
            entry: EntryName::parse("web").expect("valid name"),
        },
        JournalEvent::SuffixWithdrawn { namespace: namespace.clone(), suffix: "pay.example".to_owned() },
        JournalEvent::SelectorRequired { namespace: namespace.clone(), selector: "unix:uid:7".to_owned() },
        JournalEvent::ProfileDenied { namespace: namespace.clone(), profile: Profile::JwtSvid },
        JournalEvent::SvidsRevoked {
            namespace: namespace.clone(),
            svids: "spiffe://td/ns/pay/a".to_owned(),
            upto: None,
        },
        JournalEvent::SvidsRevoked { namespace, svids: format!("serial:{}", "40".repeat(20)), upto: Some(7) },
        JournalEvent::Mark,
    ]
}

fn build_journal(signer: &P256Signer) -> (String, JournalPosition) {
    let (mut file, mut end) = (String::new(), JournalPosition::START);
    for (index, event) in sample_events(signer).into_iter().enumerate() {
        let line = line(end, index as u64, event);
        push(&mut file, &mut end, signer, &line);
    }
    (file, end)
}

#[test]
fn journal_round_trips() {
    let signer = P256Signer::generate();
    let (file, end) = build_journal(&signer);
    let pinned = SpkiHash(crypto::hash::sha256(&signer.spki_der()));
    let journal = verify_journal(file.as_bytes(), Some(pinned)).expect("verifies");
    assert_eq!((journal.end, journal.torn_bytes), (end, 0));
    assert_eq!(journal.lines.into_iter().map(|line| line.event).collect::<Vec<_>>(), sample_events(&signer));
    assert_eq!(end.bytes, file.len() as u64);
    let other = verify_journal(file.as_bytes(), Some(SpkiHash([0; 32])));
    assert!(matches!(other, Err(JournalError::WrongClusterKey { .. })));
}

#[test]
fn torn_tail_is_not_corruption() {
    let signer = P256Signer::generate();
    let (file, _) = build_journal(&signer);
    let (bytes, all) = (file.as_bytes(), sample_events(&signer).len());
    let last_line = file.trim_end().rfind('\n').expect("several lines") + 1;
    for cut in last_line + 1..bytes.len() {
        let journal = verify_journal(&bytes[..cut], None).expect("complete lines verify");
        assert_eq!(
            (journal.lines.len(), journal.torn_bytes),
            (all - 1, (cut - last_line) as u64),
            "truncated at {cut}"
        );
    }
    // A file truncated between lines still verifies. Detecting the truncation requires knowing where the file should
    // end.
    assert_eq!(verify_journal(&bytes[..last_line], None).expect("consistent").lines.len(), all - 1);
    assert_eq!(verify_journal(b"", None), Err(JournalError::Empty));
    assert_eq!(verify_journal(b"half a line", None), Err(JournalError::Empty));
}

#[test]
fn modification_before_tail_is_detected() {
    let signer = P256Signer::generate();
    let (file, _) = build_journal(&signer);
    let last_line = file.trim_end().rfind('\n').expect("several lines") + 1;
    for position in (0..last_line).step_by(5) {
        let mut changed = file.clone().into_bytes();
        changed[position] ^= 1;
        assert!(verify_journal(&changed, None).is_err(), "bit flip at byte {position} was not detected");
    }
    let lines: Vec<&str> = file.lines().collect();
    let reorder = |order: &[usize]| order.iter().map(|line| format!("{}\n", lines[*line])).collect::<String>();
    for order in [&[0, 2, 3][..], &[0, 1, 1], &[0, 2, 1], &[1, 2, 3], &[0, 1, 0]] {
        assert!(verify_journal(reorder(order).as_bytes(), None).is_err(), "{order:?}");
    }
}

#[test]
fn rejects_foreign_and_out_of_order_lines() {
    let (signer, other_signer) = (P256Signer::generate(), P256Signer::generate());
    let (file, end) = build_journal(&signer);
    let key_id = KeyId([7; 16]);
    let append_and_verify = |line: JournalLine, line_signer: &P256Signer| {
        let (mut file, mut end) = (file.clone(), end);
        push(&mut file, &mut end, line_signer, &line);
        verify_journal(file.as_bytes(), None).map(|journal| journal.lines.len())
    };
    let next = line(end, 99, JournalEvent::HighestVersion { key_id, last: 4 });
    let position = end.next_line;
    assert_eq!(append_and_verify(next.clone(), &signer), Ok(position as usize + 1));
    assert_eq!(append_and_verify(next.clone(), &other_signer), Err(JournalError::BadSignature(position)));
    assert_eq!(
        append_and_verify(JournalLine { index: 4, ..next.clone() }, &signer),
        Err(JournalError::BrokenChain(position))
    );
    assert_eq!(
        append_and_verify(JournalLine { number: position + 1, ..next.clone() }, &signer),
        Err(JournalError::BrokenChain(position))
    );
    assert_eq!(
        append_and_verify(JournalLine { previous: [0; 32], ..next.clone() }, &signer),
        Err(JournalError::BrokenChain(position))
    );
    assert_eq!(
        append_and_verify(JournalLine { cluster: ClusterId([4; 16]), ..next.clone() }, &signer),
        Err(JournalError::ForeignLine(position))
    );
    assert_eq!(
        append_and_verify(JournalLine { event: JournalEvent::Start(other_signer.spki_der()), ..next }, &other_signer),
        Err(JournalError::ForeignLine(position))
    );
}

#[test]
fn old_key_never_authorizes_its_successor() {
    let (old, new) = (P256Signer::generate(), P256Signer::generate());
    let pin = |key: &P256Signer| Some(SpkiHash(crypto::hash::sha256(&key.spki_der())));
    let (mut file, mut end) = build_journal(&old);
    assert!(matches!(verify_journal(file.as_bytes(), pin(&new)), Err(JournalError::WrongClusterKey { .. })));
    let (mut forged, mut forged_end, replaced_at) = (file.clone(), end, end.next_line);
    let replacement = line(end, 0, JournalEvent::KeyReplaced(new.spki_der()));
    push(&mut forged, &mut forged_end, &old, &replacement);
    assert_eq!(verify_journal(forged.as_bytes(), pin(&new)), Err(JournalError::BadSignature(replaced_at)));

    push(&mut file, &mut end, &new, &replacement);
    assert_eq!(end.last_mark, JournalPosition::START.last_mark, "marks of the old key no longer count");
    let started = line(end, 1, JournalEvent::RecoveryStarted);
    assert!(started.to_body().0.ends_with(r#""fact":{"recovery_started":{}}}"#));
    push(&mut file, &mut end, &new, &started);
    assert_eq!(verify_journal(file.as_bytes(), pin(&new)).expect("verifies").end, end);
    let (prefix, error) = salvage_journal(file.as_bytes(), pin(&old)).expect("valid prefix");
    assert_eq!((prefix.end.next_line, error), (replaced_at, Some(JournalError::KeyReplaced(replaced_at))));

    for (event, expected) in [
        (JournalEvent::Mark, JournalError::BadSignature(end.next_line)),
        (JournalEvent::KeyReplaced(old.spki_der()), JournalError::KeyReplaced(end.next_line)),
    ] {
        let (mut appended, mut appended_end) = (file.clone(), end);
        push(&mut appended, &mut appended_end, &old, &line(end, 99, event));
        assert_eq!(verify_journal(appended.as_bytes(), pin(&new)), Err(expected));
    }
}

#[test]
fn salvages_valid_prefix_and_reads_incrementally() {
    let signer = P256Signer::generate();
    let (file, end) = build_journal(&signer);
    let lines: Vec<&str> = file.split_inclusive('\n').collect();
    let missing: String = lines.iter().enumerate().filter(|(at, _)| *at != 5).map(|(_, line)| *line).collect();
    let (salvaged, error) = salvage_journal(missing.as_bytes(), None).expect("valid prefix");
    assert_eq!((salvaged.lines.len(), error), (5, Some(JournalError::BrokenChain(5))));
    assert!(matches!(
        salvage_journal(&missing.as_bytes()[1..], None),
        Err(JournalError::Malformed(0) | JournalError::BadSignature(0))
    ));

    let mut reader = JournalReader::new(SpkiHash(crypto::hash::sha256(&signer.spki_der())));
    let split = lines.iter().take(4).map(|line| line.len()).sum();
    let (first, second) = file.as_bytes().split_at(split);
    assert_eq!(reader.read(first).0.lines.len(), 4);
    assert_eq!(reader.read(second), (verify_rest(&file, 4), None));
    assert_eq!(reader.end(), end);
    assert!(
        matches!(reader.read(second).1, Some(JournalError::BrokenChain(_))),
        "the same lines must not verify twice"
    );
}

fn verify_rest(file: &str, from: usize) -> VerifiedJournal {
    let mut journal = verify_journal(file.as_bytes(), None).expect("verifies");
    journal.lines.drain(..from);
    journal
}

#[test]
fn access_events_match_the_vectors_in_the_spec() {
    let spec = include_str!("../../../../docs/spec/revocation-journal.md");
    let vectors: Vec<&str> = spec.lines().filter(|text| text.starts_with(r#"{"access":"#)).collect();
    assert_eq!(vectors.len(), 21, "one for each event");
    let (mark, _) = line(JournalPosition::START, 1, JournalEvent::Mark).to_body();
    for vector in vectors {
        let parsed = parse_body(&mark.replace(r#"{"mark":{}}"#, vector)).expect(vector);
        assert!(matches!(parsed.event, JournalEvent::Access(_)), "{vector}");
    }
    let member = types::Member::parse("users/corp/alice").expect("valid member");
    assert!(spec.contains(&AccessEvent::member_hash(&member)));
}

#[test]
fn subject_events_match_the_vectors_in_the_spec() {
    let spec = include_str!("../../../../docs/spec/revocation-journal.md");
    let (mark, _) = line(JournalPosition::START, 1, JournalEvent::Mark).to_body();
    let vectors = spec.lines().filter(|text| text.starts_with(r#"{"subject_"#) || text.starts_with(r#"{"hold_"#));
    let events: Vec<_> =
        vectors.map(|vector| parse_body(&mark.replace(r#"{"mark":{}}"#, vector)).expect(vector).event).collect();
    let (namespace, namespace_id, subject) =
        (NamespaceName::parse("pay").expect("valid name"), KeyId([1; 16]), SubjectHash([2; 16]));
    let hold = |subject| JournalEvent::HoldPlaced {
        namespace: namespace.clone(),
        namespace_id,
        hold: HoldName::parse("case").expect("valid name"),
        subject,
    };
    let (created, generation, revision) = (Time(1_795_305_600_000), Generation::FIRST, Revision(42));
    let erased = ErasedSubject { namespace: namespace.clone(), namespace_id, subject, created, generation, revision };
    assert_eq!(events, [JournalEvent::SubjectErased(erased), hold(Some(subject)), hold(None)]);
}

#[test]
fn pki_events_match_the_vectors_in_the_spec() {
    let spec = include_str!("../../../../docs/spec/revocation-journal.md");
    let vectors: Vec<&str> = spec.lines().filter(|text| text.starts_with(r#"{"pki":"#)).collect();
    assert_eq!(vectors.len(), 3, "one for each event");
    let (mark, _) = line(JournalPosition::START, 1, JournalEvent::Mark).to_body();
    for vector in vectors {
        let body = mark.replace(r#"{"mark":{}}"#, vector);
        let parsed = parse_body(&body).expect(vector);
        assert!(matches!(parsed.event, JournalEvent::Pki(_)), "{vector}");
        assert_eq!(parsed.to_body().0, body);
    }
}
