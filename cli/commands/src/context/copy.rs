//! `chancery context copy`: lets an operator use a copy of a cluster beside the original (docs/operate/copy.md).

use chancery_client::{Client, Config, Error};
use cli_common::context::named::{self, NamedContext, NamedContexts};
use cli_common::input::values::now;
use cli_common::{Context, Exit, Failure};
use crypto::sign::P256Signer;
use serde_json::json;
use transport::credentials::{CredentialsDir, Profile};
use transport::tls::Identity;

/// Creates the context `name` for the cluster at `--addr`, with the current operator's key. It only reads the current
/// credentials.
pub(super) async fn run(name: String, context: &Context) -> Result<(), Failure> {
    // The environment variables probably name the original.
    let is_named = context.is_explicit("addr") && context.is_explicit("cluster-key");
    let Some(cluster_key_hash) = context.cluster_key().filter(|_| is_named) else {
        return Err(Failure::new(Exit::Usage, "the copy's address and cluster key are required")
            .hint("pass the `--addr` and `--cluster-key` that `chancery backup copy` printed"));
    };
    let Some((source, profile)) = context.saved_cluster()?.filter(|(dir, _)| dir.has_key()) else {
        let message = format!("`{}` has no enrolled key", context.credentials_dir()?.display());
        let hint = "if you use single sign-on, create a context with `chancery context create`, and log in to the copy";
        return Err(Failure::new(Exit::Usage, message).hint(hint));
    };
    let mut contexts = NamedContexts::load()?;
    let path = named::config_dir()?.join(&name);
    if contexts.contexts.contains_key(&name) {
        return Err(Failure::new(Exit::Conflict, format!("context `{name}` already exists")).hint("use another name"));
    }
    if path.exists() {
        return Err(Failure::new(Exit::Conflict, format!("`{}` already exists", path.display()))
            .hint("use another name, or delete that directory if it belongs to an earlier copy"));
    }

    // Any client key may fetch the trust document, so the operator's key can stay encrypted.
    let identity = Identity::self_signed(&P256Signer::generate(), &profile.name, now())?;
    let endpoints = context.addresses().to_vec();
    let config = Config { timeout: context.timeout(), ..Config::new(endpoints.clone(), identity, cluster_key_hash) };
    let document = Client::connect(config).await?.trust_document();
    let cluster_id = document.statement().cluster_id;

    let dir = CredentialsDir::create(&path)?;
    dir.copy_key_from(&source)?;
    dir.trust_cache().store(&document, cluster_key_hash).map_err(Error::from)?;
    dir.write_profile(&Profile { name: profile.name, cluster_id, cluster_key_hash, endpoints })?;
    let view = json!({ "name": name, "cluster_id": cluster_id.to_hex(), "credentials": path.display().to_string() });
    let text = format!("created context {name} for cluster {cluster_id}; use it with {}={name}", named::VARIABLE);
    contexts.contexts.insert(name, NamedContext { credentials: path, namespace: None });
    contexts.save()?;
    context.print_as(&view, &text)
}
