//! The background tasks. Each module reconciles the thing that it is named for.

mod acme_pruning;
mod acme_validation;
mod authority;
mod authority_certificates;
mod certificate_expiry;
mod federation;
mod hsm_keys;
mod leader_loop;
mod serving_certificates;

use std::sync::Arc;

use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;

use self::serving_certificates::CertificateRenewer;

/// Spawns the tasks. They run until the node is sealed or stopped, and the node stops if one of them fails.
pub(crate) fn spawn(node: &Arc<Node>, tasks: &Arc<UnsealedNode>) {
    let node = || Arc::clone(node);
    let unsealed = || Arc::clone(tasks);
    tasks.spawn("authority", authority::run(node(), unsealed()));
    tasks.spawn("authority certificates", authority_certificates::run(unsealed()));
    tasks.spawn("serving certificate renewal", CertificateRenewer::new(node(), unsealed()).run());
    tasks.spawn("certificate expiry", certificate_expiry::run(node(), unsealed()));
    tasks.spawn("HSM keys", hsm_keys::run(node(), unsealed()));
    tasks.spawn("CRLs", crate::crls::keep_current(unsealed()));

    // These are idle unless this node is the leader.
    tasks.spawn("CA schedules", leader_loop::run(unsealed()));
    tasks.spawn("federation", federation::run(node(), unsealed()));
    tasks.spawn("ACME validation", acme_validation::run(node(), unsealed()));
    tasks.spawn("ACME pruning", acme_pruning::run(unsealed()));
}
