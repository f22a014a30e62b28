//! `chancery security compliance report`: downloads a signed report into a directory.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use audit::note::NoteVerifier;
use chancery_client::Client;
use chancery_client::proto::compliance::v1::GenerateComplianceReportRequest;
use clap::Args;
use cli_common::output::progress::Progress;
use cli_common::{Context, Exit, Failure};
use compliance::report::{FILE_NAMES, MANIFEST_NAME};

use super::verify::{print_report, verify_dir};
use crate::shared::staged_directory::{publish, resolve_target};

/// Arguments of `security compliance report`.
#[derive(Args, Debug)]
pub(crate) struct ReportArgs {
    /// Report on only this framework: pci-dss, hipaa, gdpr or nist-800-53 [default: all]
    #[arg(long, value_name = "ID")]
    framework: Option<String>,
    /// The directory to create; if it exists, it must be empty
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// Runs `security compliance report`. The files are written to a temporary directory, verified, and then renamed to
/// `--out`.
pub(super) async fn run(args: ReportArgs, context: &Context) -> Result<(), Failure> {
    let ReportArgs { framework, out } = args;
    let target = resolve_target(&out)?;
    let parent = target.parent().unwrap_or(&target);
    let staging = tempfile::Builder::new().prefix(".chancery-report-").tempdir_in(parent);
    let staging = staging.map_err(|error| Failure::from_file_error("create a directory in", parent, &error))?;
    let client = context.client().await?;
    let key = download(&client, framework.unwrap_or_default(), staging.path()).await?;
    let manifest = verify_dir(staging.path(), &key)?;
    publish(staging.path(), &target).map_err(|error| Failure::from_file_error("create", &out, &error))?;
    print_report("wrote", &out, &manifest, &key, context)
}

/// Writes the report's files to `dir`, and returns the public key that the node sent with the manifest.
async fn download(client: &Client, framework: String, dir: &Path) -> Result<NoteVerifier, Failure> {
    let mut stream = client.compliance().generate_report(GenerateComplianceReportRequest { framework }).await?;
    let progress = Progress::new(None);
    let mut bytes = 0_u64;
    while let Some(chunk) = stream.next().await? {
        append(dir, &chunk.file, &chunk.data)?;
        bytes = bytes.saturating_add(chunk.data.len() as u64);
        progress.set(bytes);
        if chunk.file == MANIFEST_NAME {
            let key = chunk.public_key.parse::<NoteVerifier>();
            return key.map_err(|_| Failure::new(Exit::Unverified, "the node sent an invalid public key"));
        }
    }
    Err(Failure::new(Exit::Unavailable, "the node stopped before the report was complete: run the command again"))
}

/// Appends a chunk to one of the report's files. Other names are refused, so a node cannot write outside `dir`.
fn append(dir: &Path, name: &str, data: &[u8]) -> Result<(), Failure> {
    if name != MANIFEST_NAME && !FILE_NAMES.contains(&name) {
        let failure = Failure::new(Exit::Failed, "the node sent a file that is not part of a report");
        return Err(failure.hint("use the same version of chancery as the node"));
    }
    let path = dir.join(name);
    let file = OpenOptions::new().create(true).append(true).open(&path);
    file.and_then(|mut file| file.write_all(data)).map_err(|error| Failure::from_file_error("write", &path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_cannot_choose_file_names() {
        let parent = tempfile::tempdir().expect("temp dir");
        let dir = parent.path().join("report");
        std::fs::create_dir(&dir).expect("creates");
        assert!(append(&dir, "../report.html", b"x").is_err());
        assert!(!parent.path().join("report.html").exists());
        assert!(append(&dir, "report.html", b"a").is_ok() && append(&dir, "report.html", b"b").is_ok());
        assert_eq!(std::fs::read(dir.join("report.html")).expect("reads"), b"ab");
    }
}
