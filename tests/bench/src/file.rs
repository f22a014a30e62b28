//! Compares file streaming through the SDK with the raw AEAD: bytes per CPU second, wall-clock rate and peak memory.
//!
//! Each pass runs in its own process on a file that is in the page cache. The data key comes directly from `kms`
//! instead of from a node. Fetching it from a node costs one call per file, which `unary` already measures and which
//! would only add noise here.

use std::path::Path;
use std::time::{Duration, Instant};

use chancery_client::envelope::{
    self, AssociatedData, DataKey, DecryptOutput, EncryptionContext, EnvelopeError, KeyProvider,
};
use clap::ValueEnum;
use crypto::aead;
use kms::{Algorithm, KeyMaterial};
use serde::{Deserialize, Serialize};
use types::{KeyId, NamespaceName};

use crate::child::{self, Child};
use crate::load::as_f64;
use crate::report::{Row, median};
use crate::usage::Usage;
use crate::{BenchConfig, BoxError};

const SEGMENT_BYTES: usize = 64 * 1_024;

/// The operation that a child process performs on the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Pass {
    /// Encrypt the file, discarding the result if no output is given
    Seal,
    /// Decrypt the file, discarding the result if no output is given
    Open,
    /// Encrypt the file's bytes in memory with AES-256-GCM, 64 KiB at a time
    BareSeal,
    /// Decrypt the file's bytes in memory with AES-256-GCM, 64 KiB at a time
    BareOpen,
}

/// Resources used by one pass.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Cost {
    bytes: u64,
    cpu: Duration,
    wall: Duration,
    peak_kib: u64,
}

/// The passes and inputs for either encryption or decryption.
struct Direction {
    name: &'static str,
    ours: Pass,
    baseline: Pass,
    /// A large and a small input file.
    inputs: [std::path::PathBuf; 2],
}

/// Measures encryption and decryption.
pub(crate) async fn compare(dir: &Path, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    let path = |name: &str| dir.join(name);
    let [large, small] = bench_config.file_bytes;
    for (name, bytes) in [("large", large), ("small", small)] {
        write_file(&path(name), bytes)?;
        cost(Pass::Seal, &path(name), Some(&path(&format!("{name}.sealed")))).await?;
    }
    let directions = [
        Direction {
            name: "encrypt file",
            ours: Pass::Seal,
            baseline: Pass::BareSeal,
            inputs: [path("large"), path("small")],
        },
        Direction {
            name: "decrypt file",
            ours: Pass::Open,
            baseline: Pass::BareOpen,
            inputs: [path("large.sealed"), path("small.sealed")],
        },
    ];
    let mut rows = Vec::new();
    for direction in &directions {
        rows.extend(compare_direction(direction, &path("large"), &path("output"), bench_config).await?);
    }
    for name in ["large", "small", "large.sealed", "small.sealed", "output"] {
        std::fs::remove_file(path(name))?;
    }
    Ok(rows)
}

async fn compare_direction(
    direction: &Direction,
    plaintext: &Path,
    output: &Path,
    bench_config: BenchConfig,
) -> Result<[Row; 4], BoxError> {
    let [large, small] = &direction.inputs;
    let mut streamed = Vec::new();
    let mut to_file = Vec::new();
    let mut baseline = Vec::new();
    let mut small_input = Vec::new();
    for _ in 0..bench_config.runs {
        streamed.push(cost(direction.ours, large, None).await?);
        baseline.push(cost(direction.baseline, plaintext, None).await?);
        to_file.push(cost(direction.ours, large, Some(output)).await?);
        small_input.push(cost(direction.ours, small, None).await?);
    }
    let name = format!("{} of {} MiB", direction.name, bench_config.file_bytes[0] / 1_024 / 1_024);
    let baseline_name = "AES-256-GCM in memory, 64 KiB segments";
    let row = |name: String, ours: &[Cost], unit, metric: &dyn Fn(&Cost) -> f64| Row {
        name,
        value: median(ours.iter().map(metric)),
        unit,
        baseline: baseline_name.to_owned(),
        baseline_value: median(baseline.iter().map(metric)),
        ratio: median(ours.iter().zip(&baseline).map(|(ours, baseline)| metric(ours) / metric(baseline))),
    };
    let per_core = |cost: &Cost| as_f64(cost.bytes) / cost.cpu.as_secs_f64() / 1e9;
    let wall_rate = |cost: &Cost| as_f64(cost.bytes) / cost.wall.as_secs_f64() / 1e9;
    let peak = |costs: &[Cost]| median(costs.iter().map(|cost| as_f64(cost.peak_kib) / 1_024.0));
    let peak_large = peak(&streamed);
    let peak_small = peak(&small_input);
    Ok([
        row(format!("{name}, streamed"), &streamed, "GB/s per core", &per_core),
        row(format!("{name}, streamed, wall"), &streamed, "GB/s", &wall_rate),
        row(format!("{name}, to a file, synced, wall"), &to_file, "GB/s", &wall_rate),
        Row {
            name: format!("{name}, peak memory"),
            value: peak_large,
            unit: "MiB resident",
            baseline: format!("the same with {} MiB", bench_config.file_bytes[1] / 1_024 / 1_024),
            baseline_value: peak_small,
            ratio: peak_small / peak_large,
        },
    ])
}

/// Runs one pass in a child process and returns its cost.
async fn cost(pass: Pass, input: &Path, output: Option<&Path>) -> Result<Cost, BoxError> {
    let name = pass.to_possible_value().ok_or("the pass has no command-line name")?;
    let pass = Path::new(name.get_name());
    let mut child = Child::start([Path::new("file"), pass, input].into_iter().chain(output))?;
    let cost = child.read_json().await?;
    child.stop().await?;
    Ok(cost)
}

/// Child process entry point: runs one pass and reports its cost to the parent.
pub(crate) async fn pass(pass: Pass, input: &Path, output: Option<&Path>) -> Result<(), BoxError> {
    let cost = match pass {
        Pass::Seal | Pass::Open => streamed(pass, input, output).await?,
        Pass::BareSeal => raw_encrypt(&std::fs::read(input)?)?,
        Pass::BareOpen => raw_decrypt(&std::fs::read(input)?)?,
    };
    child::send_to_parent(&cost)
}

async fn streamed(pass: Pass, input: &Path, output: Option<&Path>) -> Result<Cost, BoxError> {
    let keys = LocalKeys::new()?;
    let scope = AssociatedData {
        namespace: NamespaceName::default_namespace(),
        context: EncryptionContext::new([("tenant", "acme")])?,
        aad: Vec::new(),
    };
    // Use the same buffer size as `chancery encrypt --in`.
    let mut file = tokio::fs::File::open(input).await?;
    file.set_max_buf_size(1_024 * 1_024);
    let meter = Meter::start()?;
    let bytes = match (pass, output) {
        (Pass::Open, Some(output)) => envelope::decrypt_to_file(&keys, &scope, file, output, |_| {}).await?.bytes,
        (Pass::Open, None) => envelope::decrypt(&keys, &scope, file, tokio::io::sink(), |_| {}).await?.bytes,
        (_, Some(output)) => envelope::encrypt_to_file(&keys, &scope, file, output, |_| {}).await?.bytes,
        (_, None) => envelope::encrypt(&keys, &scope, file, tokio::io::sink(), |_| {}).await?.bytes,
    };
    meter.stop(bytes)
}

fn raw_encrypt(data: &[u8]) -> Result<Cost, BoxError> {
    let key = aead::Key::new(crypto::entropy::secret().expose());
    let mut out = Vec::with_capacity(SEGMENT_BYTES + aead::TAG_BYTES);
    let meter = Meter::start()?;
    for (n, segment) in (0_u64..).zip(data.chunks(SEGMENT_BYTES)) {
        out.clear();
        key.seal_into(nonce(n), b"", segment, &mut out)?;
        std::hint::black_box(&out);
    }
    meter.stop(data.len() as u64)
}

fn raw_decrypt(data: &[u8]) -> Result<Cost, BoxError> {
    let key = aead::Key::new(crypto::entropy::secret().expose());
    let mut ciphertext = Vec::with_capacity(data.len() + data.len() / SEGMENT_BYTES * 32 + 32);
    for (n, segment) in (0_u64..).zip(data.chunks(SEGMENT_BYTES)) {
        key.seal_into(nonce(n), b"", segment, &mut ciphertext)?;
    }
    let mut out = Vec::with_capacity(SEGMENT_BYTES + aead::TAG_BYTES);
    let meter = Meter::start()?;
    for (n, segment) in (0_u64..).zip(ciphertext.chunks(SEGMENT_BYTES + aead::TAG_BYTES)) {
        out.clear();
        key.open_into(nonce(n), b"", segment, &mut out)?;
        std::hint::black_box(&out);
    }
    meter.stop(data.len() as u64)
}

fn nonce(n: u64) -> [u8; aead::NONCE_BYTES] {
    let mut nonce = [0; aead::NONCE_BYTES];
    for (to, from) in nonce.iter_mut().rev().zip(n.to_le_bytes()) {
        *to = from;
    }
    nonce
}

/// Performs a node's key operations in this process.
struct LocalKeys(KeyMaterial);

impl LocalKeys {
    /// Uses a fixed key, so that one process can decrypt what another encrypted.
    fn new() -> Result<Self, BoxError> {
        Ok(Self(KeyMaterial::new(KeyId([7; 16]), 1, Algorithm::Aes256Gcm, &[9; 32])?))
    }

    fn encrypt_locally(&self, plaintext: &[u8], scope: &AssociatedData) -> Result<Vec<u8>, EnvelopeError> {
        let binding = kms::Binding::new(&scope.namespace, &scope.context, &scope.aad)?;
        Ok(kms::encrypt(&self.0, &binding, crypto::entropy::array(), plaintext)?)
    }
}

impl KeyProvider for LocalKeys {
    async fn encrypt(&self, plaintext: &[u8], scope: &AssociatedData) -> Result<(Vec<u8>, u32), EnvelopeError> {
        Ok((self.encrypt_locally(plaintext, scope)?, 1))
    }

    async fn generate_data_key(&self, scope: &AssociatedData) -> Result<DataKey, EnvelopeError> {
        let plaintext = crypto::entropy::secret::<32>();
        let wrapped = self.encrypt_locally(plaintext.expose(), scope)?;
        Ok(DataKey { plaintext, wrapped, version: 1, meter: envelope::UsageMeter::default() })
    }

    async fn decrypt(&self, ciphertext: &[u8], scope: &AssociatedData) -> Result<DecryptOutput, EnvelopeError> {
        let binding = kms::Binding::new(&scope.namespace, &scope.context, &scope.aad)?;
        let plaintext = kms::decrypt(&self.0, &binding, &kms::Ciphertext::parse(ciphertext)?)?;
        Ok(DecryptOutput { plaintext, key: crate::cluster::KEY.to_owned(), version: 1 })
    }
}

/// Measures this process's CPU time, wall time and peak memory.
struct Meter {
    usage: Usage,
    wall: Instant,
}

impl Meter {
    fn start() -> Result<Self, BoxError> {
        Ok(Self { usage: Usage::now()?, wall: Instant::now() })
    }

    fn stop(self, bytes: u64) -> Result<Cost, BoxError> {
        let wall = self.wall.elapsed();
        let usage = Usage::now()?;
        Ok(Cost { bytes, cpu: usage.cpu_since(&self.usage), wall, peak_kib: usage.peak_kib })
    }
}

/// Writes a file of non-repeating bytes, which leaves it in the page cache.
fn write_file(path: &Path, bytes: u64) -> Result<(), BoxError> {
    let mut file = std::io::BufWriter::with_capacity(1_024 * 1_024, std::fs::File::create(path)?);
    for n in 0..bytes / 8 {
        std::io::Write::write_all(&mut file, &n.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_le_bytes())?;
    }
    Ok(file.into_inner()?.sync_all()?)
}
