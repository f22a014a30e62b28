//! Who signs certificates. One takes several times the work of a ciphertext, and everybody may renew at once: that is done by threads which the system
//! lets run behind all others, so that whoever encrypts waits less for those who renew.
//!
//! That alone is not enough: a wave of renewals would still use up the processors, all that comes before and after a signature included. Then every step
//! of anybody's call waits for a core, and a container that may use so much and no more is stopped for tens of milliseconds. So while others are
//! served, orders have their turns at a pace that leaves room.
//!
//! Orders that wait are signed in groups and come back together: they share the thread that is woken, the sync of their records and the write of their
//! answers, which one by one cost more than their signatures.

mod lines;
#[cfg(test)]
mod tests;

use std::io;
use std::num::NonZeroUsize;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use types::limits::{ISSUANCE_PACE, ISSUANCE_WAITING_MAX, ISSUANCE_WAITING_OF_ONE_MAX};
use types::{Action, NamespaceName, Principal, Reason, Refusal};

use crate::places::{Place, Places};
use lines::Lines;

/// What the threads concede to others: they get a tenth of a core that somebody else wants too, and all of one that nobody does.
const NICENESS: i32 = 10;
/// Whoever was served this long ago may well come again.
const MEMORY: Duration = Duration::from_secs(1);
/// A thread that the system woke too late makes up for so much.
const LATE_MAX: Duration = Duration::from_millis(2);
/// Orders that are signed in one turn. Nobody waits for a group to fill.
const GROUP_MAX: usize = 8;
/// While others are served: their calls wait behind the answers of a group.
const PACED_GROUP_MAX: usize = 4;

/// The threads that sign; they end when this is dropped.
pub(crate) struct Signers {
    /// Places for those who wait and those who are served.
    places: Places,
    shared: Arc<Shared>,
}

struct Shared {
    /// `None` once the threads are to end.
    waiting: Mutex<Option<Lines<Box<dyn Order>>>>,
    arrived: Condvar,
    /// When the next turn is. Held by the thread that will have it.
    turn: Mutex<Instant>,
    pace: Pace,
}

/// When orders have their turns.
struct Pace {
    /// From one order to the next while others are served.
    between: Duration,
    begun: Instant,
    /// Until when others count as being served, in µs from `begun`.
    others_until: AtomicU64,
}

/// Something to be signed, whatever it is.
trait Order: Send {
    /// Whether its caller still waits.
    fn is_wanted(&self) -> bool;
    /// Signs; what it returns tells the caller.
    fn carry_out(self: Box<Self>) -> Box<dyn FnOnce()>;
}

struct Placed<W, T> {
    work: W,
    caller: oneshot::Sender<T>,
    /// Kept also when the caller has gone: the order is in memory until it is passed over.
    _place: Place,
}

impl Signers {
    /// Starts a thread for each core.
    ///
    /// # Errors
    /// When the system gives no more threads.
    pub(crate) fn start() -> io::Result<Self> {
        Self::with(std::thread::available_parallelism().map_or(1, NonZeroUsize::get))
    }

    fn with(cores: usize) -> io::Result<Self> {
        let now = Instant::now();
        let (waiting, turn) = (Mutex::new(Some(Lines::new())), Mutex::new(now));
        let signers = Self {
            places: Places::of("orders", ISSUANCE_WAITING_MAX, ISSUANCE_WAITING_OF_ONE_MAX),
            shared: Arc::new(Shared { waiting, arrived: Condvar::new(), turn, pace: Pace::of(cores, now) }),
        };
        for _ in 0..cores {
            let shared = Arc::clone(&signers.shared);
            let started = std::thread::Builder::new().name("signer".to_owned()).spawn(move || shared.sign());
            started.map_err(|error| io::Error::other(format!("no threads to sign with: {error}")))?;
        }
        Ok(signers)
    }

    /// Hears of everybody whom this node has served. Whoever is refused makes nobody else wait.
    pub(crate) fn served(&self, action: Action) {
        if !action.is_order() {
            self.shared.pace.others_served(Instant::now());
        }
    }

    /// Has that done, after what came before in its namespace. What nobody waits for any more is not begun.
    ///
    /// # Errors
    /// [`Reason::NoAuthority`] when too many wait already, or too many of this caller or namespace: another node may have time, and this one has in a
    /// moment. Otherwise those of `work`.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        caller: &Principal,
        namespace: &NamespaceName,
        work: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        let _place = self.places.take(caller).map_err(|_| full())?;
        let (caller, served) = oneshot::channel();
        self.shared.line_up(namespace, Box::new(Placed { work, caller, _place }))?;
        served.await.unwrap_or_else(|_| {
            // What it was is in the log already: whoever panics says so.
            tracing::error!("an issuance broke off");
            Err(Refusal::new(Reason::Internal, "the identity could not be issued"))
        })
    }
}

impl Shared {
    fn line_up(&self, namespace: &NamespaceName, order: Box<dyn Order>) -> Result<(), Refusal> {
        let mut waiting = self.waiting();
        let lines = waiting.as_mut().ok_or_else(full)?;
        let is_first = lines.is_empty();
        lines.push(namespace, order).map_err(|_| full())?;
        drop(waiting);
        if is_first {
            self.arrived.notify_one();
        }
        Ok(())
    }

    /// The life of a thread.
    fn sign(&self) {
        if let Err(error) = rustix::process::setpriority_process(None, NICENESS) {
            tracing::warn!(%error, "certificates are signed at the expense of other calls");
        }
        while let Some((group, next_turn)) = self.next_group() {
            let mut signed = Vec::with_capacity(group.len());
            for order in group {
                // The system lets even a nice thread finish its slice. Only while there is time: on a busy machine whoever yields hardly runs.
                if !signed.is_empty() && Instant::now() < next_turn {
                    std::thread::yield_now();
                }
                signed.extend(catch_unwind(AssertUnwindSafe(|| order.carry_out())));
            }
            signed.into_iter().for_each(|tell| tell());
        }
    }

    /// Waits for its turn, and then for orders. Also says when the next turn is.
    fn next_group(&self) -> Option<(Vec<Box<dyn Order>>, Instant)> {
        let mut turn = self.turn.lock().unwrap_or_else(PoisonError::into_inner);
        std::thread::sleep(turn.saturating_duration_since(Instant::now()));
        let waiting = self.arrived.wait_while(self.waiting(), |lines| lines.as_ref().is_some_and(Lines::is_empty));
        let mut waiting = waiting.unwrap_or_else(PoisonError::into_inner);
        let lines = waiting.as_mut()?;
        let wanted = std::iter::from_fn(|| lines.pop()).filter(|order| order.is_wanted());
        let now = Instant::now();
        let group: Vec<_> = wanted.take(if self.pace.makes_room(now) { PACED_GROUP_MAX } else { GROUP_MAX }).collect();
        *turn = self.pace.turn_after(*turn, group.len(), now);
        Some((group, *turn))
    }

    fn waiting(&self) -> MutexGuard<'_, Option<Lines<Box<dyn Order>>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Pace {
    fn of(cores: usize, now: Instant) -> Self {
        let a_second = ISSUANCE_PACE.saturating_mul(u32::try_from(cores).unwrap_or(u32::MAX));
        Self { between: Duration::from_secs(1) / a_second.max(1), begun: now, others_until: AtomicU64::new(0) }
    }

    fn others_served(&self, now: Instant) {
        self.others_until.store(self.micros(now + MEMORY), Ordering::Relaxed);
    }

    /// Whether others are served.
    fn makes_room(&self, now: Instant) -> bool {
        self.micros(now) < self.others_until.load(Ordering::Relaxed)
    }

    /// The next turn, when so many orders were taken `now` in the one that was `due`.
    fn turn_after(&self, due: Instant, orders: usize, now: Instant) -> Instant {
        if !self.makes_room(now) {
            return now;
        }
        due.max(now.checked_sub(LATE_MAX).unwrap_or(now)) + self.between * u32::try_from(orders).unwrap_or(u32::MAX)
    }

    fn micros(&self, at: Instant) -> u64 {
        u64::try_from(at.duration_since(self.begun).as_micros()).unwrap_or(u64::MAX)
    }
}

impl<W: FnOnce() -> T + Send, T: Send + 'static> Order for Placed<W, T> {
    fn is_wanted(&self) -> bool {
        !self.caller.is_closed()
    }

    fn carry_out(self: Box<Self>) -> Box<dyn FnOnce()> {
        let Self { work, caller, _place } = *self;
        let result = work();
        Box::new(move || drop(caller.send(result)))
    }
}

impl Drop for Signers {
    fn drop(&mut self) {
        // They are not waited for: whoever drops this may be a task.
        self.shared.waiting().take();
        self.shared.arrived.notify_one();
    }
}

impl std::fmt::Debug for Signers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Signers").field("places", &self.places).finish_non_exhaustive()
    }
}

fn full() -> Refusal {
    Refusal::new(Reason::NoAuthority, "this node has more to sign than it can: try another node, or again in a moment")
}
