//! Reads passphrases from a file or a prompt. Arguments and environment variables are not used, because other processes
//! can read them.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use crypto::SecretBytes;
use transport::private_file;

/// Maximum length of a passphrase in a file.
const PASSPHRASE_BYTES_MAX: usize = 1_024;

/// Reads an existing passphrase from `file`, or prompts for it. `file_option` names the flag or variable for `file`.
///
/// # Errors
/// Returns a message for the user if the file cannot be read, or if there is neither a file nor a terminal.
pub fn read_existing(file: Option<&Path>, prompt: &str, file_option: &str) -> Result<SecretBytes, String> {
    match file {
        Some(path) => from_file(path),
        None => from_prompt(prompt, file_option),
    }
}

/// Reads a new passphrase from `file`, or prompts for it twice.
///
/// # Errors
/// Fails if the passphrase cannot be read, is empty, or does not match its confirmation.
pub fn read_new(file: Option<&Path>, prompt: &str, file_option: &str) -> Result<SecretBytes, String> {
    let mut problem = "";
    loop {
        let passphrase = read_existing(file, &format!("{problem}{prompt}"), file_option)?;
        if passphrase.is_empty() {
            return Err("the passphrase is empty".to_owned());
        }
        if file.is_some() || from_prompt("again: ", file_option)?.expose() == passphrase.expose() {
            return Ok(passphrase);
        }
        problem = "the passphrases do not match\n";
    }
}

/// Reads the first line of a pipe or a file, which must not be readable by other users.
pub fn from_file(path: &Path) -> Result<SecretBytes, String> {
    /// A command may need a passphrase more than once, but can read a pipe only once.
    static FROM_PIPES: Mutex<BTreeMap<PathBuf, SecretBytes>> = Mutex::new(BTreeMap::new());
    if private_file::check_not_pipe(path).is_ok() {
        return read_first_line(path);
    }
    let mut known = FROM_PIPES.lock().unwrap_or_else(PoisonError::into_inner);
    let line = known.remove(path).map_or_else(|| read_first_line(path), Ok)?;
    known.insert(path.to_owned(), SecretBytes::from_vec(line.expose().to_vec()));
    Ok(line)
}

fn read_first_line(path: &Path) -> Result<SecretBytes, String> {
    let content = SecretBytes::from_vec(private_file::read_secret(path).map_err(|error| error.to_string())?);
    let line = content.expose().split(|byte| *byte == b'\n').next().unwrap_or_default();
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    if line.len() > PASSPHRASE_BYTES_MAX {
        return Err(format!("the passphrase in `{}` is longer than {PASSPHRASE_BYTES_MAX} bytes", path.display()));
    }
    Ok(SecretBytes::from_vec(line.to_vec()))
}

fn from_prompt(prompt: &str, file_option: &str) -> Result<SecretBytes, String> {
    // The prompt uses /dev/tty, so it also works if stdin has the command's data.
    if !std::io::stdin().is_terminal() && !std::io::stderr().is_terminal() {
        return Err(format!("no terminal to prompt on: set {file_option} to a file of mode 0600"));
    }
    let text = rpassword::prompt_password(prompt).map_err(|error| format!("cannot read the passphrase: {error}"))?;
    Ok(SecretBytes::from_vec(text.into_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipe_is_read_once_and_remembered() {
        use std::io::Write as _;
        use std::os::fd::AsRawFd as _;
        let (reader, mut writer) = std::io::pipe().expect("creates");
        writer.write_all(b"correct horse\n").expect("writes");
        drop(writer);
        let path = PathBuf::from(format!("/dev/fd/{}", reader.as_raw_fd()));
        for _ in 0..2 {
            assert_eq!(from_file(&path).expect("reads").expose(), b"correct horse");
        }
        assert!(private_file::read_secret(&path).expect_err("is drained").to_string().contains("the pipe is empty"));
    }

    #[test]
    fn named_pipe_must_be_private() {
        let dir = tempfile::tempdir().expect("temp dir");
        let [open, private] = ["644", "600"].map(|mode| {
            let path = dir.path().join(mode);
            assert!(
                std::process::Command::new("mkfifo").args(["-m", mode]).arg(&path).status().expect("runs").success()
            );
            path
        });
        assert!(from_file(&open).expect_err("is refused without waiting").contains("gives other users access"));
        let path = private.clone();
        std::thread::spawn(move || std::fs::write(path, "correct horse"));
        assert_eq!(from_file(&private).expect("waits for the writer").expose(), b"correct horse");
    }

    #[test]
    fn reads_first_line_of_private_file() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("passphrase");
        private_file::write(&path, b"correct horse\r\nbattery\n").expect("writes");
        assert_eq!(from_file(&path).expect("reads").expose(), b"correct horse");
        private_file::write(&path, b"\n").expect("writes");
        assert!(read_new(Some(&path), "", "").is_err(), "a new passphrase must not be empty");
        use std::os::unix::fs::PermissionsExt as _;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("chmod");
        assert!(from_file(&path).expect_err("from_file should fail").contains("chmod"));
    }
}
