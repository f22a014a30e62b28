//! Checks our credentials with generic verifiers: a JWT relying party that knows only the issuer URL, and an RFC 5280
//! linter.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::dev::DevCluster;

/// Checks that PyJWT validates a JWT-SVID using discovery alone.
pub fn check_jwt_relying_party(dev: &DevCluster, files: &Path, id: &str) {
    let token = dev.admin(&["agent", "svid", "token", "--audience", "billing"]);
    let stdout = run_script("relying_party.py", &[&dev.issuer(), "billing", "bundle.pem"], &token, files);
    assert_eq!(stdout, id);
}

/// Checks that pkilint accepts every certificate profile: authorities, SVIDs, the node's API and web certificates, and
/// non-SPIFFE server and client certificates.
pub fn lint_certificates(dev: &DevCluster, files: &Path) {
    dev.admin(&["namespace", "update", "default", "--dns-suffix", "shop.example"]);
    dev.admin(&["ca", "issuer", "create", "lint", "--subject", "CN=Lint", "--self-signed"]);
    for profile in ["server", "client"] {
        dev.admin(&[
            "ca",
            "profile",
            "create",
            profile,
            "--issuer",
            "lint",
            "--dns-suffix",
            "shop.example",
            "--usage",
            profile,
        ]);
        let dir = files.join(profile).display().to_string();
        dev.admin(&["ca", "issue", "--profile", profile, "--dns", "db.shop.example", "--out", &dir]);
    }
    let sources = ["bundle.pem", "svid.pem", "server/cert.pem", "client/cert.pem", dev.address(), &dev.web_address()];
    let stdout = run_script("lint_certificates.py", &sources, "", files);
    assert!(stdout.parse::<usize>().is_ok_and(|count| count >= sources.len()), "{stdout}");
}

/// Runs a Python script and returns its stdout.
pub(crate) fn run_script(name: &str, arguments: &[&str], input: &str, dir: &Path) -> String {
    let mut child = Command::new("python3")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts").join(name))
        .args(arguments)
        .current_dir(dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("failed to run python");
    child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("reads");
    let output = child.wait_with_output().expect("should finish");
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text").trim().to_owned()
}
