//! The process's one session with a PKCS#11 token. It is used under a lock, because a process may initialize a module
//! only once at a time.

use std::time::SystemTime;

use config::{Pkcs11Config, TokenSelector};
use crypto::SecretBytes;
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::{Error, RvError};
use cryptoki::object::{Attribute, AttributeType, ObjectHandle};
use cryptoki::session::{Session, UserType};
use cryptoki::slot::Slot;
use cryptoki::types::AuthPin;
use parking_lot::Mutex;

static MODULE: Mutex<Module> = Mutex::new(Module { connection: None, rejected_pin: None });

/// An HSM error, with a message for the node's operator.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct HsmError(pub(super) String);

impl From<Error> for HsmError {
    fn from(error: Error) -> Self {
        Self(error.to_string())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// Runs `work` in a new session, and then finalizes the module.
pub(super) fn with_session<T>(
    config: &Pkcs11Config,
    access: Access,
    work: impl FnOnce(&Session) -> Result<T, HsmError>,
) -> Result<T, HsmError> {
    let mut module = MODULE.lock();
    module.connection = None;
    module.rejected_pin = None;
    let connection = module.connect(config, access)?;
    work(&connection.session)
}

/// Runs `work` in a session that stays open. If it fails or finds nothing in an earlier session, which may be out of
/// date, it runs again after the module is reinitialized.
pub(super) fn with_kept_session<T>(
    config: &Pkcs11Config,
    access: Access,
    work: impl Fn(&Session) -> Result<Option<T>, HsmError>,
) -> Result<Option<T>, HsmError> {
    let mut module = MODULE.lock();
    let kept = module.connection.as_ref().filter(|kept| kept.config == *config && access == Access::Read);
    if let Some(Ok(result @ Some(_))) = kept.map(|kept| work(&kept.session)) {
        return Ok(result);
    }
    module.connection = None;
    let connection = module.connect(config, access)?;
    work(&module.connection.insert(connection).session)
}

/// Ends the session that [`with_kept_session`] left open.
pub(super) fn disconnect() {
    MODULE.lock().connection = None;
}

/// Returns the only key that has the label and the other `attributes`, if there is one.
pub(super) fn find_key(
    session: &Session,
    label: &str,
    attributes: &[Attribute],
) -> Result<Option<ObjectHandle>, HsmError> {
    match session.find_objects(&[attributes, &[Attribute::Label(label.into())]].concat())?.as_slice() {
        [] => Ok(None),
        [key] => Ok(Some(*key)),
        _ => Err(HsmError(format!("the HSM has several keys with the label `{label}`"))),
    }
}

/// Returns whether a key can be read or wrapped, which makes it no safer than a key file.
pub(super) fn is_extractable(session: &Session, key: ObjectHandle) -> Result<bool, HsmError> {
    let attributes = session.get_attributes(key, &[AttributeType::Sensitive, AttributeType::Extractable])?;
    Ok(!attributes.contains(&Attribute::Sensitive(true)) || !attributes.contains(&Attribute::Extractable(false)))
}

struct Module {
    connection: Option<Connection>,
    /// The modification time of the PIN file when the token last rejected its PIN. Repeated failures lock a token.
    rejected_pin: Option<SystemTime>,
}

/// A session that is logged in. The fields are dropped in this order.
struct Connection {
    config: Pkcs11Config,
    session: Session,
    _context: Context,
}

/// An initialized module, which is finalized on drop.
struct Context(Pkcs11);

impl Drop for Context {
    fn drop(&mut self) {
        if let Err(error) = self.0.clone().finalize() {
            tracing::warn!(%error, "cannot finalize the PKCS#11 module");
        }
    }
}

impl Module {
    fn connect(&mut self, config: &Pkcs11Config, access: Access) -> Result<Connection, HsmError> {
        let module = config.module.display();
        let pin_file = config.pin_file.display();
        let modified = config.pin_file.metadata().and_then(|metadata| metadata.modified()).ok();
        if modified.is_some() && modified == self.rejected_pin {
            return Err(HsmError(format!("the HSM rejected the PIN in `{pin_file}`: write the right one to the file")));
        }
        let context = Pkcs11::new(&config.module)
            .map_err(|error| HsmError(format!("cannot load PKCS#11 module `{module}`: {error}")))?;
        context.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK))?;
        let context = Context(context);
        let slot = find_slot(&context.0, config)?;
        let session = match access {
            Access::Read => context.0.open_ro_session(slot),
            Access::Write => context.0.open_rw_session(slot),
        }?;
        let pin = transport::private_file::read_secret(&config.pin_file).map(SecretBytes::from_vec);
        let pin = pin.map_err(|error| HsmError(error.to_string()))?;
        let pin = std::str::from_utf8(pin.expose().trim_ascii_end());
        let pin = pin.map_err(|_| HsmError("the PIN is not valid UTF-8".to_owned()))?;
        session.login(UserType::User, Some(&AuthPin::from(pin.to_owned()))).map_err(|error| {
            if matches!(error, Error::Pkcs11(RvError::PinIncorrect | RvError::PinInvalid | RvError::PinLenRange, _)) {
                self.rejected_pin = modified;
            }
            HsmError(format!("cannot log in to the HSM with the PIN in `{pin_file}`: {error}"))
        })?;
        Ok(Connection { config: config.clone(), session, _context: context })
    }
}

fn find_slot(context: &Pkcs11, config: &Pkcs11Config) -> Result<Slot, HsmError> {
    let slots = context.get_slots_with_token()?;
    match &config.selector {
        TokenSelector::Slot(number) => slots
            .into_iter()
            .find(|slot| slot.id() == *number)
            .ok_or_else(|| HsmError(format!("no token in slot {number}"))),
        TokenSelector::Label(label) => {
            let matching = |slot: &Slot| context.get_token_info(*slot).is_ok_and(|info| info.label() == label);
            let mut matching = slots.into_iter().filter(matching);
            match (matching.next(), matching.next()) {
                (Some(slot), None) => Ok(slot),
                (None, _) => Err(HsmError(format!("no token has the label `{label}`"))),
                (Some(_), Some(_)) => {
                    Err(HsmError(format!("several tokens have the label `{label}`: set `slot` instead")))
                }
            }
        }
    }
}
