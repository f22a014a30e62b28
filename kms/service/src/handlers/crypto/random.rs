//! The `GenerateRandom` method of `CryptoService`.

use audit::Detail;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use proto::kms::v1 as wire;
use transport::checksums::Checksummed;
use types::{Refusal, ResourceKind};

use crate::KmsFeature;
use crate::limits;

impl Query<KmsFeature> for wire::GenerateRandomRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::GenerateRandomResponse, Detail), Refusal> {
        let ns = resource_name::namespace(&self.parent)?;
        context.state.namespace(&ns).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, &ns))?;
        context.state.check_usable(&ns)?;
        let length = usize::try_from(self.length_bytes).unwrap_or(usize::MAX);
        if !(1..=limits::RANDOM_BYTES_MAX).contains(&length) {
            let text = format!("`length_bytes` must be between 1 and {}", limits::RANDOM_BYTES_MAX);
            return Err(Refusal::invalid(text));
        }
        let data = crypto::entropy::secret_bytes(length).dangerous_into_vec();
        let mut response = wire::GenerateRandomResponse { data, data_crc32c: None };
        response.add_checksums();
        Ok((response, Detail::new().count("length_bytes", length as u64)))
    }
}
