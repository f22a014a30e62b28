//! Builds the facts from the replicated state and from what this node has observed. It performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use compliance::facts::{self, CERTIFICATE_NOTICE, Facts, INACTIVITY_MAX, KeyKind, LocalNode, Log, Search};
use crypto::asymmetric::KeyType;
use kms::masking::Template;
use kms::vault::Derivation;
use kms::{Algorithm, Purpose};
use policy::{Authorizer, Context, Request, Resource};
use state::rows::NamespaceLifecycle;
use state::{Comparison, SealKind, State};
use types::detection::{CANARY_RULE, COMPLIANCE_RULE};
use types::{
    Action, Binding, CredentialKind, IdentityProviderName, KeyName, Labels, Moment, NamespaceName, NodeId, Principal,
    Revision, Role, Time, UserId,
};

use super::activity::Target;

/// The name of the user and the key in the simulated requests.
const SIMULATED_NAME: &str = "compliance-check";

/// The inputs that are not in the replicated state.
#[derive(Debug, Default)]
pub(super) struct Observations {
    pub(super) local: LocalNode,
    pub(super) logs: Vec<Log>,
    pub(super) searches: BTreeMap<Target, Search>,
    /// A time after which no audit record was pruned or lost.
    pub(super) history_start: Time,
    /// How the other nodes' state hashes compare with this node's.
    pub(super) state_hashes: BTreeMap<NodeId, Comparison>,
}

/// Returns the facts at `now`. `authorizer` has the cluster's policies. The time taken is linear in the state's size.
pub(super) fn gather(state: &State, authorizer: &Authorizer, observed: Observations, now: Moment) -> Facts {
    let bindings = state.unexpired_bindings(None, None, usize::MAX, now).items;
    let settings = state.security_settings();
    let created = state.cluster().map_or(now.wall, |cluster| cluster.created);
    Facts {
        time: now.wall,
        keys: keys(state),
        root_key_since: state.root_keys().and_then(|keys| keys.since).unwrap_or(created),
        nodes: nodes(state, &observed.state_hashes),
        requires_approvals: state.approval_rules().is_some(),
        operators: operators(state, &bindings, &observed, now),
        admins: admins(state, &bindings, now),
        key_bindings: key_bindings(&bindings),
        login_providers: login_providers(state, authorizer, now.wall),
        recent_backup: observed.searches.get(&Target::Backup).copied().unwrap_or_default(),
        entries: entries(state, now),
        defers_audit_sync: settings.deferred_audit_sync,
        disabled_rules: settings.disabled_rules.iter().map(ToString::to_string).collect(),
        enforces_responses: settings
            .enforced_rules
            .difference(&settings.disabled_rules)
            .any(|rule| rule.as_str() != CANARY_RULE || state.canaries().next().is_some()),
        open_findings: open_findings(state),
        has_destructions: state.destructions().next().is_some(),
        certificate_issuers: certificate_issuers(state),
        valid_certificate_count: state.certificate_counts(now.wall).0,
        unrenewed_certificates: unrenewed_certificates(state, now.wall),
        local: observed.local,
        logs: observed.logs,
    }
}

fn active_namespaces(state: &State) -> impl Iterator<Item = &NamespaceName> {
    state.namespaces().filter(|(_, row)| row.lifecycle == NamespaceLifecycle::Active).map(|(name, _)| name)
}

fn keys(state: &State) -> Vec<facts::Key> {
    let is_usable: BTreeMap<&NamespaceName, bool> =
        active_namespaces(state).map(|name| (name, state.check_usable(name).is_ok())).collect();
    let keys = state.all_keys().filter(|(_, key)| key.destroyed.is_none() && key.scheduled_destruction.is_none());
    let keys = keys.filter_map(|((namespace, name), key)| {
        let is_enabled = *is_usable.get(namespace)? && key.enabled;
        let primary = state.key_version(&key.id, key.primary);
        let card_settings = key.masking.as_ref().filter(|masking| masking.template == Some(Template::CardNumber));
        Some(facts::Key {
            resource: format!("namespaces/{namespace}/keys/{name}"),
            kind: match key.algorithm.purpose() {
                Purpose::EncryptDecrypt if key.derivation() == Derivation::Convergent => KeyKind::Convergent,
                Purpose::EncryptDecrypt => KeyKind::Encryption,
                Purpose::Kmip => KeyKind::Kmip,
                purpose if purpose.is_masking() => KeyKind::Masking,
                _ => KeyKind::Other,
            },
            algorithm: key.algorithm.as_str(),
            is_nist_algorithm: !matches!(
                key.algorithm,
                Algorithm::ChaCha20Poly1305
                    | Algorithm::VaultChaCha20Poly1305
                    | Algorithm::VaultXChaCha20Poly1305
                    | Algorithm::Aes256Siv
            ),
            is_short: matches!(key.algorithm.key_type(), Some(KeyType::Rsa2048)),
            is_enabled,
            primary_since: primary.and_then(|version| version.activated).map_or(key.created, |at| at.time(state.now())),
            rotation_period: key.rotation.map(|rotation| rotation.period),
            rotation_due: key.rotation.map(|rotation| rotation.next_due.time(state.now())),
            is_rotation_paused: key.is_rotation_paused(),
            is_exportable: key.exportable,
            waiting_period: (!key.deletion_protection).then_some(key.waiting_period),
            card_reveal: card_settings.map(|masking| (masking.reveal_first, masking.reveal_last)),
        })
    });
    keys.collect()
}

fn nodes(state: &State, state_hashes: &BTreeMap<NodeId, Comparison>) -> Vec<facts::Node> {
    let now = state.now();
    let nodes = state.nodes().map(|(id, row)| {
        let unerased = (state.erased_through(id).unwrap_or(Revision::NONE).0.saturating_add(1))..=state.index();
        let oldest = state.destructions().find(|(revision, _)| unerased.contains(&revision.0));
        facts::Node {
            resource: format!("nodes/{}", id.0),
            is_voter: row.is_voter,
            last_seen: state.report(id).map_or(row.admitted, |report| report.at).time(now),
            has_file_seal: row.info.seals.contains(&SealKind::File),
            has_passphrase_seal: row.info.seals.contains(&SealKind::Passphrase),
            has_same_state: state_hashes.get(&id).map(|result| *result == Comparison::Equal),
            // A node that joined after a destruction may have received the material in an older snapshot.
            unerased_since: oldest.map(|(_, destruction)| destruction.at.time(now).max(row.admitted.time(now))),
        }
    });
    nodes.collect()
}

fn operators(state: &State, bindings: &[&Binding], observed: &Observations, now: Moment) -> Vec<facts::Operator> {
    let grantees: BTreeSet<&Principal> = bindings.iter().map(|binding| &binding.principal).collect();
    let operators = state.operators(None, usize::MAX).items.into_iter().filter(|(_, row)| row.revoked.is_none());
    let operators = operators.map(|(name, row)| {
        let principal = Principal::Operator(name.clone());
        let recent_activity = match observed.searches.get(&Target::Operator(name.clone())).copied() {
            _ if now.wall.since(row.enrolled) <= INACTIVITY_MAX => Search::Found(row.enrolled),
            Some(Search::NotFound) if now.wall.since(observed.history_start) < INACTIVITY_MAX => Search::Unknown,
            result => result.unwrap_or_default(),
        };
        facts::Operator {
            resource: principal.to_string(),
            expires: row.expires.time(now),
            has_roles: grantees.contains(&principal),
            recovered: state.recovery(name).map(|recovery| recovery.at.time(now)),
            recent_activity,
        }
    });
    operators.collect()
}

fn admins(state: &State, bindings: &[&Binding], now: Moment) -> Vec<String> {
    let mut admins = BTreeSet::new();
    for binding in bindings.iter().filter(|binding| binding.role == Role::Admin) {
        match &binding.principal {
            Principal::Group(name) => {
                admins.extend(state.group(name).into_iter().flat_map(|group| &group.members).map(ToString::to_string));
            }
            Principal::Operator(_) if state.check_credential(&binding.principal, now).is_err() => {}
            principal => admins.extend([principal.to_string()]),
        }
    }
    admins.into_iter().collect()
}

fn key_bindings(bindings: &[&Binding]) -> Vec<facts::KeyBinding> {
    let roles_allowing = |any_of: &[Action]| -> Vec<Role> {
        let allows = |role: &Role| policy::roles::actions(*role).iter().any(|action| any_of.contains(action));
        Role::ALL.into_iter().filter(|role| *role != Role::Admin).filter(allows).collect()
    };
    let readers =
        roles_allowing(&[Action::Decrypt, Action::DecryptForSubject, Action::Unmask, Action::ExportKmipObject]);
    let managers = roles_allowing(&[Action::CreateKey]);
    let relevant =
        bindings.iter().filter(|binding| readers.contains(&binding.role) || managers.contains(&binding.role));
    let relevant = relevant.map(|binding| facts::KeyBinding {
        principal: binding.principal.to_string(),
        role: binding.role.as_str(),
        namespace: binding.scope.namespace().map(|name| format!("namespaces/{name}")),
        reads_plaintext: readers.contains(&binding.role),
    });
    relevant.collect()
}

fn login_providers(state: &State, authorizer: &Authorizer, now: Time) -> Vec<facts::LoginProvider> {
    let providers = state.identity_providers().filter(|(_, row)| row.config.login.is_some());
    let providers = providers.map(|(name, row)| facts::LoginProvider {
        resource: format!("identityProviders/{name}"),
        requires_mfa: requires_mfa(authorizer, name, now),
        reports_departures: row.config.signals_audience.is_some() || state.scim_users(name).next().is_some(),
    });
    providers.collect()
}

/// Simulates an admin who has just logged in at `provider` without MFA. Each request must be denied, and the policies
/// that apply to it must read `context.mfa`, so that a denial for another reason does not count.
fn requires_mfa(authorizer: &Authorizer, provider: &IdentityProviderName, now: Time) -> bool {
    let (Some(user), Ok(name)) = (UserId::new(provider.clone(), SIMULATED_NAME), KeyName::parse(SIMULATED_NAME)) else {
        return false;
    };
    let key = Resource::Key {
        namespace: NamespaceName::default_namespace(),
        name,
        labels: Labels::default(),
        algorithm: "aes-256-gcm".to_owned(),
    };
    let calls = [(Action::GrantRole, Resource::Cluster), (Action::CreateKey, key.clone()), (Action::Decrypt, key)];
    calls.into_iter().all(|(action, resource)| {
        let request = Request {
            principal: Principal::User(user.clone()),
            groups: BTreeSet::new(),
            roles: BTreeSet::from([Role::Admin]),
            action,
            resource,
            context: Context {
                now,
                credential: CredentialKind::Login,
                authenticated_at: Some(now),
                ..Context::default()
            },
        };
        !authorizer.decide(&request).is_allowed() && authorizer.context_read(&request).contains("mfa")
    })
}

fn entries(state: &State, now: Moment) -> Vec<facts::Entry> {
    let mut entries = Vec::new();
    for namespace in active_namespaces(state) {
        let rows = state.entries(namespace, None, usize::MAX).items.into_iter();
        entries.extend(rows.filter(|(_, entry)| !entry.has_expired(now)).map(|(name, entry)| facts::Entry {
            resource: format!("namespaces/{namespace}/entries/{name}"),
            spiffe_id: entry.spec().spiffe_id.as_str().to_owned(),
            svid_ttl: entry.spec().longest_ttl(),
            mesh: entry.spec().mesh,
        }));
    }
    entries
}

fn certificate_issuers(state: &State) -> Vec<facts::CertificateIssuer> {
    let issuers = state.certificate_issuers().filter_map(|(name, row)| {
        Some(facts::CertificateIssuer {
            resource: format!("certificateIssuers/{name}"),
            renewal_due: state.certificate_issuer_renewal_time(name)?,
            expires: row.active_chain()?.not_after(),
            has_url: row.settings.url.is_some(),
        })
    });
    issuers.collect()
}

fn unrenewed_certificates(state: &State, now: Time) -> Vec<facts::Certificate> {
    let certificates = state.unrenewed_certificates(now, CERTIFICATE_NOTICE).map(|(serial, row)| facts::Certificate {
        resource: format!("namespaces/{}/certificates/{}", row.namespace, serial.to_hex()),
        name: row.names.first().map(ToString::to_string).unwrap_or_default(),
        issued: row.created.wall,
        expires: row.not_after,
    });
    certificates.collect()
}

fn open_findings(state: &State) -> Vec<facts::Finding> {
    let open = state.findings().filter(|(_, row)| row.resolution.is_none() && !row.is_drill());
    open.filter(|(_, row)| row.rule.as_str() != COMPLIANCE_RULE)
        .map(|(id, row)| facts::Finding {
            resource: format!("findings/{id}"),
            severity: row.severity,
            created: row.created.time(state.now()),
        })
        .collect()
}
