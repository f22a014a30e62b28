//! Fetches missing programs from Debian packages and unpacks them under `target/`, which does not require root.

use std::fs::File;
use std::path::Path;
use std::process::Command;

/// Returns a command that runs the server `name`, preferring an installed copy. Panics if it is neither
/// installed nor available from Debian.
#[must_use]
pub fn program(name: &str) -> Command {
    if is_runnable(Command::new(name)) {
        return Command::new(name);
    }
    let dir = crate::workspace_root().join("target/interop-debian").join(name);
    std::fs::create_dir_all(&dir).expect("target directory should be writable");
    // Several test processes share the directory. The lock ensures that only one of them fills it.
    let lock = File::create(dir.join("lock")).expect("failed to create lock file");
    lock.lock().expect("locks");
    let is_available = is_runnable(unpacked_command(name, &dir))
        || (unpack(name, &dir).is_some() && is_runnable(unpacked_command(name, &dir)));
    assert!(is_available, "{name} is not installed and cannot be fetched from Debian");
    unpacked_command(name, &dir)
}

fn is_runnable(mut program: Command) -> bool {
    program.arg("-v").output().is_ok_and(|output| output.status.success())
}

fn unpacked_command(name: &str, dir: &Path) -> Command {
    let libraries = std::fs::read_dir(dir.join("usr/lib")).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut program = Command::new(dir.join("usr/sbin").join(name));
    program.env("LD_LIBRARY_PATH", std::env::join_paths(libraries).expect("library paths should not contain colons"));
    program
}

/// Downloads and extracts the package and any of its dependencies that are not installed.
fn unpack(name: &str, dir: &Path) -> Option<()> {
    let run = |program: &str, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).current_dir(dir).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    };
    // Each line has the form: 'URI' file size hash.
    let uris = run("apt-get", &["install", "--print-uris", "--no-install-recommends", "--yes", "-qq", name])?;
    let packages = uris.lines().filter_map(|line| line.split(' ').nth(1)?.split('_').next());
    run("apt-get", &[&["download", "-qq"], &*packages.collect::<Vec<_>>()].concat())?;
    for file in std::fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path()) {
        if file.extension().is_some_and(|kind| kind == "deb") {
            run("dpkg-deb", &["--extract", file.to_str()?, "."])?;
        }
    }
    Some(())
}
