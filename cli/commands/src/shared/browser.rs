//! Opens a web page in the user's browser.

use std::process::Stdio;

use cli_common::output::note;
use transport::private_file;
use url::Url;

/// Opens `url` with `$BROWSER` or the system's default. The caller must check its scheme, because some start other
/// programs.
pub(crate) fn open(url: &Url) {
    if let Err(reason) = write_redirect(url).and_then(|file| start_browser(&file)) {
        note(&format!("note: {reason}; open the URL yourself"));
    }
}

/// Writes a private file that redirects to `url`, and returns its URL. Other users can read a browser's arguments, so
/// those must not contain a login code.
fn write_redirect(url: &Url) -> Result<Url, String> {
    let home = std::env::home_dir().ok_or("there is no home directory")?;
    // A browser that is installed as a snap can read neither hidden files nor the temporary directory.
    let path = home.join(if home.join("snap").is_dir() { "chancery-login.html" } else { ".chancery-login.html" });
    let target = url.as_str().replace('&', "&amp;").replace('"', "%22");
    let page = format!("<!doctype html>\n<meta http-equiv=\"refresh\" content=\"0;url={target}\">\n");
    private_file::write(&path, page.as_bytes()).map_err(|error| error.to_string())?;
    Url::from_file_path(&path).map_err(|()| "the home directory is not an absolute path".to_owned())
}

fn start_browser(url: &Url) -> Result<(), String> {
    let browser = std::env::var("BROWSER").unwrap_or_default();
    let mut words = browser.split_whitespace().filter(|word| *word != "%s");
    let program = words.next().unwrap_or(if cfg!(target_os = "macos") { "open" } else { "xdg-open" });
    let mut command = tokio::process::Command::new(program);
    command.args(words).arg(url.as_str()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().map(drop).map_err(|error| format!("cannot run `{program}` ({error})"))
}
