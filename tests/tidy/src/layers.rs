//! Checks which workspace crates may depend on each other, and on restricted third-party crates. Only direct
//! dependencies in the manifests are checked. `deny.toml` repeats the third-party restrictions for other tools.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;

use crate::files::TextFile;

/// What a feature may depend on. No feature is listed, so features depend neither on each other nor on the app.
const BELOW_FEATURES: &[&str] = &[
    "kernel",
    "config",
    "audit-store",
    "state",
    "raft",
    "daemon",
    "transport",
    "proto",
    "policy",
    "access",
    "audit",
    "kms",
    "ca",
    "crypto",
    "types",
];

/// What every crate of the command line may depend on.
const BELOW_CLI: &[&str] = &["client", "manifest", "transport", "proto", "audit", "kms", "ca", "crypto", "types"];

/// Each crate and the workspace crates that it may depend on. A crate can have several rows.
const ALLOWED_IMPORTS: &[(&str, &[&str])] = &[
    ("types", &[]),
    ("crypto", &["types"]),
    ("kms", &["crypto", "types"]),
    ("ca", &["crypto", "types"]),
    ("audit", &["crypto", "types"]),
    ("access", &["ca", "crypto", "types"]),
    ("policy", &["types"]),
    ("detect", &["types"]),
    ("compliance", &["crypto", "types"]),
    ("console", &["proto", "policy", "ca", "audit", "crypto", "types"]),
    ("console", &["manifest"]),
    ("state", &["access", "kms", "ca", "audit", "crypto", "types"]),
    ("proto", &[]),
    ("manifest", &["proto", "kms", "types"]),
    ("daemon", &[]),
    ("base2histogram", &[]),
    ("raft", &["daemon", "proto", "types"]),
    ("transport", &["proto", "ca", "crypto", "types"]),
    ("vault-role", &["proto", "kms", "crypto", "types"]),
    ("client", &["transport", "proto", "kms", "ca", "crypto", "types"]),
    ("config", &["state", "transport", "ca", "crypto", "types"]),
    ("audit-store", &["daemon", "audit", "crypto", "types"]),
    ("kernel", BELOW_FEATURES),
    ("kms-service", BELOW_FEATURES),
    ("ca-service", BELOW_FEATURES),
    ("access-service", BELOW_FEATURES),
    ("audit-service", BELOW_FEATURES),
    ("gateway", BELOW_FEATURES),
    ("gateway", &["vault-role"]),
    ("vault-api", BELOW_FEATURES),
    ("vault-api", &["gateway", "vault-role"]),
    ("aws-api", &["gateway", "kernel", "proto", "kms", "crypto", "types"]),
    ("kmip-api", &["gateway", "proto", "kms", "types"]),
    ("security-service", BELOW_FEATURES),
    ("security-service", &["detect", "compliance"]),
    ("cluster-service", BELOW_FEATURES),
    ("cluster-service", &["client"]),
    ("server", BELOW_FEATURES),
    (
        "server",
        &[
            "kms-service",
            "ca-service",
            "access-service",
            "audit-service",
            "gateway",
            "vault-api",
            "aws-api",
            "kmip-api",
            "security-service",
            "cluster-service",
            "console",
        ],
    ),
    ("agent", &["daemon", "client", "transport", "proto", "policy", "access", "ca", "crypto", "types"]),
    ("kubernetes", &["daemon", "client", "proto", "types"]),
    // Only `cli` may depend on `server`, so that the other crates of the command line compile beside it.
    ("cli-common", BELOW_CLI),
    ("cli-commands", BELOW_CLI),
    ("cli-commands", &["cli-common", "daemon", "policy", "detect", "compliance", "state"]),
    ("cli-dev", BELOW_CLI),
    ("cli-dev", &["cli-common", "compliance"]),
    ("cli-migrate", BELOW_CLI),
    ("cli-migrate", &["cli-common", "vault-role"]),
    ("cli", BELOW_CLI),
    ("cli", &["cli-common", "cli-commands", "cli-dev", "cli-migrate", "server", "agent", "kubernetes", "compliance"]),
];

/// Additional dependencies allowed in tests.
const ALLOWED_DEV_IMPORTS: &[(&str, &[&str])] = &[
    ("raft", &["ca", "crypto"]),
    ("server", &["compliance", "client", "manifest"]),
    ("cli-migrate", &["policy", "vault-api"]),
];

/// Third-party crates, each with the only workspace crate that may depend on it directly.
const RESTRICTED_CRATES: &[(&str, &str)] = &[
    ("ring", "crypto"),
    ("aws-lc-rs", "crypto"),
    ("aws-lc-sys", "crypto"),
    ("argon2", "crypto"),
    ("aes", "crypto"),
    ("aes-siv", "crypto"),
    ("fpe", "crypto"),
    ("blahaj", "crypto"),
    ("cryptoki", "kernel"),
    ("openraft", "raft"),
    ("raft-log", "raft"),
    ("sled", "audit-store"),
    ("rcgen", "ca"),
    ("x509-parser", "ca"),
    ("rustls-webpki", "ca"),
    ("humantime", "types"),
    ("cedar-policy", "policy"),
    ("rsigma-eval", "detect"),
    ("rsigma-parser", "detect"),
    ("krcflib", "detect"),
];

/// A workspace member and its dependencies.
#[derive(Debug)]
pub struct Member {
    /// Package name, without the `chancery-` prefix.
    pub name: String,
    /// Directory relative to the workspace root, with `/` separators.
    pub dir: String,
    /// Direct dependencies: the package name, and whether it is a dev-dependency.
    pub dependencies: Vec<(String, bool)>,
    /// The names of the same dependencies as they appear in Rust code.
    pub import_names: Vec<String>,
}

/// Returns the members of the workspace at `root`.
///
/// # Errors
/// Fails if cargo cannot read the manifests.
pub fn members(root: &Path) -> Result<Vec<Member>, String> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--no-deps"])
        .current_dir(root)
        .output()
        .map_err(|e| format!("cargo metadata: {e}"))?;
    let metadata: Metadata = serde_json::from_slice(&output.stdout)
        .map_err(|e| format!("cargo metadata: {e}\n{}", String::from_utf8_lossy(&output.stderr)))?;
    Ok(metadata.packages.iter().map(|p| member(&metadata, p)).collect())
}

/// The output of `cargo metadata`. The `cargo_metadata` crate is not used because it enables a feature of `semver`, a
/// dependency of Cedar, and `cargo test` would then rebuild most of what `cargo chancery` has built.
#[derive(Deserialize)]
struct Metadata {
    workspace_root: PathBuf,
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    manifest_path: PathBuf,
    dependencies: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    rename: Option<String>,
    /// `dev`, `build`, or `None` for a normal dependency.
    kind: Option<String>,
}

fn member(metadata: &Metadata, package: &Package) -> Member {
    let dir = package.manifest_path.parent().map(|p| p.strip_prefix(&metadata.workspace_root).unwrap_or(p));
    let dependencies = package.dependencies.iter().map(|d| (short_name(&d.name), d.kind.as_deref() == Some("dev")));
    Member {
        name: short_name(&package.name),
        dir: dir.map(|f| f.to_string_lossy().replace('\\', "/")).unwrap_or_default(),
        dependencies: dependencies.collect(),
        import_names: package
            .dependencies
            .iter()
            .map(|d| d.rename.as_ref().unwrap_or(&d.name).replace('-', "_"))
            .collect(),
    }
}

fn short_name(package: &str) -> String {
    package.trim_start_matches("chancery-").to_owned()
}

/// Reports dependencies that the import table does not allow, and crates missing from the table.
pub fn check_imports(members: &[Member]) -> Vec<String> {
    let mut violations = Vec::new();
    for member in members.iter().filter(|m| !is_exempt(m)) {
        let rows: Vec<_> = ALLOWED_IMPORTS.iter().filter(|(name, _)| *name == member.name).collect();
        if rows.is_empty() {
            violations
                .push(format!("`{}` is not in the import table; add it to tests/tidy/src/layers.rs", member.name));
            continue;
        }
        let allowed: Vec<&str> = rows.iter().flat_map(|(_, allowed)| allowed.iter().copied()).collect();
        for (import, dev) in member.dependencies.iter().filter(|(i, _)| members.iter().any(|m| m.name == *i)) {
            let dev_allowed = *dev
                && ALLOWED_DEV_IMPORTS
                    .iter()
                    .any(|(name, extra)| *name == member.name && extra.contains(&import.as_str()));
            if !allowed.contains(&import.as_str()) && !dev_allowed && *import != member.name {
                violations.push(format!("`{}` imports `{import}`; the table allows {allowed:?}", member.name));
            }
        }
    }
    violations
}

/// Reports restricted third-party crates that are used outside their owning crate.
pub fn check_restricted_crates(members: &[Member]) -> Vec<String> {
    let mut violations = Vec::new();
    for member in members.iter().filter(|m| !is_exempt(m)) {
        for (import, _) in &member.dependencies {
            if let Some((_, owner)) =
                RESTRICTED_CRATES.iter().find(|(name, owner)| name == import && *owner != member.name)
            {
                violations.push(format!(
                    "`{}` depends on `{import}` directly; only `{owner}` may, so use that crate instead",
                    member.name
                ));
            }
        }
    }
    violations
}

/// Reports dependencies that the crate's code never mentions. Each adds build time and supply chain risk. `code` is
/// every Rust file, including generated ones.
pub fn check_unused_dependencies(member: &Member, code: &[TextFile]) -> Vec<String> {
    // A directory such as `cli/dev` is another crate.
    let dirs = ["src", "tests", "examples", "benches"].map(|dir| format!("{}/{dir}/", member.dir));
    let crate_files: Vec<_> = code.iter().filter(|p| dirs.iter().any(|dir| p.path.starts_with(dir))).collect();
    let is_mentioned = |name: &str| {
        let mut candidates = crate_files.iter().filter(|p| p.text.contains(name));
        candidates.any(|p| p.text.split(|c: char| !c.is_alphanumeric() && c != '_').any(|w| w == name))
    };
    let unused_names = member.import_names.iter().filter(|n| !is_mentioned(n));
    unused_names.map(|n| format!("{}/Cargo.toml: `{n}` is unused", member.dir)).collect()
}

/// Returns whether the crate is a benchmark, test or fuzz crate. These may depend on anything, and nothing depends on
/// them.
fn is_exempt(member: &Member) -> bool {
    member.dir.starts_with("tests/")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, dir: &str, dependencies: &[(&str, bool)]) -> Member {
        Member {
            name: name.into(),
            dir: dir.into(),
            dependencies: dependencies.iter().map(|(n, d)| ((*n).into(), *d)).collect(),
            import_names: dependencies.iter().map(|(n, _)| n.replace('-', "_")).collect(),
        }
    }

    fn workspace_with(extra: Member) -> Vec<Member> {
        let mut members: Vec<_> =
            ALLOWED_IMPORTS.iter().filter(|(n, _)| *n != extra.name).map(|(n, _)| member(n, n, &[])).collect();
        members.push(extra);
        members
    }

    #[test]
    fn forbidden_import_is_reported() {
        let members =
            workspace_with(member("state", "state", &[("types", false), ("policy", false), ("serde", false)]));
        let violations = check_imports(&members);
        assert_eq!(violations.len(), 1, "{violations:?}");
        assert!(violations[0].starts_with("`state` imports `policy`"), "{violations:?}");
    }

    #[test]
    fn dev_dependencies_are_also_checked() {
        assert_eq!(check_imports(&workspace_with(member("kms", "kms", &[("ca", true)]))).len(), 1);
        assert_eq!(check_imports(&workspace_with(member("raft", "raft", &[("ca", false)]))).len(), 1);
        assert!(check_imports(&workspace_with(member("raft", "raft", &[("ca", true)]))).is_empty());
    }

    #[test]
    fn test_crate_imports_and_unknown_crates_are_reported() {
        let mut members = workspace_with(member("cli", "cli", &[("sim", true)]));
        members.push(member("sim", "tests/sim", &[("state", false)]));
        members.push(member("extra", "extra", &[]));
        let violations = check_imports(&members);
        assert_eq!(violations.len(), 2, "{violations:?}");
        assert!(
            violations[0].starts_with("`cli` imports `sim`") && violations[1].starts_with("`extra` is not"),
            "{violations:?}"
        );
    }

    #[test]
    fn restricted_crate_outside_owner_is_reported() {
        let members = [
            member("kms", "kms", &[("ring", false)]),
            member("crypto", "crypto", &[("ring", false)]),
            member("sim", "tests/sim", &[("ring", false)]),
        ];
        let violations = check_restricted_crates(&members);
        assert_eq!(violations.len(), 1, "{violations:?}");
        assert!(violations[0].contains("only `crypto` may"), "{violations:?}");
    }

    #[test]
    fn unused_dependency_is_reported() {
        let kms = member("kms", "kms", &[("serde", false), ("raft-log", false), ("hex", true)]);
        let file = |path: &str, text: &str| TextFile { path: path.into(), text: text.into() };
        let code = [
            file("kms/src/lib.rs", "use raft_log::A;\nfn hexagon() {}"),
            file("ca/src/lib.rs", "use hex;"),
            file("kms/nested/src/lib.rs", "use serde;"),
        ];
        let violations = check_unused_dependencies(&kms, &code);
        assert_eq!(violations, ["kms/Cargo.toml: `serde` is unused", "kms/Cargo.toml: `hex` is unused"]);
    }
}
