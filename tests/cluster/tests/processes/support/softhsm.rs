//! A SoftHSM 2 token for nodes that use the PKCS#11 seal.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::write_private_file;

/// Paths at which Linux distributions install the SoftHSM module.
const MODULE_PATHS: [&str; 5] = [
    "/usr/lib/softhsm/libsofthsm2.so",
    "/usr/lib/x86_64-linux-gnu/softhsm/libsofthsm2.so",
    "/usr/lib/aarch64-linux-gnu/softhsm/libsofthsm2.so",
    "/usr/lib64/pkcs11/libsofthsm2.so",
    "/usr/local/lib/softhsm/libsofthsm2.so",
];
const LABEL: &str = "chancery";

/// A newly initialized, empty SoftHSM token.
pub(crate) struct SoftHsm {
    /// Path of the SoftHSM configuration file, which names the token directory.
    pub(crate) softhsm_config: PathBuf,
    /// Path of the node configuration file that selects this token.
    pub(crate) node_config: PathBuf,
    /// Path of the PIN file.
    pub(crate) pin_file: PathBuf,
    /// Directory in which SoftHSM stores the token.
    pub(crate) token_dir: PathBuf,
}

impl SoftHsm {
    /// Creates a token under `dir`.
    pub(crate) fn new(dir: &Path, pin: &str) -> Self {
        let module = MODULE_PATHS.into_iter().find(|module| Path::new(module).exists());
        let module = module.expect("SoftHSM 2 should be installed");
        let token_dir = dir.join("tokens");
        let softhsm_config = dir.join("softhsm2.conf");
        std::fs::create_dir(&token_dir).expect("should create the token directory");
        let contents = format!("directories.tokendir = {}\nobjectstore.backend = file\n", token_dir.display());
        std::fs::write(&softhsm_config, contents).expect("writes");
        let pin_file = write_private_file(dir.join("pin"), pin);
        let node_config = format!(
            "[seal.pkcs11]\nmodule = \"{module}\"\ntoken = \"{LABEL}\"\npin_file = \"{}\"\n",
            pin_file.display()
        );
        let node_config = write_private_file(dir.join("chancery.toml"), &node_config);
        let token = Self { softhsm_config, node_config, pin_file, token_dir };
        token.initialize(pin);
        token
    }

    /// Initializes the token.
    pub(crate) fn initialize(&self, pin: &str) {
        let output = Command::new("softhsm2-util")
            .args(["--init-token", "--free", "--label", LABEL, "--so-pin", "87654321", "--pin", pin])
            .env("SOFTHSM2_CONF", &self.softhsm_config)
            .output()
            .expect("softhsm2-util should be installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
