//! Lists the global flags that each command uses. Passing any other global flag is a usage error, so no flag is
//! silently ignored.
//!
//! Values from environment variables are not checked, because users set them once for many different commands.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, FromArgMatches as _};
use types::NamespaceName;

use super::{Cli, help};

/// Long names of global flags.
type Flags = &'static [&'static str];

const CONNECT: Flags = &["addr", "credentials", "passphrase-file", "token-file", "svid", "cluster-key", "timeout"];
const OUTPUT: Flags = &["output"];
const NAMESPACE: Flags = &["namespace"];
/// For a command that changes the cluster's state.
const CHANGE: Flags = &["dry-run", "show-index"];
/// For a read that a node serves from its local state.
const LOCAL_READ: Flags = &["after", "show-index"];
/// For a read that is linearizable unless `--stale` is given.
const READ: Flags = &["stale", "after", "show-index"];

/// The global flags that each command accepts. A rule for `ca` also covers subcommands such as `ca root`, and the
/// longest matching name wins. A name that ends with a flag, such as `backup list --dir`, matches only when that flag
/// is given.
const RULES: &[(&[&str], &[Flags])] = &[
    (&["server", "dev-workload", "completions", "agent svid"], &[]),
    (&["dev", "doctor", "version", "crypto decrypt-response"], &[OUTPUT]),
    (&["context"], &[OUTPUT, &["dry-run"]]),
    (&["context create", "context update"], &[OUTPUT, NAMESPACE, &["credentials", "dry-run"]]),
    (&["context list"], &[OUTPUT]),
    (&["agent run"], &[&["addr", "cluster-key"]]),
    (&["agent health"], &[OUTPUT, &["timeout"]]),
    (&["agent svid fetch"], &[OUTPUT, &["timeout"]]),
    (
        &[
            "agent svid watch",
            "agent svid token",
            "agent svid validate",
            "backup keygen",
            "backup list --dir",
            "audit verify --dir",
        ],
        &[OUTPUT],
    ),
    (&["seal status --socket", "seal unseal --socket", "seal seal --socket"], &[OUTPUT]),
    (&["cluster set-addresses", "cluster recovery show-pins"], &[OUTPUT]),
    (&["cluster recover"], &[OUTPUT, &["cluster-key", "dry-run"]]),
    (&["init", "auth operator recover"], &[OUTPUT, &["addr", "credentials", "passphrase-file"]]),
    (&["kubernetes"], &[OUTPUT]),
    (&["kubernetes csi-driver"], &[]),
    (&["kubernetes kms-plugin"], &[CONNECT, NAMESPACE]),
    (&["kubernetes init"], &[OUTPUT, &["credentials", "passphrase-file", "timeout", "dry-run"]]),
    (
        &["auth operator key create", "auth operator key change-passphrase", "auth operator key unlock"],
        &[OUTPUT, &["credentials", "passphrase-file"]],
    ),
    (&["auth operator key lock"], &[OUTPUT, &["credentials"]]),
    (
        &["auth operator key join", "auth login", "context copy"],
        &[OUTPUT, &["addr", "credentials", "cluster-key", "timeout"]],
    ),
    (&["auth logout", "context pin"], &[OUTPUT, &["addr", "credentials", "cluster-key", "timeout", "dry-run"]]),
    (&["backup verify", "backup restore", "backup copy", "backup drill"], &[OUTPUT, &["credentials", "cluster-key"]]),
    // Commands on the resources of a namespace.
    (&["key", "entry", "security identity"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (
        &[
            "key list",
            "key describe",
            "key versions",
            "key forecast",
            "key rewrap-status",
            "key identify",
            "key public-key",
            "key alias list",
            "key alias describe",
            "entry list",
            "entry describe",
            "security identity list",
            "role list",
        ],
        &[CONNECT, OUTPUT, NAMESPACE, READ],
    ),
    (
        &[
            "encrypt",
            "decrypt",
            "crypto data-key",
            "crypto random",
            "crypto sign",
            "crypto verify",
            "crypto mac",
            "key export",
            "key usage",
            "audit search",
            "cluster expiring",
        ],
        &[CONNECT, OUTPUT, NAMESPACE, LOCAL_READ],
    ),
    (&["key rewrap-status --all-namespaces"], &[CONNECT, OUTPUT, READ]),
    (&["crypto rewrap"], &[CONNECT, OUTPUT, NAMESPACE, LOCAL_READ, &["dry-run"]]),
    (&["privacy mask", "privacy unmask", "privacy remask"], &[CONNECT, OUTPUT, NAMESPACE, LOCAL_READ]),
    (&["entry watch", "audit tail"], &[CONNECT, OUTPUT, NAMESPACE]),
    (&["role", "auth operator enroll --role", "agent attestor set"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["privacy subject", "privacy hold"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["privacy subject describe", "privacy subject list", "privacy hold list"], &[CONNECT, OUTPUT, NAMESPACE, READ]),
    (&["privacy subject encrypt", "privacy subject decrypt"], &[CONNECT, OUTPUT, NAMESPACE, LOCAL_READ]),
    (&["privacy subject receipt"], &[CONNECT, OUTPUT, NAMESPACE]),
    (&["privacy subject verify"], &[OUTPUT]),
    (&["policy schema", "policy validate --cluster-wide"], &[OUTPUT]),
    (&["policy validate", "policy test"], &[OUTPUT, NAMESPACE]),
    (&["apply", "policy delete", "policy mark-reviewed"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (
        &["apply --cluster-wide", "policy delete --cluster-wide", "policy mark-reviewed --cluster-wide"],
        &[CONNECT, OUTPUT, CHANGE],
    ),
    (&["cluster export"], &[CONNECT, OUTPUT, NAMESPACE, READ]),
    (&["policy"], &[CONNECT, OUTPUT, NAMESPACE, READ]),
    (
        &[
            "policy list --cluster-wide",
            "policy describe --cluster-wide",
            "policy diff --cluster-wide",
            "policy advise --cluster-wide",
        ],
        &[CONNECT, OUTPUT, READ],
    ),
    (&["policy status"], &[CONNECT, OUTPUT]),
    // These take no `--namespace`: they apply to the whole cluster, or another argument sets their scope.
    (
        &["namespace", "auth approval", "ca", "ca root prepare", "ca root activate", "ca root set-names"],
        &[CONNECT, OUTPUT, CHANGE],
    ),
    (
        &[
            "cluster",
            "auth operator",
            "agent",
            "auth group",
            "seal rotate-root-key",
            "seal rekey",
            "seal approve",
            "seal peer-unseal",
            "role grant --cluster-wide",
            "role revoke --cluster-wide",
            "auth operator enroll --cluster-wide",
            "agent attestor set --allowed-namespace",
        ],
        &[CONNECT, OUTPUT, CHANGE],
    ),
    (
        &[
            "ca root",
            "cluster token list",
            "cluster recovery status",
            "namespace list",
            "namespace describe",
            "ca federation list",
            "auth approval list",
            "auth approval describe",
            "auth approval rules",
            "auth operator list",
            "auth group list",
            "auth group describe",
            "agent list",
            "agent attestor list",
        ],
        &[CONNECT, OUTPUT, READ],
    ),
    (&["cluster mount create"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["cluster mount list"], &[CONNECT, OUTPUT, READ]),
    (&["auth kmip", "migrate kmip"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["auth aws"], &[CONNECT, NAMESPACE]),
    (&["auth aws credentials"], &[CONNECT, OUTPUT, NAMESPACE]),
    (&["security risk list", "auth user"], &[CONNECT, OUTPUT, READ]),
    (&["security response list", "security budgets"], &[CONNECT, OUTPUT, NAMESPACE, READ]),
    (&["security", "security settings --learning-period"], &[CONNECT, OUTPUT, CHANGE]),
    (&["security settings --deferred-audit-sync"], &[CONNECT, OUTPUT, CHANGE]),
    (&["security settings --max-contained", "security settings --response-duration"], &[CONNECT, OUTPUT, CHANGE]),
    (&["security canary"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["security canary list", "security finding list"], &[CONNECT, OUTPUT, NAMESPACE, READ]),
    (
        &[
            "security rule list",
            "security rule describe",
            "security indicator list",
            "security indicator describe",
            "security window list",
            "security settings",
            "security finding describe",
        ],
        &[CONNECT, OUTPUT, READ],
    ),
    (&["security compliance check", "security compliance exception list"], &[CONNECT, OUTPUT, READ]),
    (&["security compliance report"], &[CONNECT, OUTPUT]),
    (&["security compliance verify"], &[OUTPUT]),
    (&["security rule validate"], &[OUTPUT]),
    (&["security replay"], &[CONNECT, OUTPUT]),
    (&["ca federation bundle"], &[CONNECT, OUTPUT, READ]),
    (
        &[
            "auth whoami",
            "status",
            "cluster status",
            "cluster lease show",
            "cluster limits show",
            "ca status",
            "seal peer-unseal show",
            "audit",
            "backup list",
        ],
        &[CONNECT, OUTPUT, LOCAL_READ],
    ),
    (&["auth identity-provider", "auth token", "console", "audit accept-gap"], &[CONNECT, OUTPUT, CHANGE]),
    (&["auth identity-provider list", "auth identity-provider describe", "auth token list"], &[CONNECT, OUTPUT, READ]),
    (&["auth login-role"], &[CONNECT, OUTPUT, CHANGE]),
    (&["auth login-role create"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["auth login-role list", "auth login-role describe"], &[CONNECT, OUTPUT, READ]),
    (&["ca bundle"], &[CONNECT, OUTPUT, LOCAL_READ]),
    (&["ca bundle external", "ca bundle root"], &[CONNECT, OUTPUT, CHANGE]),
    (&["ca bundle external describe", "ca bundle root show"], &[CONNECT, OUTPUT, READ]),
    (
        &["ca issue", "ca certificate", "ca profile", "ca acme-key", "ca acme-account"],
        &[CONNECT, OUTPUT, NAMESPACE, CHANGE],
    ),
    (
        &[
            "ca profile list",
            "ca profile describe",
            "ca certificate list",
            "ca certificate describe",
            "ca certificate export",
            "ca acme-key list",
            "ca acme-account list",
        ],
        &[CONNECT, OUTPUT, NAMESPACE, READ],
    ),
    (&["ca issuer create --private-key"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["ca issuer list", "ca issuer describe", "ca issuer csr", "ca issuer chain", "ca crl"], &[CONNECT, OUTPUT, READ]),
    (&["migrate"], &[CONNECT, OUTPUT]),
    (&["migrate vault plan", "migrate spire plan"], &[CONNECT, OUTPUT, NAMESPACE]),
    (&["migrate vault apply", "migrate spire apply"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["migrate vault finish", "migrate spire finish"], &[CONNECT, OUTPUT, CHANGE]),
    (&["security status"], &[CONNECT, OUTPUT]),
    (&["security graph"], &[CONNECT, OUTPUT, NAMESPACE]),
    (&["seal", "backup"], &[CONNECT, OUTPUT]),
    (&["seal add", "seal delete", "cluster drain", "cluster transfer-leader"], &[CONNECT, OUTPUT, &["dry-run"]]),
];

/// Parses the command line and rejects global flags that the command does not use.
pub(crate) fn parse(arguments: impl IntoIterator<Item = impl Into<OsString>>) -> Result<Cli, clap::Error> {
    let arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
    let mut root = help::command();
    let matches = root.try_get_matches_from_mut(&arguments);
    let matches = matches.map_err(|error| help::explain(error, &arguments))?;
    let mut cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut root))?;
    let (path, explicit) = explicit_flags(&root, &matches);
    let names: Vec<&str> = explicit.iter().filter_map(|arg| arg.get_long()).collect();
    let (rule, allowed) = find_rule(&path, &names).unwrap_or_default();
    let mut globals = explicit.iter().filter(|arg| arg.is_global_set()).filter_map(|arg| arg.get_long());
    if let Some(flag) = globals.find(|flag| !allowed.iter().any(|flags| flags.contains(flag))) {
        let command = if rule.contains(" --") { rule } else { path.as_str() };
        let message = format!("`--{flag}` does not apply to `chancery {command}`: remove it\n");
        return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
    }
    let reads_backups = matches!(rule, "backup verify" | "backup restore" | "backup copy" | "backup drill");
    if cli.globals.cluster_key.len() > 1 && !reads_backups {
        let message = format!("`chancery {path}` takes only one `--cluster-key`\n");
        return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
    }
    let edits_contexts = path.starts_with("context ") && !matches!(rule, "context pin" | "context copy");
    cli.globals.uses_context =
        !edits_contexts && allowed.concat().iter().any(|flag| matches!(*flag, "credentials" | "namespace"));
    cli.globals.has_default_namespace = matches.value_source("namespace") == Some(ValueSource::DefaultValue);
    cli.globals.explicit = names.into_iter().map(str::to_owned).collect();
    Ok(cli)
}

/// Adds `--namespace` to each command in a message or hint that takes it and names no namespace. A command starts with
/// `chancery` at the start of the text or after a backtick.
pub(crate) fn add_namespace(text: &str, namespace: &NamespaceName) -> String {
    let add = |part: &str| {
        let (command, rest) = part.split_at(part.find([';', ',', '(']).unwrap_or(part.len()));
        let path = command.strip_prefix("chancery ")?.trim_end();
        let flags: Vec<&str> = path.split(' ').filter_map(|word| word.strip_prefix("--")).collect();
        let has_scope = flags.iter().any(|flag| matches!(*flag, "namespace" | "cluster-wide" | "help"));
        let is_needed = !has_scope && !path.contains("namespaces/") && !path.starts_with("context ");
        let takes_it = find_rule(path, &[])?.1.concat().contains(&"namespace");
        let space = if command.ends_with(' ') { " " } else { "" };
        (is_needed && takes_it).then(|| format!("chancery {path} --namespace {namespace}{space}{rest}"))
    };
    let text = text.replace("--namespace NAMESPACE", &format!("--namespace {namespace}"));
    text.split('`').map(|part| add(part).unwrap_or_else(|| part.to_owned())).collect::<Vec<_>>().join("`")
}

/// Returns the subcommand's path, such as `key list`, and the arguments that were given on the command line.
fn explicit_flags<'a>(mut command: &'a clap::Command, mut matches: &ArgMatches) -> (String, Vec<&'a Arg>) {
    let mut path = Vec::new();
    while let Some((name, inner)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        path.push(name);
        command = subcommand;
        matches = inner;
    }
    let explicit: Vec<_> =
        matches.ids().filter(|id| matches.value_source(id.as_str()) == Some(ValueSource::CommandLine)).collect();
    (path.join(" "), command.get_arguments().filter(|arg| explicit.contains(&arg.get_id())).collect())
}

fn find_rule(path: &str, explicit: &[&str]) -> Option<(&'static str, &'static [Flags])> {
    let applies = |name: &str| match name.split_once(" --") {
        Some((command, flag)) => command == path && explicit.contains(&flag),
        None => path.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with(' ')),
    };
    let rules = RULES.iter().flat_map(|(names, flags)| names.iter().map(move |name| (*name, *flags)));
    rules.filter(|(name, _)| applies(name)).max_by_key(|(name, _)| name.len())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn suggested_commands_keep_the_namespace() {
        let pay = NamespaceName::parse("pay").expect("is valid");
        for expected in [
            "chancery key list@",
            "chancery key describe a@; the change is committed",
            "run `chancery key enable a --version 2@` or `chancery auth whoami`, then `chancery entry list@`",
            "chancery namespace update pay --dns-suffix SUFFIX (needs the admin role)",
            "chancery key list --namespace web",
            "chancery key versions namespaces/web/keys/a",
            "chancery policy list --cluster-wide",
            "chancery context update prod",
        ] {
            assert_eq!(add_namespace(&expected.replace('@', ""), &pay), expected.replace('@', " --namespace pay"));
        }
    }

    #[test]
    fn context_applies_to_pin_but_not_to_its_own_commands() {
        let uses_context = |line: &str| parse(line.split(' ')).expect("parses").globals.uses_context;
        assert!(uses_context("chancery context pin set") && !uses_context("chancery context update prod"));
    }

    #[test]
    fn every_rule_names_a_command() {
        let root = Cli::command();
        for name in RULES.iter().flat_map(|(names, _)| *names) {
            let resolved = name.split(' ').try_fold(&root, |command, word| match word.strip_prefix("--") {
                Some(flag) => command.get_arguments().any(|arg| arg.get_long() == Some(flag)).then_some(command),
                None => command.find_subcommand(word),
            });
            assert!(resolved.is_some(), "`{name}` is not a command");
        }
    }

    #[test]
    fn every_command_with_a_result_accepts_output_flag() {
        const EXEMPT: [&str; 10] = [
            "server",
            "agent run",
            "kubernetes csi-driver",
            "kubernetes kms-plugin",
            "dev-workload",
            "agent svid exec",
            "auth aws exec",
            "auth aws serve",
            "completions",
            "completions man",
        ];
        fn check(command: &clap::Command, path: &str) {
            if !command.is_subcommand_required_set() && !EXEMPT.contains(&path) {
                // A rule can depend on a flag, so try each one.
                for flag in command.get_arguments().filter_map(Arg::get_long).chain([""]) {
                    let (rule, allowed) = find_rule(path, &[flag]).unwrap_or_default();
                    assert!(allowed.concat().contains(&"output"), "`{path}` rejects `-o json` (rule `{rule}`)");
                }
            }
            for subcommand in command.get_subcommands().filter(|_| path != "dev-workload") {
                check(subcommand, format!("{path} {}", subcommand.get_name()).trim_start());
            }
        }
        check(&Cli::command(), "");
    }
}
