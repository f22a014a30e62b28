//! Generates Rust code for every `.proto` file under `proto/`: messages, clients, servers and a descriptor set for
//! reflection.
//!
//! It uses protox and prost, and the output is checked in under `proto/src/gen`, so building needs neither a build
//! script nor `protoc`. A test checks that the output is up to date. `proto/src/lib.rs` defines the module tree.

use std::io;
use std::path::{Path, PathBuf};

use protox::prost_reflect::DescriptorPool;

use crate::proto_redact::{debug_impl, secret_messages};

/// File name of the descriptor set for gRPC reflection, in the output directory.
pub const DESCRIPTOR_SET_FILE: &str = "descriptors.bin";

/// prost's file name for protos without a package, and our name for it. Only the SPIFFE Workload API has no package.
const NO_PACKAGE_RENAME: (&str, &str) = ("_.rs", "workload.rs");

/// Generates code for every proto under `protos` into the existing directory `out`.
///
/// # Errors
/// Fails on an I/O error, or if a proto does not compile. The message then names the file and line.
pub fn generate(protos: &Path, out: &Path) -> io::Result<()> {
    let mut compiler = compiler(protos)?;
    let descriptors = compiler.file_descriptor_set();
    let secrets = secret_messages(&compiler.descriptor_pool())?;

    tonic_prost_build::configure()
        .out_dir(out)
        .emit_rerun_if_changed(false)
        // Maps must encode in the same order on every node, because a request is identified by the hash of its bytes.
        .btree_map(".")
        .skip_debug(secrets.iter().map(|m| format!(".{}", m.full_name())))
        .compile_fds(descriptors)?;
    for message in &secrets {
        let file = out.join(
            if message.package_name().is_empty() { "_".into() } else { message.package_name().to_owned() } + ".rs",
        );
        let code = std::fs::read_to_string(&file)? + &debug_impl(message);
        std::fs::write(&file, code)?;
    }
    if out.join(NO_PACKAGE_RENAME.0).exists() {
        std::fs::rename(out.join(NO_PACKAGE_RENAME.0), out.join(NO_PACKAGE_RENAME.1))?;
    }

    std::fs::write(out.join("comments.txt"), comments(&compiler.descriptor_pool()))?;
    // Reflection does not need comments.
    compiler.include_source_info(false);
    std::fs::write(out.join(DESCRIPTOR_SET_FILE), compiler.encode_file_descriptor_set())
}

/// Lists the comments of our RPCs, messages and fields, one per line after the full name.
fn comments(pool: &DescriptorPool) -> String {
    let mut items = Vec::new();
    for method in pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()) {
        items.push((method.full_name().to_owned(), method.parent_file(), method.path().to_vec()));
    }
    for message in pool.all_messages() {
        items.push((message.full_name().to_owned(), message.parent_file(), message.path().to_vec()));
        items.extend(
            message.fields().map(|field| (field.full_name().to_owned(), field.parent_file(), field.path().to_vec())),
        );
    }
    let lines = items.iter().filter(|(name, ..)| name.starts_with("chancery.")).filter_map(|(name, file, path)| {
        let locations = &file.file_descriptor_proto().source_code_info.as_ref()?.location;
        let comment = locations.iter().find(|location| location.path == *path)?.leading_comments.as_ref()?;
        Some(format!("{name} {}\n", comment.split_whitespace().collect::<Vec<_>>().join(" ")))
    });
    lines.collect()
}

/// Compiles every proto under `protos`, including imports (for reflection) and comments (for the generated docs).
///
/// # Errors
/// Fails in the same cases as [`generate`].
pub fn compiler(protos: &Path) -> io::Result<protox::Compiler> {
    let files = proto_files(protos)?;
    let mut compiler = protox::Compiler::new([protos]).map_err(io::Error::other)?;
    compiler.include_imports(true).include_source_info(true).open_files(&files).map_err(io::Error::other)?;
    Ok(compiler)
}

/// Empties `target` and generates the code into it. `make proto` calls this.
///
/// # Errors
/// Fails in the same cases as [`generate`].
pub fn regenerate(protos: &Path, target: &Path) -> io::Result<()> {
    std::fs::create_dir_all(target)?;
    for entry in std::fs::read_dir(target)? {
        std::fs::remove_file(entry?.path())?;
    }
    generate(protos, target)
}

/// Returns every `.proto` file under `root`, sorted so that the descriptor set is reproducible.
fn proto_files(root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut dirs = vec![root.to_path_buf()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir)? {
            let path = entry?.path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|e| e == "proto") {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GREETER: &str = "syntax = \"proto3\"; package chancery.demo.v1;\n// Says hello.\nmessage Hello { string name = 1; }\n\
                           service Greeter { rpc Greet(Hello) returns (Hello); }\n";

    #[test]
    fn writes_messages_client_server_and_descriptors() {
        let (protos, out) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::write(protos.path().join("greeter.proto"), GREETER).unwrap();
        generate(protos.path(), out.path()).unwrap();

        let code = std::fs::read_to_string(out.path().join("chancery.demo.v1.rs")).unwrap();
        for part in ["/// Says hello.", "pub struct Hello", "pub mod greeter_client", "pub mod greeter_server"] {
            assert!(code.contains(part), "`{part}` is missing in:\n{code}");
        }
        let set = std::fs::read(out.path().join(DESCRIPTOR_SET_FILE)).unwrap();
        assert!(set.windows(7).any(|w| w == b"Greeter"), "the descriptor set must contain the service");
    }

    #[test]
    fn compile_error_names_proto_file() {
        let (protos, out) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::write(protos.path().join("broken.proto"), "syntax = \"proto3\"; message {").unwrap();
        let error = format!("{:?}", generate(protos.path(), out.path()).unwrap_err());
        assert!(error.contains("broken.proto"), "{error}");
    }

    #[test]
    fn regenerate_removes_obsolete_files() {
        let (protos, out) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::write(protos.path().join("greeter.proto"), GREETER).unwrap();
        std::fs::write(out.path().join("chancery.old.v1.rs"), "").unwrap();
        regenerate(protos.path(), out.path()).unwrap();
        assert!(!out.path().join("chancery.old.v1.rs").exists());
        assert!(out.path().join("chancery.demo.v1.rs").exists());
    }
}
