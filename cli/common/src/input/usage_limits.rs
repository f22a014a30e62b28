//! Options that limit how much each key version is used.

use chancery_client::proto::kms::v1::UsageLimits;
use clap::Args;

/// Rotation thresholds and usage limits for each key version.
#[derive(Args, Debug)]
#[group(skip)]
pub struct UsageArgs {
    /// Rotate the key after a version has been used this many times (at least 1000), or `none`
    #[arg(long, value_name = "N", value_parser = parse_uses)]
    rotate_after_uses: Option<u64>,
    /// Rotate the key after a version has processed this many bytes (at least 1MiB), for example 64GiB, or `none`
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    rotate_after_bytes: Option<u64>,
    /// Hard limit on encrypt, sign and MAC operations per version, or `none`; it holds across crashes, and the key must
    /// be rotated once it is reached
    #[arg(long, value_name = "N", value_parser = parse_uses)]
    max_uses: Option<u64>,
    /// Hard limit on bytes per version, for example 1TiB, or `none`
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    max_bytes: Option<u64>,
}

impl UsageArgs {
    /// Returns the thresholds that trigger a rotation. Zero means no threshold.
    pub fn rotate_after(&self) -> Option<UsageLimits> {
        Some(to_usage_limits(self.rotate_after_uses, self.rotate_after_bytes))
    }

    /// Returns true for `--rotate-after-uses none`.
    pub fn declines_rotation_by_uses(&self) -> bool {
        self.rotate_after_uses == Some(0)
    }

    /// Returns the hard usage limits. Zero means unlimited.
    pub fn usage_limit(&self) -> Option<UsageLimits> {
        Some(to_usage_limits(self.max_uses, self.max_bytes))
    }

    /// Returns the update mask path of each option, and whether the option was given.
    pub fn paths(&self) -> [(&'static str, bool); 4] {
        [
            ("rotate_after.uses", self.rotate_after_uses.is_some()),
            ("rotate_after.bytes", self.rotate_after_bytes.is_some()),
            ("usage_limit.uses", self.max_uses.is_some()),
            ("usage_limit.bytes", self.max_bytes.is_some()),
        ]
    }
}

fn to_usage_limits(uses_limit: Option<u64>, bytes_limit: Option<u64>) -> UsageLimits {
    UsageLimits { uses: uses_limit.unwrap_or(0), bytes: bytes_limit.unwrap_or(0) }
}

/// Parses a positive number of uses, or `none`.
fn parse_uses(text: &str) -> Result<u64, String> {
    parse_limit(text, |text| text.parse().ok()).ok_or_else(|| "expected a positive number, or `none`".to_owned())
}

/// Parses a positive size such as `10GiB`, or `none`.
fn parse_bytes(text: &str) -> Result<u64, String> {
    parse_limit(text, parse_size).ok_or_else(|| {
        "expected a positive number of bytes, optionally with KiB, MiB, GiB or TiB, or `none`".to_owned()
    })
}

/// Parses a size that is a whole number of MiB, and returns that number.
pub fn parse_mib(text: &str) -> Result<u32, String> {
    let mib = parse_size(text).filter(|bytes| bytes.is_multiple_of(1 << 20)).map(|bytes| u32::try_from(bytes >> 20));
    mib.and_then(Result::ok).ok_or_else(|| "expected a size in MiB or GiB, such as 512MiB".to_owned())
}

/// Parses a positive limit, or `none`, which the API represents as zero.
fn parse_limit(text: &str, parse: impl Fn(&str) -> Option<u64>) -> Option<u64> {
    match text {
        "none" => Some(0),
        text => parse(text).filter(|limit| *limit > 0),
    }
}

fn parse_size(text: &str) -> Option<u64> {
    let digits = text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let unit: u64 = match unit {
        "" | "B" => 1,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        "TiB" => 1 << 40,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_use_and_byte_limits() {
        for (text, expected) in [
            ("none", None),
            ("1", Some(1)),
            ("512B", Some(512)),
            ("64KiB", Some(65_536)),
            ("3GiB", Some(3 << 30)),
            ("1TiB", Some(1 << 40)),
        ] {
            assert_eq!(parse_bytes(text), Ok(expected.unwrap_or(0)), "{text}");
        }
        for invalid in ["", "0", "0GiB", "GiB", "-1", "1.5GiB", "1 GiB", "1GB", "1g", "99999999999TiB", "None"] {
            assert!(parse_bytes(invalid).is_err(), "{invalid}");
        }
        assert_eq!((parse_uses("10000"), parse_uses("none")), (Ok(10_000), Ok(0)));
        for invalid in ["", "0", "1k", "1KiB", "-1", "1_000"] {
            assert!(parse_uses(invalid).is_err(), "{invalid}");
        }
    }
}
