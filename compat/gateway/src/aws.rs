//! What the AWS KMS API needs: signed requests, accounts, and the keys and aliases in them.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use crypto::mac::{self, hmac_sha256};
use http::StatusCode;
use http::request::Parts;
use kernel::http::ApiConnection;
use kernel::http::error::HttpError;
use kernel::pipeline::audit_scope::AuditScope;
use kernel::pipeline::aws_credentials::AwsCredentials;
use kernel::pipeline::bearer::aws_access_key_id;
use kernel::pipeline::denial;
use kernel::pipeline::route::Route;
use proto::access::v1 as access;
use proto::kms::v1 as wire;
use state::{AwsSession, State};
use types::limits::UNAUTHENTICATED_JSON_BYTES_MAX;
use types::{Action, AliasName, FrontEnd, KeyId, KeyName, NamespaceName, Reason, Refusal};

use crate::client::{Client, Gateway, Translate, anonymous};
use crate::key::{Key, KeyAddress};
use crate::lookup::{Lookup, Probe};
use crate::request::{Request, requests};

/// The header that names a KMS operation. STS has none.
pub const TARGET_HEADER: &str = "x-amz-target";

/// A request whose signature has not been verified.
pub struct AwsRequest<'a> {
    /// The body.
    pub body: Vec<u8>,
    /// The caller, without a credential. The connection's client certificate is never used.
    pub client: &'a mut Client,
    /// The credentials of the session token, if the cluster issued it. They include the secret access key.
    credentials: Option<AwsCredentials>,
}

/// A well-formed and current SigV4 signature that has not been verified.
pub struct Signature<'a> {
    /// The access key ID.
    pub access_key_id: &'a str,
    /// `DATE/REGION/SERVICE/aws4_request`.
    pub scope: &'a str,
    /// The string to sign, which covers the request.
    pub string_to_sign: String,
    /// The HMAC.
    pub tag: [u8; 32],
}

/// Why a signature was rejected.
pub enum SignatureError {
    /// The cluster did not issue the session token and the access key ID.
    Unrecognized,
    /// The signature was not made with their secret access key.
    Mismatch,
}

/// The account in an ARN.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Account {
    /// Twelve digits.
    Number(u128),
    /// A namespace's name, which is easier to write where a client allows it.
    Name(NamespaceName),
}

/// How a request names a key within an account.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeyResource {
    /// The ID in a UUID, which lacks six bits of the key's own.
    Id(KeyId),
    /// An alias.
    Alias(AliasName),
    /// The key's native name.
    Name(KeyName),
}

/// A key as a request names it, for [`Client::invoke_on`]. It finds an `Option<Key>`.
#[derive(Clone, Copy)]
pub enum AwsKey<'a> {
    /// The value of `KeyId`.
    Named {
        /// The caller's account.
        caller: &'a NamespaceName,
        /// The account in an ARN.
        account: Option<&'a Account>,
        /// The key within the account.
        resource: &'a KeyResource,
    },
    /// The key that a ciphertext names, in any account. Its probe's denial does not show whether it exists.
    OfCiphertext {
        /// The caller's account.
        caller: &'a NamespaceName,
        /// The ID in the ciphertext.
        id: KeyId,
    },
}

/// The source and destination of ReEncrypt. A pair of [`AwsKey`] finds a pair of `Option<Key>`.
#[derive(PartialEq, Eq)]
pub struct KeyPair<K> {
    /// The key that decrypts.
    pub source: K,
    /// The key that encrypts.
    pub destination: K,
}

/// An alias of a key that has a `KeySpec`.
pub struct AwsAlias {
    /// The native alias.
    pub alias: wire::Alias,
    /// The ID of its namespace.
    pub namespace_id: KeyId,
    /// The ID of its key, unless that is destroyed.
    pub key_id: Option<KeyId>,
}

requests! {
    |request, keys: KeyPair<KeyAddress>| {
        request = request.with_address(&keys.source);
        request.destination_name = keys.destination.name();
    } => wire::ReEncryptRequest;
}

impl Gateway {
    /// Returns the routes of the AWS listener. A client starts without a credential.
    pub fn serve_aws(self, translate: Translate) -> Router {
        self.into_router(Self::aws_client, translate)
    }

    fn aws_client(self: Arc<Self>, head: &Parts) -> Client {
        let route = match head.headers.get(TARGET_HEADER) {
            Some(target) => Route::new(&String::from_utf8_lossy(target.as_bytes())),
            None => Route::of_http(&head.method, &head.uri),
        };
        let connection = anonymous(&ApiConnection::credentials(&head.extensions, FrontEnd::Aws)).with_route(route);
        self.client(connection.clone(), connection, &head.headers)
    }
}

impl Client {
    /// Reads a request's body and its session token.
    ///
    /// # Errors
    /// Fails if the node accepts no requests, or the body is incomplete or too large.
    pub async fn read_aws_request(&mut self, head: &Parts, body: Body) -> Result<AwsRequest<'_>, HttpError> {
        let node = self.node();
        let connection = &self.connection;
        let token = head.headers.get("x-amz-security-token").and_then(|value| value.to_str().ok());
        let credentials =
            AwsCredentials::find(&*node.accept_request(Action::CreateAwsCredentials)?, token.unwrap_or_default())?;
        let recognize = || credentials.as_ref()?.recognize(node, connection);
        let body = self.gateway.http.read_body(body, connection.source, recognize).await;
        match body {
            Ok(body) if body.len() <= UNAUTHENTICATED_JSON_BYTES_MAX => {
                Ok(AwsRequest { body, client: self, credentials })
            }
            Err(error) if error.status.is_server_error() || error.status == StatusCode::BAD_REQUEST => Err(error),
            _ => {
                let message = format!("the request exceeds {UNAUTHENTICATED_JSON_BYTES_MAX} bytes: use a data key");
                Err(Refusal::new(Reason::InvalidArgument, message).into())
            }
        }
    }
}

impl AwsRequest<'_> {
    /// Verifies the signature, and makes `client` act as the session that it returns. The session may still have
    /// expired or been revoked.
    pub fn verify(&mut self, head: &Parts, signature: &Signature<'_>) -> Result<AwsSession, SignatureError> {
        let is_named = |found: &mut AwsCredentials| aws_access_key_id(&found.session_token) == signature.access_key_id;
        let credentials = self.credentials.take_if(is_named).ok_or(SignatureError::Unrecognized)?;
        let bearer = credentials.into_bearer(|secret| signature.is_signed_with(secret));
        let bearer = bearer.ok_or(SignatureError::Mismatch)?;
        let session = bearer.aws_session().cloned().ok_or(SignatureError::Unrecognized)?;
        let client = &mut *self.client;
        client.context.credentials.bearer = Some(Arc::new(bearer));
        ApiConnection::protect_if(&head.extensions, || client.context.credentials.recognize(client.node()).is_some());
        Ok(session)
    }

    /// Counts the request as a failed authentication.
    pub fn count_invalid_signature(&self) {
        let refusal = Refusal::new(Reason::CredentialRejected, "invalid signature");
        AuditScope::new(self.client.node(), Action::WhoAmI).count_authn_failure(&self.client.connection, &refusal);
    }
}

impl Signature<'_> {
    /// Returns whether the request was signed with this secret access key.
    pub fn is_signed_with(&self, secret: &str) -> bool {
        let mut parts = self.scope.split('/').map(str::as_bytes);
        let date_key = hmac_sha256(&[b"AWS4", secret.as_bytes()].concat(), &[parts.next().unwrap_or_default()]);
        let signing_key = parts.fold(date_key, |key, part| hmac_sha256(&key, &[part]));
        mac::verify(&signing_key, &[self.string_to_sign.as_bytes()], &self.tag).is_ok()
    }
}

impl Client {
    /// Logs in with a JWT and the login role that has the short name `role`, and makes later calls with the new token.
    ///
    /// # Errors
    /// Fails in the same way for an unknown role as for a wrong JWT.
    pub async fn log_in_with_role(&mut self, role: &str, request: access::LoginWithRoleRequest) -> Result<(), Refusal> {
        let state = self.state()?;
        let method = role.parse().ok().and_then(|name| state.login_role(&name)?.settings.method.clone());
        let (auth_path, role) = method.map(|method| (method.auth_path, method.role)).unwrap_or_default();
        let login = self.invoke(access::LoginWithRoleRequest { auth_path, role, ..request }).await?;
        self.use_token(&login.token);
        Ok(())
    }

    /// Creates credentials in an account. Calls `CreateAwsCredentials`.
    pub async fn create_aws_credentials(
        &self,
        account: &Account,
        mut request: access::CreateAwsCredentialsRequest,
    ) -> Result<access::AwsCredentials, Refusal> {
        let namespace = account.namespace(&*self.state()?, &NamespaceName::default_namespace());
        request.namespace = format!("namespaces/{namespace}");
        self.invoke(request).await
    }

    /// Returns the account ID of the caller's session, or `None` if it has none.
    ///
    /// # Errors
    /// Fails if the session has expired or was revoked.
    pub async fn aws_account_id(&self) -> Result<Option<String>, Refusal> {
        self.invoke(proto::cluster::v1::WhoAmIRequest {}).await?;
        let state = self.state()?;
        let bearer = self.context.credentials.bearer.as_ref();
        let namespace = bearer.and_then(|bearer| state.namespace(&bearer.aws_session()?.namespace));
        Ok(namespace.map(|row| kms::aws::account_id(row.id)))
    }

    /// Returns a page of aliases, and the token of the next page. Calls `ListAliases`.
    pub async fn list_aws_aliases(
        &self,
        request: wire::ListAliasesRequest,
    ) -> Result<(Vec<AwsAlias>, String), Refusal> {
        let listed = self.invoke(request).await?;
        let state = self.state()?;
        let complete = |alias: wire::Alias| {
            let (namespace, name) = kernel::common::resource_name::key(&alias.key).ok()?;
            let key = state.key(&namespace, &name).filter(|key| kms::aws::key_spec(key).is_some())?;
            let key_id = key.destroyed.is_none().then_some(key.id);
            Some(AwsAlias { alias, namespace_id: state.namespace(&namespace)?.id, key_id })
        };
        Ok((listed.aliases.into_iter().filter_map(complete).collect(), listed.next_page_token))
    }

    /// Points an alias to `key`. If its current key has another purpose, changes nothing and returns false. Calls
    /// `UpdateAlias`.
    pub async fn move_alias(&self, namespace: &NamespaceName, alias: &AliasName, key: &Key) -> Result<bool, Refusal> {
        let state = self.state()?;
        let old = state.alias(namespace, alias).and_then(|row| state.key(namespace, &row.key));
        let is_compatible = old.is_none_or(|old| old.algorithm.purpose() == key.kind.algorithm.purpose());
        let name = format!("namespaces/{namespace}/aliases/{alias}");
        let validate_only = !is_compatible;
        self.invoke(wire::UpdateAliasRequest { name, key: key.name(), validate_only, ..Default::default() }).await?;
        Ok(is_compatible)
    }
}

impl Account {
    /// Returns the account's namespace. If there is none, returns a name that is very unlikely to exist, so that the
    /// pipeline decides whether the caller may learn that.
    fn namespace(&self, state: &State, likely: &NamespaceName) -> NamespaceName {
        let number = match self {
            Self::Name(name) => return name.clone(),
            Self::Number(number) => *number,
        };
        let matches = |row: &state::rows::Namespace| kms::aws::account_number(row.id) == number;
        if state.namespace(likely).is_some_and(matches) {
            return likely.clone();
        }
        let found = state.namespaces().find(|(_, row)| matches(row)).map(|(name, _)| name.clone());
        found.or_else(|| format!("unknown-account-{number:012}").parse().ok()).unwrap_or_else(|| likely.clone())
    }
}

impl AwsKey<'_> {
    /// As in AWS, the denial for the key of a ciphertext names nothing.
    fn hide_denial(self, probe: Probe<'_>) -> Probe<'_> {
        let is_hidden = matches!(self, Self::OfCiphertext { .. });
        Box::pin(async move {
            match probe.await {
                Err(refusal) if is_hidden && refusal.reason == Reason::PermissionDenied => {
                    Err(denial::without_target())
                }
                result => result,
            }
        })
    }
}

impl Lookup for AwsKey<'_> {
    type Address = KeyAddress;
    type Found = Option<Key>;

    fn find(&self, state: &State) -> (KeyAddress, Option<Key>) {
        let known =
            |namespace: &NamespaceName, name: &KeyName| KeyAddress::new(namespace, name.to_string()).look_up(state);
        let unknown =
            |namespace: &NamespaceName, id: KeyId| (KeyAddress::new(namespace, format!("id-{}", id.to_hex())), None);
        let (caller, account, resource) = match *self {
            Self::Named { caller, account, resource } => (caller, account, resource),
            Self::OfCiphertext { caller, id } => {
                let Some((namespace, name, _)) = state.key_by_id(&id) else { return unknown(caller, id) };
                return KeyAddress { is_indirect: true, ..KeyAddress::new(namespace, name.to_string()) }.look_up(state);
            }
        };
        let by_id = match resource {
            KeyResource::Id(id) => kms::aws::uuid_candidates(*id).find_map(|id| state.key_by_id(&id)),
            KeyResource::Name(_) | KeyResource::Alias(_) => None,
        };
        let likely = by_id.map_or(caller, |(namespace, ..)| namespace);
        let namespace = account.map_or_else(|| caller.clone(), |account| account.namespace(state, likely));
        match (resource, by_id) {
            (_, Some((actual, name, _))) if *actual == namespace => known(actual, name),
            (KeyResource::Id(id), _) => unknown(&namespace, *id),
            (KeyResource::Name(name), _) => known(&namespace, name),
            (KeyResource::Alias(alias), _) => {
                let key = state.alias(&namespace, alias).map(|row| row.key.to_string()).unwrap_or_default();
                KeyAddress { alias: Some(alias.clone()), ..KeyAddress::new(&namespace, key) }.look_up(state)
            }
        }
    }

    fn probe<'a>(&'a self, client: &'a Client, address: &'a KeyAddress, action: Action) -> Probe<'a> {
        macro_rules! probe {
            ($request:ident $(, $field:ident: $invalid:expr)?) => {
                client.probe(wire::$request { $($field: $invalid,)? ..Default::default() }.with_address(address))
            };
        }
        self.hide_denial(match action {
            Action::Encrypt => probe!(EncryptRequest, context: [(String::new(), String::new())].into()),
            Action::GenerateDataKey => probe!(GenerateDataKeyRequest, length_bytes: u32::MAX),
            Action::Sign => probe!(SignRequest, digest: Some(Vec::new())),
            Action::GenerateMac => probe!(GenerateMacRequest, hash_function: -1),
            // These fail without a ciphertext or a version.
            Action::Decrypt => probe!(DecryptRequest),
            Action::AsymmetricDecrypt => probe!(AsymmetricDecryptRequest),
            Action::Verify => probe!(VerifyRequest),
            Action::VerifyMac => probe!(VerifyMacRequest),
            Action::GetPublicKey => probe!(GetPublicKeyRequest),
            _ => probe!(GetKeyRequest),
        })
    }

    fn is_indirect(address: &KeyAddress) -> bool {
        address.is_indirect
    }

    fn check_unchanged(address: &KeyAddress, state: &State) -> Result<(), Refusal> {
        address.check_alias(state)
    }
}

impl Lookup for KeyPair<AwsKey<'_>> {
    type Address = KeyPair<KeyAddress>;
    type Found = KeyPair<Option<Key>>;

    fn find(&self, state: &State) -> (Self::Address, Self::Found) {
        let from = self.source.find(state);
        let to = self.destination.find(state);
        (KeyPair { source: from.0, destination: to.0 }, KeyPair { source: from.1, destination: to.1 })
    }

    fn probe<'a>(&'a self, client: &'a Client, address: &'a Self::Address, _action: Action) -> Probe<'a> {
        self.source.hide_denial(client.probe(wire::ReEncryptRequest::default().with_address(address)))
    }

    fn is_indirect(address: &Self::Address) -> bool {
        address.source.is_indirect || address.destination.is_indirect
    }

    fn check_unchanged(address: &Self::Address, state: &State) -> Result<(), Refusal> {
        address.source.check_alias(state).and_then(|()| address.destination.check_alias(state))
    }
}
