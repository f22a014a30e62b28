//! `chancery agent attestor`: manages attestors, which let agents join without a join token.

use std::path::PathBuf;

use chancery_client::proto::ca::v1::attestor::TrustSource;
use chancery_client::proto::ca::v1::{
    Attestor, AwsSigners, DeleteAttestorRequest, KubernetesTokens, ListAttestorsRequest, SetAttestorRequest,
    TokenIssuer, X509PopRoots,
};
use clap::{ArgGroup, Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{parse_duration, short_name, to_wire_duration};
use cli_common::output::fields::{cluster_key_hash, enum_name, fetch_status};
use cli_common::output::{Columns, note};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use transport::pki_file::PkiFile;
use types::{AttestorName, Millis, NamespaceName, Reason};

/// Subcommands of `attestor`.
#[derive(Subcommand, Debug)]
pub(crate) enum AttestorCommand {
    /// Create or replace an attestor
    Set(SetArgs),
    /// List the attestors
    List(FilterArgs),
    /// Delete an attestor; agents that joined through it stay enrolled
    Delete {
        /// Name of the attestor
        attestor: AttestorName,
    },
}

/// Arguments of `agent attestor set`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("trust_source").args(["issuer", "kubernetes", "roots", "aws_certificates"]).required(true)))]
pub(crate) struct SetArgs {
    /// Name of the attestor
    attestor: AttestorName,
    /// Trust JWTs from this OpenID Connect issuer; must match the iss claim exactly
    #[arg(long, value_name = "URL", requires = "audience")]
    issuer: Option<String>,
    /// Trust service account tokens that the nodes' Kubernetes API server confirms; a deleted pod's token is rejected
    #[arg(long, requires = "audience")]
    kubernetes: bool,
    /// Audience that the JWTs must have; choose a value that no other service uses
    #[arg(long, value_name = "NAME", conflicts_with_all = ["roots", "aws_certificates"])]
    audience: Option<String>,
    /// File with the issuer's JWK set; if omitted, the cluster fetches the keys from the issuer every five minutes
    #[arg(long, value_name = "FILE", conflicts_with_all = ["kubernetes", "roots", "aws_certificates"])]
    jwks: Option<PathBuf>,
    /// Trust machine certificates issued by the CAs in this file (PEM or DER)
    #[arg(long, value_name = "FILE")]
    roots: Option<PathBuf>,
    /// Trust the identity documents of EC2 instances; the file has AWS's RSA-2048 certificate of each region (PEM)
    #[arg(long, value_name = "FILE")]
    aws_certificates: Option<PathBuf>,
    /// For how long after its start an EC2 instance can enroll; raise it only while running instances enroll [default:
    /// 25h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    #[arg(conflicts_with_all = ["issuer", "kubernetes", "roots"])]
    max_instance_age: Option<Millis>,
    /// Condition that an agent must meet: NAME=VALUE, with one {variable} for the part that differs between machines;
    /// may be repeated, and all must match
    #[arg(long = "condition", value_name = "CONDITION", required = true)]
    conditions: Vec<String>,
    /// Template for the agent's name, using variables from the conditions: k8s-{node}
    #[arg(long, value_name = "NAME")]
    agent: String,
    /// Namespace whose identities these agents may serve; may be repeated [default: the value of --namespace]
    #[arg(long = "allowed-namespace", value_name = "NAMESPACE")]
    allowed_namespaces: Vec<NamespaceName>,
}

const ATTESTOR_COLUMNS: Columns<Attestor> = &[
    ("NAME", |attestor| short_name(&attestor.name).to_owned()),
    ("TRUST SOURCE", |attestor| match &attestor.trust_source {
        Some(TrustSource::Issuer(source)) => source.issuer.clone(),
        Some(TrustSource::Kubernetes(_)) => "Kubernetes TokenReview".to_owned(),
        Some(TrustSource::Aws(_)) => "AWS instance identity".to_owned(),
        Some(TrustSource::Roots(roots)) => format!("{} root CAs", roots.certificates.len()),
        None => "-".to_owned(),
    }),
    ("AGENT", |attestor| attestor.agent_id.clone()),
    ("NAMESPACES", |attestor| {
        attestor.allowed_namespaces.iter().map(|name| short_name(name)).collect::<Vec<_>>().join(" ")
    }),
    ("CONDITIONS", |attestor| attestor.conditions.join(" ")),
    ("STATUS", |attestor| {
        fetch_status(&enum_name(attestor.status().as_str_name(), "ATTESTOR_STATUS_"), &attestor.fetch_error)
    }),
];

pub(crate) async fn run(command: AttestorCommand, context: &Context) -> Result<(), Failure> {
    let agents = context.client().await?.agents();
    match command {
        AttestorCommand::Set(args) => set(args, context).await,
        AttestorCommand::List(args) => {
            let request = ListAttestorsRequest { filter: args.filter, ..Default::default() };
            context.print_messages(fetch_all(request, &agents).await?, ATTESTOR_COLUMNS)
        }
        AttestorCommand::Delete { attestor } => {
            let name = format!("attestors/{attestor}");
            let request =
                DeleteAttestorRequest { name: name.clone(), validate_only: context.dry_run(), ..Default::default() };
            agents.delete_attestor(request).await.hint_for(Reason::NotFound, "chancery agent attestor list")?;
            context.print_removed(&name, &format!("deleted {name}"))
        }
    }
}

async fn set(args: SetArgs, context: &Context) -> Result<(), Failure> {
    let trust_source = load_trust_source(&args)?;
    let evidence_flags = match trust_source {
        TrustSource::Roots(_) => "--evidence-cert FILE --evidence-key FILE",
        TrustSource::Aws(_) => "--evidence-aws",
        TrustSource::Issuer(_) | TrustSource::Kubernetes(_) => "--evidence-token FILE",
    };
    let namespaces =
        if args.allowed_namespaces.is_empty() { vec![context.namespace().clone()] } else { args.allowed_namespaces };
    let attestor = Attestor {
        name: format!("attestors/{}", args.attestor),
        conditions: args.conditions,
        agent_id: args.agent,
        allowed_namespaces: namespaces.iter().map(|name| format!("namespaces/{name}")).collect(),
        trust_source: Some(trust_source),
        ..Attestor::default()
    };
    let request =
        SetAttestorRequest { attestor: Some(attestor), validate_only: context.dry_run(), ..Default::default() };
    let client = context.client().await?;
    let stored = client.agents().set_attestor(request).await?;
    context.print_message_as(&stored, &format!("set {}", stored.name))?;
    let trust = client.trust_document();
    // Print the nodes' advertised addresses. The addresses in `--addr` may be reachable only from this machine, for
    // example through a tunnel.
    let addresses: Vec<String> = trust.statement().nodes.iter().map(|node| node.api_address.to_string()).collect();
    note(&format!(
        "on each machine, run: chancery agent run --attestor {} --cluster {} --cluster-key {} --addr {} {evidence_flags}",
        args.attestor,
        trust.statement().cluster_id,
        cluster_key_hash(&trust),
        addresses.join(",")
    ));
    Ok(())
}

fn load_trust_source(args: &SetArgs) -> Result<TrustSource, Failure> {
    let read = |path| PkiFile::open(path)?.parse(crypto::pki_file::certificates);
    match (args.issuer.clone(), args.audience.clone(), args.roots.as_deref(), args.aws_certificates.as_deref()) {
        (Some(issuer), Some(audience), ..) => {
            let use_discovery = args.jwks.is_none();
            let jwks = args.jwks.as_deref().map(cli_common::input::jwks_file::read).transpose()?.unwrap_or_default();
            Ok(TrustSource::Issuer(TokenIssuer { issuer, audience, jwks, use_discovery }))
        }
        (_, Some(audience), ..) if args.kubernetes => Ok(TrustSource::Kubernetes(KubernetesTokens { audience })),
        (_, _, Some(path), _) => Ok(TrustSource::Roots(X509PopRoots { certificates: read(path)? })),
        (_, _, _, Some(path)) => {
            let max_instance_age = args.max_instance_age.map(to_wire_duration);
            Ok(TrustSource::Aws(AwsSigners { certificates: read(path)?, max_instance_age }))
        }
        _ => Err(Failure::new(Exit::Usage, "the attestor needs a JWT issuer or root certificates to trust")
            .hint("--issuer URL, --kubernetes, --roots FILE or --aws-certificates FILE")),
    }
}
