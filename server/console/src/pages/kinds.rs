//! The kinds of resources. Their fields and descriptions come from the `.proto` files, and their settings from
//! `manifest`. `every_list_and_removal_has_a_page_or_a_reason` fails if the API gets a kind that is missing here.

use std::sync::LazyLock;

use types::Action;

use crate::pages::navigation::{self, Area, Extent, RESOURCES};

/// One kind of resource.
pub(super) struct Kind {
    /// The name of one resource within a sentence.
    pub(super) noun: &'static str,
    pub(super) plural: &'static str,
    pub(super) about: &'static str,
    /// The path of its list, below which its other pages are.
    pub(super) path: String,
    /// Lists the resources, or returns the only one.
    pub(super) read: Action,
    /// Returns one resource. Without it, the list is searched.
    pub(super) get: Option<Action>,
    /// The fields that identify a resource.
    pub(super) ids: &'static [&'static str],
    /// The fields that its list shows, separated by spaces.
    pub(super) columns: &'static str,
    /// The CLI's command for the kind, without `chancery`.
    pub(super) command: &'static str,
    /// The changes that need no input. Each label is also the CLI's subcommand.
    pub(super) verbs: Vec<(&'static str, Action)>,
    /// The area that lists the kind, if it has a specialized list.
    pub(super) own_list: Option<Area>,
    extent: Extent,
}

/// The kinds under each heading of the index.
pub(super) static GROUPS: LazyLock<[(&str, Vec<Kind>); 5]> = LazyLock::new(|| {
    [
        ("Keys and certificates", keys_and_certificates()),
        ("People and access", access()),
        ("Workloads", workloads()),
        ("Detection", detection()),
        ("Cluster", cluster()),
    ]
});

pub(super) fn all() -> impl Iterator<Item = &'static Kind> {
    GROUPS.iter().flat_map(|(_, kinds)| kinds)
}

impl Kind {
    /// Returns the area whose main page lists the kind.
    pub(super) fn area(&'static self) -> Area {
        let label = self.plural;
        let path = self.path.as_str();
        self.own_list.unwrap_or(Area { label, path, action: self.read, extent: self.extent, ..RESOURCES })
    }

    fn columns(self, columns: &'static str) -> Self {
        Self { columns, ..self }
    }

    fn listed_in(self, area: Area) -> Self {
        Self { own_list: Some(area), ..self }
    }

    fn command(self, command: &'static str, verbs: &[(&'static str, Action)]) -> Self {
        Self { command, verbs: verbs.to_vec(), ..self }
    }

    fn ids(self, ids: &'static [&'static str]) -> Self {
        Self { ids, ..self }
    }

    fn get(self, action: Action) -> Self {
        Self { get: Some(action), ..self }
    }

    fn namespaced(self) -> Self {
        Self { extent: Extent::Namespace, ..self }
    }
}

fn kind(noun: &'static str, plural: &'static str, read: Action, about: &'static str) -> Kind {
    let path = format!("{}/{}", RESOURCES.path, plural.to_lowercase().replace(' ', "-"));
    let get = None;
    let own_list = None;
    let verbs = Vec::new();
    let extent = Extent::Cluster;
    let ids = &["name"];
    let columns = "";
    let command = "";
    Kind { noun, plural, about, path, read, get, ids, columns, command, verbs, own_list, extent }
}

fn keys_and_certificates() -> Vec<Kind> {
    vec![
        kind("key", "Keys", Action::ListKeys, "Keys that encrypt, sign and mask.")
            .listed_in(navigation::KEYS)
            .get(Action::GetKey)
            .command("key", &[("Destroy", Action::DestroyKey), ("Restore", Action::RestoreKey)]),
        kind("alias", "Aliases", Action::ListAliases, "Other names for keys, which can be moved to another key.")
            .namespaced()
            .columns("key update_time")
            .command("key alias", &[("Delete", Action::DeleteAlias)]),
        kind("legal hold", "Legal holds", Action::ListHolds, "Holds that block the erasure of data subjects.")
            .listed_in(navigation::SUBJECTS)
            .command("privacy hold", &[("Delete", Action::DeleteHold)]),
        kind("issuer", "Certificate issuers", Action::ListCertificateIssuers, "The CAs for ordinary certificates.")
            .listed_in(navigation::CERTIFICATE_ISSUERS),
        kind("profile", "Certificate profiles", Action::ListCertificateProfiles, "What certificates may contain.")
            .listed_in(navigation::PROFILES)
            .command("ca profile", &[("Delete", Action::DeleteCertificateProfile)]),
        kind("ACME key", "ACME keys", Action::ListAcmeKeys, "The keys with which ACME clients register.")
            .namespaced()
            .columns("profile account_count created_by expire_time")
            .command("ca acme-key", &[("Delete", Action::DeleteAcmeKey)]),
        kind("ACME account", "ACME accounts", Action::ListAcmeAccounts, "The clients that order with ACME.")
            .namespaced()
            .columns("status profile dns_suffixes contacts last_use_time")
            .command("ca acme-account", &[("Deactivate", Action::DeactivateAcmeAccount)]),
    ]
}

fn access() -> Vec<Kind> {
    let operator_verbs =
        [("Suspend", Action::SuspendOperator), ("Resume", Action::ResumeOperator), ("Revoke", Action::RevokeOperator)];
    vec![
        kind("operator", "Operators", Action::ListOperators, "People and programs with an enrolled key.")
            .columns("status enroll_time expire_time")
            .command("auth operator", &operator_verbs),
        kind("login role", "Login roles", Action::ListLoginRoles, "AppRole, Kubernetes and JWT logins for programs.")
            .columns("spiffe_id auth_path identity_provider token_ttl")
            .command("auth login-role", &[("Delete", Action::DeleteLoginRole)]),
        kind("token", "Tokens", Action::ListAccessTokens, "Logins, tokens and secret IDs, without their secrets.")
            .columns("principal kind status create_time expire_time")
            .command("auth token", &[("Revoke", Action::RevokeAccessTokens)]),
        kind("group", "Groups", Action::ListGroups, "Sets of principals that hold roles together.")
            .columns("members description")
            .command("auth group", &[("Delete", Action::DeleteGroup)]),
        kind("role", "Roles", Action::ListBindings, "Who holds which role, and where.")
            .listed_in(navigation::ROLES)
            .ids(&["principal", "role", "scope"])
            .command("role", &[("Revoke", Action::RevokeRole)]),
        kind("policy", "Policies", Action::ListPolicies, "Cedar rules that apply in addition to roles.")
            .listed_in(navigation::POLICIES)
            .command("policy", &[("Delete", Action::ApplyPolicies)]),
        kind("identity provider", "Identity providers", Action::ListIdentityProviders, "Trusted issuers of JWTs.")
            .columns("status url client_id")
            .command("auth identity-provider", &[("Delete", Action::DeleteIdentityProvider)]),
        kind("user", "Provisioned users", Action::ListUsers, "Users that an identity provider sends with SCIM.")
            .columns("principal display_name active"),
        kind(
            "group",
            "Provisioned groups",
            Action::ListScimGroups,
            "Groups that an identity provider sends with SCIM.",
        )
        .columns("display_name update_time"),
    ]
}

fn workloads() -> Vec<Kind> {
    vec![
        kind("entry", "Entries", Action::ListEntries, "Which workloads get which SPIFFE ID.")
            .listed_in(navigation::IDENTITIES)
            .get(Action::GetEntry)
            .command("entry", &[("Delete", Action::DeleteEntry)]),
        kind("agent", "Agents", Action::ListAgents, "The hosts that deliver identities.")
            .listed_in(navigation::AGENTS)
            .command("agent", &[("Evict", Action::DeleteAgent), ("Ban", Action::RevokeAgent)]),
        kind("attestor", "Attestors", Action::ListAttestors, "Rules by which agents enroll without a join token.")
            .columns("status agent_id allowed_namespaces")
            .command("agent attestor", &[("Delete", Action::DeleteAttestor)]),
        kind("federation", "Federations", Action::ListRelationships, "Other trust domains that workloads can trust.")
            .ids(&["trust_domain"])
            .columns("status endpoint_url update_time")
            .command("ca federation", &[("Delete", Action::DeleteRelationship)]),
        kind("authority", "Authorities", Action::ListAuthorities, "The CAs with which the nodes sign SVIDs.")
            .columns("node state expire_time"),
    ]
}

fn detection() -> Vec<Kind> {
    vec![
        kind("rule", "Detection rules", Action::ListRules, "The shipped detectors and your own Sigma rules.")
            .listed_in(navigation::RULES)
            .command("security rule", &[("Delete", Action::DeleteRule)]),
        kind("security settings", "Security settings", Action::GetSecuritySettings, "Which rules run and respond.")
            .ids(&[]),
        kind("indicator list", "Indicator lists", Action::ListIndicatorLists, "Known-bad addresses and certificates.")
            .columns("indicators updated_by update_time")
            .command("security indicator", &[("Delete", Action::DeleteIndicatorList)]),
        kind("canary", "Canaries", Action::ListCanaries, "Keys that no legitimate caller uses.")
            .ids(&["key"])
            .columns("updated_by update_time")
            .command("security canary", &[("Delete", Action::DeleteCanary)]),
        kind("window", "Maintenance windows", Action::ListWindows, "Periods and drills with expected alerts.")
            .columns("kind subject reason start_time end_time")
            .command("security window", &[("Delete", Action::DeleteWindow)]),
        kind("signals of", "Risk signals", Action::ListSignals, "The reported risk of users and their devices.")
            .ids(&["principal"])
            .columns("risk device_compliant update_time")
            .command("security risk", &[]),
    ]
}

fn cluster() -> Vec<Kind> {
    vec![
        kind("namespace", "Namespaces", Action::ListNamespaces, "The tenants, with their limits.")
            .columns("key_count entry_count dns_suffixes create_time"),
        kind("mount", "Mounts", Action::ListMounts, "The paths of the Vault-compatible API.")
            .ids(&["path"])
            .columns("type namespace description")
            .command("cluster mount", &[("Delete", Action::DeleteMount)]),
        kind("join token", "Join tokens", Action::ListJoinTokens, "Unused tokens with which a node or agent enrolls.")
            .columns("kind agent creator expire_time")
            .command("cluster token", &[("Revoke", Action::RevokeJoinToken)]),
        kind("backup", "Backups", Action::ListBackups, "The scheduled backups that this node can read.")
            .columns("create_time key_count size_bytes unreadable"),
    ]
}
