//! Runs the target named by `FUZZ_TARGET` under libFuzzer. `tests/fuzz/run` starts this binary.
//!
//! If `FUZZ_TARGET` is unset, it prints each target's name and maximum input length. If `FUZZ_DIR` is set, it writes
//! the target's seeds and dictionary to that directory before libFuzzer reads them.

#![no_main]

use std::sync::LazyLock;

use fuzz::{Target, targets};

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let Ok(name) = std::env::var("FUZZ_TARGET") else {
        for target in targets::ALL {
            println!("{} {}", target.name, target.bytes_max);
        }
        std::process::exit(0);
    };
    *targets::ALL.iter().find(|target| target.name == name).expect("FUZZ_TARGET should name a target")
});

fn init() {
    // Format and discard log events, so that logging of untrusted input is fuzzed too.
    tracing_subscriber::fmt().with_writer(std::io::sink).init();
    let target = *TARGET;
    if let Some(dir) = std::env::var_os("FUZZ_DIR") {
        target.write_inputs(dir.as_ref()).expect("FUZZ_DIR should be writable");
    }
}

libfuzzer_sys::fuzz_target!(init: init(), |input: &[u8]| {
    TARGET.run(input);
});
