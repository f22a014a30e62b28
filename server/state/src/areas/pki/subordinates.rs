//! Keeps subordinate CAs within their namespaces (`docs/spec/pki.md`).
//!
//! The cluster does not see what a CA outside it issues, so every name in that CA's constraints must be its namespace's
//! until the CA expires. No command may create a conflict with that. If the state has one anyway, as after a restore on
//! other hosts, the profile issues nothing.

use std::collections::BTreeSet;

use ca::pki::{CertificateName, Profile, SubordinateCa};
use types::{CertificateIssuerName, CertificateProfileName, NamespaceName, Reason, Refusal};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::model::{AuthorityCommand, CertificateCommand, CertificateProfile, Command, NamespaceCommand, NodeCommand};
use crate::store::State;

/// Runs the handler of `command`, and undoes its changes if it fails or creates a conflict.
pub(crate) fn guard(
    ctx: &mut ApplyContext<'_>,
    command: &Command,
    handler: impl FnOnce(&mut ApplyContext<'_>) -> HandlerResult,
) -> HandlerResult {
    let is_tenants =
        matches!(command, Command::Certificate(CertificateCommand::CreateSubordinate { chain: Some(_), .. }));
    let is_relevant = matches!(
        command,
        Command::ApiTls(_)
            | Command::Authority(AuthorityCommand::SetIssuer(_))
            | Command::CertificateIssuer(_)
            | Command::CertificateProfile(_)
            | Command::Namespace(NamespaceCommand::Create { .. } | NamespaceCommand::Update { .. })
            | Command::Node(NodeCommand::RedeemToken { .. } | NodeCommand::Update { .. })
    );
    if !is_relevant && !is_tenants {
        return handler(ctx);
    }
    let before = ctx.state.clone();
    let result = handler(ctx).and_then(|reply| {
        if keeps_root(&before, command) {
            return Ok(reply);
        }
        let new = ctx.state.subordinate_conflicts();
        let old = if new.is_empty() { BTreeSet::new() } else { before.subordinate_conflicts() };
        match new.difference(&old).next() {
            Some(_) if is_tenants => Err(unusable()),
            Some(conflict) => refuse(Reason::OutsideNamespace, conflict.clone()),
            None => Ok(reply),
        }
    });
    if result.is_err() {
        *ctx.state = before;
    }
    result
}

impl State {
    /// Checks that a CA profile can issue a certificate with these names now.
    pub(super) fn check_subordinate(
        &self,
        (namespace, profile): (&NamespaceName, &CertificateProfileName),
        row: &CertificateProfile,
        names: &[CertificateName],
    ) -> Result<(), Refusal> {
        if names != [SubordinateCa::name(namespace, profile)] {
            return Err(Refusal::invalid("a CA profile sets the subject and the constraints: request no names"));
        }
        if self.conflicts_of(namespace, row).is_empty() { Ok(()) } else { Err(unusable()) }
    }

    /// Checks that a profile keeps the names of its unexpired CAs if it is replaced or deleted. A revoked CA counts,
    /// because most clients do not check for that.
    pub(super) fn check_delegation_kept(
        &self,
        (namespace, profile): (&NamespaceName, &CertificateProfileName),
        new: Option<(&CertificateIssuerName, &Profile)>,
    ) -> Result<(), Refusal> {
        let Some(old) = self.certificate_profile(namespace, profile).filter(|old| old.spec.is_delegation()) else {
            return Ok(());
        };
        if new.is_some_and(|(issuer, spec)| *issuer == old.issuer && spec.includes_delegation(&old.spec)) {
            return Ok(());
        }
        let unexpired =
            self.certificates_by_expiry(Some(namespace), None).filter(|(_, row)| row.may_be_valid(self.now()));
        let ends = unexpired.filter(|(_, row)| row.profile.as_ref() == Some(profile)).map(|(_, row)| row.not_after);
        let Some(end) = ends.max() else { return Ok(()) };
        let message = format!(
            "a CA of profile `{profile}` can issue its names until {end}, so the profile must keep them, its usages \
             and its issuer until then: to stop renewals, change its `--caller`"
        );
        refuse(Reason::PreconditionFailed, message)
    }

    /// Describes every conflict of every CA profile for an admin.
    pub(super) fn subordinate_conflicts(&self) -> BTreeSet<String> {
        let mut all = BTreeSet::new();
        for ((namespace, name), row) in self.certificate_profile_table().iter() {
            all.extend(self.conflicts_of(namespace, row).iter().map(|conflict| {
                format!("CA profile `{name}` of namespace `{namespace}` {conflict}: change one of the two")
            }));
        }
        all
    }

    /// Returns how a profile's CAs could harm the cluster or other namespaces, worded to follow the profile's name.
    fn conflicts_of(&self, namespace: &NamespaceName, row: &CertificateProfile) -> Vec<String> {
        let Some(rules) = &row.spec.subordinate else { return Vec::new() };
        let others = self.certificate_profile_table().iter().filter(|((owner, _), _)| owner != namespace);
        if let Some(issuer) = &rules.for_issuer {
            // The cluster checks each name that this issuer signs, but the caller decides when its chain expires.
            let is_shared = *issuer == row.issuer
                || self.svid_issuer() == Some(issuer)
                || others.clone().any(|(_, other)| other.issuer == *issuer);
            let newest = self.certificate_issuer(issuer).and_then(|issuer| issuer.versions.last_key_value());
            let is_unfit = is_shared || newest.is_none_or(|(_, version)| self.is_imported_key(&version.key.id));
            let conflict = || {
                format!(
                    "is for issuer `{issuer}`, which must differ from the signing issuer, have no imported key, and \
                     be used by neither SVIDs nor another namespace"
                )
            };
            return is_unfit.then(conflict).into_iter().collect();
        }
        let spec = &row.spec;
        let suffixes =
            self.undestroyed_namespaces().flat_map(|(_, other)| &other.settings.dns_suffixes).map(String::as_str);
        let hosts = suffixes.chain(self.reserved_names()).chain(spec.dns_suffixes.iter().map(ca::DnsName::as_str));
        let hosts = hosts.filter_map(|host| CertificateName::parse(host.trim_matches(['[', ']'])).ok());
        let is_taken = |host: &CertificateName| self.check_names_owned(namespace, std::slice::from_ref(host)).is_err();
        let hosts = hosts.filter(|host| spec.delegates_host(host) && !host.is_loopback() && is_taken(host));
        let own_ids = self.trust_domain().map(|domain| domain.id().to_string()).filter(|id| spec.delegates_uri(id));
        let mut names: Vec<String> = hosts.map(|host| host.to_string()).chain(own_ids).collect();
        let related = self.issuers_sharing_root(&row.issuer);
        let shares_root = self.svid_issuer().is_some_and(|issuer| related.contains(issuer))
            || others.clone().any(|(_, other)| related.contains(&other.issuer));
        names.extend(
            others.flat_map(|(_, other)| spec.delegated_names_of(&other.spec, related.contains(&other.issuer))),
        );
        let conflicts =
            names.iter().map(|name| format!("lets its CAs issue `{name}`, which that namespace would not own"));
        let common_names = (shares_root && spec.needs_own_root()).then(|| {
            "lacks `--allow-any-common-name`, and its CAs could use a common name to pass for the SVIDs or another \
             namespace under the same root"
                .to_owned()
        });
        conflicts.chain(common_names).collect()
    }
}

/// The error for a tenant, who must not learn the names of others.
fn unusable() -> Refusal {
    let message = "the CA could pass for a node or another namespace: ask an admin to run `chancery cluster status`";
    Refusal::new(Reason::OutsideNamespace, message)
}

/// Returns true if the command renews a CA under the same root. That creates no conflict, and a tenant can repeat it,
/// so it must not make `apply` check every CA profile.
fn keeps_root(state: &State, command: &Command) -> bool {
    let Command::Certificate(CertificateCommand::CreateSubordinate { chain: Some((key, new)), .. }) = command else {
        return false;
    };
    let old = state.certificate_issuer_key(key).and_then(|(.., version)| version.chain.as_ref());
    old.is_some_and(|old| old.has_same_root(new))
}
