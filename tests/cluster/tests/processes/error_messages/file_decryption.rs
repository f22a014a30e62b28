//! Tests `chancery decrypt`: it writes nothing unless the whole file verifies, and its errors name the cause. Also
//! covers recipient keys and base64 input.

use std::path::Path;

use expect_test::expect;

use crate::support::{Cluster, ClusterSpec, create_key, run_ok, write_private_file};

/// Exit code for data that fails verification (docs/operate/cli.md).
const EXIT_VERIFICATION_FAILED: i32 = 7;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_file_produces_no_output() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    create_key(&cluster.client().await, "orders").await;
    let dir = cluster.scratch_dir().join("files");
    transport::private_file::create_dir(&dir).expect("should create the directory");
    let plaintext = "all of it or nothing\n".repeat(10_000);
    write_private_file(dir.join("clear"), &plaintext);
    let [plaintext_path, encrypted_path, decrypted_path] =
        ["clear", "sealed", "opened"].map(|name| dir.join(name).to_str().expect("text").to_owned());
    let context = ["--context", "tenant=acme"];
    let encrypt = [&["encrypt", "orders", "--in", &plaintext_path, "--out", &encrypted_path], &context[..]].concat();
    let output = cluster.cli(&cluster.root, &encrypt);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let ciphertext = std::fs::read(dir.join("sealed")).expect("reads");

    let segment = 65_536 + 16;
    // Truncate at segment boundaries, inside a segment, before the last byte, after the header, inside the header, and
    // to zero length.
    for length in [232 + segment, 232 + 2 * segment, 100_000, ciphertext.len() - 1, 232, 90, 0] {
        std::fs::write(dir.join("damaged"), &ciphertext[..length]).expect("writes");
        assert_decrypt_fails(&cluster, &dir, &context, &format!("truncated to {length} bytes"));
    }
    for offset in [0, 6, 60, 95, 300, ciphertext.len() - 1] {
        let mut damaged = ciphertext.clone();
        damaged[offset] ^= 1;
        std::fs::write(dir.join("damaged"), damaged).expect("writes");
        assert_decrypt_fails(&cluster, &dir, &context, &format!("byte {offset} changed"));
    }
    std::fs::write(dir.join("damaged"), [&ciphertext[..], b"x"].concat()).expect("writes");
    assert_decrypt_fails(&cluster, &dir, &context, "one byte appended");
    check_error_messages(&cluster, &dir, &ciphertext);

    let decrypt = [&["decrypt", "--in", &encrypted_path, "--out", &decrypted_path], &context[..]].concat();
    assert!(cluster.cli(&cluster.root, &decrypt).status.success());
    assert_eq!(std::fs::read(dir.join("opened")).expect("reads"), plaintext.as_bytes());
    check_recipient_options(&cluster, &dir, plaintext.as_bytes());
    check_text_form(&cluster, &dir, plaintext.as_bytes());
}

/// Checks that each mistake has its own error. `ciphertext` is an envelope file with the context `tenant=acme`.
fn check_error_messages(cluster: &Cluster, dir: &Path, ciphertext: &[u8]) {
    run_ok(cluster, &["namespace", "create", "pay"]);
    let right = &["--context", "tenant=acme"][..];
    let mut errors = Vec::new();
    for (input, flags) in [
        (&b""[..], right),
        (b"hello", right),
        (&ciphertext[..100_000], right),
        (ciphertext, &[]),
        (ciphertext, &["--context", "tenant=evil"]),
        (ciphertext, &["--context", "tenant=acme", "--namespace", "pay"]),
    ] {
        std::fs::write(dir.join("damaged"), input).expect("writes");
        errors.push(assert_decrypt_fails(cluster, dir, flags, "a mistake"));
    }
    expect![[r#"
        error: the input is empty (INVALID_CIPHERTEXT); nothing was written
          try: pass the ciphertext on stdin or with --in
        error: the input is not a Chancery ciphertext (INVALID_CIPHERTEXT); nothing was written
          try: pass the output of `encrypt`; ciphertexts of RSA and Vault keys do not name their key
        error: the ciphertext is damaged or incomplete (INVALID_CIPHERTEXT); nothing was written
          try: get another copy of it
        error: the ciphertext does not verify with its key `orders`: it needs a context, or was changed (INVALID_CIPHERTEXT); nothing was written
          try: pass the same `--context` and `--aad-file` that were used to encrypt
        error: the ciphertext does not verify with its key `orders`: the context is wrong, or the ciphertext was changed (INVALID_CIPHERTEXT); nothing was written
          try: pass the same `--context` and `--aad-file` that were used to encrypt
        error: the ciphertext's key `orders` is in namespace `default`, not `pay` (INVALID_CIPHERTEXT); nothing was written
          try: pass `--namespace default`
    "#]]
    .assert_eq(&errors.concat());
}

/// Checks that ciphertexts in text decrypt, and stay text when they are rewrapped. `dir` has `plaintext` in `clear`.
fn check_text_form(cluster: &Cluster, dir: &Path, plaintext: &[u8]) {
    let run = |line: &str| {
        let line = line.replace('@', &format!("{}/", dir.display()));
        run_ok(cluster, &line.split(' ').collect::<Vec<_>>())
    };
    let read = |name: &str| std::fs::read_to_string(dir.join(name)).expect("is text");
    let write = |name: &str, text: &str| std::fs::write(dir.join(name), text).expect("writes");
    write("short", "secret");
    let document = run("encrypt orders --in @short -o json");
    let field = serde_json::from_str::<serde_json::Value>(&document).expect("is JSON")["ciphertext"].to_string();
    write("field", &field);
    assert_eq!(run("decrypt --in @field"), "secret");
    // A rewrap would skip such a file, or drop its other fields, so `decrypt` must not accept it either.
    write("damaged", &document);
    assert!(assert_decrypt_fails(cluster, dir, &[], "JSON").contains("jq -r .ciphertext"));

    // In place, the first is overwritten, the second is renamed over, and of the third only the header changes.
    let lengths = [6, 1_000, plaintext.len()];
    for length in lengths {
        std::fs::write(dir.join("short"), &plaintext[..length]).expect("writes");
        run(&format!("encrypt orders --armor --in @short --out @text-{length}"));
    }
    run("key rotate orders");
    for length in lengths {
        let name = format!("text-{length}");
        let before = read(&format!("text-{length}"));
        write("copy", &run(&format!("crypto rewrap --in @{name}")));
        run(&format!("crypto rewrap @{name}"));
        for name in [&name, "copy"] {
            assert_eq!(read(name).len(), before.len(), "{name}");
            assert!(run(&format!("key identify --in @{name} -o json")).contains("\"version\": 2"), "{name}");
            assert!(run(&format!("decrypt --in @{name}")).as_bytes() == &plaintext[..length], "{name}");
        }
    }
    write("damaged", &format!("{}!", read("copy")));
    assert!(assert_decrypt_fails(cluster, dir, &[], "not base64").contains("damaged or incomplete"));
}

/// Checks the commands of docs/operate/keys.md. `dir` has the envelope file `sealed` of `plaintext`.
fn check_recipient_options(cluster: &Cluster, dir: &Path, plaintext: &[u8]) {
    // The example key of docs/spec/data-plane.md.
    for (name, label, base64) in [
        ("private", "PRIVATE KEY", "MC4CAQAwBQYDK2VuBCIEIAcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH"),
        ("public", "PUBLIC KEY", "MCowBQYDK2VuAyEAE75P6uryBMf9M1j8nAByGIHRdCeBKCJ+xnTzf3/pe20="),
    ] {
        write_private_file(dir.join(name), &format!("-----BEGIN {label}-----\n{base64}\n-----END {label}-----\n"));
    }
    let cli = |line: &str| {
        let words: Vec<String> =
            line.split(' ').map(|word| word.replace('@', &format!("{}/", dir.display()))).collect();
        cluster.cli(&cluster.root, &words.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let stdout = |line: &str| {
        let output = cli(line);
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    };
    assert!(stdout("decrypt --recipient-key @private --in @sealed --context tenant=acme") == plaintext);
    let refused = cli("decrypt --recipient @public --in @sealed --context tenant=acme");
    assert!(refused.stdout.is_empty() && String::from_utf8_lossy(&refused.stderr).contains("--recipient-key"));

    stdout("crypto data-key orders --recipient @public --recipient-out @generated --wrapped-out @wrapped");
    stdout("decrypt --recipient @public --in @wrapped --out @decrypted");
    let data_key = stdout("decrypt --in @wrapped");
    assert_eq!(data_key.len(), 32);
    for response in ["generated", "decrypted"] {
        assert_eq!(stdout(&format!("crypto decrypt-response --recipient-key @private --in @{response}")), data_key);
    }
    let not_a_response = cli("crypto decrypt-response --recipient-key @private --in @wrapped");
    assert_eq!(not_a_response.status.code(), Some(EXIT_VERIFICATION_FAILED));
}

/// Decrypts the file `damaged` to a file and to stdout, and checks that both attempts fail without output. Returns the
/// error message.
#[track_caller]
fn assert_decrypt_fails(cluster: &Cluster, dir: &Path, context: &[&str], case: &str) -> String {
    let damaged = dir.join("damaged");
    let out = dir.join("out");
    let damaged = damaged.to_str().expect("text");
    let out = out.to_str().expect("text");
    let before = list_dir(dir);
    let to_file = cluster.cli(&cluster.root, &[&["decrypt", "--in", damaged, "--out", out], context].concat());
    let message = String::from_utf8(to_file.stderr).expect("text");
    assert_eq!(to_file.status.code(), Some(EXIT_VERIFICATION_FAILED), "{case}: {message}");
    assert!(message.contains("nothing was written"), "{case}: {message}");
    assert_eq!(list_dir(dir), before, "{case}");
    let to_stdout = cluster.cli(&cluster.root, &[&["decrypt", "--in", damaged], context].concat());
    assert_eq!(to_stdout.status.code(), Some(EXIT_VERIFICATION_FAILED), "{case}");
    assert!(to_stdout.stdout.is_empty(), "{case}: {} bytes on stdout", to_stdout.stdout.len());
    message
}

fn list_dir(dir: &Path) -> Vec<std::ffi::OsString> {
    let entries = std::fs::read_dir(dir).expect("lists");
    let mut names: Vec<_> = entries.map(|entry| entry.expect("should read a directory entry").file_name()).collect();
    names.sort();
    names
}
