//! Step 4: encrypts a file of any size. The ciphertext identifies its key and version.

use std::path::Path;

use chancery_client::envelope::{KeyProvider as _, KmsKeyProvider, encrypt_to_file};
use cli_common::input::values;
use types::limits::UNARY_PLAINTEXT_BYTES_MAX;

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::sample::{PlaintextFile, Sample, sample_binding};
use super::super::step_error::StepError;
use super::KEY;

pub(crate) async fn run(cluster: &mut DevCluster, file: Option<&Path>) -> Result<StepOutcome, StepError> {
    let work_dir = cluster.layout.path("work");
    let PlaintextFile { name, path, bytes, sha256, prefix } = PlaintextFile::find(file, &work_dir)?;
    let keys = KmsKeyProvider::new(cluster.client()?.clone(), KEY.to_owned());
    let binding = sample_binding()?;
    let ciphertext_path = work_dir.join("sample.chy");
    let input = tokio::fs::File::open(&path).await.map_err(StepError::io(&path))?;
    let encrypted = encrypt_to_file(&keys, &binding, input, &ciphertext_path, |_| {}).await?;
    StepError::ensure(encrypted.bytes == bytes, || format!("{} of {bytes} bytes were encrypted", encrypted.bytes))?;
    // The rewrap step needs a ciphertext that fits in one request. A file too large for that is encrypted in segments
    // under a data key, so also encrypt just the start of the file for that step.
    let unary_ciphertext = match bytes <= UNARY_PLAINTEXT_BYTES_MAX as u64 {
        true => std::fs::read(&ciphertext_path).map_err(StepError::io(&ciphertext_path))?,
        false => keys.encrypt(&prefix, &binding).await?.0,
    };
    let version = encrypted.version;
    let detail = format!("{name} {} under v{version}", values::format_size(bytes));
    cluster.sample =
        Some(Sample { name, plaintext_path: path, bytes, sha256, ciphertext_path, version, prefix, unary_ciphertext });
    Ok(StepOutcome::Passed(detail))
}
