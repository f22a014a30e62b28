//! Generates Rust code for every `.proto` file under `proto/`: messages, the code that our programs need for each
//! service, and a descriptor set for reflection.
//!
//! It uses protox and prost, and the output is checked in under `proto/src/gen`, so building needs neither a build
//! script nor `protoc`. A test checks that the output is up to date. `proto/src/lib.rs` defines the module tree.

use std::io;
use std::path::{Path, PathBuf};

use prost_build::{Service, ServiceGenerator};
use protox::prost_reflect::{DescriptorPool, FileDescriptor, MessageDescriptor};

use crate::proto_redact::{debug_impl, secret_messages};

/// File name of the descriptor set for gRPC reflection, in the output directory.
pub const DESCRIPTOR_SET_FILE: &str = "descriptors.bin";

/// prost's file name for protos without a package, and our name for it. Only the SPIFFE Workload API has no package.
const NO_PACKAGE_RENAME: (&str, &str) = ("_.rs", "workload.rs");

/// Generates code for every proto under `protos` into the empty directory `out`.
///
/// # Errors
/// Fails on an I/O error, or if a proto does not compile. The message then names the file and line.
pub fn generate(protos: &Path, out: &Path) -> io::Result<()> {
    let mut compiler = compiler(protos)?;
    let descriptors = compiler.file_descriptor_set();
    let pool = compiler.descriptor_pool();
    let secrets = secret_messages(&pool)?;
    let plain: Vec<_> = pool.all_messages().filter(|message| !secrets.contains(message) && is_plain(message)).collect();
    let path = |message: &MessageDescriptor| format!(".{}", message.full_name());

    let mut config = prost_build::Config::new();
    for message in &plain {
        config.message_attribute(path(message), "#[derive(Debug)]");
    }
    config
        .out_dir(out)
        // Maps must encode in the same order on every node, because a request is identified by the hash of its bytes.
        .btree_map(["."])
        .skip_debug(secrets.iter().chain(&plain).map(path))
        .service_generator(Box::new(Services))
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

    // prost derives `Hash` wherever it can, and has no setting for it. Nothing hashes a message.
    for entry in std::fs::read_dir(out)? {
        let file = entry?.path();
        std::fs::write(&file, std::fs::read_to_string(&file)?.replace("Eq, Hash, ::prost::", "Eq, ::prost::"))?;
    }

    std::fs::write(out.join("comments.txt"), comments(&pool))?;
    // Reflection does not need comments.
    compiler.include_source_info(false);
    std::fs::write(out.join(DESCRIPTOR_SET_FILE), compiler.encode_file_descriptor_set())
}

/// Generates only the code that our programs use for each service.
struct Services;

impl ServiceGenerator for Services {
    fn generate(&mut self, service: Service, code: &mut String) {
        let (has_methods, has_client, has_server) = match service.package.as_str() {
            // The node serves the public API through its own registry of operations.
            package if is_public(package) => (true, false, false),
            // The peer port needs tonic's clients for their interceptors and message size limits.
            package if package.starts_with("chancery.") => (false, true, true),
            // Only Kubernetes calls its plugins.
            "csi.v1" | "pluginregistration" | "v2" => (false, false, true),
            _ => (true, false, true),
        };
        if has_methods {
            code.push_str(&methods(&service));
        }
        let tonic = tonic_prost_build::configure().build_transport(false);
        let mut tonic_code = String::new();
        tonic.build_client(has_client).build_server(has_server).service_generator().generate(service, &mut tonic_code);
        code.push_str(&without_async_trait(&tonic_code));
    }
}

/// Rewrites the server traits in tonic's formatted output, so that they are implemented with plain `async fn`.
///
/// The lifetime bounds that `async_trait` adds to a method make the compiler prove again that everything in the future
/// is `Send`, which takes seconds for a future that holds the node.
fn without_async_trait(code: &str) -> String {
    let code = code.replace("#[async_trait]", "");
    // The methods of clients do not match, because they start with `pub`.
    let mut parts = code.split("  async fn ");
    let mut rewritten = parts.next().unwrap_or_default().to_owned();
    for method in parts {
        rewritten.push_str("  fn ");
        rewritten.push_str(&method.replacen("->", "-> impl Future<Output =", 1).replacen(';', "> + Send;", 1));
    }
    rewritten
}

/// Returns an implementation of `proto::rpc::Rpc` for each method of `service`.
fn methods(service: &Service) -> String {
    let name = format!("{}.{}", service.package, service.proto_name);
    let lines = service.methods.iter().map(|method| {
        let kind = match (method.client_streaming, method.server_streaming) {
            (false, false) => "Unary",
            (false, true) => "ServerStreaming",
            (true, _) => "BidiStreaming",
        };
        let path = format!("/{}/{}", name.trim_start_matches('.'), method.proto_name);
        format!("crate::rpc::method!({kind}, {path:?}, {}, {});\n", method.input_type, method.output_type)
    });
    lines.collect()
}

/// Returns whether the standard `Debug` derive prints the message as prost's does, which names enum values. The
/// standard one is compiled only where it is used. prost applies settings to nested types too, so those are excluded.
fn is_plain(message: &MessageDescriptor) -> bool {
    let has_enum = |message: &MessageDescriptor| message.fields().any(|field| field.kind().as_enum().is_some());
    message.parent_message().is_none()
        && !has_enum(message)
        && message.oneofs().all(|oneof| oneof.is_synthetic())
        && message.child_messages().all(|child| child.is_map_entry() && !has_enum(&child))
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
        Some(format!("{name} {}\n", comment(file, path)?.split_whitespace().collect::<Vec<_>>().join(" ")))
    });
    lines.collect()
}

/// Returns the comment above the item at `path` in `file`.
pub(crate) fn comment<'a>(file: &'a FileDescriptor, path: &[i32]) -> Option<&'a str> {
    let locations = &file.file_descriptor_proto().source_code_info.as_ref()?.location;
    locations.iter().find(|location| location.path == path)?.leading_comments.as_deref()
}

/// Returns whether the package belongs to the public API.
pub(crate) fn is_public(package: &str) -> bool {
    package.starts_with("chancery.") && !["chancery.raft.v1", "chancery.member.v1"].contains(&package)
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
    fn public_service_gets_messages_methods_and_descriptors() {
        let protos = tempfile::tempdir().unwrap();
        let out = tempfile::tempdir().unwrap();
        std::fs::write(protos.path().join("greeter.proto"), GREETER).unwrap();
        generate(protos.path(), out.path()).unwrap();

        let code = std::fs::read_to_string(out.path().join("chancery.demo.v1.rs")).unwrap();
        for part in ["/// Says hello.", "pub struct Hello", "\"/chancery.demo.v1.Greeter/Greet\""] {
            assert!(code.contains(part), "`{part}` is missing in:\n{code}");
        }
        assert!(!code.contains("pub mod"), "a public service needs no tonic client or server:\n{code}");
        let set = std::fs::read(out.path().join(DESCRIPTOR_SET_FILE)).unwrap();
        assert!(set.windows(7).any(|w| w == b"Greeter"), "the descriptor set must contain the service");
    }

    #[test]
    fn compile_error_names_proto_file() {
        let protos = tempfile::tempdir().unwrap();
        let out = tempfile::tempdir().unwrap();
        std::fs::write(protos.path().join("broken.proto"), "syntax = \"proto3\"; message {").unwrap();
        let error = format!("{:?}", generate(protos.path(), out.path()).unwrap_err());
        assert!(error.contains("broken.proto"), "{error}");
    }

    #[test]
    fn regenerate_removes_obsolete_files() {
        let protos = tempfile::tempdir().unwrap();
        let out = tempfile::tempdir().unwrap();
        std::fs::write(protos.path().join("greeter.proto"), GREETER).unwrap();
        std::fs::write(out.path().join("chancery.old.v1.rs"), "").unwrap();
        regenerate(protos.path(), out.path()).unwrap();
        assert!(!out.path().join("chancery.old.v1.rs").exists());
        assert!(out.path().join("chancery.demo.v1.rs").exists());
    }
}
