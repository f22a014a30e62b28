//! The protobuf descriptors of the API, for code that handles messages by reflection.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MethodDescriptor};

/// Returns the descriptors. `None` means that the build embedded invalid ones.
pub fn pool() -> Option<&'static DescriptorPool> {
    static POOL: LazyLock<Option<DescriptorPool>> =
        LazyLock::new(|| DescriptorPool::decode(proto::FILE_DESCRIPTOR_SET).ok());
    POOL.as_ref()
}

/// Returns the descriptor of the RPC with the name `Service.Method`.
pub fn method(name: &str) -> Option<MethodDescriptor> {
    let (service, method) = name.split_once('.')?;
    let service = pool()?.services().find(|candidate| candidate.name() == service)?;
    service.methods().find(|candidate| candidate.name() == method)
}
