//! Checks that use the OpenSSL CLI on a workload's three files: `svid.pem`, `key.pem` and `bundle.pem`.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use spiffe::{TrustDomain, X509Bundle, X509BundleSet, X509Source};

use crate::dev::DevCluster;
use crate::workload::leaf;

/// Writes the SVID, key and bundle from the Workload API as PEM files. OpenSSL does the conversion, which verifies that
/// it can parse our DER.
pub fn write_files(source: &X509Source, dir: &Path) {
    let svid = source.svid().expect("source should have an SVID");
    let domain = TrustDomain::new(svid.spiffe_id().trust_domain_name()).expect("invalid trust domain");
    let bundle = source.try_bundle_for_trust_domain(&domain).expect("source should have a bundle");
    std::fs::write(dir.join("svid.pem"), openssl(&["x509", "-inform", "DER"], leaf(&svid))).expect("writes");
    let key = openssl(&["pkey", "-inform", "DER"], svid.private_key().as_bytes());
    std::fs::write(dir.join("key.pem"), key).expect("writes");
    std::fs::write(dir.join("bundle.pem"), pem(&bundle)).expect("writes");
}

fn pem(bundle: &X509Bundle) -> Vec<u8> {
    let roots = bundle.authorities().iter().map(|root| openssl(&["x509", "-inform", "DER"], root.as_bytes()));
    roots.collect::<Vec<_>>().concat()
}

/// Checks that `openssl verify` accepts the SVID for both TLS roles, and rejects it without the bundle.
pub fn verify(dir: &Path) {
    for purpose in ["sslclient", "sslserver"] {
        let output = Command::new("openssl")
            .args(["verify", "-x509_strict", "-purpose", purpose, "-CAfile", "bundle.pem", "svid.pem"])
            .current_dir(dir)
            .output()
            .expect("failed to run openssl");
        assert!(output.status.success(), "{purpose}: {}", String::from_utf8_lossy(&output.stderr));
    }
    let without_bundle = Command::new("openssl")
        .args(["verify", "-no-CAfile", "-no-CApath", "-no-CAstore", "svid.pem"])
        .current_dir(dir)
        .output()
        .expect("failed to run openssl");
    assert!(!without_bundle.status.success(), "verification should fail without a bundle");
}

/// Returns whether `openssl verify` accepts `svid.pem` with all of `bundles` as trust anchors.
#[must_use]
pub fn verifies_with_bundles(bundles: &X509BundleSet, dir: &Path) -> bool {
    let roots: Vec<_> = bundles.iter().map(|(_, bundle)| pem(bundle)).collect();
    std::fs::write(dir.join("trusted.pem"), roots.concat()).expect("writes");
    let mut verify = Command::new("openssl");
    verify.args(["verify", "-x509_strict", "-purpose", "sslclient", "-CAfile", "trusted.pem", "svid.pem"]);
    verify.current_dir(dir).output().expect("failed to run openssl").status.success()
}

/// Returns whether the server at `address` presents a certificate that chains to `bundle.pem`.
#[must_use]
pub fn is_server_trusted(address: &str, dir: &Path) -> bool {
    let mut client = Command::new("openssl");
    client.args(["s_client", "-connect", address, "-verify_return_error", "-verify", "2", "-CAfile", "bundle.pem"]);
    client.current_dir(dir).output().expect("failed to run openssl").status.success()
}

/// Checks that `s_server` and `s_client` complete a handshake in which each requires and verifies the other's
/// certificate.
pub fn mutual_tls(dir: &Path) {
    let server = Command::new("openssl")
        .args(["s_server", "-accept", "127.0.0.1:0", "-naccept", "1", "-tls1_3", "-Verify", "2"])
        .args(["-verify_return_error", "-cert", "svid.pem", "-key", "key.pem", "-CAfile", "bundle.pem", "-rev"])
        .current_dir(dir)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .stdin(Stdio::piped())
        .spawn()
        .expect("failed to run openssl");
    let mut server = KillOnDrop(server);
    let mut lines = BufReader::new(server.0.stdout.take().expect("piped")).lines();
    let address = lines
        .find_map(|line| line.expect("text").strip_prefix("ACCEPT ").map(str::to_owned))
        .expect("s_server should print its listen address");
    let mut client = Command::new("openssl")
        .args(["s_client", "-connect", &address, "-tls1_3", "-verify_return_error", "-verify", "2", "-quiet"])
        .args(["-cert", "svid.pem", "-key", "key.pem", "-CAfile", "bundle.pem"])
        .current_dir(dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map(KillOnDrop)
        .expect("failed to run openssl");
    // `-rev` echoes each line reversed, which proves that data flowed both ways after the handshake.
    let mut stdin = client.0.stdin.take().expect("piped");
    stdin.write_all(b"yrecnahc\n").expect("writes");
    let mut response = String::new();
    BufReader::new(client.0.stdout.take().expect("piped")).read_line(&mut response).expect("reads");
    assert_eq!(response.trim(), "chancery", "server should echo the line over mutual TLS");
}

/// Tests the key operations from docs/operate/keys.md: OpenSSL verifies our signatures with the public keys, and we
/// decrypt what OpenSSL encrypts to a public key.
pub fn check_key_operations(dev: &DevCluster, dir: &Path) {
    let path = |name: &str| dir.join(name).display().to_string();
    let message = path("message");
    let other = path("other");
    let signature = path("signature");
    let pem = path("public.pem");
    // The message is too large for one request, so the CLI signs its digest.
    std::fs::write(&message, vec![7; 100_000]).expect("writes");
    std::fs::write(&other, vec![8; 100_000]).expect("writes");
    let pss = ["-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:digest"];
    for (algorithm, hash, options) in [
        ("ecdsa-p256-sha-256", "-sha256", &[][..]),
        ("ecdsa-p384-sha-384", "-sha384", &[]),
        ("rsa-pss-2048-sha-256", "-sha256", &pss),
        ("rsa-pss-4096-sha-512", "-sha512", &pss),
        ("rsa-pkcs1-3072-sha-256", "-sha256", &[]),
    ] {
        dev.admin(&["key", "create", algorithm, "--algorithm", algorithm]);
        dev.admin(&["crypto", "sign", algorithm, "--in", &message, "--out", &signature]);
        dev.admin(&["key", "public-key", algorithm, "--out", &pem]);
        let openssl_accepts = |file: &str| {
            let arguments = [&["dgst", hash][..], options, &["-verify", &pem, "-signature", &signature, file]].concat();
            Command::new("openssl").args(arguments).output().expect("failed to run openssl").status.success()
        };
        assert!(openssl_accepts(&message) && !openssl_accepts(&other), "{algorithm}");
        let verify = |file: &str| {
            ["crypto", "verify", algorithm, "--version", "1", "--signature", &signature, "--in", file].map(String::from)
        };
        dev.admin(&verify(&message).each_ref().map(String::as_str));
        assert_eq!(dev.admin_fails(&verify(&other).each_ref().map(String::as_str)), 7, "{algorithm}");
    }
    let short = path("short");
    std::fs::write(&short, b"a message").expect("writes");
    dev.admin(&["key", "create", "ed25519", "--algorithm", "ed25519"]);
    dev.admin(&["crypto", "sign", "ed25519", "--in", &short, "--out", &signature]);
    dev.admin(&["key", "public-key", "ed25519", "--out", &pem]);
    openssl(&["pkeyutl", "-verify", "-rawin", "-pubin", "-inkey", &pem, "-sigfile", &signature, "-in", &short], &[]);

    dev.admin(&["key", "create", "letters", "--algorithm", "rsa-oaep-3072-sha-256"]);
    dev.admin(&["key", "public-key", "letters", "--out", &pem]);
    let padding = ["-pkeyopt", "rsa_padding_mode:oaep", "-pkeyopt", "rsa_oaep_md:sha256"];
    let encrypt = [&["pkeyutl", "-encrypt", "-pubin", "-inkey", &pem][..], &padding, &["-in", &short]].concat();
    let letter = path("letter");
    std::fs::write(&letter, openssl(&encrypt, &[])).expect("writes");
    assert_eq!(dev.admin(&["decrypt", "--key", "letters", "--version", "1", "--in", &letter]), "a message");

    dev.admin(&["key", "create", "cookies", "--algorithm", "hmac-sha-256"]);
    let mac = dev.admin(&["crypto", "mac", "generate", "cookies", "--in", &short]);
    dev.admin(&["crypto", "mac", "verify", "cookies", "--version", "1", "--in", &short, "--mac-base64", mac.trim()]);
    assert_eq!(
        dev.admin_fails(&[
            "crypto",
            "mac",
            "verify",
            "cookies",
            "--version",
            "1",
            "--in",
            &other,
            "--mac-base64",
            mac.trim()
        ]),
        6
    );
    assert_eq!(
        dev.admin_fails(&[
            "crypto",
            "mac",
            "verify",
            "cookies",
            "--version",
            "1",
            "--in",
            &pem,
            "--mac-base64",
            mac.trim()
        ]),
        7
    );
    assert_eq!(dev.admin_fails(&["crypto", "sign", "cookies", "--in", &short]), 5, "a MAC key cannot sign");
    assert_eq!(
        dev.admin_fails(&["crypto", "sign", "cookies", "--in", &message]),
        5,
        "a MAC key cannot sign a large message either"
    );
    assert_eq!(dev.admin_fails(&["crypto", "sign", "ed25519", "--digest", ""]), 6, "an empty digest is invalid");
}

/// A child process that is killed on drop.
pub(crate) struct KillOnDrop(pub(crate) std::process::Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn openssl(arguments: &[&str], input: &[u8]) -> Vec<u8> {
    let mut child = Command::new("openssl")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("failed to run openssl");
    child.stdin.take().expect("piped").write_all(input).expect("writes");
    let output = child.wait_with_output().expect("should finish");
    assert!(output.status.success(), "openssl {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}
