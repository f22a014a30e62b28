//! Tests the alias commands documented in docs/operate/keys.md through the CLI.

use std::path::Path;

use crate::dev::DevCluster;

/// Checks that an alias works wherever a key is used, and that moving it changes the key for subsequent encryptions.
pub fn check_alias_commands(dev: &DevCluster, dir: &Path) {
    let path = |name: &str| dir.join(name).display().to_string();
    let message = path("order");
    let old = path("old.chy");
    let new = path("new.chy");
    std::fs::write(&message, b"an order").expect("writes");
    for key in ["payments-2026", "payments-2027"] {
        dev.admin(&["key", "create", key]);
    }
    let created = dev.admin(&["key", "alias", "create", "payments", "--key", "payments-2026"]);
    assert_eq!(created.trim(), "created alias/payments → payments-2026");
    assert_eq!(dev.admin_fails(&["key", "alias", "create", "payments", "--key", "payments-2027"]), 5, "taken");
    dev.admin(&["encrypt", "alias/payments", "--in", &message, "--out", &old]);
    let moved = dev.admin(&["key", "alias", "update", "payments", "--key", "payments-2027"]);
    assert_eq!(moved.trim(), "moved alias/payments → payments-2027");
    let described = dev.admin(&["key", "describe", "alias/payments", "-o", "json"]);
    assert!(described.contains("namespaces/default/keys/payments-2027"), "{described}");
    dev.admin(&["encrypt", "namespaces/default/aliases/payments", "--in", &message, "--out", &new]);
    for (file, key) in [(&old, "payments-2026"), (&new, "payments-2027")] {
        let out = path("opened");
        let decrypted = ["decrypt", "--in", file, "-o", "json", "--out"];
        let output = dev.admin(&[&decrypted[..], &[&out]].concat());
        assert!(output.contains(&format!("namespaces/default/keys/{key}")), "{output}");
    }
    let rewrapped =
        dev.admin(&["crypto", "rewrap", "--to", "alias/payments", "--in", &old, "--out", &new, "-o", "json"]);
    assert!(rewrapped.contains("namespaces/default/keys/payments-2027"), "{rewrapped}");
    dev.admin(&["crypto", "data-key", "alias/payments"]);

    dev.admin(&["key", "create", "releases-1", "--algorithm", "ed25519"]);
    dev.admin(&["key", "alias", "create", "releases", "--key", "releases-1"]);
    let signed =
        dev.admin(&["crypto", "sign", "alias/releases", "--in", &message, "--out", &path("sig"), "-o", "json"]);
    assert!(signed.contains("namespaces/default/keys/releases-1"), "output should name the key: {signed}");
    dev.admin(&["crypto", "verify", "alias/releases", "--version", "1", "--in", &message, "--signature", &path("sig")]);
    dev.admin(&["key", "public-key", "alias/releases"]);

    let listed = dev.admin(&["key", "alias", "list"]);
    assert!(listed.contains("alias/payments") && listed.contains("payments-2027"), "{listed}");
    assert!(dev.admin(&["key", "alias", "describe", "payments", "-o", "yaml"]).contains("aliases/payments"));
    dev.admin(&["key", "alias", "delete", "payments"]);
    assert_eq!(dev.admin_fails(&["encrypt", "alias/payments", "--in", &message, "--out", &new]), 3);
    assert_eq!(dev.admin_fails(&["key", "rotate", "alias/releases"]), 6, "a key cannot be modified through an alias");
}
