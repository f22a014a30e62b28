//! Keeps the agent's SVIDs and bundles current.
//!
//! `cluster_sync` passes snapshots from the cluster to `svid_manager`, which obtains and renews X.509-SVIDs and publishes
//! a `view` for the endpoints to read. `jwt_cache` obtains JWT-SVIDs on demand. `subscribers` tracks which bundle the
//! workloads have received, and `cached_state` preserves the view across restarts. `mesh` keeps the policies for
//! traffic between services current, and `posture` reports the state of the host. `profile` requests and checks
//! certificates from certificate profiles, which `svid_manager` also holds.

pub(crate) mod cached_state;
pub(crate) mod cluster_sync;
pub(crate) mod jwt_cache;
mod jwt_store;
pub(crate) mod mesh;
pub(crate) mod posture;
mod profile;
pub(crate) mod subscribers;
pub(crate) mod svid;
pub(crate) mod svid_manager;
mod svid_slot;
pub(crate) mod view;
