//! Lists the credentials and certificates that a person must renew. The cluster's status, the console and the expiry
//! metric all use this list.
//!
//! An item stays in the list after it has expired, until it is renewed, replaced or deleted. One that normally renews
//! itself is listed only once that is overdue.

use std::collections::BTreeMap;

use ca::federation::parse_bundle;
use ca::keys::last_expiry;
use ca::{Serial, TrustSource};
use types::{Action, Binding, Millis, Moment, NamespaceName, Time, TokenId};

use crate::limits::CREDENTIAL_EXPIRY_WARNING;
use crate::model::{AccessTokenKind, NamespaceLifecycle};
use crate::store::State;

/// Maximum number of items of one kind that get a warning of their own.
const NAMED_MAX: usize = 5;
/// A bundle that is fetched from an endpoint is overdue once its last root has this long left.
const FETCHED_BUNDLE_WARNING: Millis = Millis::from_hours(3);
/// A secret ID with at most this lifetime only starts a program, and needs no renewal while its login lasts.
const BOOTSTRAP_TTL_MAX: Millis = Millis::from_hours(1);

types::named_enum! {
    /// What expires. The names are the `kind` label of the expiry metric.
    pub enum ExpiryKind {
        /// The break-glass admin whose credential expires last.
        LastAdmin = "last_admin",
        /// An operator's credential.
        Operator = "operator",
        /// The enrollment of an agent that used a join token, and has not renewed it in time.
        Agent = "agent",
        /// A secret ID of a login role.
        SecretId = "secret_id",
        /// A fixed token of a login role.
        FixedToken = "fixed_token",
        /// A KMIP client's certificate.
        KmipCertificate = "kmip_certificate",
        /// The token of an identity provider's SCIM client.
        ScimToken = "scim_token",
        /// The active chain of a certificate issuer.
        CertificateIssuer = "certificate_issuer",
        /// The last of an attestor's machine CA certificates.
        AttestorRoots = "attestor_roots",
        /// The last of the CA certificates that authenticate an identity provider's server.
        IdentityProviderCa = "identity_provider_ca",
        /// The last root in the bundle of a federated trust domain.
        FederatedBundle = "federated_bundle",
        /// The last root of the external authorities.
        ExternalAuthority = "external_authority",
        /// The active API root. Only one from an older build expires.
        ApiRoot = "api_root",
        /// A TLS certificate in a node's configuration, which the state does not know.
        SuppliedCertificate = "supplied_certificate",
        /// A certificate in the inventory that was not renewed.
        Certificate = "certificate",
        /// A registration entry.
        Entry = "entry",
        /// A temporary role binding.
        RoleBinding = "role_binding",
        /// An accepted failure of a compliance check.
        ComplianceException = "compliance_exception",
        /// The waiting period before a key or key version is destroyed.
        KeyDestruction = "key_destruction",
        /// The waiting period before a namespace is destroyed.
        NamespaceDestruction = "namespace_destruction",
    }
}

/// A credential or certificate that a person must renew.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Expiry {
    /// What it is.
    pub kind: ExpiryKind,
    /// When it expires or expired.
    pub at: Time,
    /// Its name, or that of its holder. Empty if there is only one of its kind.
    pub name: String,
    /// When the warning starts.
    pub warn_from: Time,
    /// Its ID, if it is a token or a secret ID.
    pub token: Option<TokenId>,
    /// Its namespace, if a role in that namespace is enough to list it.
    pub namespace: Option<NamespaceName>,
}

impl Expiry {
    /// Returns an item whose warning starts [`CREDENTIAL_EXPIRY_WARNING`] before `at`.
    #[must_use]
    pub const fn new(kind: ExpiryKind, name: String, at: Time) -> Self {
        Self { kind, at, name, warn_from: at.before(CREDENTIAL_EXPIRY_WARNING), token: None, namespace: None }
    }

    /// Returns whether the item needs attention at `now`.
    #[must_use]
    pub fn is_due(&self, now: Time) -> bool {
        self.warn_from <= now
    }

    /// Returns the warnings for the items that are due, expired ones first. An item is only counted unless the reader
    /// `may` call the action that lists it, and it is among the first of its kind.
    pub fn warnings(mut items: Vec<Self>, now: Time, may: impl Fn(Action) -> bool) -> Vec<String> {
        items.retain(|item| item.is_due(now));
        items.sort();
        let mut shown = Vec::new();
        let mut counts = Vec::new();
        for of_kind in items.chunk_by(|first, second| first.kind == second.kind) {
            let Some(kind) = of_kind.first().map(|item| item.kind) else { continue };
            let named = if may(kind.list_action()) { NAMED_MAX } else { 0 };
            shown.extend(of_kind.iter().take(named));
            if let omitted @ 1.. = of_kind.len().saturating_sub(named) {
                counts.push(format!("other items of the kind `{kind}` that expire soon or have expired: {omitted}"));
            }
        }
        shown.sort_by_key(|item| item.at > now);
        shown.into_iter().map(|item| item.warning(now)).chain(counts).collect()
    }

    fn warning(&self, now: Time) -> String {
        let (subject, fix) = self.describe(now);
        format!("{subject} {} at {}: {fix}", if self.at <= now { "expired" } else { "expires" }, self.at)
    }

    /// Returns what the item is, and how to renew it.
    #[must_use]
    pub fn describe(&self, now: Time) -> (String, String) {
        let name = &self.name;
        let is_expired = self.at <= now;
        let replace = |command: &str| {
            let holder = name.rsplit('/').next().unwrap_or_default();
            let id = self.token.map(|id| id.to_string()).unwrap_or_default();
            format!("run `chancery auth {command} {holder}`, or if it is unused, `chancery auth token revoke {id}`")
        };
        match self.kind {
            ExpiryKind::LastAdmin if is_expired => (
                "the last break-glass admin's credential".to_owned(),
                "run `chancery auth operator recover NAME --data-dir DIR` on a node's host".to_owned(),
            ),
            ExpiryKind::LastAdmin => (
                "the last break-glass admin's credential".to_owned(),
                "renew it, or only the holders of a seal can restore admin access".to_owned(),
            ),
            ExpiryKind::Operator => {
                let renew = if is_expired {
                    format!(
                        "have it run `chancery auth operator key create > {name}.pub`, then run `chancery auth \
                         operator enroll {name} --public-key-file {name}.pub`"
                    )
                } else {
                    format!("run `chancery auth operator renew {name}`")
                };
                let fix = format!("{renew}, or if it is unused, `chancery auth operator revoke {name}`");
                (format!("the credential of operator `{name}`"), fix)
            }
            ExpiryKind::Agent => {
                let fix = if is_expired { "give it a new join token" } else { "start it" };
                (format!("the enrollment of agent `{name}`"), format!("{fix}, or run `chancery agent evict {name}`"))
            }
            ExpiryKind::SecretId => (format!("a secret ID of `{name}`"), replace("login-role create-secret-id")),
            ExpiryKind::FixedToken => (format!("a fixed token of `{name}`"), replace("login-role create-token")),
            ExpiryKind::KmipCertificate => (format!("a certificate of `{name}`"), replace("kmip enroll --out DIR")),
            ExpiryKind::ScimToken => {
                (format!("a SCIM token of `{name}`"), replace("identity-provider create-scim-token"))
            }
            ExpiryKind::CertificateIssuer => (
                format!("certificate issuer `{name}`"),
                format!("run `chancery ca issuer describe {name}` for the next step"),
            ),
            ExpiryKind::AttestorRoots => (
                format!("the last root of attestor `{name}`"),
                "repeat `chancery agent attestor set` with the new roots".to_owned(),
            ),
            ExpiryKind::IdentityProviderCa => (
                format!("the last CA certificate of identity provider `{name}`"),
                "set a new one with `chancery auth identity-provider update`".to_owned(),
            ),
            ExpiryKind::FederatedBundle => (
                format!("the last root of trust domain `{name}`"),
                "repair its endpoint, or repeat `chancery ca federation set` with its current bundle".to_owned(),
            ),
            ExpiryKind::ExternalAuthority => (
                "the last root of the external authorities".to_owned(),
                "restart the sync, or repeat `chancery ca bundle external set` with the current bundle".to_owned(),
            ),
            ExpiryKind::ApiRoot => ("the API root".to_owned(), "run `chancery ca root prepare`".to_owned()),
            ExpiryKind::SuppliedCertificate => (format!("the certificate in {name}"), "replace the file".to_owned()),
            ExpiryKind::Certificate => (name.clone(), "issue a new one with `chancery ca issue`".to_owned()),
            ExpiryKind::Entry => (name.clone(), "extend it with `chancery entry update`".to_owned()),
            ExpiryKind::RoleBinding => (name.clone(), "repeat `chancery role grant`".to_owned()),
            ExpiryKind::ComplianceException => (name.clone(), "fix its check, or create a new exception".to_owned()),
            ExpiryKind::KeyDestruction => (name.clone(), "to keep it, run `chancery key restore`".to_owned()),
            ExpiryKind::NamespaceDestruction => {
                (name.clone(), "to keep it, run `chancery namespace restore`".to_owned())
            }
        }
    }
}

impl ExpiryKind {
    /// Returns the action that reveals the names of such items.
    #[must_use]
    pub const fn list_action(self) -> Action {
        match self {
            Self::Operator => Action::ListOperators,
            Self::Agent => Action::ListAgents,
            Self::SecretId | Self::FixedToken | Self::KmipCertificate | Self::ScimToken => Action::ListAccessTokens,
            Self::CertificateIssuer => Action::ListCertificateIssuers,
            Self::AttestorRoots => Action::ListAttestors,
            Self::IdentityProviderCa => Action::ListIdentityProviders,
            Self::FederatedBundle => Action::ListRelationships,
            Self::Certificate => Action::ListCertificates,
            Self::Entry => Action::ListEntries,
            Self::RoleBinding => Action::ListBindings,
            Self::ComplianceException => Action::ListExceptions,
            Self::KeyDestruction => Action::ListKeys,
            Self::NamespaceDestruction => Action::GetNamespace,
            Self::LastAdmin | Self::ExternalAuthority | Self::ApiRoot | Self::SuppliedCertificate => {
                Action::GetClusterStatus
            }
        }
    }
}

impl State {
    /// Returns everything in the state that a person must renew, whether or not it is due. It reads every agent and
    /// token, so call it on a blocking thread.
    #[must_use]
    pub fn expiries(&self, now: Moment) -> Vec<Expiry> {
        let mut items = self.token_expiries(now);
        let mut add = |kind: ExpiryKind, name: &dyn std::fmt::Display, at: Option<Time>| {
            items.extend(at.map(|at| Expiry::new(kind, name.to_string(), at)));
        };
        let operators = || self.operator_table().iter().filter(|(_, row)| row.revoked.is_none());
        let admins = operators().filter(|(name, _)| self.is_admin(name));
        add(ExpiryKind::LastAdmin, &"", admins.map(|(_, row)| row.expires.time(now)).max());
        for (name, row) in operators() {
            add(ExpiryKind::Operator, name, Some(row.expires.time(now)));
        }
        // An attested agent enrolls again by itself.
        for (name, row) in self.agent_table().iter().filter(|(_, row)| row.revoked.is_none() && row.admission.is_none())
        {
            let is_overdue = row.expires.remaining(now) <= CREDENTIAL_EXPIRY_WARNING;
            add(ExpiryKind::Agent, name, is_overdue.then(|| row.expires.time(now)));
        }
        for (name, row) in self.attestors() {
            if let TrustSource::Roots(machines) = &row.attestor.trust_source {
                add(ExpiryKind::AttestorRoots, name, last_expiry(&machines.roots));
            }
        }
        for (name, row) in self.identity_providers() {
            add(ExpiryKind::IdentityProviderCa, name, last_expiry(&row.config.ca_certificates));
        }
        for (name, row) in self.federations() {
            let is_fetched = row.endpoint.is_some() && row.fetch_error.is_none();
            let at = parse_bundle(name, &row.document).ok().and_then(|bundle| last_expiry(&bundle.roots));
            add(
                ExpiryKind::FederatedBundle,
                name,
                at.filter(|at| !is_fetched || at.since(now.wall) <= FETCHED_BUNDLE_WARNING),
            );
        }
        let sync = self.external_authorities().and_then(|row| row.sync.as_ref());
        let external = self.external_bundle().filter(|_| sync.is_none_or(|sync| sync.is_stopped(now)));
        add(ExpiryKind::ExternalAuthority, &"", external.and_then(|bundle| last_expiry(&bundle.roots)));
        let api_root = self.api_tls().map(|tls| tls.active.not_after);
        add(ExpiryKind::ApiRoot, &"", api_root.filter(|at| *at < ca::API_ROOT_NOT_AFTER));
        items.extend(self.certificate_issuers().filter_map(|(name, row)| {
            let at = row.active_chain()?.not_after();
            let warn_from = self.certificate_issuer_renewal_time(name)?;
            Some(Expiry { warn_from, ..Expiry::new(ExpiryKind::CertificateIssuer, name.to_string(), at) })
        }));
        items
    }

    /// Returns the resources of `scope`, or of the cluster, that expire or are destroyed before `end`. That is often
    /// intended, so [`Self::expiries`] does not warn about them. It takes the first `max` from each index that
    /// `may_list` accepts. It may read a whole index, so call it on a blocking thread.
    #[must_use]
    pub fn resource_expiries(
        &self,
        scope: Option<&NamespaceName>,
        now: Moment,
        end: Time,
        max: usize,
        may_list: &dyn Fn(Option<&NamespaceName>, ExpiryKind) -> bool,
    ) -> Vec<Expiry> {
        let item = |kind: ExpiryKind, namespace: Option<&NamespaceName>, at: Time, name: std::fmt::Arguments<'_>| {
            let is_wanted = at < end && (scope.is_none() || scope == namespace) && may_list(namespace, kind);
            is_wanted.then(|| Expiry { namespace: namespace.cloned(), ..Expiry::new(kind, name.to_string(), at) })
        };
        let indexes = self.indexes();
        let certificates = self
            .certificates_by_expiry(scope, Some((now.wall, Serial::MIN)))
            .take_while(|(_, row)| row.not_after < end)
            .filter(|(_, row)| row.revocation.is_none() && !self.is_certificate_renewed(row))
            .filter_map(|(serial, row)| {
                let subject = row.names.first().map(|name| format!(" ({name})")).unwrap_or_default();
                let name = format_args!("namespaces/{}/certificates/{}{subject}", row.namespace, serial.to_hex());
                item(ExpiryKind::Certificate, Some(&row.namespace), row.not_after, name)
            });
        let entries = indexes.entry_expiries.iter().filter_map(|(_, ns, name)| {
            let at = self.entry(ns, name)?.deadline().filter(|end| !end.has_passed(now))?.time(now);
            item(ExpiryKind::Entry, Some(ns), at, format_args!("namespaces/{ns}/entries/{name}"))
        });
        let bindings = indexes.binding_expiries.iter().filter_map(|(_, binding)| {
            let at = self.role_grant(binding)?.expires.filter(|end| !end.has_passed(now))?.time(now);
            let Binding { principal, role, scope } = binding;
            item(ExpiryKind::RoleBinding, scope.namespace(), at, format_args!("{role} of {principal} in {scope}"))
        });
        let keys = indexes.key_destructions.iter().filter_map(|(_, id)| {
            let (ns, name, key) = self.key_by_id(id)?;
            let at = key.scheduled_destruction?.due.time(now);
            item(ExpiryKind::KeyDestruction, Some(ns), at, format_args!("namespaces/{ns}/keys/{name}"))
        });
        let versions = indexes.version_destructions.iter().filter_map(|(_, id, number)| {
            let (ns, name, _) = self.key_by_id(id)?;
            let at = self.key_version(id, *number)?.scheduled_destruction()?.due.time(now);
            item(ExpiryKind::KeyDestruction, Some(ns), at, format_args!("namespaces/{ns}/keys/{name} v{number}"))
        });
        let namespaces = indexes.namespace_destructions.iter().filter_map(|(_, ns)| {
            let NamespaceLifecycle::DestroyScheduled(scheduled) = self.namespace(ns)?.lifecycle else { return None };
            item(ExpiryKind::NamespaceDestruction, Some(ns), scheduled.due.time(now), format_args!("namespaces/{ns}"))
        });
        let exceptions =
            self.exceptions().filter(|(_, row)| !row.expires().has_passed(now)).filter_map(|(name, row)| {
                item(ExpiryKind::ComplianceException, None, row.expires().time(now), format_args!("{name}"))
            });
        let expiring = certificates.take(max).chain(entries.take(max)).chain(bindings.take(max)).chain(exceptions);
        expiring.chain(keys.take(max)).chain(versions.take(max)).chain(namespaces.take(max)).collect()
    }

    /// Returns the secret IDs, fixed tokens and SCIM tokens that have not been replaced. A token counts as replaced
    /// once its holder gets another of its kind during the warning. One from before that may serve another program.
    fn token_expiries(&self, now: Moment) -> Vec<Expiry> {
        let mut by_holder = BTreeMap::<_, Vec<_>>::new();
        for (id, row) in self.access_token_table().iter().filter(|(_, row)| row.is_kept_after_expiry()) {
            by_holder.entry((row.grant.kind(), &row.grant.principal)).or_default().push((*id, row));
        }
        let mut items = Vec::new();
        for ((kind, holder), rows) in by_holder {
            let kind = match kind {
                AccessTokenKind::Scim => ExpiryKind::ScimToken,
                AccessTokenKind::SecretId => ExpiryKind::SecretId,
                AccessTokenKind::Certificate => ExpiryKind::KmipCertificate,
                _ => ExpiryKind::FixedToken,
            };
            let newest = rows.iter().map(|(_, row)| row.created).max_by_key(|at| at.running).unwrap_or_default();
            for (id, row) in rows {
                // Vault's clients renew a periodic token long before the last tenth of its period.
                let lead = row.period().map_or(CREDENTIAL_EXPIRY_WARNING, |period| Millis(period.0 / 10));
                let at = row.expires().time(now);
                let warn_from = at.before(lead.min(CREDENTIAL_EXPIRY_WARNING));
                let is_replaced = row.created.running < newest.running && warn_from <= newest.time(now);
                let has_served = row.expires().running().since(row.created.running) <= BOOTSTRAP_TTL_MAX
                    && kind == ExpiryKind::SecretId
                    && self.has_active_children(id, now);
                if !is_replaced && !has_served && (row.period().is_none() || warn_from <= now.wall) {
                    items.push(Expiry { warn_from, token: Some(id), ..Expiry::new(kind, holder.to_string(), at) });
                }
            }
        }
        items
    }
}
