//! What `key apply` and `entry apply` have in common: a file that is read, and what was done to make it true.

use std::io::Read as _;
use std::path::Path;

use chancery_client::Client;
use chancery_client::proto::cluster::v1::GetNamespaceRequest;
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::Reason;

use crate::context::Context;
use crate::declared::Change;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::Show;
use crate::values::short;

/// Longest file that is read: some ten thousand keys.
const FILE_BYTES_MAX: u64 = 16 * 1_024 * 1_024;

/// What a namespace may have only so many of.
#[derive(Clone, Copy)]
pub(super) enum Room {
    Keys,
    Entries,
}

/// Whether the namespace has room for all that are new: each is checked by itself, and would find some.
pub(super) async fn check_room(client: &Client, new: usize, of: Room, context: &Context) -> Result<(), Failure> {
    if new < 2 {
        return Ok(());
    }
    let namespace = match client.namespaces().get(GetNamespaceRequest { name: context.parent() }).await {
        // Who may make them may not always read how many there may be.
        Err(error) if matches!(error.reason(), Some(Reason::PermissionDenied | Reason::NotFound)) => return Ok(()),
        namespace => namespace?,
    };
    let (what, most, held) = match of {
        Room::Keys => ("keys", namespace.max_keys, namespace.keys),
        Room::Entries => ("entries", namespace.max_entries, namespace.entries),
    };
    match most.map(|most| u64::from(most).saturating_sub(held)) {
        Some(room) if new as u64 > room => {
            let name = context.namespace();
            let message = format!("{new} {what} are new, and `{name}` has room for {room} more; nothing was changed");
            Err(Failure::new(Exit::Invalid, message)
                .hint(format!("chancery namespace update {name} --max-{what} N (needs the admin role)")))
        }
        _ => Ok(()),
    }
}

/// What was done, or would be.
#[derive(Serialize)]
#[serde(transparent)]
pub(super) struct Applied {
    pub(super) steps: Vec<Done>,
    #[serde(skip)]
    pub(super) as_declared: usize,
}

/// What was done about one resource.
#[derive(Serialize)]
pub(super) struct Done {
    pub(super) name: String,
    pub(super) did: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) changes: Vec<Change>,
}

impl Done {
    pub(super) const fn new(name: String, did: &'static str) -> Self {
        Self { name, did, changes: Vec::new() }
    }
}

impl Show for Applied {
    fn text(&self) -> String {
        let line = |done: &Done| {
            let sign = match done.did {
                "create" => '+',
                "update" => '~',
                _ => '-',
            };
            let change = |change: &Change| format!("{} {} → {}", change.field, change.from, change.to);
            let changes: Vec<_> = done.changes.iter().map(change).collect();
            format!("{sign} {}  {}", short(&done.name), changes.join(", ")).trim_end().to_owned()
        };
        let rest = match (self.as_declared, self.steps.len()) {
            (count, 0) => format!("all {count} as declared"),
            (count, changed) => format!("{changed} changed, {count} as declared"),
        };
        self.steps.iter().map(line).chain([rest]).collect::<Vec<_>>().join("\n")
    }
}

/// Reads a file in YAML or JSON; `-` is stdin.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> Result<T, Failure> {
    let mut bytes = Vec::new();
    let opened: std::io::Result<Box<dyn std::io::Read>> = match path.to_str() {
        Some("-") => Ok(Box::new(std::io::stdin())),
        _ => std::fs::File::open(path).map(|file| Box::new(file) as Box<dyn std::io::Read>),
    };
    let read = opened.and_then(|from| from.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    let failed = |why: String| Failure::new(Exit::Invalid, format!("`{}` cannot be read: {why}", path.display()));
    match read {
        Err(error) => Err(failed(error.to_string())),
        Ok(length) if length as u64 > FILE_BYTES_MAX => Err(failed("it is longer than 16 MiB".to_owned())),
        Ok(_) => {
            let text = crypto::pki_file::to_utf8(&bytes);
            let text = str::from_utf8(text.expose()).map_err(|error| failed(error.to_string()))?;
            serde_saphyr::from_str(text).map_err(|error| failed(error.to_string()))
        }
    }
}
