//! `chancery auth login` and `chancery auth logout`: single sign-on with OpenID Connect.

mod callback;
mod oidc;

use chancery_client::proto::access::v1::{GetLoginOptionsRequest, LoginOption, LogoutRequest};
use chancery_client::proto::cluster::v1::WhoAmIRequest;
use chancery_client::{BearerToken, Client, Config, Credentials, Error};
use clap::Args;
use cli_common::input::values::short_name;
use cli_common::output::fields::{format_fields, or_dash, rfc3339, table_time};
use cli_common::output::{note, printable};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use serde_json::json;
use transport::credentials::{CredentialsDir, Profile};
use types::{IdentityProviderName, Reason};
use zeroize::Zeroizing;

use self::oidc::Provider;

/// Arguments of `login`.
#[derive(Args, Debug)]
pub(crate) struct LoginArgs {
    /// Name of the identity provider to log in at; needed only if the cluster has several
    #[arg(long, value_name = "NAME")]
    identity_provider: Option<IdentityProviderName>,
    /// Use the device flow, for a browser on another machine
    #[arg(long)]
    device: bool,
    /// Print the URL without opening a browser
    #[arg(long)]
    no_browser: bool,
    /// Authenticate again even if the browser has a session at the provider, for policies that need a recent login
    #[arg(long, conflicts_with = "device")]
    reauthenticate: bool,
    /// Port on 127.0.0.1 that receives the browser's redirect [default: any free port]
    #[arg(long, value_name = "PORT", conflicts_with = "device")]
    port: Option<u16>,
    /// Name localhost instead of 127.0.0.1 in the redirect URI, for a provider that allows only that
    #[arg(long, conflicts_with = "device")]
    localhost: bool,
}

/// Logs in, and saves the login and the cluster in the credentials directory.
pub(crate) async fn run(args: LoginArgs, context: &Context) -> Result<(), Failure> {
    context.require_saved_credential("auth login")?;
    let saved = context.saved_cluster()?;
    let config = context.config(Credentials::anonymous(), saved.as_ref())?;
    let dir = CredentialsDir::create(context.credentials_dir()?)?;
    if dir.has_key() {
        let message = format!("`{}` holds an operator key, and cannot also hold a login", dir.path().display());
        return Err(Failure::new(Exit::Conflict, message).hint(
            "`chancery auth operator key unlock`, to type the key's passphrase only once; for single sign-on, \
             --credentials DIR with a new directory",
        ));
    }
    let anonymous = Client::connect(config.clone()).await?;
    let options = anonymous.tokens().login_options(GetLoginOptionsRequest {}).await?;
    let provider = choose_provider(options.identity_providers, args.identity_provider.as_ref())?;
    let provider = Provider::discover(provider).await?;
    let request = if args.device {
        provider.device_flow(!args.no_browser).await?
    } else {
        let host = if args.localhost { "localhost" } else { "127.0.0.1" };
        let port = args.port.unwrap_or(0);
        provider.code_flow(config.cluster_key_hash, host, port, !args.no_browser, args.reauthenticate).await?
    };
    let login = anonymous.tokens().login(request).await;
    let hint = "`chancery auth login --reauthenticate`, or ask an admin whether your account is deactivated";
    let login = login.hint_for(Reason::TokenRejected, hint)?;
    let token = Zeroizing::new(login.token);

    // A login without a profile is for an unknown cluster, so do not send it. A damaged one is just replaced.
    let previous = saved.as_ref().and_then(|_| dir.read_login(BearerToken::new).ok().flatten());
    let trust = anonymous.trust_document();
    dir.trust_cache().store(&trust, config.cluster_key_hash).map_err(Error::from)?;
    dir.write_profile(&Profile {
        name: login.principal.clone(),
        cluster_id: trust.statement().cluster_id,
        cluster_key_hash: config.cluster_key_hash,
        endpoints: config.endpoints.clone(),
    })?;
    dir.write_login(&token)?;
    let config = Config { trust_cache: Some(dir.trust_cache()), ..config };
    let with_token = |token| Config { credentials: Credentials::bearer(token), ..config.clone() };
    if let Some(previous) = previous
        && let Err(failure) = revoke(with_token(previous), context).await
    {
        note(&format!("warning: the previous login stays valid until it expires: {}", failure.message()));
    }

    let client = Client::connect(with_token(BearerToken::new(token.as_bytes())?)).await?;
    let caller = client.cluster().who_am_i(WhoAmIRequest {}).await?;
    let expire_time = login.expire_time.as_ref();
    let text = format_fields(&[
        ("logged in as", login.principal.clone()),
        ("groups", or_dash(&caller.groups.join(", "))),
        ("expires", table_time(expire_time)),
    ]);
    let view = json!({
        "principal": login.principal, "groups": caller.groups, "name": login.name, "expire_time": rfc3339(expire_time),
    });
    context.print_as(&view, &text)
}

/// Revokes the saved login and deletes it. The cluster stays in the directory, for the next login.
pub(crate) async fn logout(context: &Context) -> Result<(), Failure> {
    context.require_saved_credential("auth logout")?;
    let saved = context.saved_cluster()?;
    let token = saved.as_ref().map(|(dir, _)| dir.read_login(BearerToken::new)).transpose()?.flatten();
    let (Some((dir, profile)), Some(token)) = (&saved, token) else {
        return context.print_as(&json!({ "principal": null }), "not logged in");
    };
    let config = context.config(Credentials::bearer(token), saved.as_ref())?;
    revoke(config, context).await.map_err(|failure| failure.append("the login is still saved"))?;
    if !context.dry_run() {
        dir.remove_login()?;
    }
    context.print_as(&json!({ "principal": profile.name }), &format!("logged out {}", printable(&profile.name)))
}

/// Revokes the login in `config`. Succeeds if it has already expired or been revoked.
async fn revoke(config: Config, context: &Context) -> Result<(), Failure> {
    let request = LogoutRequest { validate_only: context.dry_run(), ..Default::default() };
    let tokens = context.connect(config).await?.tokens();
    match tokens.logout(request).await {
        Err(error) if error.reason() != Some(Reason::CredentialRejected) => Err(error.into()),
        _ => Ok(()),
    }
}

fn choose_provider(
    mut providers: Vec<LoginOption>,
    wanted: Option<&IdentityProviderName>,
) -> Result<LoginOption, Failure> {
    if providers.is_empty() {
        return Err(Failure::new(Exit::NotFound, "the cluster has no identity provider that allows logins")
            .hint("ask an admin to run `chancery auth identity-provider create` with `--client-id`"));
    }
    let names: Vec<&str> = providers.iter().map(|provider| short_name(&provider.name)).collect();
    let hint = format!("--identity-provider {}", names.join("|"));
    providers.retain(|provider| wanted.is_none_or(|name| short_name(&provider.name) == name.as_str()));
    match (providers.pop(), providers.is_empty()) {
        (Some(provider), true) => Ok(provider),
        (Some(_), false) => Err(Failure::new(Exit::Usage, "the cluster has several identity providers").hint(hint)),
        (None, _) => Err(Failure::new(Exit::NotFound, "no identity provider of that name allows logins").hint(hint)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn provider_is_never_guessed() {
        let choose = |names: &[&str], wanted: Option<&str>| {
            let option =
                |name: &&str| LoginOption { name: format!("identityProviders/{name}"), ..LoginOption::default() };
            let wanted = wanted.map(|name| IdentityProviderName::parse(name).expect("valid name"));
            choose_provider(names.iter().map(option).collect(), wanted.as_ref()).ok().map(|provider| provider.name)
        };
        assert_eq!(choose(&["a"], None).as_deref(), Some("identityProviders/a"));
        assert_eq!(choose(&["a", "b"], Some("a")).as_deref(), Some("identityProviders/a"));
        assert_eq!([choose(&["a", "b"], None), choose(&["a"], Some("b")), choose(&[], None)], [None, None, None]);
    }
}
