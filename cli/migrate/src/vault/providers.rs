//! Recreates the trust of a JWT or Kubernetes auth method as an identity provider.

use std::collections::BTreeSet;

use chancery_client::proto::access::v1::IdentityProvider;
use cli_common::{Exit, Failure};
use kms::Algorithm;
use manifest::Document;
use serde_json::{Value, json};

use super::auth_roles::Method;
use super::client::Data;
use super::plan::Plan;
use crate::report::{Action, Item, Urgency};

/// The advice for an auth method that restricts the signature algorithms.
pub(super) const ANY_ALGORITHM: &str = "Chancery does not enforce `jwt_supported_algs`: it accepts every asymmetric \
                                        algorithm that fits one of the provider's keys. If that is acceptable, pass \
                                        `--accept-wider auth/METHOD=algorithms` to `verify` and `finish`.";
/// The advice for Kubernetes logins.
pub(super) const DELETED_PODS: &str = "Unlike Vault, Chancery does not call Kubernetes' TokenReview at a login, so the \
                                       token of a deleted pod or service account logs in until it expires. Give the \
                                       pods projected tokens with a short `expirationSeconds`, and pass \
                                       `--accept-wider auth/METHOD=deleted-pods` to `verify` and `finish`.";

/// Finds or plans the identity provider whose JWTs an auth method trusts, and returns its name. The keys of an existing
/// one change only with `--overwrite`.
pub(super) fn plan(plan: &mut Plan<'_>, method: &Method) -> Option<String> {
    let id = kms::vault::unique_name(&format!("vault-{}", method.template.auth_path));
    let name = format!("identityProviders/{id}");
    let own = plan.providers.iter().find(|provider| provider.name == name).cloned();
    let mut item = Item::new("auth-method", &method.path, Action::Unchanged, "");
    let wanted = to_provider(name, &method.config);
    if wanted.is_none() && own.is_some() {
        let text = "Vault does not store the keys of these JWTs, so they were not compared. Update the identity \
                    provider here whenever they change.";
        item.advise(Urgency::BeforeSwitch, text);
    }
    let Some(wanted) = wanted.or_else(|| own.clone().map(|own| with_required_issuer(own, &method.config))) else {
        item.action = Action::Skip;
        let text = format!(
            "Vault does not store the keys of these JWTs, so their roles move once you trust them: `chancery auth \
             identity-provider create {id} --url ISSUER --jwks FILE`. For Kubernetes, `kubectl get --raw \
             /openid/v1/jwks` prints the file."
        );
        item.advise(Urgency::BeforeApply, text);
        advise_unenforced(&mut item, &method.config);
        plan.note(item);
        return None;
    };
    // A URL alone does not identify a provider, because Kubernetes clusters often share theirs.
    let equal = plan.providers.iter().find(|it| it.url == wanted.url && has_same_keys(it, &wanted));
    let mut documents = Vec::new();
    let provider = match own.or_else(|| equal.cloned()) {
        Some(existing) if has_same_keys(&existing, &wanted) => existing,
        Some(existing) if plan.migration.overwritten.contains(&method.path) => {
            let IdentityProvider { url, jwks, use_discovery, ca_certificates, .. } = wanted;
            let provider = IdentityProvider { url, jwks, use_discovery, ca_certificates, ..existing };
            documents.push(Document::new("IdentityProvider", &provider));
            provider
        }
        Some(existing) => {
            let message =
                format!("it trusts other keys or issuers than Vault: run `apply --overwrite {}`", method.path);
            item.fail(&Failure::new(Exit::Unverified, message));
            existing
        }
        None => {
            documents.push(Document::new("IdentityProvider", &wanted));
            plan.providers.push(wanted.clone());
            wanted
        }
    };
    advise_unenforced(&mut item, &method.config);
    item.target.clone_from(&provider.name);
    plan.declare(item, documents);
    Some(provider.name)
}

/// Reports the checks of an auth method that Chancery does not make. This includes a method that cannot move yet,
/// because the user must know them before `apply` changes Vault.
fn advise_unenforced(item: &mut Item, config: &Data) {
    if !config.list("jwt_supported_algs").is_empty() {
        item.advise(Urgency::BeforeSwitch, ANY_ALGORITHM);
    }
    // Once the method can move, each new login role has this advice.
    if item.action == Action::Skip && !config.text("kubernetes_host").is_empty() {
        item.advise(Urgency::BeforeSwitch, DELETED_PODS);
    }
}

/// Returns whether `provider` has the keys of `wanted`, and accepts no other issuer.
fn has_same_keys(provider: &IdentityProvider, wanted: &IdentityProvider) -> bool {
    // The member `n` identifies an RSA key, and `x` any other.
    let keys = |provider: &IdentityProvider| {
        let set: Value = serde_json::from_str(&provider.jwks).unwrap_or_default();
        let keys = set.get("keys").and_then(Value::as_array).into_iter().flatten();
        keys.filter_map(|key| Some(key.get("n").or_else(|| key.get("x"))?.to_string())).collect::<BTreeSet<_>>()
    };
    provider.use_discovery == wanted.use_discovery
        && (provider.url == wanted.url || wanted.url == "*")
        && (wanted.use_discovery || keys(provider) == keys(wanted))
}

/// Returns the `iss` claim that an auth method requires, if any.
fn required_issuer(config: &Data) -> Option<&str> {
    let issuer = if config.flag("disable_iss_validation") { "" } else { config.text("issuer") };
    [config.text("bound_issuer"), issuer, config.text("oidc_discovery_url")].into_iter().find(|url| !url.is_empty())
}

/// Returns what a provider that the user created should be: Vault knows its issuer even without storing its keys.
fn with_required_issuer(provider: IdentityProvider, config: &Data) -> IdentityProvider {
    let url = required_issuer(config).unwrap_or(&provider.url).to_owned();
    IdentityProvider { url, ..provider }
}

/// Converts the configuration of a JWT or Kubernetes auth method, if it has a source of keys that works here.
fn to_provider(name: String, config: &Data) -> Option<IdentityProvider> {
    let discovery = config.text("oidc_discovery_url");
    // Like Vault without an issuer, the URL `*` accepts whatever the keys have signed.
    let url = required_issuer(config).unwrap_or("*").to_owned();
    if url.trim_end_matches('/') == discovery.trim_end_matches('/') {
        let ca_certificates = crypto::pki_file::certificates(config.text("oidc_discovery_ca_pem").as_bytes());
        let ca_certificates = ca_certificates.unwrap_or_default();
        return Some(IdentityProvider {
            name,
            url,
            use_discovery: true,
            ca_certificates,
            ..IdentityProvider::default()
        });
    }
    let pems = [config.list("jwt_validation_pubkeys"), config.list("pem_keys")].concat();
    let keys: Option<Vec<Value>> = pems.iter().map(|pem| to_jwk(pem)).collect();
    let jwks = json!({"keys": keys.filter(|keys| !keys.is_empty())?}).to_string();
    Some(IdentityProvider { name, url, jwks, ..IdentityProvider::default() })
}

fn to_jwk(pem: &str) -> Option<Value> {
    let spki = crypto::pki_file::public_key(pem.as_bytes()).ok()?;
    let algorithm = match spki.len() {
        44 => "ED25519",
        91 => "ECDSA_P256_SHA_256",
        120 => "ECDSA_P384_SHA_384",
        _ => "RSA_PSS_2048_SHA_256",
    };
    let mut jwk: Value =
        serde_json::from_str(&kms::public_key::to_jwk(Algorithm::parse(algorithm)?, &spki, "")?).ok()?;
    // Vault accepts a key with any of its algorithms, and ignores key IDs.
    jwk.as_object_mut()?.retain(|member, _| member != "alg" && member != "kid");
    Some(jwk)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn method_that_cannot_move_yet_reports_unenforced_checks() {
        for (config, expected) in [
            (json!({"jwks_url": "https://ci", "jwt_supported_algs": ["PS256"]}), ANY_ALGORITHM),
            (json!({"jwks_url": "https://ci", "jwt_supported_algs": []}), ""),
            (json!({"kubernetes_host": "https://k8s"}), DELETED_PODS),
        ] {
            let mut item = Item::new("auth-method", "auth/m", Action::Skip, "");
            advise_unenforced(&mut item, &Data(config));
            assert_eq!(item.advice.into_iter().map(|advice| advice.text).collect::<String>(), expected);
        }
    }

    #[test]
    fn issuer_is_compared_even_if_keys_cannot_be() {
        for (config, url, is_accepted) in [
            (json!({"jwks_url": "https://ci", "bound_issuer": "ci"}), "ci", true),
            (json!({"jwks_url": "https://ci", "bound_issuer": "ci"}), "*", false),
            (json!({"jwks_url": "https://ci", "bound_issuer": "ci"}), "other", false),
            (json!({"jwks_url": "https://ci"}), "other", true),
            (json!({"issuer": "k8s"}), "*", false),
            (json!({"issuer": "k8s", "disable_iss_validation": true}), "*", true),
        ] {
            let own = IdentityProvider { url: url.to_owned(), ..IdentityProvider::default() };
            let wanted = with_required_issuer(own.clone(), &Data(config));
            assert_eq!(has_same_keys(&own, &wanted), is_accepted, "{url} instead of {}", wanted.url);
        }
    }

    #[test]
    fn issuer_is_optional_and_keys_are_compared() {
        let key = "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=\n\
                   -----END PUBLIC KEY-----\n";
        for (config, url) in [
            (json!({"jwt_validation_pubkeys": [key]}), "*"),
            (json!({"pem_keys": [key], "issuer": "k8s", "disable_iss_validation": true}), "*"),
            (json!({"pem_keys": [key], "issuer": "k8s"}), "k8s"),
        ] {
            assert_eq!(to_provider(String::new(), &Data(config)).expect("has keys").url, url);
        }
        let other = key.replace("Gb9E", "Gb9F");
        let provider = |keys: &[&str]| to_provider(String::new(), &Data(json!({"pem_keys": keys}))).expect("has keys");
        assert!(has_same_keys(&provider(&[key, &other]), &provider(&[&other, key])));
        assert!(!has_same_keys(&provider(&[key, &other]), &provider(&[key])));
        let bound = IdentityProvider { url: "ci".to_owned(), ..provider(&[key]) };
        assert!(has_same_keys(&bound, &provider(&[key])) && !has_same_keys(&provider(&[key]), &bound));
    }
}
