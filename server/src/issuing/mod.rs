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
mod pace;
#[cfg(test)]
mod tests;

use std::io;
use std::num::NonZeroUsize;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use tokio::sync::oneshot;
use types::limits::{ISSUANCE_WAITING_MAX, ISSUANCE_WAITING_OF_ONE_MAX};
use types::{Action, NamespaceName, Principal, Reason, Refusal};

use crate::places::{Place, Places};
use lines::Lines;
use pace::Pace;

/// What the threads concede to others: they get a tenth of a core that somebody else wants too, and all of one that nobody does.
const NICENESS: i32 = 10;
/// Orders that are signed in one turn. Nobody waits for a group to fill.
const GROUP_MAX: usize = 8;
/// While others are served: their calls wait behind the answers of a group.
const PACED_GROUP_MAX: usize = 4;

/// The threads that sign; they end when this is dropped.
pub(crate) struct Signers {
    /// Places for those who wait and those who are served.
    places: Places,
    pace: Arc<Pace>,
    /// Those that sign while others are served, and let them go first.
    nice: Arc<Crew>,
    /// And while nobody is: a flood of strangers, or another program, is nobody to make way for. A thread cannot take its niceness back.
    plain: Arc<Crew>,
}

/// Some threads, and what waits for them.
struct Crew {
    /// `None` once the threads are to end.
    waiting: Mutex<Option<Lines<Box<dyn Order>>>>,
    arrived: Condvar,
    /// When the next turn is. Held by the thread that will have it.
    turn: Mutex<Instant>,
    pace: Arc<Pace>,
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
    answer: oneshot::Sender<T>,
    /// Kept also when the caller has gone: the order is in memory until it is passed over.
    _place: Place,
}

impl Signers {
    /// Starts two threads for each core.
    ///
    /// # Errors
    /// When the system gives no more threads.
    pub(crate) fn start() -> io::Result<Self> {
        Self::with(std::thread::available_parallelism().map_or(1, NonZeroUsize::get))
    }

    fn with(cores: usize) -> io::Result<Self> {
        let pace = Arc::new(Pace::of(cores, Instant::now()));
        let places = Places::of("orders", ISSUANCE_WAITING_MAX, ISSUANCE_WAITING_OF_ONE_MAX);
        let signers = Self { places, nice: Crew::new(&pace), plain: Crew::new(&pace), pace };
        for _ in 0..cores {
            signers.nice.start_thread(concede)?;
            signers.plain.start_thread(|| ())?;
        }
        Ok(signers)
    }

    /// Hears of everybody whom this node has served. Whoever is refused makes nobody else wait.
    pub(crate) fn served(&self, action: Action) {
        if !action.is_order() {
            self.pace.others_served(Instant::now());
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
        let place = self.places.take(caller).map_err(|_| full())?;
        let (answer, served) = oneshot::channel();
        let crew = if self.pace.makes_room(Instant::now()) { &self.nice } else { &self.plain };
        crew.line_up(namespace, Box::new(Placed { work, answer, _place: place }))?;
        served.await.unwrap_or_else(|_| {
            // What it was is in the log already: whoever panics says so.
            tracing::error!("an issuance broke off");
            Err(Refusal::new(Reason::Internal, "the identity could not be issued"))
        })
    }
}

impl Crew {
    fn new(pace: &Arc<Pace>) -> Arc<Self> {
        let (waiting, turn) = (Mutex::new(Some(Lines::new())), Mutex::new(Instant::now()));
        Arc::new(Self { waiting, arrived: Condvar::new(), turn, pace: Arc::clone(pace) })
    }

    fn start_thread(self: &Arc<Self>, first: fn()) -> io::Result<()> {
        let crew = Arc::clone(self);
        let started = std::thread::Builder::new().name("signer".to_owned()).spawn(move || {
            first();
            crew.sign();
        });
        started.map(drop).map_err(|error| io::Error::other(format!("no threads to sign with: {error}")))
    }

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

impl<W: FnOnce() -> T + Send, T: Send + 'static> Order for Placed<W, T> {
    fn is_wanted(&self) -> bool {
        !self.answer.is_closed()
    }

    fn carry_out(self: Box<Self>) -> Box<dyn FnOnce()> {
        let Self { work, answer, _place } = *self;
        let result = work();
        Box::new(move || drop(answer.send(result)))
    }
}

impl Drop for Signers {
    fn drop(&mut self) {
        // They are not waited for: whoever drops this may be a task.
        for crew in [&self.nice, &self.plain] {
            crew.waiting().take();
            crew.arrived.notify_one();
        }
    }
}

impl std::fmt::Debug for Signers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Signers").field("places", &self.places).finish_non_exhaustive()
    }
}

fn concede() {
    if let Err(error) = rustix::process::setpriority_process(None, NICENESS) {
        tracing::warn!(%error, "certificates are signed at the expense of other calls");
    }
}

fn full() -> Refusal {
    Refusal::new(Reason::NoAuthority, "this node has more to sign than it can: try another node, or again in a moment")
}
