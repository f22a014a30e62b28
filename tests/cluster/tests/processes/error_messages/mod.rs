//! Checks the exact error messages for invalid input, credentials and data directories.

mod credentials;
mod file_decryption;
mod invalid_requests;
mod join_tokens;
mod startup;

use chancery_client::Error;

use crate::support::expect_refusal;

/// Collects errors, one line per test case, for comparison with an `expect!` snapshot.
#[derive(Default)]
struct ErrorTranscript(String);

impl ErrorTranscript {
    #[track_caller]
    fn add<T: std::fmt::Debug>(&mut self, case: &str, result: Result<T, Error>) {
        let (reason, text) = expect_refusal(result);
        self.0.push_str(&format!("{case}: {text} ({})\n", reason.as_str()));
    }
}
