//! Reads subject IDs from the command line, a file or stdin, and looks up their resource names.

use std::path::{Path, PathBuf};

use chancery_client::api::Subjects;
use chancery_client::proto::kms::v1::{LookupSubjectsRequest, Subject};
use clap::Args;
use cli_common::{Exit, Failure};
use types::limits::BATCH_ITEMS_MAX;

use crate::shared::data_io::read_failure;

/// The subject IDs of a command.
#[derive(Args, Debug)]
pub(crate) struct IdArgs {
    /// Subject ID, such as a customer number; IDs are compared exactly
    #[arg(value_name = "ID", required_unless_present = "ids_file", conflicts_with = "ids_file")]
    subject_ids: Vec<String>,
    /// Read the IDs from this file, one per line, to keep them out of the shell's history; `-` is stdin
    #[arg(long, value_name = "FILE")]
    ids_file: Option<PathBuf>,
}

impl IdArgs {
    /// Returns the IDs in order, without duplicates. There is at least one.
    pub(super) fn read(&self) -> Result<Vec<String>, Failure> {
        let mut ids = match &self.ids_file {
            None => self.subject_ids.clone(),
            Some(path) => {
                let path = Some(path.as_path()).filter(|_| !self.reads_stdin());
                let text = path.map_or_else(|| std::io::read_to_string(std::io::stdin()), std::fs::read_to_string);
                let text = text.map_err(|error| read_failure(path, &error))?;
                // Strip byte order marks. An ID with one names a different subject, so an erasure would miss its data.
                let lines = text.lines().map(|line| line.trim_start_matches('\u{feff}'));
                lines.filter(|line| !line.is_empty()).map(str::to_owned).collect()
            }
        };
        let mut seen = std::collections::BTreeSet::new();
        ids.retain(|id| seen.insert(id.clone()));
        if ids.is_empty() {
            return Err(Failure::new(Exit::Invalid, "`--ids-file` has no subject IDs: put one on each line"));
        }
        Ok(ids)
    }

    /// Returns the ID, for a command that takes exactly one.
    pub(super) fn read_one(&self) -> Result<String, Failure> {
        let only = <[String; 1]>::try_from(self.read()?).map(|[id]| id);
        only.map_err(|_| Failure::new(Exit::Usage, "this command takes one subject ID: run it once for each"))
    }

    /// Returns whether the IDs come from stdin.
    pub(super) fn reads_stdin(&self) -> bool {
        self.ids_file.as_deref() == Some(Path::new("-"))
    }
}

/// Returns the subject of each ID in the namespace `parent`, in order.
pub(crate) async fn lookup(subjects: &Subjects, parent: String, ids: &[String]) -> Result<Vec<Subject>, Failure> {
    let mut found = Vec::new();
    for batch in ids.chunks(BATCH_ITEMS_MAX) {
        let request = LookupSubjectsRequest { parent: parent.clone(), subject_ids: batch.to_vec() };
        found.extend(subjects.lookup(request).await?.subjects);
    }
    if found.len() != ids.len() {
        return Err(Failure::new(Exit::Failed, "the node did not return a subject for each ID"));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_has_one_id_per_line() {
        let file = tempfile::NamedTempFile::new().expect("create temp file");
        let args = IdArgs { subject_ids: Vec::new(), ids_file: Some(file.path().to_owned()) };
        assert_eq!(args.read().expect_err("the file is empty").exit(), Exit::Invalid);
        std::fs::write(file.path(), "\u{feff}b\r\n\nAnn Lee\nb\n").expect("writes");
        assert_eq!(args.read().expect("reads"), ["b", "Ann Lee"]);
        assert_eq!(args.read_one().expect_err("there are two").exit(), Exit::Usage);
    }
}
