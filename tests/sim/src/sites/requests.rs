//! Generates the requests of the scenario: new keys, versions, data subjects and issuers, and revocations.

use kms::{Algorithm, KeySettings, RotationCause, WrappedMaterial};
use state::{Command, KeyCommand, Proposal, State, SubjectCommand};
use types::{KeyId, KeyName, Millis, NamespaceName, NodeId, OperatorName, Principal};

use crate::certificates::START_TIME;
use crate::data_subjects;
use crate::pki::{self, valid};
use crate::rng::Rng;

/// Generates a request that is usually valid in `state`.
pub(super) fn next(rng: &mut Rng, state: &State) -> Proposal {
    let namespace = NamespaceName::default_namespace();
    let command = match rng.below(10) {
        0..=2 => data_subjects::command(rng, namespace),
        3..=4 => pki::command(rng, state, namespace),
        _ => key_command(rng, state, namespace).into(),
    };
    match command {
        Command::Subject(SubjectCommand::CreateOnFirstUse { .. }) => by_leader(command),
        _ => by_admin(state, command),
    }
}

pub(super) fn by_admin(state: &State, command: Command) -> Proposal {
    let preconditions = Some(state.preconditions(&command, START_TIME.after(Millis::from_secs(60))));
    Proposal { preconditions, ..by(Principal::Operator(valid(OperatorName::parse("root"))), command) }
}

/// The state does not know the leader, so any node can stand for it.
pub(super) fn by_leader(command: Command) -> Proposal {
    by(Principal::Node(NodeId(1)), command)
}

pub(super) fn by(actor: Principal, command: Command) -> Proposal {
    Proposal::new(actor, START_TIME, command)
}

fn key_command(rng: &mut Rng, state: &State, namespace: NamespaceName) -> KeyCommand {
    let material = WrappedMaterial::symmetric(rng.bytes::<48>().to_vec());
    let enabled: Vec<_> = state.all_keys().filter(|(_, key)| key.enabled).collect();
    let Some(((_, name), key)) = enabled.get(rng.index(enabled.len() + 1)).copied() else {
        let name = valid(KeyName::parse(&format!("key-{}", state.key_count())));
        let id = KeyId(rng.bytes());
        let algorithm = Algorithm::Aes256Gcm;
        let settings = KeySettings::default();
        return KeyCommand::Create { namespace, name, id, algorithm, settings, material };
    };
    let name = name.clone();
    let expected_last_version = key.last_version;
    match rng.below(10) {
        0..=3 => KeyCommand::SetEnabled { namespace, name, version: None, enabled: false },
        4 => KeyCommand::AddPreActiveVersion { namespace, name, expected_last_version, material },
        5 => KeyCommand::ActivateVersion { namespace, name, version: expected_last_version },
        _ => {
            let cause = RotationCause::Operator;
            KeyCommand::AddVersion { namespace, name, expected_last_version, cause, material }
        }
    }
}
