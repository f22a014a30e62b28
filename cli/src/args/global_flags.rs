//! Lists the global flags that each command uses. Passing any other global flag is a usage error, so no flag is
//! silently ignored.
//!
//! Values from environment variables are not checked, because users set them once for many different commands.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, CommandFactory as _, FromArgMatches as _};

use super::Cli;

/// Long names of global flags.
type Flags = &'static [&'static str];

const CONNECT: Flags = &["addr", "identity", "passphrase-file", "token-file", "svid", "cluster-key", "timeout"];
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
    (&["server", "dev-workload", "completions", "man", "svid"], &[]),
    (&["dev", "doctor", "version", "decrypt-response"], &[OUTPUT]),
    (&["context"], &[OUTPUT, &["dry-run"]]),
    (&["context create", "context update"], &[OUTPUT, NAMESPACE, &["identity", "dry-run"]]),
    (&["context list"], &[OUTPUT]),
    (&["agent run"], &[&["addr", "cluster-key"]]),
    (&["agent health"], &[OUTPUT, &["timeout"]]),
    (&["svid fetch"], &[OUTPUT, &["timeout"]]),
    (
        &["svid watch", "svid token", "svid validate", "backup keygen", "backup list --dir", "audit verify --dir"],
        &[OUTPUT],
    ),
    (&["seal status --socket", "seal unseal --socket", "seal seal --socket"], &[OUTPUT]),
    (&["cluster set-addresses", "cluster recovery show-pins"], &[OUTPUT]),
    (&["cluster recover"], &[OUTPUT, &["cluster-key"]]),
    (&["init", "operator recover"], &[OUTPUT, &["addr", "identity", "passphrase-file"]]),
    (&["kubernetes"], &[OUTPUT]),
    (&["kubernetes csi-driver"], &[]),
    (&["kubernetes kms-plugin"], &[CONNECT, NAMESPACE]),
    (&["kubernetes init"], &[OUTPUT, &["identity", "passphrase-file", "timeout", "dry-run"]]),
    (&["operator key create"], &[OUTPUT, &["identity", "passphrase-file"]]),
    (&["operator key join", "login"], &[OUTPUT, &["addr", "identity", "cluster-key", "timeout"]]),
    (&["logout", "pin"], &[OUTPUT, &["addr", "identity", "cluster-key", "timeout", "dry-run"]]),
    (&["backup verify", "backup restore", "journal"], &[OUTPUT, &["identity", "cluster-key"]]),
    (&["journal compact"], &[OUTPUT, &["dry-run"]]),
    // Commands on the resources of a namespace.
    (&["key", "alias", "entry", "identity"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (
        &[
            "key list",
            "key describe",
            "key versions",
            "key forecast",
            "key rewrap-status",
            "key identify",
            "key public-key",
            "alias list",
            "alias describe",
            "entry list",
            "entry describe",
            "identity list",
            "role list",
        ],
        &[CONNECT, OUTPUT, NAMESPACE, READ],
    ),
    (
        &["encrypt", "decrypt", "data-key", "random", "sign", "verify", "mac", "key export", "audit search"],
        &[CONNECT, OUTPUT, NAMESPACE, LOCAL_READ],
    ),
    (&["rewrap"], &[CONNECT, OUTPUT, NAMESPACE, LOCAL_READ, &["dry-run"]]),
    (&["mask", "unmask", "remask"], &[CONNECT, OUTPUT, NAMESPACE, LOCAL_READ]),
    (&["entry watch", "ca issue", "audit tail"], &[CONNECT, OUTPUT, NAMESPACE]),
    (&["role", "operator enroll --role", "attestor set"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["subject", "hold"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["subject describe", "subject list", "hold list"], &[CONNECT, OUTPUT, NAMESPACE, READ]),
    (&["subject encrypt", "subject decrypt"], &[CONNECT, OUTPUT, NAMESPACE, LOCAL_READ]),
    (&["subject receipt"], &[CONNECT, OUTPUT, NAMESPACE]),
    (&["subject verify"], &[OUTPUT]),
    (&["policy schema", "policy validate --cluster-wide"], &[OUTPUT]),
    (&["policy validate", "policy test"], &[OUTPUT, NAMESPACE]),
    (&["policy apply", "policy delete"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["policy apply --cluster-wide", "policy delete --cluster-wide"], &[CONNECT, OUTPUT, CHANGE]),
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
        &["namespace", "federation", "approval", "ca", "ca root prepare", "ca root activate", "ca root set-names"],
        &[CONNECT, OUTPUT, CHANGE],
    ),
    (
        &[
            "cluster",
            "operator",
            "agent",
            "attestor",
            "group",
            "seal rotate-root-key",
            "seal rekey",
            "seal approve",
            "seal peer-unseal",
            "role grant --cluster-wide",
            "role revoke --cluster-wide",
            "operator enroll --cluster-wide",
            "attestor set --allowed-namespace",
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
            "federation list",
            "approval list",
            "approval describe",
            "approval rules",
            "operator list",
            "group list",
            "group describe",
            "agent list",
            "attestor list",
        ],
        &[CONNECT, OUTPUT, READ],
    ),
    (&["mount"], &[CONNECT, OUTPUT, CHANGE]),
    (&["mount create"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["mount list"], &[CONNECT, OUTPUT, READ]),
    (&["aws"], &[CONNECT, NAMESPACE]),
    (&["aws credentials"], &[CONNECT, OUTPUT, NAMESPACE]),
    (&["risk"], &[CONNECT, OUTPUT, CHANGE]),
    (&["risk list", "user"], &[CONNECT, OUTPUT, READ]),
    (&["response"], &[CONNECT, OUTPUT, CHANGE]),
    (&["response list"], &[CONNECT, OUTPUT, NAMESPACE, READ]),
    (&["detect", "detect settings --learning-period", "finding"], &[CONNECT, OUTPUT, CHANGE]),
    (&["detect canary"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["detect canary list", "finding list"], &[CONNECT, OUTPUT, NAMESPACE, READ]),
    (
        &[
            "detect rule list",
            "detect rule describe",
            "detect indicator list",
            "detect indicator describe",
            "detect window list",
            "detect settings",
            "finding describe",
        ],
        &[CONNECT, OUTPUT, READ],
    ),
    (&["compliance check", "compliance exception list"], &[CONNECT, OUTPUT, READ]),
    (&["compliance report"], &[CONNECT, OUTPUT]),
    (&["compliance verify"], &[OUTPUT]),
    (&["compliance"], &[CONNECT, OUTPUT, CHANGE]),
    (&["detect replay", "detect rule validate"], &[OUTPUT]),
    (&["detect replay --canary"], &[OUTPUT, NAMESPACE]),
    (&["detect replay --since"], &[CONNECT, OUTPUT]),
    (&["federation bundle"], &[CONNECT, OUTPUT, READ]),
    (
        &[
            "whoami",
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
    (&["issuer", "token", "console", "audit accept-gap"], &[CONNECT, OUTPUT, CHANGE]),
    (&["issuer list", "issuer describe", "token list"], &[CONNECT, OUTPUT, READ]),
    (&["login-role"], &[CONNECT, OUTPUT, CHANGE]),
    (&["login-role create"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["login-role list", "login-role describe"], &[CONNECT, OUTPUT, READ]),
    (&["bundle"], &[CONNECT, OUTPUT, LOCAL_READ]),
    (&["bundle external"], &[CONNECT, OUTPUT, CHANGE]),
    (&["bundle external describe"], &[CONNECT, OUTPUT, READ]),
    (&["pki"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (
        &[
            "pki profile list",
            "pki profile describe",
            "pki certificate list",
            "pki certificate describe",
            "pki certificate export",
            "pki acme-key list",
            "pki acme-account list",
        ],
        &[CONNECT, OUTPUT, NAMESPACE, READ],
    ),
    (&["pki issuer create --private-key"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["pki issuer"], &[CONNECT, OUTPUT, CHANGE]),
    (
        &["pki issuer list", "pki issuer describe", "pki issuer csr", "pki issuer chain", "pki crl"],
        &[CONNECT, OUTPUT, READ],
    ),
    (&["migrate"], &[CONNECT, OUTPUT]),
    (&["migrate vault plan", "migrate spire plan"], &[CONNECT, OUTPUT, NAMESPACE]),
    (&["migrate vault apply", "migrate spire apply"], &[CONNECT, OUTPUT, NAMESPACE, CHANGE]),
    (&["migrate vault finish", "migrate spire finish"], &[CONNECT, OUTPUT, CHANGE]),
    (&["security"], &[CONNECT, OUTPUT]),
    (&["security graph"], &[CONNECT, OUTPUT, NAMESPACE]),
    (&["seal", "backup"], &[CONNECT, OUTPUT]),
    (&["seal add", "seal delete", "cluster drain", "cluster transfer-leader"], &[CONNECT, OUTPUT, &["dry-run"]]),
];

/// Parses the command line and rejects global flags that the command does not use.
pub(crate) fn parse(arguments: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<Cli, clap::Error> {
    let mut root = Cli::command();
    let matches = root.try_get_matches_from_mut(arguments)?;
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
    if cli.globals.cluster_key.len() > 1 && !matches!(rule, "backup verify" | "backup restore" | "journal") {
        let message = format!("`chancery {path}` takes only one `--cluster-key`\n");
        return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
    }
    cli.globals.uses_context =
        !path.starts_with("context ") && allowed.concat().iter().any(|flag| matches!(*flag, "identity" | "namespace"));
    cli.globals.has_default_namespace = matches.value_source("namespace") == Some(ValueSource::DefaultValue);
    cli.globals.explicit = names.into_iter().map(str::to_owned).collect();
    Ok(cli)
}

/// Returns the subcommand's path, such as `key list`, and the arguments that were given on the command line.
fn explicit_flags<'a>(mut command: &'a clap::Command, mut matches: &ArgMatches) -> (String, Vec<&'a Arg>) {
    let mut path = Vec::new();
    while let Some((name, inner)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        path.push(name);
        (command, matches) = (subcommand, inner);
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
    use super::*;

    #[test]
    fn rules_and_commands_match() {
        let root = Cli::command();
        for command in root.get_subcommands() {
            assert!(find_rule(command.get_name(), &[]).is_some(), "`{}` has no rule", command.get_name());
        }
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
            "svid exec",
            "aws exec",
            "aws serve",
            "completions",
            "man",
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
