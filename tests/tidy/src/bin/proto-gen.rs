//! Regenerates `proto/src/gen` from the `.proto` files. Run it with `make proto`.

use std::process::ExitCode;

#[expect(clippy::print_stderr, reason = "a command line tool")]
fn main() -> ExitCode {
    let protos = tidy::root().join("proto");
    match tidy::proto_gen::regenerate(&protos, &protos.join("src/gen")) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: failed to generate code for proto/: {error:?}");
            ExitCode::FAILURE
        }
    }
}
