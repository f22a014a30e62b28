//! Keys that stay in an HSM (OASIS PKCS #11 v2.40): those of certificate issuers here, and that of the [`seal`].
//!
//! A call into the vendor's module cannot be interrupted, so it runs on its own thread, which the caller abandons after
//! a timeout. Until that thread ends, further calls fail at once.

mod key_pair;
pub mod seal;
mod session;

use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use ca::pki::{IssuerKey, IssuerKeyType};
use config::Pkcs11Config;
use parking_lot::Mutex;
use types::{NamespaceName, Reason, Refusal};

pub use self::session::HsmError;
use self::session::{Access, with_kept_session};
use crate::common::fair_semaphore::FairSemaphore;

/// Time limit of one call, including any login.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A node's access to the issuer keys in its HSM. The methods block, so call them in `Keyring::run_signing`.
#[derive(Debug)]
pub struct Hsm {
    /// Why this node cannot use an issuer's key, as of the latest periodic check.
    pub problem: Mutex<Option<String>>,
    /// Shares the single session fairly between namespaces.
    pub(super) turns: FairSemaphore<Option<NamespaceName>>,
    config: Option<Pkcs11Config>,
    /// The threads of the calls that timed out.
    overdue: Mutex<Vec<JoinHandle<()>>>,
}

impl Hsm {
    pub(super) fn new(config: Option<Pkcs11Config>) -> Self {
        let turns = FairSemaphore::new("HSM operations", Some(1), 1);
        Self { problem: Mutex::default(), turns, config, overdue: Mutex::default() }
    }

    /// Returns the key pair with this label. If there is none and `generate` is set, the HSM generates it first.
    ///
    /// # Errors
    /// Returns `NoAuthority` if the HSM cannot be used, and `PreconditionFailed` for an unsuitable key. The messages
    /// are for admins only.
    pub fn find_key(
        self: &Arc<Self>,
        label: &str,
        key_type: IssuerKeyType,
        generate: bool,
    ) -> Result<Option<IssuerKey>, Refusal> {
        let name = label.to_owned();
        let access = if generate { Access::Write } else { Access::Read };
        let found = self.call(move |config| {
            if name == config.key {
                return Ok(Some(Err("has the label of the seal's key")));
            }
            with_kept_session(config, access, |session| key_pair::find(session, &name, key_type, generate))
        });
        let spki = found.map_err(|error| Refusal::new(Reason::NoAuthority, format!("cannot use the HSM: {error}")))?;
        let spki = spki.transpose().map_err(|problem| {
            Refusal::new(Reason::PreconditionFailed, format!("HSM key `{label}` {problem}: use another label"))
        })?;
        Ok(spki.map(|spki| self.key(label, key_type, spki)))
    }

    /// Logs out and finalizes the module, unless the HSM hangs.
    pub fn disconnect(&self) {
        let _ = self.call(|_| {
            session::disconnect();
            Ok(())
        });
    }

    /// Returns a known key pair without contacting the HSM.
    pub(super) fn key(self: &Arc<Self>, label: &str, key_type: IssuerKeyType, spki: Vec<u8>) -> IssuerKey {
        let hsm = Arc::clone(self);
        let label = label.to_owned();
        let sign = move |digest: Vec<u8>| {
            let name = label.clone();
            let signature = hsm.call(move |config| {
                with_kept_session(config, Access::Read, |session| key_pair::sign(session, &name, key_type, &digest))
            });
            signature.inspect_err(|error| tracing::warn!(key = label, %error, "the HSM did not sign")).ok()?
        };
        IssuerKey::external(key_type, spki, Box::new(sign))
    }

    fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Pkcs11Config) -> Result<T, HsmError> + Send + 'static,
    ) -> Result<T, HsmError> {
        let config = self.config.clone();
        let config = config.ok_or_else(|| HsmError("`[seal.pkcs11]` is missing from the configuration".to_owned()))?;
        let timeout = || HsmError(format!("it has not answered for more than {TIMEOUT:?}"));
        self.overdue.lock().retain(|thread| !thread.is_finished());
        if !self.overdue.lock().is_empty() {
            return Err(timeout());
        }
        let (sender, receiver) = mpsc::channel();
        let thread = std::thread::Builder::new().name("hsm".to_owned()).spawn(move || drop(sender.send(work(&config))));
        let thread = thread.map_err(|error| HsmError(error.to_string()))?;
        receiver.recv_timeout(TIMEOUT).unwrap_or_else(|_| {
            self.overdue.lock().push(thread);
            Err(timeout())
        })
    }
}

#[cfg(test)]
mod tests {
    use config::TokenSelector;
    use futures::FutureExt as _;

    use super::*;
    use crate::keystore::keyring::Keyring;

    #[test]
    fn hung_call_times_out_and_later_calls_fail_until_it_returns() {
        let module = "module".into();
        let pin_file = "pin".into();
        let selector = TokenSelector::Slot(0);
        let hsm = Hsm::new(Some(Pkcs11Config { module, selector, key: String::new(), pin_file }));
        let (release, hang) = mpsc::channel::<()>();
        assert!(hsm.call(move |_| Ok(hang.recv())).is_err());
        assert!(hsm.call(|_| Ok(())).is_err());
        assert_eq!(hsm.overdue.lock().len(), 1);
        drop(release);
        while hsm.call(|_| Ok(())).is_err() {
            std::thread::yield_now();
        }
    }

    #[tokio::test]
    async fn busy_hsm_delays_only_its_own_work() {
        let keyring = Keyring::new(types::ClusterId([1; 16]), []);
        let _busy = keyring.hsm.turns.acquire(None).await.expect("is free");
        let mut waiting = Box::pin(keyring.run_signing(true, None, || Ok(())));
        assert!((&mut waiting).now_or_never().is_none());
        assert_eq!(keyring.run_signing(false, None, || Ok(())).await, Ok(()));
        assert!(waiting.now_or_never().is_none());
    }
}
