//! Fuzz target for the manifest of a compliance report.

use ::compliance::report::Manifest;
use ::types::{ClusterId, Time};

use super::text;
use crate::Target;

/// The text of a report's manifest.
pub(super) const MANIFEST: Target = Target::new("compliance-manifest", manifest, || {
    vec![Manifest { cluster: ClusterId([1; 16]), time: Time(1), digests: [[0xab; 32]; 3] }.to_string().into_bytes()]
})
.tokens(&[b"\n", b"  ", b"../"]);

fn manifest(input: &[u8]) {
    let Some(text) = text(input) else { return };
    let Ok(manifest) = Manifest::parse(text) else { return };
    assert_eq!(manifest.to_string(), text);
    assert!(::audit::manifest::Manifest::parse(text).is_err(), "a report manifest is also an audit manifest");
    assert!(::audit::Checkpoint::parse(text).is_err(), "a report manifest is also a checkpoint");
}
