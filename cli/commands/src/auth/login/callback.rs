//! The loopback listener to which the browser delivers the authorization code (RFC 8252 §7.3).

use std::net::Ipv4Addr;

use axum::Router;
use axum::http::{StatusCode, Uri};
use cli_common::output::printable;
use cli_common::{Exit, Failure};
use crypto::hash::sha256;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

const PATH: &str = "/callback";

/// The authorization code, or the reason that there is none.
type Outcome = Result<String, String>;

/// A listener that waits for the response to one authorization request. Dropping it closes the port.
pub(super) struct Callback {
    port: u16,
    outcomes: mpsc::Receiver<Outcome>,
}

impl Callback {
    /// Listens on `port`, or on any free port if it is 0, for the response that has this `state`.
    pub(super) async fn listen(port: u16, state: String, issuer: String) -> Result<Self, Failure> {
        let failed = |error: std::io::Error| {
            Failure::new(Exit::Failed, format!("cannot listen on 127.0.0.1:{port}: {error}"))
                .hint("another `--port`, or `--device`")
        };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(failed)?;
        let port = listener.local_addr().map_err(failed)?.port();
        let (sender, outcomes) = mpsc::channel(1);
        let watcher = sender.clone();
        let router: Router = Router::new().fallback(move |uri: Uri| {
            let page = match parse(&uri, &state, &issuer) {
                Some(outcome) => {
                    // If the channel is full, the page was reloaded and the first response counts.
                    let _ = sender.try_send(outcome);
                    (StatusCode::OK, "Close this page and return to the terminal.\n")
                }
                None => (StatusCode::NOT_FOUND, "This request does not belong to the login in progress.\n"),
            };
            std::future::ready(page)
        });
        let server = axum::serve(listener, router).with_graceful_shutdown(async move { watcher.closed().await });
        tokio::spawn(server.into_future());
        Ok(Self { port, outcomes })
    }

    /// Returns the URL to which the provider must redirect the browser. `host` is a name for 127.0.0.1.
    pub(super) fn redirect_url(&self, host: &str) -> String {
        format!("http://{host}:{}{PATH}", self.port)
    }

    /// Waits for the authorization code.
    pub(super) async fn code(mut self) -> Result<String, Failure> {
        let outcome = self.outcomes.recv().await.ok_or_else(|| Failure::new(Exit::Failed, "the listener stopped"))?;
        outcome.map_err(|reason| Failure::new(Exit::Denied, format!("the login failed: {}", printable(&reason))))
    }
}

/// Reads an authorization response (RFC 6749 §4.1.2). Returns `None` for a request without our `state`: any local
/// process or web page can send one, so it must neither complete nor cancel the login.
fn parse(uri: &Uri, state: &str, issuer: &str) -> Option<Outcome> {
    let query = uri.query().filter(|_| uri.path() == PATH)?;
    let get = |name: &str| {
        url::form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    };
    // Compare hashes, so that the timing reveals nothing about the state.
    if sha256(get("state")?.as_bytes()) != sha256(state.as_bytes()) {
        return None;
    }
    // Never send one provider's code to another (RFC 9207).
    if let Some(other) = get("iss").filter(|sender| sender != issuer) {
        return Some(Err(format!("the response is from `{other}`, not from `{issuer}`")));
    }
    Some(match (get("error"), get("error_description")) {
        (Some(error), Some(description)) => Err(format!("{error}: {description}")),
        (Some(error), None) => Err(error),
        (None, _) => get("code").ok_or_else(|| "the response has no authorization code".to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    const ISSUER: &str = "https://idp";

    #[test]
    fn only_a_response_with_our_state_counts() {
        for (target, expected) in [
            ("/callback?state=s&code=a%2Fb", Some(Ok("a/b"))),
            ("/callback?state=s&code=c&iss=https%3A%2F%2Fidp", Some(Ok("c"))),
            ("/callback?state=s&code=c&iss=x", Some(Err("the response is from `x`, not from `https://idp`"))),
            ("/callback?state=s&code=c&error=denied&error_description=no+MFA", Some(Err("denied: no MFA"))),
            ("/callback?state=s", Some(Err("the response has no authorization code"))),
            ("/callback?state=forged&code=c", None),
            ("/callback?state=&code=c", None),
            ("/callback?code=c", None),
            ("/callback?error=denied", None),
            ("/favicon.ico?state=s&code=c", None),
        ] {
            let expected = expected.map(|outcome| outcome.map(str::to_owned).map_err(str::to_owned));
            assert_eq!(parse(&target.parse().expect("valid URI"), "s", ISSUER), expected, "{target}");
        }
    }

    #[tokio::test]
    async fn stray_requests_and_idle_connections_do_not_end_the_login() {
        let callback = Callback::listen(0, "s".to_owned(), ISSUER.to_owned()).await.expect("listens");
        let address = (Ipv4Addr::LOCALHOST, callback.port);
        let _idle = TcpStream::connect(address).await.expect("connects");
        for (target, status) in [
            ("/favicon.ico", "404"),
            ("/callback?state=forged&code=theirs", "404"),
            ("/callback?state=s&code=ours", "200"),
            ("/callback?state=s&code=later", "200"),
        ] {
            let mut stream = TcpStream::connect(address).await.expect("connects");
            let mut response = String::new();
            let request = format!("GET {target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await.expect("writes");
            stream.read_to_string(&mut response).await.expect("reads");
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{target}: {response}");
        }
        assert_eq!(callback.code().await.expect("has a code"), "ours");
    }
}
