//! Generates commands for data subjects and legal holds, and checks that a key is lost only to a fenced erasure
//! that no hold forbids.

use kms::subject::SubjectKey;
use state::{Command, HoldCommand, State, SubjectCommand};
use types::{HoldName, KeyId, NamespaceName, SubjectHash};

use crate::rng::Rng;

const SUBJECTS: [SubjectHash; 3] = [SubjectHash([0; 16]), SubjectHash([1; 16]), SubjectHash([0xff; 16])];

/// Generates a command.
pub(crate) fn command(rng: &mut Rng, namespace: NamespaceName) -> Command {
    let subjects: Vec<SubjectHash> = (0..=rng.below(2)).map(|_| *rng.pick(&SUBJECTS)).collect();
    let new_key = |subject: &SubjectHash| (*subject, SubjectKey { id: KeyId(rng.bytes()), wrapped: vec![1; 81] });
    let keys: Vec<_> = subjects.iter().map(new_key).collect();
    let name = HoldName::parse("case").unwrap_or_else(|error| unreachable!("{error}"));
    match rng.below(14) {
        0..=3 => SubjectCommand::CreateOnFirstUse { namespace, keys }.into(),
        4..=5 => SubjectCommand::Create { namespace, keys, recreate: rng.chance(50) }.into(),
        6..=9 => SubjectCommand::Erase { namespace, subjects, urgent: rng.chance(50) }.into(),
        10 => SubjectCommand::Purge { namespace }.into(),
        11 => SubjectCommand::Prune { namespace }.into(),
        12 => {
            let subject = subjects.first().copied().filter(|_| rng.chance(70));
            HoldCommand::Create { namespace, name, subject, reason: "litigation".to_owned() }.into()
        }
        _ => HoldCommand::Delete { namespace, name }.into(),
    }
}

/// Checks any accepted command.
pub(crate) fn check(command: &Command, before: &State, after: &State) -> Result<(), String> {
    for (namespace, _) in before.undestroyed_namespaces() {
        let is_destroyed = after.check_not_destroyed(namespace).is_err();
        ensure!(!is_destroyed || !before.has_holds(namespace), "namespace {namespace} was destroyed under a hold");
        for (subject, old) in before.subjects(namespace, None, usize::MAX).items {
            let new = after.subject(namespace, subject);
            if new == Some(old) {
                continue;
            }
            let has_key = new.is_some_and(|row| row.key().is_some());
            if old.key().is_none() {
                let is_recreation = matches!(command, Command::Subject(SubjectCommand::Create { recreate: true, .. }));
                ensure!(!has_key || is_recreation, "erased subject {subject} has a key again");
                continue;
            }
            let receipt = new.and_then(|row| after.receipt(row.erased_by()?));
            ensure!(receipt.is_some() && command.requires_fence(), "subject {subject} lost its key without an erasure");
            ensure!(before.holds_on(namespace, subject).is_empty(), "subject {subject} was erased under a hold");
        }
    }
    Ok(())
}
