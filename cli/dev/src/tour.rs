//! Runs the tour's steps in order.

use std::path::Path;

use crate::dev_cluster::DevCluster;
use crate::report::{Reporter, StepOutcome};
use crate::step_error::StepError;
use crate::steps::{
    audit, cluster, comply, create, decrypt, drill, encrypt, ensure_key, erase, failover, grant, mask, mesh, mtls, pki,
    refuse, register, rewrap, rotate, schedule, unseal, vault,
};

/// Starts the cluster, and creates only what the printed example commands use. Returns false if that failed.
pub(crate) async fn skip(cluster: &mut DevCluster, reporter: &mut Reporter) -> bool {
    if !reporter.step("cluster", cluster::run(cluster)).await {
        return false;
    }
    let create = async {
        ensure_key(cluster, "orders").await?;
        vault::mount_transit(cluster).await?;
        Ok::<_, StepError>(StepOutcome::Passed("keys/orders, and the Vault mount transit".to_owned()))
    };
    reporter.step("create", create).await
}

/// Runs every step. Stops early if one of the first four fails, because the others depend on them. A later failure does
/// not stop the tour.
pub(crate) async fn run(cluster: &mut DevCluster, reporter: &mut Reporter, file: Option<&Path>) {
    let is_set_up = reporter.step("cluster", cluster::run(cluster)).await
        && reporter.step("unseal", unseal::run(cluster)).await
        && reporter.step("create", create::run(cluster)).await
        && reporter.step("encrypt", encrypt::run(cluster, file)).await;
    if !is_set_up {
        return;
    }
    reporter.step("rotate", rotate::run(cluster)).await;
    reporter.step("decrypt", decrypt::run(cluster)).await;
    reporter.step("rewrap", rewrap::run(cluster)).await;
    reporter.step("mask", mask::run(cluster)).await;
    reporter.step("erase", erase::run(cluster)).await;
    reporter.step("register", register::run(cluster)).await;
    reporter.step("mtls", mtls::run(cluster)).await;
    reporter.step("refuse", refuse::run(cluster)).await;
    reporter.step("grant", grant::run(cluster)).await;
    reporter.step("mesh", mesh::run(cluster)).await;
    reporter.step("drill", drill::run(cluster)).await;
    reporter.step("schedule", schedule::run(cluster)).await;
    reporter.step("pki", pki::run(cluster)).await;
    reporter.step("vault", vault::run(cluster)).await;
    reporter.step("failover", failover::run(cluster)).await;
    reporter.step("comply", comply::run(cluster)).await;
    reporter.step("audit", audit::run(cluster)).await;
}
