//! Opens a web page in the user's browser.

use std::process::Stdio;

use cli_common::output::note;
use url::Url;

/// Opens `url` with `$BROWSER` or the system's default. The caller must check its scheme, because some start other
/// programs.
pub(crate) fn open(url: &Url) {
    let browser = std::env::var("BROWSER").unwrap_or_default();
    let mut words = browser.split_whitespace().filter(|word| *word != "%s");
    let program = words.next().unwrap_or(if cfg!(target_os = "macos") { "open" } else { "xdg-open" });
    let mut command = tokio::process::Command::new(program);
    command.args(words).arg(url.as_str()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    if let Err(error) = command.spawn() {
        note(&format!("note: cannot run `{program}` ({error}); open the URL yourself"));
    }
}
