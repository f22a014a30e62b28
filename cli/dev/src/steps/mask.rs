//! Step 8: masks a card number with format-preserving encryption, and unmasks it.

use chancery_client::proto::kms::v1::{
    Algorithm, CreateKeyRequest, GetKeyRequest, MaskRequest, MaskingResult, MaskingSettings, MaskingTemplate,
    UnmaskRequest,
};

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::step_error::{StepError, allow_existing};
use super::PARENT;

const KEY_ID: &str = "card-numbers";
/// A well-known test card number, and the part of it that masking keeps.
const CARD: &str = "4111 1111 1111 1111";
const LAST_FOUR: &str = " 1111";

pub(crate) async fn run(cluster: &DevCluster) -> Result<StepOutcome, StepError> {
    let request = CreateKeyRequest {
        parent: PARENT.to_owned(),
        key_id: KEY_ID.to_owned(),
        algorithm: Algorithm::Ff1Aes256.into(),
        masking: Some(MaskingSettings { template: MaskingTemplate::CardNumber.into(), ..MaskingSettings::default() }),
        ..Default::default()
    };
    allow_existing(cluster.client()?.keys().create(request).await)?;
    // This linearizable read waits until the node has the key.
    let node = cluster.first_node_client()?;
    let key = node.keys().get(GetKeyRequest { name: format!("{PARENT}/keys/{KEY_ID}") }).await?;
    let name = key.name;
    let version = key.primary_version;

    let request = MaskRequest { name: name.clone(), version, values: vec![CARD.to_owned()], ..Default::default() };
    let masked = only_value(node.masking().mask(request).await?.results)?;
    StepError::ensure(masked != CARD && masked.len() == CARD.len() && masked.ends_with(LAST_FOUR), || {
        format!("expected another card number with the same last four digits, got {masked}")
    })?;
    let request = UnmaskRequest { name, version, values: vec![masked.clone()], ..Default::default() };
    let unmasked = only_value(node.masking().unmask(request).await?.results)?;
    StepError::ensure(unmasked == CARD, || format!("{masked} was unmasked to {unmasked}, not {CARD}"))?;
    Ok(StepOutcome::Passed(format!("{CARD} → {masked} and back, with FF1")))
}

fn only_value(results: Vec<MaskingResult>) -> Result<String, StepError> {
    let result = results.into_iter().next().ok_or_else(|| StepError::new("the node returned no result"))?;
    result.error.map_or(Ok(result.value), |error| Err(StepError::new(error.message)))
}
