//! The file sink: one event per line, with rotation by size.
//!
//! The file is opened for each batch, so an external tool can rename or truncate it without a signal.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use audit::ocsf::OcsfEvent;

pub(super) fn encode(event: OcsfEvent) -> Vec<u8> {
    let mut line = event.json.into_bytes();
    line.push(b'\n');
    line
}

/// Appends lines and syncs them. Rotates the file before a line would take it over `max_bytes`. Blocks.
pub(super) fn append(path: &Path, max_bytes: u64, keep: u32, lines: &[Vec<u8>]) -> io::Result<()> {
    let (mut file, mut size) = open(path)?;
    for line in lines {
        if size > 0 && size + line.len() as u64 > max_bytes {
            sync(&mut file)?;
            rotate(path, keep)?;
            (file, size) = open(path)?;
        }
        file.write_all(line)?;
        size += line.len() as u64;
    }
    sync(&mut file)
}

/// Opens or creates the file, and returns it with its size.
fn open(path: &Path) -> io::Result<(BufWriter<File>, u64)> {
    let file = OpenOptions::new().read(true).append(true).create(true).mode(0o640).open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let size = remove_torn_line(&file, metadata.len())?;
    if size == 0 {
        // Make the new file's name, and any rotation before it, durable.
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(parent.unwrap_or(Path::new(".")))?.sync_all()?;
    }
    Ok((BufWriter::with_capacity(64 * 1_024, file), size))
}

/// Removes a partly written last line, and returns the new size. Its record was not confirmed, so it is sent again.
fn remove_torn_line(file: &File, size: u64) -> io::Result<u64> {
    let mut complete = size;
    let mut block = [0; 4_096];
    while complete > 0 {
        let start = complete.saturating_sub(block.len() as u64);
        let length = usize::try_from(complete - start).map_err(io::Error::other)?;
        let tail = block.get_mut(..length).unwrap_or_default();
        file.read_exact_at(tail, start)?;
        if let Some(newline) = tail.iter().rposition(|byte| *byte == b'\n') {
            complete = start + newline as u64 + 1;
            break;
        }
        complete = start;
    }
    if complete < size {
        file.set_len(complete)?;
    }
    Ok(complete)
}

fn sync(file: &mut BufWriter<File>) -> io::Result<()> {
    file.flush()?;
    file.get_ref().sync_data()
}

/// Renames `path` to `path.1`, `path.1` to `path.2` and so on, replacing `path.{keep}`.
fn rotate(path: &Path, keep: u32) -> io::Result<()> {
    let numbered = |number: u32| {
        let mut name = path.as_os_str().to_owned();
        if number > 0 {
            name.push(format!(".{number}"));
        }
        PathBuf::from(name)
    };
    for number in (0..keep).rev() {
        match fs::rename(numbered(number), numbered(number + 1)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &str) -> Vec<Vec<u8>> {
        text.split_inclusive('\n').map(|line| line.as_bytes().to_vec()).collect()
    }

    #[test]
    fn rotation_keeps_the_newest_files() {
        let dir = tempfile::tempdir().unwrap();
        append(&dir.path().join("a.log"), 4, 2, &lines("1\n2\n3\n4\n5\n6\n7\n")).unwrap();
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
        assert_eq!(["a.log.2", "a.log.1", "a.log"].map(read), ["3\n4\n", "5\n6\n", "7\n"]);
        assert!(!dir.path().join("a.log.3").exists());
    }

    #[test]
    fn torn_last_line_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        let zeros = format!("1\n{{{}", "\0".repeat(300_000));
        for (before, after) in [("1\n{\"a", "1\n2\n"), ("{\"a", "2\n"), ("1\n", "1\n2\n"), (zeros.as_str(), "1\n2\n")] {
            fs::write(&path, before).unwrap();
            append(&path, 100, 1, &lines("2\n")).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), after);
        }
    }
}
