//! What the Vault-compatible API needs: its tokens, its mounts, and the keys and roles in them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::Router;
use axum::body::Body;
use ca::pki::{Chain, Profile};
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use kernel::common::clock;
use kernel::http::error::HttpError;
use kernel::http::memory_budget::Reservation;
use kernel::http::{ApiConnection, is_from_web_page};
use kernel::pipeline::authn::authenticate;
use kernel::pipeline::authz::authorize;
use kernel::pipeline::denial;
use kernel::pipeline::route::{Route, VaultRequest};
use kernel::pipeline::target::Target;
use kms::vault::{self, VaultName};
use proto::ca::v1 as pki;
use proto::kms::v1 as wire;
use state::rows::{MountKind, MountSettings};
use state::{State, TokenOrigin};
use types::limits::VAULT_NAME_BYTES_MAX;
use types::{
    Action, CertificateIssuerName, CertificateProfileName, ClusterId, FrontEnd, Millis, Reason, Refusal, Scope, Time,
};

use crate::client::{Client, Download, Gateway, Translate, anonymous};
use crate::key::{Key, KeyAddress};
use crate::lookup::{Lookup, Probe};
use crate::request::{Request, requests};

/// A caller that a policy allows one of these on a key may know the key's mount, even without a role.
const KEY_USES: [Action; 6] =
    [Action::Encrypt, Action::Decrypt, Action::ReEncrypt, Action::GenerateDataKey, Action::Sign, Action::Verify];

/// The longest path that policies see. It has room for a mount, a route and a name.
const VAULT_PATH_BYTES_MAX: usize = 1_024;

/// What any client may know about the node.
pub struct NodeStatus {
    /// Whether the node belongs to a cluster.
    pub is_initialized: bool,
    /// The cluster's ID, or `None` while the node is sealed.
    pub cluster: Option<ClusterId>,
    /// Whether the node can serve requests.
    pub is_ready: bool,
}

/// What the holder of an access token may know about it.
#[derive(Clone, Copy)]
pub struct TokenDetails {
    /// When it was created.
    pub created: Time,
    /// The lifetime that a renewal gives it by default.
    pub renewal_ttl: Option<Millis>,
    /// Its period, if it can be renewed without limit.
    pub period: Option<Millis>,
    /// Whether it can be renewed.
    pub is_renewable: bool,
    /// Whether another token created it.
    pub is_child: bool,
}

/// One version of a certificate issuer.
pub struct CaVersion {
    /// The version's number.
    pub number: u32,
    /// Its chain.
    pub chain: Chain,
    /// Whether its key was imported from another CA.
    pub is_imported: bool,
    /// The lifetime of its CRLs and OCSP responses.
    pub crl_lifetime: Millis,
}

/// A mount. Routing needs its path and engine before the caller is authorized. Its namespace and settings are private.
pub struct Mount {
    path: String,
    row: state::rows::Mount,
}

/// A key's name in a transit mount, for [`Client::invoke_on`]. It finds an `Option<Key>`.
pub struct TransitKey<'a> {
    mount: &'a Mount,
    name: VaultName,
    new_key: Option<&'a NewKey<'a>>,
}

/// Returns the request for a new key, without its names.
pub type NewKey<'a> = dyn Fn() -> Result<wire::CreateKeyRequest, Refusal> + Sync + 'a;

/// A role's name in a PKI mount, for [`Client::invoke_on`]. It finds a [`RoleProfile`].
pub struct PkiRole<'a> {
    mount: &'a Mount,
    issuer: &'a CertificateIssuerName,
    name: &'a str,
    /// Whether it stands for the issuer's only CA profile in the mount's namespace.
    is_for_cas: bool,
}

/// The certificate profile of a role, and the settings that limit it.
pub struct RoleProfile {
    /// The short name of the mount's namespace.
    pub namespace: String,
    /// The short name of the profile.
    pub name: String,
    /// The profile, if it exists.
    pub spec: Option<Profile>,
    /// The DNS suffixes that the namespace owns.
    pub dns_suffixes: Vec<String>,
    /// The mount's settings.
    pub mount: MountSettings,
}

/// The resource name of a role's profile. A translator never gets one.
#[derive(PartialEq, Eq)]
pub struct ProfileAddress {
    name: String,
    /// Whether the profile is for CAs, or was not created as the role that the path names.
    hides_vault_path: bool,
}

requests! {
    |request, mount: Mount| request.parent = mount.parent() =>
        wire::GenerateRandomRequest, wire::ListKeysRequest, pki::ListCertificateProfilesRequest,
        pki::ListCertificatesRequest, pki::RevokeCertificateRequest;
    |request, mount: Mount| request.name = format!("{}/{}", mount.parent(), request.name) => pki::GetCertificateRequest;
    |request, profile: ProfileAddress| request.name.clone_from(&profile.name) =>
        pki::GetCertificateProfileRequest, pki::DeleteCertificateProfileRequest;
    |request, profile: ProfileAddress| request.profile.clone_from(&profile.name) => pki::CreateCertificateRequest;
    |request, profile: ProfileAddress| request.profile.get_or_insert_default().name.clone_from(&profile.name) =>
        pki::SetCertificateProfileRequest;
}

impl Gateway {
    /// Returns the routes of the Vault listener.
    pub fn serve_vault(self, translate: Translate) -> Router {
        self.into_router(Self::vault_client, translate)
    }

    /// Returns the caller of a request, whose token is in `X-Vault-Token` or else in `Authorization`. Without one, it
    /// is anonymous even if it has a client certificate.
    pub(crate) fn vault_client(self: Arc<Self>, head: &Parts) -> Client {
        let namespace = head.headers.get("x-vault-namespace").and_then(|value| value.to_str().ok());
        let namespace = namespace.map(|name| name.trim_matches('/')).filter(|name| !name.is_empty());
        let route = match namespace.zip(head.uri.path().strip_prefix("/v1/")) {
            Some((namespace, path)) => Route::new(&format!("{} /v1/{namespace}/{path}", head.method)),
            None => Route::of_http(&head.method, &head.uri),
        };
        let mut connection = ApiConnection::credentials(&head.extensions, FrontEnd::Vault).with_route(route);
        connection.source = ApiConnection::source(&head.extensions);
        if is_from_web_page(&head.headers) {
            // A browser presents its client certificate for any page.
            connection = anonymous(&connection);
        }
        let token = head.headers.get("x-vault-token").filter(|token| !token.is_empty());
        let bearer = token.and_then(|token| HeaderValue::from_bytes(&[b"Bearer ", token.as_bytes()].concat()).ok());
        let bearer = bearer.or_else(|| head.headers.get(AUTHORIZATION).cloned());
        let credentials = connection.clone().with_bearer(&HeaderMap::from_iter(Some(AUTHORIZATION).zip(bearer)));
        let credentials = if credentials.bearer.is_some() { credentials } else { anonymous(&connection) };
        ApiConnection::protect_if(&head.extensions, || credentials.recognize(&self.http.node).is_some());
        self.client(connection, credentials, &head.headers)
    }
}

impl Client {
    /// Reads the request's body.
    ///
    /// # Errors
    /// Fails if the body is incomplete or too large, or the memory budget is used up.
    pub async fn read_body(&self, body: Body) -> Result<Vec<u8>, HttpError> {
        let credentials = &self.context.credentials;
        self.gateway.http.read_body(body, credentials.source, || credentials.recognize(self.node())).await
    }

    /// Reserves memory for a message of `bytes`. A small one needs no reservation.
    ///
    /// # Errors
    /// Fails if the memory budget is used up.
    pub fn reserve(&self, bytes: usize) -> Result<Option<Arc<Reservation>>, Refusal> {
        let credentials = &self.context.credentials;
        self.gateway.http.budget.reserve_message(bytes, credentials.source, || credentials.recognize(self.node()))
    }

    /// Tells policies that later calls serve an operation, such as `update`, on a path below a mount.
    pub fn set_vault_request(&mut self, operation: &'static str, path: &str) {
        // A longer path names nothing, and would make patterns slow.
        if let Some(route) = self.context.credentials.route.as_mut().filter(|_| path.len() <= VAULT_PATH_BYTES_MAX) {
            route.vault = Some(VaultRequest { operation, path: path.into() });
        }
    }

    /// Returns the node's status. This works on a sealed node.
    pub fn node_status(&self) -> NodeStatus {
        let unsealed = self.node().unsealed();
        NodeStatus {
            is_initialized: !unsealed.as_ref().is_err_and(|refusal| refusal.reason == Reason::NotInitialized),
            cluster: unsealed.ok().map(|unsealed| unsealed.cluster),
            is_ready: self.node().check_ready().is_ok(),
        }
    }

    /// Checks that the node accepts requests.
    ///
    /// # Errors
    /// Fails if it is sealed or removed.
    pub fn check_accepting(&self) -> Result<(), Refusal> {
        self.node().accept_request(Action::ListMounts).map(drop)
    }

    /// Makes later calls without a credential.
    pub fn use_no_credential(&mut self) {
        self.context.credentials = anonymous(&self.connection);
    }

    /// Makes later calls with the connection's client certificate, and returns whether it has one.
    pub fn use_certificate(&mut self) -> bool {
        self.context.credentials = self.connection.clone();
        self.connection.spki.is_some()
    }

    /// Returns the token that calls are made with, or an empty string.
    pub fn token(&self) -> &str {
        self.context.credentials.bearer.as_ref().map_or("", |bearer| bearer.expose())
    }

    /// Describes `token`, if it is an access token that authenticates this connection.
    pub fn token_details(&self, token: &str) -> Option<TokenDetails> {
        let state = self.state().ok()?;
        let row = state.access_token(&authenticate(&state, &self.token_credentials(token)).ok()?.token?)?;
        Some(TokenDetails {
            created: row.created.time(clock::now(&state)),
            renewal_ttl: row.renewal.map(|renewal| renewal.ttl),
            period: row.period(),
            is_renewable: row.is_renewable(),
            is_child: matches!(row.grant.origin, TokenOrigin::Parent(_)),
        })
    }

    /// Returns whether `path` is below a mount that the caller may know of.
    pub fn has_mount(&self, path: &str) -> bool {
        self.state().is_ok_and(|state| state.mount_of(path).is_some()) && self.may_know_mount(path)
    }

    /// Like [`Self::refuse`], for a path that is not below `sys` or `auth`.
    ///
    /// # Errors
    /// Also fails with the same denial for every path, if the caller may not know whether this one has a mount.
    pub async fn refuse_in_mount(&self, path: &str, reason: Reason) -> Result<(), Refusal> {
        // Any other result of a native call shows that the caller was authorized.
        let is_unproven = reason == Reason::PermissionDenied || !self.has_invoked.load(Ordering::Relaxed);
        let is_hidden = is_unproven && !self.may_know_mount(path);
        let target = self.target_of(&*self.state()?, path);
        self.record_refusal(target, reason, is_hidden).await?;
        if is_hidden { Err(denial::without_target()) } else { Ok(()) }
    }

    /// Returns whether the caller may learn if `path` has a mount. A PKI mount is public, like its CA certificate.
    fn may_know_mount(&self, path: &str) -> bool {
        if self.hypothetical.is_some() {
            return true;
        }
        let Ok(unsealed) = self.node().unsealed() else { return false };
        let state = unsealed.state();
        let Ok(caller) = authenticate(&state, &self.context.credentials) else { return false };
        let mount = state.mount_of(path).map(|(_, row, _)| row);
        let covers = |scope: &Scope| {
            *scope == Scope::Cluster || mount.is_some_and(|row| scope.namespace() == Some(&row.namespace))
        };
        let groups = state.groups_of(&caller.principal, &caller.authentication.external_groups);
        let has_role = state
            .active_bindings(&caller.principal, &groups, clock::now(&state))
            .iter()
            .any(|binding| covers(&binding.scope));
        let may_use = |key: Target| {
            matches!(key, Target::Key(..))
                && KEY_USES.iter().any(|action| authorize(&unsealed, &state, &caller, *action, &key).is_ok())
        };
        has_role
            || mount.is_some_and(|row| row.kind != MountKind::Transit)
            || self.target_of(&state, path).is_some_and(may_use)
    }

    /// Returns the key that a request for `path` would use or export, or else the namespace of its mount.
    fn target_of(&self, state: &State, path: &str) -> Option<Target> {
        let (own, row, rest) = state.mount_of(path)?;
        let mount = Mount { path: own.to_owned(), row: row.clone() };
        let name = match rest.split('/').collect::<Vec<_>>().as_slice() {
            ["keys", ..] | ["export", "public-key", ..] => None,
            ["export" | "byok-export" | "datakey", _, name, ..] | [_, name, ..] => Some(*name),
            _ => None,
        };
        let key = name.filter(|_| mount.issuer().is_none()).and_then(|name| {
            let (address, key) = TransitKey::new(&mount, name).ok()?.find(state);
            self.is_indirect.store(address.is_indirect, Ordering::Relaxed);
            key.and(address.key.parse().ok())
        });
        Some(
            key.map_or_else(|| Target::Namespace(row.namespace.clone()), |key| Target::Key(row.namespace.clone(), key)),
        )
    }

    /// Returns the mount that `path` is below, and the rest of the path. Report an error only after
    /// [`Self::refuse_in_mount`].
    pub async fn find_mount<'p>(&self, path: &'p str) -> Result<Option<(Mount, &'p str)>, Refusal> {
        let mut state = self.state()?;
        let credentials = &self.context.credentials;
        // The mount may just have been created through another node.
        if state.mount_of(path).is_none()
            && !credentials.is_empty()
            && self.node().rate_limits.allow_unknown_caller_read(credentials.source)
        {
            state = self.fresh_state().await.unwrap_or(state);
        }
        Ok(state.mount_of(path).map(|(path, row, rest)| (Mount { path: path.to_owned(), row: row.clone() }, rest)))
    }

    /// Calls a native operation in a mount's namespace. The request has no `parent`, or a `name` relative to that.
    pub async fn invoke_in<Q: Request<Mount>>(&self, mount: &Mount, request: Q) -> Result<Q::Response, Refusal> {
        self.invoke(request.with_address(mount)).await
    }

    /// Returns the names of the keys in a mount, in order. Calls `ListKeys`.
    pub async fn key_names(&self, mount: &Mount) -> Result<Vec<String>, Refusal> {
        self.invoke_in(mount, wire::ListKeysRequest { page_size: 1, ..Default::default() }).await?;
        Ok(self.state()?.vault_names(&mount.row).map(str::to_owned).collect())
    }

    /// Returns whether encrypting with an unknown key creates it. Calls `ListKeys`.
    pub async fn creates_on_encrypt(&self, mount: &Mount) -> Result<bool, Refusal> {
        self.invoke_in(mount, wire::ListKeysRequest { page_size: 1, ..Default::default() }).await?;
        Ok(mount.row.settings.create_on_encrypt)
    }

    /// Creates a key in a mount. Its native name is like its Vault name, with a random suffix if that is taken. Calls
    /// `CreateKey`.
    pub async fn create_transit_key(
        &self,
        TransitKey { mount, name, .. }: &TransitKey<'_>,
        request: wire::CreateKeyRequest,
    ) -> Result<Key, Refusal> {
        let mut key_id = vault::native_name(name.key_name());
        if KeyAddress::new(&mount.row.namespace, key_id.clone()).find(&*self.state()?).is_some() {
            key_id = format!("{key_id}-{}", hex::encode(crypto::entropy::array::<4>()));
        }
        let mut labels = request.labels.clone();
        labels.insert(vault::MOUNT_LABEL.to_owned(), vault::unique_name(&mount.path));
        let parent = mount.parent();
        let vault_name = name.path.clone();
        Ok(self.create_key(wire::CreateKeyRequest { parent, key_id, vault_name, labels, ..request }).await?.0)
    }

    /// Returns the CSR of the newest key of a mount's issuer, if a CA profile in its namespace is for that issuer.
    /// Calls `ListCertificateProfiles`.
    pub async fn renewal_request(&self, mount: &Mount) -> Result<Option<Vec<u8>>, Refusal> {
        self.invoke_in(mount, pki::ListCertificateProfilesRequest { page_size: 1, ..Default::default() }).await?;
        let state = self.state()?;
        let profiles = state.certificate_profiles(&mount.row.namespace, None, usize::MAX).items;
        let mut issuers = profiles.iter().filter_map(|(_, row)| row.spec.subordinate.as_ref()?.for_issuer.as_ref());
        let issuer = issuers.find(|name| Some(*name) == mount.issuer()).and_then(|name| state.certificate_issuer(name));
        let Some((_, version)) = issuer.and_then(|issuer| issuer.versions.last_key_value()) else { return Ok(None) };
        state.check_protected(state::MaterialId::IssuerKey(version.key.id))?;
        Ok(Some(version.key.csr.clone()))
    }

    /// Returns the versions of an issuer that have a chain, oldest first, so the last is active. They are public.
    ///
    /// # Errors
    /// Fails if the node has no lease.
    pub fn ca_versions(&self, issuer: &CertificateIssuerName) -> Result<Vec<CaVersion>, Refusal> {
        self.node().unsealed()?.check_serving()?;
        let state = self.state()?;
        let Some(issuer) = state.certificate_issuer(issuer) else { return Ok(Vec::new()) };
        let versions = issuer.versions.iter().filter_map(|(number, row)| {
            let is_imported = state.is_imported_key(&row.key.id);
            let crl_lifetime = issuer.settings.crl_lifetime;
            Some(CaVersion { number: *number, chain: row.chain.clone()?, is_imported, crl_lifetime })
        });
        Ok(versions.collect())
    }

    /// Returns the CRL of one version of an issuer, or of all, as PEM or DER. It is public.
    ///
    /// # Errors
    /// Fails if the node cannot sign it.
    pub async fn crl(
        &self,
        issuer: &CertificateIssuerName,
        version: Option<u32>,
        is_pem: bool,
    ) -> Result<Download, Refusal> {
        (self.gateway.read_crl)(self.node(), issuer, version, is_pem).await
    }

    /// Returns the response to an OCSP request in DER or base64. It is public.
    pub async fn ocsp(&self, issuer: &CertificateIssuerName, request: &[u8]) -> Vec<u8> {
        let response = (self.gateway.read_ocsp)(self.node(), issuer, self.connection.source, request).await;
        response.map_or_else(ca::pki::OcspError::to_der, Vec::from)
    }
}

impl Mount {
    /// Returns the mount's path, which is a prefix of the request's.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the issuer of a PKI mount, or `None` for a transit mount.
    pub const fn issuer(&self) -> Option<&CertificateIssuerName> {
        match &self.row.kind {
            MountKind::Pki(issuer) => Some(issuer),
            MountKind::Transit => None,
        }
    }

    /// Returns the JSON that a PKI mount stores for paths such as `config/urls` and `issuer/ID`. Only the IDs, names
    /// and certificates of issuers are public. Authorize the caller before showing anything else.
    pub fn pki_options(&self) -> impl Iterator<Item = (&String, &String)> {
        self.row.settings.vault_options.iter().filter(|(path, _)| self.issuer().is_some() && path.contains('/'))
    }

    fn parent(&self) -> String {
        format!("namespaces/{}", self.row.namespace)
    }
}

impl<'a> TransitKey<'a> {
    /// Names a key, whether or not it exists.
    ///
    /// # Errors
    /// Fails if Vault would not accept the name.
    pub fn new(mount: &'a Mount, name: &str) -> Result<Self, Refusal> {
        vault::check_key_name(name)?;
        let name = VaultName { mount: mount.row.id, path: [mount.path.as_str(), name].join("/") };
        Ok(Self { mount, name, new_key: None })
    }

    /// Makes a call create the key if it is missing and the mount allows that.
    #[must_use]
    pub fn or_create(self, new_key: &'a NewKey<'a>) -> Self {
        Self { new_key: self.mount.row.settings.create_on_encrypt.then_some(new_key), ..self }
    }

    /// Returns the name without the mount's path.
    pub fn name(&self) -> &str {
        self.name.key_name()
    }
}

impl Lookup for TransitKey<'_> {
    type Address = KeyAddress;
    type Found = Option<Key>;

    fn find(&self, state: &State) -> (KeyAddress, Option<Key>) {
        let namespace = &self.mount.row.namespace;
        let named = state.key_by_vault_name(&self.name).map(|(name, key)| (name.to_string(), key));
        let native = || state.key_by_native_name(namespace, self.name()).map(|(name, key)| (name.to_string(), key));
        let hides_vault_path = named.is_none();
        let Some((name, key)) = named.or_else(native) else {
            return (KeyAddress::new(namespace, vault::native_name(self.name())), None);
        };
        // An alias, a Vault name or a new mount can be pointed at any key, but a key's own name never changes.
        let is_own_name = name == self.name() || name == vault::native_name(self.name());
        let is_indirect = !is_own_name || self.mount.row.created > key.created;
        KeyAddress { is_indirect, hides_vault_path, ..KeyAddress::new(namespace, name) }.look_up(state)
    }

    fn is_indirect(address: &KeyAddress) -> bool {
        address.is_indirect
    }

    fn hides_vault_path(address: &KeyAddress) -> bool {
        address.hides_vault_path
    }

    fn probe<'a>(&'a self, client: &'a Client, address: &'a KeyAddress, _action: Action) -> Probe<'a> {
        Box::pin(async move {
            client.probe(wire::GetKeyRequest::default().with_address(address)).await?;
            if let Some(new_key) = self.new_key
                && self.find(&*client.state()?).1.is_none()
            {
                let request = new_key()?;
                client.is_upsert.store(true, Ordering::Relaxed);
                let created = client.create_transit_key(self, request).await;
                client.is_upsert.store(false, Ordering::Relaxed);
                created?;
            }
            Ok(())
        })
    }
}

impl<'a> PkiRole<'a> {
    /// Names a role, whether or not it exists.
    ///
    /// # Errors
    /// Fails if the name is not valid, or this is not a PKI mount.
    pub fn new(mount: &'a Mount, name: &'a str) -> Result<Self, Refusal> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let issuer = mount.issuer().filter(|_| name.len() <= VAULT_NAME_BYTES_MAX && name.bytes().all(is_allowed));
        let message = || format!("a role's name has at most {VAULT_NAME_BYTES_MAX} letters, digits and `-_.`");
        Ok(Self {
            mount,
            issuer: issuer.ok_or_else(|| Refusal::new(Reason::InvalidArgument, message()))?,
            name,
            is_for_cas: false,
        })
    }

    /// Selects the mount's CA profile, which signs subordinate CAs. The lookup finds none if there are several.
    ///
    /// # Errors
    /// Fails if this is not a PKI mount.
    pub fn for_cas(mount: &'a Mount) -> Result<Self, Refusal> {
        Ok(Self { is_for_cas: true, ..Self::new(mount, "sign-intermediate")? })
    }
}

impl Lookup for PkiRole<'_> {
    type Address = ProfileAddress;
    type Found = RoleProfile;

    /// Changes to profiles are fenced, so the local state has every one that was acknowledged.
    fn find(&self, state: &State) -> (ProfileAddress, RoleProfile) {
        let namespace = &self.mount.row.namespace;
        let row = |name: &str| state.certificate_profile(namespace, &CertificateProfileName::parse(name).ok()?);
        let mut name =
            vault_role::profile_name(self.issuer.as_str(), self.name, |name| Some(row(name)?.issuer.to_string()));
        let mut found = row(&name);
        if self.is_for_cas {
            let mut all = state.profiles_of_issuer(self.issuer);
            let mut next = || all.find(|(owner, _, row)| *owner == namespace && row.spec.subordinate.is_some());
            (name, found) = match (next(), next()) {
                (Some((_, only, row)), None) => (only.to_string(), Some(row)),
                _ => (name, None),
            };
        }
        let is_this_role = |spec: &Profile| spec.subordinate.is_none() && spec.vault_name == self.name;
        let hides_vault_path = !self.is_for_cas && found.is_some_and(|row| !is_this_role(&row.spec));
        let address =
            ProfileAddress { name: format!("{}/certificateProfiles/{name}", self.mount.parent()), hides_vault_path };
        let profile = RoleProfile {
            namespace: namespace.to_string(),
            spec: found.map(|row| Profile::clone(&row.spec)),
            name,
            dns_suffixes: state.namespace(namespace).map(|row| row.settings.dns_suffixes.clone()).unwrap_or_default(),
            mount: self.mount.row.settings.clone(),
        };
        (address, profile)
    }

    fn is_indirect(_address: &ProfileAddress) -> bool {
        false
    }

    fn hides_vault_path(address: &ProfileAddress) -> bool {
        address.hides_vault_path
    }

    fn probe<'a>(&'a self, client: &'a Client, address: &'a ProfileAddress, action: Action) -> Probe<'a> {
        match action {
            Action::CreateCertificate => client.probe(
                pki::CreateCertificateRequest { validate_only: true, ..Default::default() }.with_address(address),
            ),
            Action::SetCertificateProfile => client.probe(
                pki::SetCertificateProfileRequest { validate_only: true, ..Default::default() }.with_address(address),
            ),
            _ => client.probe(pki::GetCertificateProfileRequest::default().with_address(address)),
        }
    }
}
