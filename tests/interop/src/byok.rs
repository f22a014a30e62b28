//! Runs the "Bring your own key" commands from docs/operate/keys.md, with OpenSSL as the other party.

use std::path::Path;
use std::process::Command;

use crate::dev::DevCluster;
use crate::shell_blocks;

/// Runs the documented import and export commands and verifies their results.
pub fn check_import_and_export(dev: &DevCluster, dir: &Path) {
    let blocks = shell_blocks("keys.md", "Bring your own key");
    assert!(blocks.len() >= 5, "documentation section has fewer code blocks than expected");
    let output = dev.shell(&blocks.concat(), dir);
    let check_value =
        |text: &str| text.split("check value ").nth(1).and_then(|rest| rest.get(..6)).map(str::to_lowercase);
    let line = |needle: &str| {
        output.lines().find(|line| line.contains(needle)).unwrap_or_else(|| panic!("{needle}: {output}"))
    };
    // OpenSSL must compute the same check value for the first imported key.
    let expected = check_value(line("keys/bills-2026 v1")).expect("output should contain a check value");
    assert!(
        output.to_lowercase().lines().any(|line| line.starts_with(&expected)),
        "check value {expected} not found in {output}"
    );

    // Imported keys must behave the same as the local originals.
    let message = dir.join("message");
    std::fs::write(&message, b"a message").expect("writes");
    let message = message.display().to_string();
    let shell = |script: &str| dev.shell(script, dir).trim().to_owned();
    shell(&format!(
        "chancery crypto sign signer --in {message} --out signed && openssl pkey -in signer.key -pubout -out signer.pem && \
         openssl dgst -sha256 -verify signer.pem -signature signed {message}"
    ));
    let ours = shell(&format!("chancery crypto mac generate brought-cookies --in {message}"));
    let theirs = shell(&format!(
        "openssl dgst -sha256 -mac HMAC -macopt hexkey:\"$(od -An -v -tx1 cookies.key | tr -d ' \\n')\" -binary {message} | base64"
    ));
    assert_eq!(ours, theirs);
    assert_eq!(std::fs::read(dir.join("archive.key")).expect("exported key should have been unwrapped").len(), 32);

    // OpenSSL must be able to read an exported private key, and it must match the original.
    shell(
        "chancery key import leaves --algorithm ecdsa-p256-sha-256 --exportable --wrapping-key wrapping --in signer.key && \
         chancery key export leaves --recipient-key recipient.pem --out leaves.wrapped && \
         head -c 384 leaves.wrapped | openssl pkeyutl -decrypt -inkey recipient.key -pkeyopt rsa_padding_mode:oaep \
           -pkeyopt rsa_oaep_md:sha256 -out transport.key && \
         tail -c +385 leaves.wrapped | openssl enc -d -id-aes256-wrap-pad -iv A65959A6 \
           -K \"$(od -An -v -tx1 transport.key | tr -d ' \\n')\" | openssl pkey -inform DER -pubout | cmp - signer.pem",
    );
    assert_eq!(
        dev.admin_fails(&[
            "key",
            "export",
            "signer",
            "--recipient-key",
            &dir.join("recipient.pem").display().to_string()
        ]),
        5
    );
}

/// Checks the RFC 5649 §6 test vectors against the OpenSSL binary that the import and export tests rely on.
pub fn check_rfc_5649_vectors() {
    for (secret, wrapped) in [
        (
            "c37b7e6492584340bed12207808941155068f738",
            "138bdeaa9b8fa7fc61f97742e72248ee5ae6ae5360d1ae6a5f54f373fa543b6a",
        ),
        ("466f7250617369", "afbeb0f07dfbf5419200f2ccb50bb24f"),
    ] {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        std::fs::write(dir.path().join("secret"), hex::decode(secret).expect("hex")).expect("writes");
        let output = Command::new("openssl")
            .args([
                "enc",
                "-id-aes192-wrap-pad",
                "-iv",
                "A65959A6",
                "-K",
                "5840df6e29b02af1ab493b705bf16ea1ae8338f4dcc176a8",
            ])
            .args(["-in", "secret"])
            .current_dir(dir.path())
            .output()
            .expect("failed to run openssl");
        assert_eq!(hex::encode(output.stdout), wrapped, "{}", String::from_utf8_lossy(&output.stderr));
    }
}
