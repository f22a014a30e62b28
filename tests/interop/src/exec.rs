//! Tests `chancery agent svid exec`, which serves programs that can only read credentials from files.

use std::io::{BufRead as _, BufReader, Lines, Read};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use crate::dev::DevCluster;
use crate::openssl::KillOnDrop;

/// Checks that the program keeps its SVID files when its registration entry is deleted, and gets new ones when the
/// entry is recreated.
pub fn check_renewal_retries(dev: &DevCluster) {
    create_entry(dev);
    // The entry reaches the agent with a short delay, and the command waits for it.
    let mut command = dev.command(&["agent", "svid", "exec", "--hint", "exec", "--", "sh", "-c"]);
    command.arg("cat $SVID_CERT_FILE | wc -l; echo $SVID_CERT_FILE; exec sleep 60");
    let mut child = KillOnDrop(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("runs"));
    let mut out = lines(child.0.stdout.take());
    let mut warnings = lines(child.0.stderr.take());
    let mut next_line = || out.next().expect("program should print another line").expect("text");
    assert!(
        next_line().parse::<u32>().expect("line count should be a number") > 5,
        "certificate should exist before the program starts"
    );
    let file = next_line();
    let first = std::fs::read(&file).expect("certificate file should exist");

    dev.admin(&["entry", "delete", "exec"]);
    let warning = warnings.next().expect("command should print a warning").expect("text");
    assert!(warning.contains("cannot renew the certificate") && warning.contains("no matching identity"), "{warning}");
    assert!(std::fs::read(&file).expect("certificate file should exist") == first);
    create_entry(dev);
    assert!(warnings.any(|warning| warning.expect("text").contains("renewal has recovered")));
    assert!(std::fs::read(&file).expect("certificate file should exist") != first);

    // The signal is forwarded to the program, and the program's exit status is propagated.
    kill_process(Pid::from_child(&child.0), Signal::TERM).expect("runs");
    assert_eq!(child.0.wait().expect("should finish").code(), Some(128 + 15));
    assert!(!std::path::Path::new(&file).exists(), "files should be removed on exit");
}

fn create_entry(dev: &DevCluster) {
    let uid = format!("unix:uid:{}", rustix::process::geteuid().as_raw());
    dev.admin(&["entry", "create", "/ns/default/exec", "--hint", "exec", "--parent", "agents/dev", "--selector", &uid]);
}

fn lines<T: Read>(pipe: Option<T>) -> Lines<BufReader<T>> {
    BufReader::new(pipe.expect("piped")).lines()
}
