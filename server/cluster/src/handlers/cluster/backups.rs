//! `BackupService`: streams a backup to the caller and lists the node's scheduled backups (`docs/spec/backup.md`).

use std::io;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use ::audit::{Detail, Outcome};
use kernel::node::unsealed::UnsealedNode;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use kernel::wire::filter::list_page;
use kernel::wire::{page, time};
use proto::cluster::v1 as wire;
use proto::rpc::ServerStreaming;
use state::Page;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use types::{Action, Millis, Reason, Refusal, Time};

use crate::ClusterFeature;
use crate::backup::StoredBackup;
use crate::backup::destination::Destination;
use crate::prepared_backup::PreparedBackup;

/// Maximum size of one stream message, in bytes.
const CHUNK_BYTES: usize = 256 * 1_024;
/// Maximum number of chunks buffered for a slow client.
const MAX_BUFFERED_CHUNKS: usize = 4;

impl Query<ClusterFeature, ServerStreaming> for wire::CreateBackupRequest {
    // Read local state, because a backup matters most on a surviving node that has no quorum and thus no lease. This is
    // safe because the backup is encrypted.
    const CONSISTENCY: Consistency = Consistency::Local;
    const REQUIRES_LEASE: bool = false;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let unsealed = context.node.unsealed()?;
        let backup = PreparedBackup::prepare(context.node, &unsealed).await?;
        let manifest = backup.manifest();
        let detail = Detail::new()
            .count("index", manifest.index)
            .count("generation", manifest.generation)
            .count("recipients", manifest.recipients.len() as u64)
            .text("recipient", manifest.recipients.first().map_or("", String::as_str));
        let (sender, receiver) = mpsc::channel(MAX_BUFFERED_CHUNKS);
        let task = BackupTask { unsealed: Arc::clone(&unsealed), caller: context.caller.clone(), backup, sender };
        unsealed.tasks.spawn(task.run());
        Ok((Box::pin(ReceiverStream::new(receiver)), detail))
    }
}

type ChunkResult = Result<wire::CreateBackupResponse, Refusal>;

/// A task that streams one backup to a caller.
struct BackupTask {
    unsealed: Arc<UnsealedNode>,
    caller: Caller,
    backup: PreparedBackup,
    sender: mpsc::Sender<ChunkResult>,
}

impl BackupTask {
    /// Streams the backup, then writes an audit record that says whether it was sent completely.
    async fn run(self) {
        let Self { unsealed, caller, backup, sender } = self;
        let mut out = ChunkWriter { unsealed: Arc::clone(&unsealed), sender: sender.clone(), buffer: Vec::new() };
        let written = tokio::task::spawn_blocking(move || {
            let written = backup.write(&mut out)?;
            out.send_chunk().map(|()| written)
        });
        let mut event = caller.event(Action::CreateBackup);
        let written = written.await.map_err(io::Error::other).and_then(|written| written);
        match &written {
            Ok(written) => {
                let digest = hex::encode(written.body_sha256);
                event.detail = Detail::new().count("bytes", written.bytes).text("body_sha256", &digest);
            }
            Err(error) => {
                tracing::warn!(%error, "backup stream did not complete");
                event.outcome = Outcome::Fail(Reason::Internal);
            }
        }
        // Like any response, the end of the stream waits for its audit record.
        let recorded = unsealed.record_audit(event).await;
        let failure = match (written, recorded) {
            (Ok(_), Ok(())) => return,
            (Err(error), _) => Refusal::new(Reason::Internal, format!("cannot write the backup: {error}")),
            (Ok(_), Err(refusal)) => refusal,
        };
        // Sending fails only if the client has disconnected.
        let _ = sender.send(Err(failure)).await;
    }
}

/// A blocking writer that sends the backup in chunks. It fails when the node stops, so that a stalled client cannot
/// block shutdown.
struct ChunkWriter {
    unsealed: Arc<UnsealedNode>,
    sender: mpsc::Sender<ChunkResult>,
    buffer: Vec<u8>,
}

impl ChunkWriter {
    fn send_chunk(&mut self) -> io::Result<()> {
        let chunk = std::mem::take(&mut self.buffer);
        let sent = Handle::current().block_on(async {
            tokio::select! {
                () = self.unsealed.stop.cancelled() => false,
                sent = self.sender.send(Ok(wire::CreateBackupResponse { chunk })) => sent.is_ok(),
            }
        });
        if sent { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = CHUNK_BYTES.saturating_sub(self.buffer.len()).min(bytes.len());
        self.buffer.extend_from_slice(bytes.get(..len).unwrap_or_default());
        if self.buffer.len() >= CHUNK_BYTES {
            self.send_chunk()?;
        }
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Query<ClusterFeature> for wire::ListBackupsRequest {
    const CONSISTENCY: Consistency = Consistency::Local;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListBackupsResponse, Detail), Refusal> {
        let settings = &context.node.config.backup;
        let size = page::size(self.page_size)?;
        let after = page::parse_token(&self.page_token, |text| Some(text.to_owned()))?;
        let config = settings.clone();
        let list_task = tokio::task::spawn_blocking(move || {
            let destination = Destination::open(&config).map_err(unusable_destination)?;
            list_backups(destination.as_ref(), &self.filter, size, after)
        });
        let page = list_task.await.map_err(|error| Refusal::new(Reason::Internal, error.to_string()))??;
        let if_scheduled = |length: Duration| settings.destination().map(|_| time::duration(Millis::from_std(length)));
        let detail = Detail::new().count("items", page.items.len() as u64);
        let response = wire::ListBackupsResponse {
            node: context.unsealed.node.0,
            directory: settings.destination().unwrap_or_default(),
            interval: if_scheduled(settings.interval),
            retention: if_scheduled(settings.retention),
            recipients: settings.recipients.iter().map(ToString::to_string).collect(),
            backups: page.items,
            next_page_token: page::token(page.next),
        };
        Ok((response, detail))
    }
}

fn unusable_destination(error: impl std::fmt::Display) -> Refusal {
    let text = format!("this node cannot read the backup destination: {error}; repair it, or correct `[backup]`");
    Refusal::new(Reason::PreconditionFailed, text)
}

/// Returns one page of the backups in a directory or bucket. Blocks.
fn list_backups(
    destination: Option<&Destination>,
    filter: &str,
    size: usize,
    after: Option<String>,
) -> Result<Page<wire::Backup, String>, Refusal> {
    let backups = destination.map_or_else(|| Ok(Vec::new()), Destination::latest_first);
    let backups = backups.map_err(unusable_destination)?;
    list_page(filter, "chancery.cluster.v1.Backup", size, after, |after, size| {
        let from = after.map_or(0, |after| backups.partition_point(|backup| backup.sort_key() >= *after));
        let until = from.saturating_add(size).min(backups.len());
        let page = backups.get(from..until).unwrap_or_default();
        let next = page.last().filter(|_| until < backups.len()).map(StoredBackup::sort_key);
        Page { items: page.iter().cloned().map(to_wire).collect(), next }
    })
}

fn to_wire(backup: StoredBackup) -> wire::Backup {
    let StoredBackup { name, bytes, manifest } = backup;
    let Some(manifest) = manifest else {
        return wire::Backup { name, size_bytes: bytes, unreadable: true, ..wire::Backup::default() };
    };
    wire::Backup {
        name,
        size_bytes: bytes,
        create_time: time::timestamp(Time(manifest.created_time_ms)),
        generation: manifest.generation,
        index: manifest.index,
        cluster_time: time::timestamp(Time(manifest.state_time_ms)),
        node: manifest.node,
        key_count: manifest.keys,
        unreadable: false,
        recipients: manifest.recipients,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_list_backups_newest_first() {
        let dir = tempfile::tempdir().expect("creates a temporary directory");
        for name in ["b.chybackup", "a.chybackup", "c.chybackup", "c.txt"] {
            std::fs::write(dir.path().join(name), "no backup").expect("writes");
        }
        let destination = Destination::Directory(dir.path().to_owned());
        let page = |filter: &str, after: Option<&str>| {
            let page = list_backups(Some(&destination), filter, 2, after.map(str::to_owned)).expect("lists");
            (page.items.into_iter().map(|backup| backup.name).collect::<Vec<_>>(), page.next)
        };
        let (names, next) = page("", None);
        assert_eq!(names, ["c.chybackup", "b.chybackup"]);
        assert_eq!(page("", next.as_deref()), (vec!["a.chybackup".to_owned()], None));
        // The last backup of the previous page has since been pruned.
        std::fs::remove_file(dir.path().join("b.chybackup")).expect("removes");
        assert_eq!(page("", next.as_deref()).0, ["a.chybackup"]);
        assert_eq!(page("unreadable = false", None), (Vec::new(), None));
        assert_eq!(list_backups(None, "", 2, None).expect("lists").items, []);
    }
}
