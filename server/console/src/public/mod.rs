//! What the console serves without a session: the login pages, messages and assets.

pub(crate) mod assets;

use askama::Template;
use axum::response::{Html, IntoResponse, Response};
use http::StatusCode;

/// The ways to log in.
#[derive(Template)]
#[template(path = "login.html")]
pub(crate) struct LoginPage {
    /// The short names of the identity providers that offer a browser login.
    pub(crate) providers: Vec<String>,
    /// Why the previous attempt failed.
    pub(crate) error: Option<String>,
    /// The path to open after the login.
    pub(crate) next: String,
    /// Whether the browser has a session cookie, whose key the script may know.
    pub(crate) has_cookie: bool,
}

/// The target of a one-time link. The script submits the code from the URL's fragment.
#[derive(Template)]
#[template(path = "link.html")]
pub(crate) struct LinkPage {
    /// Whether the script leaves it to the user to submit the code.
    pub(crate) needs_confirmation: bool,
}

/// An error or another message.
#[derive(Template)]
#[template(path = "message.html")]
pub(crate) struct MessagePage {
    /// The status of the response.
    pub(crate) status: StatusCode,
    /// The heading.
    pub(crate) title: String,
    /// What happened and what to do next.
    pub(crate) message: String,
}

impl IntoResponse for LoginPage {
    fn into_response(self) -> Response {
        render(StatusCode::OK, &self)
    }
}

impl IntoResponse for LinkPage {
    fn into_response(self) -> Response {
        render(StatusCode::OK, &self)
    }
}

impl IntoResponse for MessagePage {
    fn into_response(self) -> Response {
        render(self.status, &self)
    }
}

/// Returns the response for a URL that names no page.
pub(crate) fn not_found() -> Response {
    let message = "The console has no page at this address. Check it for a typing error.".to_owned();
    MessagePage { status: StatusCode::NOT_FOUND, title: "Page not found".to_owned(), message }.into_response()
}

/// Renders a template as an HTML response.
pub(crate) fn render(status: StatusCode, template: &impl Template) -> Response {
    match template.render() {
        Ok(html) => (status, Html(html)).into_response(),
        Err(error) => {
            tracing::error!(%error, "cannot render a console page");
            (StatusCode::INTERNAL_SERVER_ERROR, "The page cannot be rendered.").into_response()
        }
    }
}
