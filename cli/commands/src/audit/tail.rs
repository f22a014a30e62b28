//! `chancery audit tail`: prints the records of all logs, and resumes on another node if the stream breaks.

use std::path::PathBuf;
use std::time::Duration;

use chancery_client::proto::audit::v1::{TailRequest, TailResponse};
use chancery_client::{Client, ResponseStream};
use clap::Args;
use cli_common::output::{self, Format, note};
use cli_common::{Context, Exit, Failure};
use transport::private_file;

use super::record_view::{RecordView, note_gap, note_unreachable};
use super::search::FilterArgs;

/// Delay before each attempt to reconnect.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// Delay between writes of the cursor file.
const SAVE_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `audit tail`.
#[derive(Args, Debug)]
pub(crate) struct TailArgs {
    #[command(flatten)]
    filter: FilterArgs,
    /// Number of existing records to show, unless --cursor-file has a position to resume from
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(..=1_000))]
    limit: u32,
    /// Keep printing new records as they arrive, and reconnect to another node if necessary
    #[arg(short, long)]
    follow: bool,
    /// Resume from the position in this file if it exists, and save the position there after printing
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
}

pub(super) async fn run(args: TailArgs, client: &Client, context: &Context) -> Result<(), Failure> {
    let filter = args.filter.resolve(client, context).await?;
    let mut position = Position::load(args.cursor_file)?;
    let mut request = TailRequest {
        limit: args.limit,
        follow: args.follow,
        cursor: String::new(),
        namespace: filter.namespace,
        principal: filter.principal,
        action: filter.action,
        resource: filter.resource,
        start_time: filter.start_time,
        end_time: filter.end_time,
        outcome: filter.outcome,
        context: filter.context,
    };
    let mut has_connected = false;
    loop {
        if !position.cursor.is_empty() {
            request.cursor = position.cursor.clone();
            request.limit = 0;
        }
        let result = match client.audit().tail(request.clone()).await {
            Ok(stream) => {
                has_connected = true;
                print_stream(stream, &mut position, context.format()).await
            }
            Err(error) => Err(error.into()),
        };
        position.save()?;
        match result {
            Ok(()) if args.follow => note("note: the node ended the stream; reconnecting"),
            Err(failure) if args.follow && has_connected && failure.exit() == Exit::Unavailable => {
                tracing::debug!(reason = failure.message(), "the stream failed");
                note("note: lost the connection; reconnecting");
            }
            result => return result,
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

/// Prints messages until the stream ends. The position moves only after a message was printed.
async fn print_stream(
    mut stream: ResponseStream<TailResponse>,
    position: &mut Position,
    format: Format,
) -> Result<(), Failure> {
    let mut save_timer = tokio::time::interval(SAVE_INTERVAL);
    save_timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let message = tokio::select! {
            message = stream.next() => message?,
            _ = save_timer.tick() => {
                position.save()?;
                continue;
            }
        };
        let Some(TailResponse { record, gap, cursor, unreachable_nodes }) = message else { return Ok(()) };
        note_unreachable(&unreachable_nodes);
        if let Some(gap) = gap {
            note_gap(&gap);
        }
        if let Some(record) = record {
            output::print_item(format, &RecordView::from(record))?;
        }
        position.cursor = cursor;
        position.is_saved = false;
    }
}

/// The cursor after the last printed message, and the file that keeps it between runs.
struct Position {
    /// Empty before the first message.
    cursor: String,
    file: Option<PathBuf>,
    is_saved: bool,
}

impl Position {
    fn load(file: Option<PathBuf>) -> Result<Self, Failure> {
        let mut cursor = String::new();
        if let Some(path) = &file {
            private_file::check_replaceable(path)?;
            // Fail before printing records whose position could not be saved.
            rustix::fs::access(private_file::parent_dir(path), rustix::fs::Access::WRITE_OK)
                .map_err(|errno| Failure::from_file_error("write", path, &std::io::Error::from(errno)))?;
            match private_file::read(path) {
                Ok(bytes) => cursor.push_str(String::from_utf8_lossy(&bytes).trim()),
                Err(error) if error.is_missing() => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Self { cursor, file, is_saved: true })
    }

    fn save(&mut self) -> Result<(), Failure> {
        if let Some(path) = self.file.as_ref().filter(|_| !self.is_saved) {
            private_file::write(path, format!("{}\n", self.cursor).as_bytes())?;
            self.is_saved = true;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_file_in_a_missing_directory_fails_at_once() {
        let dir = tempfile::tempdir().expect("directory");
        assert!(Position::load(Some(dir.path().join("c"))).is_ok());
        let failure = Position::load(Some(dir.path().join("nope/c"))).err().expect("no directory");
        assert!(failure.message().contains("nope/c"), "{}", failure.message());
    }
}
