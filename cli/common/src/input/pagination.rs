//! Pagination and filter options for list commands.

use std::future::Future;

use chancery_client::{Error, api};
use clap::Args;

/// Number of items requested per page, which is the server's maximum.
pub const PAGE_SIZE: i32 = 1_000;

/// The `--filter` option of list commands.
#[derive(Args, Debug, Default)]
pub struct FilterArgs {
    /// Only list items that match, for example 'labels.env = prod AND enabled = true'; the fields are those of `-o
    /// json`
    #[arg(long, value_name = "FILTER", default_value = "", hide_default_value = true)]
    pub filter: String,
}

/// The `--filter` option of commands that select keys but print different fields than `key list`.
#[derive(Args, Debug)]
pub struct KeyFilterArgs {
    /// Only include keys that match, for example 'labels.env = prod'; the fields are those of `key list -o json`
    #[arg(long, value_name = "FILTER", default_value = "", hide_default_value = true)]
    pub filter: String,
}

/// The request of a list RPC.
pub trait ListRequest: Clone {
    /// The client of the RPC's service.
    type Service;
    /// The listed message.
    type Item;

    /// Fetches one page, and returns its items and the next page's token.
    fn fetch_page(self, service: &Self::Service, page_token: String) -> impl Future<Output = Page<Self::Item>>;
}

/// The items of a page and the next page's token, which is empty after the last page.
pub type Page<T> = Result<(Vec<T>, String), Error>;

macro_rules! list_requests {
    ($($package:ident::$request:ident => $service:ident::$method:ident, $field:ident: $item:ident;)+) => {$(
        impl ListRequest for proto::$package::v1::$request {
            type Service = api::$service;
            type Item = proto::$package::v1::$item;

            async fn fetch_page(self, service: &api::$service, page_token: String) -> Page<Self::Item> {
                let page = service.$method(Self { page_size: PAGE_SIZE, page_token, ..self }).await?;
                Ok((page.$field, page.next_page_token))
            }
        }
    )+};
}

list_requests! {
    access::ListAccessTokensRequest => Tokens::list, access_tokens: AccessToken;
    access::ListGroupsRequest => Groups::list, groups: Group;
    access::ListIdentityProvidersRequest => IdentityProviders::list, identity_providers: IdentityProvider;
    access::ListLoginRolesRequest => LoginRoles::list, login_roles: LoginRole;
    access::ListSignalsRequest => Signals::list, signals: SignalRecord;
    access::ListUsersRequest => Scim::list_users, users: ScimUser;
    ca::ListAcmeAccountsRequest => Acme::list_accounts, accounts: AcmeAccount;
    ca::ListAcmeKeysRequest => Acme::list_keys, keys: AcmeKey;
    ca::ListAgentsRequest => Agents::list, agents: Agent;
    ca::ListAttestorsRequest => Agents::list_attestors, attestors: Attestor;
    ca::ListCertificateIssuersRequest => Pki::list_issuers, issuers: CertificateIssuer;
    ca::ListCertificateProfilesRequest => Pki::list_profiles, profiles: PkiProfile;
    ca::ListCertificatesRequest => Pki::list_certificates, certificates: Certificate;
    ca::ListEntriesRequest => Entries::list, entries: Entry;
    ca::ListRelationshipsRequest => Federations::list, relationships: Relationship;
    ca::ListRevocationsRequest => Identities::list, revocations: Revocation;
    cluster::ListApprovalsRequest => Approvals::list, approvals: Approval;
    cluster::ListBindingsRequest => Operators::list_bindings, bindings: Binding;
    cluster::ListJoinTokensRequest => Cluster::list_join_tokens, join_tokens: JoinToken;
    cluster::ListNamespacesRequest => Namespaces::list, namespaces: Namespace;
    cluster::ListOperatorsRequest => Operators::list, operators: Operator;
    compliance::ListExceptionsRequest => Compliance::list_exceptions, exceptions: Exception;
    kms::ListAliasesRequest => Keys::list_aliases, aliases: Alias;
    kms::ListHoldsRequest => Subjects::list_holds, holds: Hold;
    kms::ListKeyVersionsRequest => Keys::list_versions, versions: KeyVersion;
    kms::ListKeysRequest => Keys::list, keys: Key;
    kms::ListSubjectsRequest => Subjects::list, subjects: Subject;
    security::ListCanariesRequest => Detection::list_canaries, canaries: Canary;
    security::ListFindingsRequest => Findings::list, findings: Finding;
    security::ListIndicatorListsRequest => Detection::list_indicator_lists, indicator_lists: IndicatorList;
    security::ListResponsesRequest => Responses::list, responses: Response;
    security::ListRulesRequest => Detection::list_rules, rules: Rule;
    security::ListWindowsRequest => Detection::list_windows, windows: Window;
}

/// Fetches all items that a list request selects. The request's page size and token are ignored.
///
/// # Errors
/// Returns the error of the first page that fails.
pub async fn fetch_all<R: ListRequest>(request: R, service: &R::Service) -> Result<Vec<R::Item>, Error> {
    fetch_all_pages(|page_token| request.clone().fetch_page(service, page_token)).await
}

/// Fetches the PEM file with the CRL of one version of a certificate issuer, or of all versions if `version` is 0.
///
/// # Errors
/// Returns the error of the call or of its stream.
pub async fn fetch_crls(service: &api::Pki, name: String, version: u32) -> Result<Vec<u8>, Error> {
    let mut stream = service.get_crl(proto::ca::v1::GetCrlRequest { name, version }).await?;
    let mut pem = Vec::new();
    while let Some(part) = stream.next().await? {
        pem.extend(part.pem);
    }
    Ok(pem)
}

/// Fetches all pages of a list. `fetch` takes a page token, initially empty, and returns the items and the next token.
///
/// # Errors
/// Returns the first error from `fetch`.
pub async fn fetch_all_pages<T, F, U>(fetch: F) -> Result<Vec<T>, Error>
where
    F: Fn(String) -> U,
    U: Future<Output = Page<T>>,
{
    let mut items = Vec::new();
    let mut token = String::new();
    loop {
        let (page, next) = fetch(token.clone()).await?;
        items.extend(page);
        // Also stop on a repeated token, which would otherwise loop forever.
        if next.is_empty() || next == token {
            return Ok(items);
        }
        token = next;
    }
}
