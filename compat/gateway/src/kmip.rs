//! What the KMIP port needs: the caller of a connection, and its namespace.

use std::sync::Arc;

use http::HeaderMap;
use kernel::http::ApiConnection;
use kernel::http::memory_budget::Reservation;
use kernel::pipeline::authn::{Credentials, authenticate};
pub use kernel::pipeline::mutation::ensure_request_id;
use kernel::pipeline::route::Route;
use proto::cluster::v1::WhoAmIRequest;
use types::{FrontEnd, NamespaceName, Principal, Refusal, Time};

use crate::client::{Client, Gateway};

/// One connection to the KMIP port.
pub struct KmipConnection {
    gateway: Arc<Gateway>,
    connection: ApiConnection,
    /// The namespace of its caller, once that is known.
    namespace: Option<NamespaceName>,
}

impl KmipConnection {
    /// Wraps a connection that has completed its handshake.
    pub const fn new(gateway: Arc<Gateway>, connection: ApiConnection) -> Self {
        Self { gateway, connection, namespace: None }
    }

    /// Returns the client for one operation. `route` names the operation in its audit records.
    pub fn client(&self, route: &str) -> Client {
        let credentials = self.credentials().with_route(Route::new(route));
        Arc::clone(&self.gateway).client(credentials.clone(), credentials, &HeaderMap::new())
    }

    /// Returns whether the certificate has authenticated a caller. If so, the connection is no longer evicted.
    pub fn is_known(&mut self) -> bool {
        if self.namespace.is_none() {
            self.namespace = self.find_namespace();
            self.namespace.iter().for_each(|_| self.connection.slot.protect());
        }
        self.namespace.is_some()
    }

    /// Makes [`Self::is_known`] authenticate the certificate again, after it was rejected.
    pub fn forget_caller(&mut self) {
        self.namespace = None;
    }

    /// Returns the resource name of the namespace that holds the caller's objects: a workload's own, or else `default`.
    ///
    /// # Errors
    /// Fails if the certificate is unknown even after a linearizable read. `client` audits that.
    pub async fn parent(&mut self, client: &Client) -> Result<String, Refusal> {
        if !self.is_known() {
            client.invoke(WhoAmIRequest {}).await?;
            self.is_known();
        }
        Ok(format!("namespaces/{}", self.namespace.clone().unwrap_or_else(NamespaceName::default_namespace)))
    }

    /// Reserves memory for a message of this many `bytes`, unless it is small.
    ///
    /// # Errors
    /// Fails if the client has used its share of the port's memory.
    pub fn reserve(&self, bytes: usize) -> Result<Option<Arc<Reservation>>, Refusal> {
        let recognize = || self.credentials().recognize(&self.gateway.http.node);
        self.gateway.http.budget.reserve_message(bytes, Some(self.connection.source), recognize)
    }

    /// Returns the node's time.
    pub fn now(&self) -> Time {
        self.gateway.http.node.now()
    }

    fn find_namespace(&self) -> Option<NamespaceName> {
        let state = self.gateway.http.node.unsealed().ok()?.state();
        let owner = match authenticate(&state, &self.credentials()).ok()?.principal {
            Principal::Workload(id) => state.path_prefixes().owner(&id),
            _ => None,
        };
        Some(owner.unwrap_or_else(NamespaceName::default_namespace))
    }

    fn credentials(&self) -> Credentials {
        self.connection.to_credentials(FrontEnd::Kmip)
    }
}
