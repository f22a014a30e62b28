//! Converts unexpected errors into refusals.

use std::fmt::Display;

use types::{Reason, Refusal};

/// Returns a [`Reason::Internal`] refusal with the error's message.
pub fn internal(error: impl Display) -> Refusal {
    Refusal::new(Reason::Internal, error.to_string())
}

/// Like [`internal`], and also logs the error.
pub fn log_internal(error: impl Display) -> Refusal {
    tracing::error!(%error, "internal error");
    internal(error)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tracing::span::{Attributes, Id, Record};
    use tracing::{Event, Metadata, Subscriber};

    use super::*;

    /// Collects the fields of every event.
    #[derive(Default)]
    struct Capture(Mutex<Vec<String>>);

    impl Subscriber for Capture {
        fn event(&self, event: &Event<'_>) {
            event.record(&mut |field: &tracing::field::Field, value: &dyn std::fmt::Debug| {
                self.0.lock().push(format!("{field}={value:?}"));
            });
        }

        fn enabled(&self, _: &Metadata<'_>) -> bool {
            true
        }

        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }

        fn record(&self, _: &Id, _: &Record<'_>) {}
        fn record_follows_from(&self, _: &Id, _: &Id) {}
        fn enter(&self, _: &Id) {}
        fn exit(&self, _: &Id) {}
    }

    /// Regression test: `log_internal` used to log every error as a failure to unseal, including errors from joining
    /// and sealing.
    #[test]
    fn log_names_only_the_error() {
        let capture = Arc::new(Capture::default());
        let refusal = tracing::subscriber::with_default(Arc::clone(&capture), || log_internal("disk full"));
        assert_eq!(refusal, Refusal::new(Reason::Internal, "disk full"));
        assert_eq!(*capture.0.lock(), ["message=internal error", "error=disk full"]);
    }
}
