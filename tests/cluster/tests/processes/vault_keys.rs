//! Tests the command line with mounts, Vault keys and `vault:vN:` text.

use std::fs;

use crate::support::{Cluster, ClusterSpec, run_ok};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vault_text_is_decrypted_rewrapped_and_verified() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let directory = cluster.scratch_dir();
    let words = |line: &str| -> Vec<String> {
        line.split(' ').map(|word| word.replace('@', &format!("{}/", directory.display()))).collect()
    };
    let ok = |line: &str| run_ok(&cluster, &words(line).iter().map(String::as_str).collect::<Vec<_>>());
    let fails = |line: &str, expected: &str| {
        let output = cluster.cli(&cluster.root, &words(line).iter().map(String::as_str).collect::<Vec<_>>());
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(expected), "{line}: {error}");
    };
    let write = |name: &str, content: &str| fs::write(directory.join(name), content).expect("writes");
    let read = |name: &str| fs::read_to_string(directory.join(name)).expect("reads");

    ok("cluster mount create transit");
    ok("key create old --algorithm vault-aes-256-gcm --derivation derived --vault-name transit/Old_v1");
    ok("key create new");
    assert!(ok("key list").contains("old (transit/Old_v1)"));
    write("plain", "4111");
    ok("encrypt old --context context=YQ== --in @plain --out @one");
    assert!(read("one").starts_with("vault:v1:"));
    assert_eq!(ok("decrypt --key old --context context=YQ== --in @one").trim(), "4111");
    fails("decrypt --context context=YQ== --in @one", "pass `--key KEY`");
    write("large", &"x".repeat(70_000));
    fails("encrypt old --context context=YQ== --in @large --out @result", "use a native key");

    // The column takes two batches, and has empty lines in the middle and at the end.
    let column = format!("{}\n{}\n", read("one").repeat(150), read("one").repeat(100));
    let rewrap = "crypto rewrap --key old --to new --context context=YQ== --in @column --out @result";
    write("column", &format!("{column}vault:v1:AAAA\n"));
    fails(rewrap, "line 253");
    assert!(!directory.join("result").exists());
    write("column", &column);
    ok(rewrap);
    let result = read("result");
    assert!(result.lines().map(str::is_empty).eq(column.lines().map(str::is_empty)));
    write("one", result.lines().nth(250).expect("the last ciphertext"));
    assert_eq!(ok("decrypt --key new --context context=YQ== --in @one").trim(), "4111");

    // Vault signs with SHA-256 by default, even on P-384.
    ok("key create signer --algorithm vault-ecdsa-p384");
    let signature = ok("crypto sign signer --hash sha-256 --in @large");
    ok(&format!("crypto verify signer --in @large --signature-base64 vault:v1:{}", signature.trim()));
    let mac = ok("crypto mac generate signer --hash sha-512 --in @plain");
    ok(&format!("crypto mac verify signer --hash sha-512 --in @plain --mac-base64 vault:v1:{}", mac.trim()));
    fails(&format!("crypto mac verify signer --in @plain --mac-base64 vault:v1:{}", mac.trim()), "not valid");
}
