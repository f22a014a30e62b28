//! The `[seal.pkcs11]` section: the HSM that the pkcs11 seal and certificate issuers use.

use std::path::PathBuf;

use serde::Deserialize;

/// PKCS#11 settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Pkcs11Settings {
    /// Path of the PKCS#11 module, the HSM vendor's shared library. It is loaded into the node's process.
    pub module: Option<PathBuf>,
    /// The label of the PKCS#11 token.
    pub token: Option<String>,
    /// The token's slot ID, for tokens whose labels are not unique.
    pub slot: Option<u64>,
    /// The label of the AES key in the token. Defaults to `chancery-seal`.
    pub key: Option<String>,
    /// A file with mode 0600 that contains the PIN.
    pub pin_file: Option<PathBuf>,
}

/// Resolved PKCS#11 settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pkcs11Config {
    /// Path of the PKCS#11 module.
    pub module: PathBuf,
    /// Selects one of the module's tokens.
    pub selector: TokenSelector,
    /// The label of the AES key in the token.
    pub key: String,
    /// A file with mode 0600 that contains the PIN.
    pub pin_file: PathBuf,
}

/// Identifies a PKCS#11 token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenSelector {
    /// The token with this label.
    Label(String),
    /// The token in this slot.
    Slot(u64),
}

const KEY_LABEL_DEFAULT: &str = "chancery-seal";

impl Pkcs11Settings {
    /// Validates the settings. Returns `None` if none of them is set.
    pub(crate) fn resolve(self) -> Result<Option<Pkcs11Config>, String> {
        if self == Self::default() {
            return Ok(None);
        }
        let selector = match (self.token, self.slot) {
            (Some(label), None) => TokenSelector::Label(label),
            (None, Some(slot)) => TokenSelector::Slot(slot),
            (None, None) => return Err("`token` is missing: set it to the token's label, or set `slot`".to_owned()),
            (Some(_), Some(_)) => return Err("`token` and `slot` are both set: remove one".to_owned()),
        };
        Ok(Some(Pkcs11Config {
            module: self.module.ok_or("`module` is missing: set it to the path of the HSM vendor's PKCS#11 library")?,
            selector,
            key: self.key.unwrap_or_else(|| KEY_LABEL_DEFAULT.to_owned()),
            pin_file: self
                .pin_file
                .ok_or("`pin_file` is missing: set it to a file with mode 0600 that contains the PIN")?,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOT_VARIABLE: &str = "CHANCERY_SEAL_PKCS11_SLOT";

    fn complete_settings() -> Pkcs11Settings {
        Pkcs11Settings {
            module: Some("/lib/token.so".into()),
            token: Some("kms".to_owned()),
            pin_file: Some("/run/pin".into()),
            ..Pkcs11Settings::default()
        }
    }

    #[test]
    fn error_names_missing_setting() {
        let config = complete_settings().resolve().expect("resolves").expect("HSM is configured");
        assert_eq!((config.selector, config.key.as_str()), (TokenSelector::Label("kms".to_owned()), "chancery-seal"));
        assert_eq!(Pkcs11Settings::default().resolve(), Ok(None));
        for (settings, missing) in [
            (Pkcs11Settings { module: None, ..complete_settings() }, "`module`"),
            (Pkcs11Settings { token: None, ..complete_settings() }, "`token` is missing"),
            (Pkcs11Settings { slot: Some(3), ..complete_settings() }, "both"),
            (Pkcs11Settings { pin_file: None, ..complete_settings() }, "`pin_file`"),
        ] {
            let error = settings.resolve().expect_err("settings are invalid");
            assert!(error.contains(missing), "{error}");
        }
    }

    #[test]
    fn variables_override_file() {
        let lookup = |name: &str| match name {
            SLOT_VARIABLE => Some("7".to_owned()),
            "CHANCERY_SEAL_PKCS11_KEY" => Some("other".to_owned()),
            _ => None,
        };
        let mut settings = crate::Settings::default();
        settings.seal.pkcs11 = Pkcs11Settings { token: None, ..complete_settings() };
        settings.apply_variables(&lookup).expect("reads");
        let config = settings.seal.pkcs11.clone().resolve().expect("resolves").expect("HSM is configured");
        assert_eq!((config.selector, config.key.as_str()), (TokenSelector::Slot(7), "other"));
        assert!(settings.apply_variables(&|name| (name == SLOT_VARIABLE).then(|| "x".to_owned())).is_err());
    }
}
