//! Regenerates code from the `.proto` files and each feature's `actions.toml`. Run it with `make proto`.

use std::error::Error;
use std::process::ExitCode;

use tidy::{action_gen, files, proto_gen};

#[expect(clippy::print_stderr, reason = "a command line tool")]
fn main() -> ExitCode {
    regenerate().inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn regenerate() -> Result<(), Box<dyn Error>> {
    let root = tidy::root();
    let protos = tidy::root().join("proto");
    // The debug form of a compile error has its file and line.
    let pool = proto_gen::compiler(&protos).map_err(|error| format!("{error:?}"))?.descriptor_pool();
    for file in action_gen::generate(&files::text_files(&root, &["toml"])?, &pool)? {
        std::fs::write(root.join(file.path), file.text)?;
    }
    Ok(proto_gen::regenerate(&protos, &protos.join("src/gen"))?)
}
