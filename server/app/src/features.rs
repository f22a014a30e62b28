//! The features of a node.

use kernel::Feature;
use kernel::pipeline::operation::Operation;

/// Every feature. A test compares their operations with the .proto files.
pub(crate) static FEATURES: &[&dyn Feature] = &[
    &kms_service::KmsFeature,
    &ca_service::CaFeature,
    &access_service::AccessFeature,
    &cluster_service::ClusterFeature,
    &security_service::SecurityFeature {
        enforcement: |unsealed| Box::pin(access_service::mesh_agents::cluster_status(unsealed)),
    },
    &audit_service::AuditFeature,
    &vault_api::VaultFeature,
];

/// Returns every operation of the public API.
pub(crate) fn operations() -> impl Iterator<Item = &'static Operation> {
    FEATURES.iter().flat_map(|feature| feature.operations())
}

/// Returns the operation with the name `Service.Method`.
pub(crate) fn find(name: &str) -> Option<&'static Operation> {
    operations().find(|operation| operation.name == name)
}

#[cfg(test)]
mod tests {
    use proto::descriptors;
    use types::Action;
    use types::action::ActionKind;

    use super::*;

    /// These work only on the admin socket, which does not serve HTTP.
    const WITHOUT_HTTP: [&str; 3] = ["ClusterService.Init", "RecoveryService.GetPins", "SealService.RecoverOperator"];

    #[test]
    fn registry_matches_proto_files() {
        let is_public = |package: &str| {
            package.starts_with("chancery.") && !["chancery.raft.v1", "chancery.member.v1"].contains(&package)
        };
        let mut count = 0;
        for service in
            descriptors::pool().expect("descriptors").services().filter(|service| is_public(service.package_name()))
        {
            for rpc in service.methods() {
                let name = format!("{}.{}", service.name(), rpc.name());
                let operation = find(&name).unwrap_or_else(|| panic!("add {name} to its feature's operations.rs"));
                let is_unary = !rpc.is_server_streaming();
                assert_eq!(!operation.is_streaming(), is_unary, "{name}");
                assert_eq!(
                    operation.http.is_some(),
                    is_unary && !WITHOUT_HTTP.contains(&name.as_str()),
                    "{name}: HTTP route"
                );
                let is_mutation = Action::parse(&name).is_some_and(|action| action.kind() == ActionKind::Mutate);
                assert!(!is_mutation || operation.is_forwarded() || WITHOUT_HTTP.contains(&name.as_str()), "{name}");
                count += 1;
            }
        }
        assert_eq!(count, operations().count(), "an operation is listed twice or has no RPC");
    }
}
