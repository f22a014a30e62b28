//! Tests of the user-visible command line, so that changes to it show up in review.

use clap::{CommandFactory as _, Parser as _};
use cli_common::Context;
use cli_common::input::algorithms::{is_rsa, parse_algorithm};

use super::{Cli, global_flags};

#[test]
fn clap_definition_is_consistent() {
    Cli::command().debug_assert();
}

/// Regression test: `security identity quarantine ID` panicked because its argument had the same name as a global
/// option.
#[test]
fn no_argument_shadows_global_option() {
    fn check(command: &clap::Command, globals: &[clap::Id], path: &str) {
        for sub in command.get_subcommands() {
            let path = format!("{path} {}", sub.get_name());
            let conflict = sub.get_arguments().find(|arg| !arg.is_global_set() && globals.contains(arg.get_id()));
            assert_eq!(conflict.map(clap::Arg::get_id), None, "{path}");
            check(sub, globals, &path);
        }
    }
    let command = Cli::command();
    let globals = command.get_arguments().filter(|arg| arg.is_global_set()).map(|arg| arg.get_id().clone());
    check(&command, &globals.collect::<Vec<_>>(), "chancery");
}

#[test]
fn rsa_has_longer_default_timeout() {
    let timeouts = |flags: &[&str]| {
        let cli = Cli::try_parse_from([&["chancery"], flags, &["key", "list"]].concat()).expect("parses");
        let context = Context::new(cli.globals);
        [context.timeout(), context.rsa_timeout()].map(|time| time.as_secs())
    };
    assert_eq!(timeouts(&[]), [10, 60]);
    assert_eq!(timeouts(&["--timeout", "3s"]), [3, 3]);
    for (algorithm, slow) in [("rsa-oaep-3072-sha-256", true), ("vault-rsa-4096", true), ("ed25519", false)] {
        assert_eq!(is_rsa(parse_algorithm(algorithm)), slow, "{algorithm}");
    }
}

/// Snapshots every command and its options, so that a renamed or removed one shows up in review.
#[test]
fn commands_and_options() {
    let mut command = Cli::command();
    command.build();
    let mut lines = Vec::new();
    describe(&command, "", &mut lines);
    expect_test::expect_file!["commands.txt"].assert_eq(&format!("{}\n", lines.join("\n")));
}

fn describe(command: &clap::Command, path: &str, lines: &mut Vec<String>) {
    let path = format!("{path} {}", command.get_name());
    let args = command.get_arguments().filter(|arg| !arg.is_global_set() || command.get_name() == "chancery");
    let args = args.filter(|arg| !matches!(arg.get_id().as_str(), "help" | "version"));
    let words = args.map(|arg| match arg.get_long() {
        Some(long) => format!("--{long}"),
        None => arg.get_value_names().into_iter().flatten().map(|name| name.as_str()).collect::<Vec<_>>().join(" "),
    });
    lines.push(format!("{} {}", path.trim(), words.collect::<Vec<_>>().join(" ")).trim_end().to_owned());
    for sub in command.get_subcommands().filter(|sub| sub.get_name() != "help") {
        describe(sub, &path, lines);
    }
}

#[test]
fn valid_command_lines_parse() {
    for line in [
        "chancery agent health --socket /run/chancery/agent.sock",
        "chancery ca taint node-2 --force --wait 0s",
        "chancery key create invoices --rotation-period 90d --rotation-jitter 7d --rotate-after-uses 5000 --max-bytes 1TiB",
        "chancery key update invoices --waiting-period 7d",
        "chancery key update invoices --max-uses none",
        "chancery apply keys.yaml --check",
        "chancery namespace update pay --remove-dns-suffix pay.example --max-keys none",
        "chancery key rotate namespaces/default/keys/invoices -o json",
        "chancery entry create /ns/default/billing --parent agents/dev --selector unix:uid:1000 --ttl 1h",
        "chancery audit tail --limit 2 --follow",
        "chancery audit search --context tenant=acme --context table=orders",
        "chancery --addr 127.0.0.1:7443,127.0.0.1:7453 cluster status",
        "chancery cluster token create --for agent --agent dev --allowed-namespace pay --allowed-namespace web",
        "chancery namespace update pay --remove-selector unix:gid:7",
        "chancery namespace update pay --deny-profile jwt-svid --allow-profile x509-svid",
        "chancery entry update web --expires 30d --label env=prod",
        "chancery entry update web --no-expiry",
        "chancery apply - config --dry-run --prune",
        "chancery encrypt alias/current",
        "chancery key alias create team.Orders_v1 --key orders",
        "chancery crypto data-key orders --bytes 1024",
    ] {
        global_flags::parse(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

#[test]
fn help_command_shows_example() {
    let help = global_flags::parse(["chancery", "help", "key", "create"]).expect_err("help is not a command");
    assert_eq!(help.exit_code(), 0);
    assert!(help.to_string().contains("\n  chancery key create invoices"), "{help}");
}

#[test]
fn dry_run_applies_only_to_changes() {
    let parse = |line: &str| global_flags::parse(format!("chancery {line} --dry-run").split(' '));
    for change in
        ["agent ban a", "cluster drain node-2", "cluster recover", "role grant operators/a auditor", "seal delete 1"]
    {
        assert!(parse(change).is_ok_and(|cli| cli.globals.dry_run), "{change}");
    }
    for other in ["agent run", "status", "role list", "seal seal", "auth operator key create"] {
        assert!(parse(other).is_err(), "{other}");
    }
}

#[test]
fn invalid_command_lines_are_rejected() {
    for line in [
        "chancery",
        "chancery key",
        "chancery key create Invoices",
        "chancery key create a --rotation-period 90",
        "chancery key disable a --version 0",
        "chancery key update a",
        "chancery key update a --max-uses 0",
        "chancery namespace update pay",
        "chancery namespace update pay --deny-profile jwt",
        "chancery entry update web",
        "chancery key update a --no-rotation --rotation-jitter 1h",
        "chancery key create a --rotation-jitter 1h",
        "chancery key alias create alias/a --key b",
        "chancery key alias update a",
        "chancery auth aws serve --listen 0.0.0.0:9911 --authorization-file token",
        "chancery cluster token create --for agent",
        "chancery agent",
        "chancery seal approve two",
        "chancery key import a --wrapping-key w --next-version --budget none",
        "chancery key import a --wrapping-key w --next-version --shared-budget none",
        "chancery key forecast a --filter enabled=true",
        "chancery agent attestor set k8s --agent a --condition a=b --issuer i",
        "chancery role grant nodes/1 admin",
        "chancery role grant operators/a root",
        "chancery encrypt a --context tenant",
        "chancery audit search --context tenant",
        "chancery --addr nonsense:x auth whoami",
        "chancery init --join -",
        "chancery init --data-dir /tmp/x --backup-dir /tmp/y",
        "chancery init --data-dir /tmp/x --join - --trust-domain example.org",
        "chancery init --data-dir /tmp/x --trust-domain Ex/ample",
    ] {
        assert!(Cli::try_parse_from(line.split(' ')).is_err(), "{line}");
    }
}
