//! Step 6: checks that the old key version still decrypts the file to its original content.

use chancery_client::envelope::{KmsKeyProvider, decrypt_to_file};

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::sample::{file_sha256, sample_binding};
use super::super::step_error::StepError;
use super::KEY;

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    let sample = cluster.sample()?;
    let keys = KmsKeyProvider::decrypt_only(cluster.client()?.clone());
    let output = cluster.layout.path("work").join("sample.opened");
    let input = tokio::fs::File::open(&sample.ciphertext_path).await.map_err(StepError::io(&sample.ciphertext_path))?;
    let decrypted = decrypt_to_file(&keys, &sample_binding()?, input, &output, |_| {}).await?;
    StepError::ensure(
        decrypted.key == KEY && decrypted.version == sample.version && decrypted.bytes == sample.bytes,
        || {
            format!(
                "unexpected result: decrypted {} bytes with v{} of {}",
                decrypted.bytes, decrypted.version, decrypted.key
            )
        },
    )?;
    StepError::ensure(file_sha256(&output)? == sample.sha256, || {
        format!("the decrypted file differs from {}", sample.plaintext_path.display())
    })?;
    std::fs::remove_file(&output).map_err(StepError::io(&output))?;
    let primary = super::get_key(cluster).await?.primary_version;
    StepError::ensure(primary > sample.version, || format!("v{primary} is still the primary"))?;
    Ok(StepOutcome::Passed(format!("v{} ciphertext, sha256 equals the original", sample.version)))
}
