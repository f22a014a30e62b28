//! Step 7: a node re-encrypts the sample under the primary version, without returning the plaintext.

use chancery_client::envelope::{KeyProvider as _, KmsKeyProvider};
use chancery_client::proto::kms::v1::ReEncryptRequest;

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::sample::sample_binding;
use super::super::step_error::StepError;
use super::{KEY, PARENT};

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    let sample = cluster.sample()?;
    let binding = sample_binding()?;
    let context = binding.context.iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
    let context: std::collections::BTreeMap<_, _> = context.collect();
    let request = ReEncryptRequest {
        parent: PARENT.to_owned(),
        ciphertext: sample.unary_ciphertext.clone(),
        source_context: context.clone(),
        destination_context: context,
        ..Default::default()
    };
    // A node uses keys from its own state, which may not have the rotation yet.
    let client = cluster.client()?;
    let index = client.last_index().ok_or_else(|| StepError::new("no response had an index token"))?;
    let rewrapped = client.with_min_index(index).crypto().re_encrypt(request).await?;
    let from = rewrapped.source_version;
    let to = rewrapped.version;
    StepError::ensure(rewrapped.key == KEY && from == sample.version && to > from, || {
        format!("unexpected rewrap from v{from} to v{to} of {}", rewrapped.key)
    })?;
    let decrypted =
        KmsKeyProvider::decrypt_only(cluster.client()?.clone()).decrypt(&rewrapped.ciphertext, &binding).await?;
    StepError::ensure(decrypted.version == to && decrypted.plaintext.expose() == sample.prefix.as_slice(), || {
        format!("the plaintext decrypted with v{} does not match {}", decrypted.version, sample.name)
    })?;
    let suffix = if sample.bytes > sample.prefix.len() as u64 { " (first 64 KiB)" } else { "" };
    Ok(StepOutcome::Passed(format!("v{from} → v{to}{suffix}, plaintext stayed in the node")))
}
