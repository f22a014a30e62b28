//! The definition of a fuzz target.

use std::io;
use std::path::Path;

/// Memory that a target may use per input byte. A list of one-byte elements can decode to a list of structs.
const MEMORY_PER_INPUT_BYTE: usize = 256;

/// A decoder and the properties that it must satisfy.
#[derive(Clone, Copy)]
pub struct Target {
    /// The name, as `crate-subject`. It is also the target's directory in `tests/fuzz/corpus`.
    pub name: &'static str,
    /// Generates valid or nearly valid inputs, usually with the format's encoder.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Maximum input length in bytes.
    pub bytes_max: usize,
    check: fn(&[u8]),
    tokens: &'static [&'static [u8]],
    spare_bytes: usize,
}

impl Target {
    /// Creates a target with the default limits. `check` decodes an input and panics if a property does not hold.
    #[must_use]
    pub const fn new(name: &'static str, check: fn(&[u8]), seeds: fn() -> Vec<Vec<u8>>) -> Self {
        Self { name, check, seeds, tokens: &[], bytes_max: 4_096, spare_bytes: 1 << 20 }
    }

    /// Sets the dictionary: keywords and magic numbers that the fuzzer is unlikely to find by itself.
    #[must_use]
    pub const fn tokens(self, tokens: &'static [&'static [u8]]) -> Self {
        Self { tokens, ..self }
    }

    /// Sets the maximum input length.
    #[must_use]
    pub const fn bytes_max(self, bytes_max: usize) -> Self {
        Self { bytes_max, ..self }
    }

    /// Sets the memory that the target may use regardless of the input length.
    #[must_use]
    pub const fn spare_bytes(self, spare_bytes: usize) -> Self {
        Self { spare_bytes, ..self }
    }

    /// Runs the target on one input.
    ///
    /// # Panics
    /// Panics if a property does not hold, or if the calling thread's peak heap use exceeds the target's limit.
    pub fn run(&self, input: &[u8]) {
        let peak = allocation_counter::measure(|| (self.check)(input)).bytes_max;
        let limit = self.spare_bytes + input.len() * MEMORY_PER_INPUT_BYTE;
        assert!(peak <= limit as u64, "used {peak} bytes for an input of {}; the limit is {limit}", input.len());
    }

    /// Writes libFuzzer's inputs: the generated seeds to `dir/seeds` and the tokens to `dir/dictionary`.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn write_inputs(&self, dir: &Path) -> io::Result<()> {
        let seeds = dir.join("seeds");
        std::fs::create_dir_all(&seeds)?;
        for (number, seed) in (self.seeds)().iter().enumerate() {
            std::fs::write(seeds.join(number.to_string()), seed)?;
        }
        // libFuzzer rejects an empty file, so start with a comment.
        let mut dictionary = format!("# {}\n", self.name);
        for token in self.tokens {
            let escaped: String = token.iter().map(|byte| format!("\\x{byte:02x}")).collect();
            dictionary += &format!("\"{escaped}\"\n");
        }
        std::fs::write(dir.join("dictionary"), dictionary)
    }
}
