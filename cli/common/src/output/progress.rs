//! Progress bar and spinner, shown on stderr only if it is a terminal.

use indicatif::{ProgressBar, ProgressStyle};

use crate::output::note;

/// A progress bar for the bytes or items that a command has processed.
#[derive(Debug)]
pub struct Progress(ProgressBar);

impl Progress {
    /// Creates a bar for `total` bytes, or a running count if the total is unknown. Hidden if stderr is not a terminal.
    #[must_use]
    pub fn new(total: Option<u64>) -> Self {
        let (bar, template) = match total {
            Some(total) => (ProgressBar::new(total), "{bytes}  {bar:16.green}  {binary_bytes_per_sec}"),
            None => (ProgressBar::no_length(), "{bytes}  {binary_bytes_per_sec}"),
        };
        // Fall back to the default style if the template does not parse.
        bar.set_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()));
        Self(bar)
    }

    /// Creates a bar for `total` items, which `noun` names in the plural. Hidden if stderr is not a terminal.
    #[must_use]
    pub fn items(total: u64, noun: &'static str) -> Self {
        let progress = Self::new(Some(total));
        progress.0.set_message(noun);
        let style = ProgressStyle::with_template("{human_pos}/{human_len} {msg}  {bar:16.green}  {eta} left");
        progress.0.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        progress
    }

    /// Counts one more item.
    pub fn advance(&self) {
        self.0.inc(1);
    }

    /// Sets the number of bytes processed.
    pub fn set(&self, bytes: u64) {
        self.0.set_position(bytes);
    }

    /// Removes the bar.
    pub fn clear(&self) {
        self.0.finish_and_clear();
    }
}

/// A spinner with a message that says what a command is waiting for.
#[derive(Debug)]
pub struct Spinner {
    spinner: ProgressBar,
    last_printed: String,
}

impl Spinner {
    /// Starts a spinner. Hidden if stderr is not a terminal.
    #[must_use]
    pub fn start() -> Self {
        let spinner = ProgressBar::new_spinner();
        spinner.enable_steady_tick(std::time::Duration::from_millis(100));
        Self { spinner, last_printed: String::new() }
    }

    /// Updates the spinner's message.
    pub fn set_message(&self, message: String) {
        self.spinner.set_message(message);
    }

    /// Updates the message for a wait that may be long. If stderr is not a terminal, prints each new message on its own
    /// line.
    pub fn announce(&mut self, message: String) {
        if self.spinner.is_hidden() && message != self.last_printed {
            note(&message);
            self.last_printed.clone_from(&message);
        }
        self.set_message(message);
    }
}

impl Drop for Spinner {
    fn drop(&mut self) {
        self.spinner.finish_and_clear();
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}
