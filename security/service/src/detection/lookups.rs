//! Requests for what the detector has learned about one key. There are too many keys to publish this with its progress.

use std::time::Duration;

use detect::Detector;
use detect::baselines::UsualDecryptions;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use types::{Reason, Refusal};

/// How long a request waits for the detector.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The lookups that wait for the detector's next round.
#[derive(Debug, Default)]
pub(crate) struct Lookups(Mutex<Vec<Lookup>>);

/// A request for the usual decryptions of a key.
#[derive(Debug)]
pub(crate) struct Lookup {
    key: String,
    reply: oneshot::Sender<Option<UsualDecryptions>>,
}

impl Lookups {
    /// Returns the usual decryptions of `namespaces/{ns}/keys/{key}`, or `None` if the detector has seen none.
    ///
    /// # Errors
    /// Returns [`Reason::NodeNotReady`] if the detector does not answer in time.
    pub(crate) async fn usual_decryptions(&self, key: String) -> Result<Option<UsualDecryptions>, Refusal> {
        let (reply, answer) = oneshot::channel();
        {
            let mut pending = self.0.lock();
            if pending.len() == pending.capacity() {
                pending.retain(|lookup| !lookup.reply.is_closed());
            }
            pending.push(Lookup { key, reply });
        }
        let answer = tokio::time::timeout(TIMEOUT, answer).await.ok().and_then(Result::ok);
        answer.ok_or_else(|| {
            Refusal::new(Reason::NodeNotReady, "the detector is starting or busy: try again in a moment")
        })
    }

    /// Removes and returns the waiting lookups.
    pub(crate) fn take(&self) -> Vec<Lookup> {
        std::mem::take(&mut *self.0.lock())
    }
}

impl Lookup {
    /// Sends the answer, unless the request has ended.
    pub(crate) fn answer(self, detector: &Detector) {
        let _ = self.reply.send(detector.usual_decryptions(&self.key));
    }
}
