//! The `CHANCERY_*` environment variables, which override the configuration file.

use std::str::FromStr;

use serde::de::DeserializeOwned;

use crate::{ConfigError, Settings};

const NUMBER: &str = "a whole number";

impl Settings {
    /// Replaces each setting whose variable `lookup` finds. The other settings can be set only in the file.
    pub(crate) fn apply_variables(&mut self, lookup: &dyn Fn(&str) -> Option<String>) -> Result<(), ConfigError> {
        let env = Environment(lookup);
        env.read("CHANCERY_DATA_DIR", &mut self.data_dir)?;
        env.read("CHANCERY_SITE", &mut self.site)?;
        env.read("CHANCERY_DRAIN_PERIOD", &mut self.drain_period)?;
        env.read("CHANCERY_API_LISTEN", &mut self.api.listen)?;
        env.read("CHANCERY_API_ADVERTISE", &mut self.api.advertise)?;
        env.parse("CHANCERY_CONNECTIONS_MAX", &mut self.connections.max, NUMBER)?;
        env.parse("CHANCERY_CONNECTIONS_PER_ADDRESS", &mut self.connections.per_address, NUMBER)?;
        env.read("CHANCERY_TLS_CERTIFICATE", &mut self.tls.certificate)?;
        env.read("CHANCERY_TLS_KEY", &mut self.tls.key)?;
        env.read("CHANCERY_PEER_LISTEN", &mut self.peer.listen)?;
        env.read("CHANCERY_PEER_ADVERTISE", &mut self.peer.advertise)?;
        env.read("CHANCERY_HEALTH_LISTEN", &mut self.health.listen)?;
        env.read("CHANCERY_WEB_LISTEN", &mut self.web.listen)?;
        env.read("CHANCERY_WEB_ISSUER", &mut self.web.issuer)?;
        env.read("CHANCERY_WEB_CERTIFICATE", &mut self.web.certificate)?;
        env.read("CHANCERY_WEB_KEY", &mut self.web.key)?;
        env.read("CHANCERY_WEB_AUTHORITIES", &mut self.web.authorities)?;
        env.read("CHANCERY_PKI_LISTEN", &mut self.pki.listen)?;
        env.read("CHANCERY_VAULT_LISTEN", &mut self.vault.listen)?;
        env.read("CHANCERY_AWS_LISTEN", &mut self.aws.listen)?;
        env.read("CHANCERY_KMIP_LISTEN", &mut self.kmip.listen)?;
        env.parse("CHANCERY_CONSOLE_ENABLED", &mut self.console.enabled, "`true` or `false`")?;
        env.read("CHANCERY_CONSOLE_URL", &mut self.console.url)?;
        env.read("CHANCERY_CONSOLE_LISTEN", &mut self.console.listen)?;
        env.read("CHANCERY_SEAL_TYPE", &mut self.seal.kind)?;
        env.read("CHANCERY_SEAL_PASSPHRASE_FILE", &mut self.seal.passphrase_file)?;
        env.read("CHANCERY_SEAL_AWSKMS_KEY_ID", &mut self.seal.awskms.key_id)?;
        env.read("CHANCERY_SEAL_AWSKMS_REGION", &mut self.seal.awskms.region)?;
        env.read("CHANCERY_SEAL_PKCS11_MODULE", &mut self.seal.pkcs11.module)?;
        env.read("CHANCERY_SEAL_PKCS11_TOKEN", &mut self.seal.pkcs11.token)?;
        env.parse("CHANCERY_SEAL_PKCS11_SLOT", &mut self.seal.pkcs11.slot, NUMBER)?;
        env.read("CHANCERY_SEAL_PKCS11_KEY", &mut self.seal.pkcs11.key)?;
        env.read("CHANCERY_SEAL_PKCS11_PIN_FILE", &mut self.seal.pkcs11.pin_file)?;
        env.parse("CHANCERY_AUDIT_RESERVE_BYTES", &mut self.audit.reserve_bytes, "a whole number of bytes")?;
        if let Some(list) = lookup("CHANCERY_BACKUP_RECIPIENTS") {
            self.backup.recipients = Some(list.split(',').map(|one| one.trim().to_owned()).collect());
        }
        env.read("CHANCERY_BACKUP_DIR", &mut self.backup.dir)?;
        env.read("CHANCERY_BACKUP_URL", &mut self.backup.url)?;
        env.read("CHANCERY_BACKUP_EVERY", &mut self.backup.every)?;
        env.read("CHANCERY_BACKUP_RETENTION", &mut self.backup.retention)?;
        env.parse("CHANCERY_BACKUP_KEEP", &mut self.backup.keep, NUMBER)?;
        env.read("CHANCERY_BACKUP_SITE", &mut self.backup.site)?;
        env.read("CHANCERY_COMPLIANCE_EVERY", &mut self.compliance.every)?;
        env.read("CHANCERY_LOG_LEVEL", &mut self.log.level)?;
        env.read("CHANCERY_LOG_FORMAT", &mut self.log.format)
    }
}

struct Environment<'a>(&'a dyn Fn(&str) -> Option<String>);

impl Environment<'_> {
    /// Overrides a setting that is a string in the file, and accepts the same values as the file.
    fn read<T: DeserializeOwned>(&self, name: &'static str, setting: &mut Option<T>) -> Result<(), ConfigError> {
        let Some(text) = self.0(name) else { return Ok(()) };
        let invalid = |error: toml::de::Error| ConfigError::Variable { name, reason: error.message().to_owned() };
        *setting = Some(toml::Value::String(text).try_into().map_err(invalid)?);
        Ok(())
    }

    /// Overrides a number or a Boolean. `expected` describes the valid values in the error.
    fn parse<T: FromStr>(
        &self,
        name: &'static str,
        setting: &mut Option<T>,
        expected: &str,
    ) -> Result<(), ConfigError> {
        let Some(text) = self.0(name) else { return Ok(()) };
        let invalid = |_| ConfigError::Variable { name, reason: format!("expected {expected}") };
        *setting = Some(text.parse().map_err(invalid)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::Settings;

    /// Returns the settings whose names contain `listen`, as `table.name`. The debug output also has unset ones.
    fn listener_settings() -> BTreeSet<String> {
        let settings = Settings::from_toml(include_str!("../../../deploy/conf/chancery_full.toml")).expect("valid");
        let text = format!("{settings:#?}");
        let mut table = "";
        let mut listeners = BTreeSet::new();
        for (field, _) in text.lines().filter_map(|line| line.strip_prefix("    ")?.split_once(": ")) {
            if !field.starts_with(' ') {
                table = field;
            }
            if field.contains("listen") {
                listeners.insert(format!("{table}.{}", field.trim_start()));
            }
        }
        listeners
    }

    #[test]
    fn helm_chart_knows_every_listener() {
        let lines = include_str!("../../../deploy/helm/chancery/listeners.yaml").lines();
        let mut known = BTreeSet::new();
        for (table, _) in lines.filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(':')) {
            let variable = format!("CHANCERY_{}_LISTEN", table.to_uppercase());
            let lookup = |name: &str| (name == variable).then(|| "not an address".to_owned());
            assert!(Settings::default().apply_variables(&lookup).is_err(), "the server does not read {variable}");
            known.insert(format!("{table}.listen"));
        }
        assert_eq!(known, listener_settings(), "update deploy/helm/chancery/listeners.yaml");
    }
}
