//! Tests that the `Debug` output of messages redacts secrets.

use proto::kms::v1::EncryptRequest;
use proto::workload::{X509svid, X509svidResponse};

#[test]
fn debug_output_redacts_secrets() {
    let request = EncryptRequest {
        name: "namespaces/default/keys/orders".into(),
        plaintext: b"canary".to_vec(),
        ..Default::default()
    };
    let output = format!("{request:?}");
    assert!(output.contains("keys/orders") && output.contains("plaintext: <6 bytes>"), "{output}");

    let svid = X509svid { x509_svid_key: b"canary".to_vec(), ..Default::default() };
    let response = X509svidResponse { svids: vec![svid], ..Default::default() };
    let output = format!("{response:?}");
    assert!(output.contains("x509_svid_key: <6 bytes>"), "{output}");
}
