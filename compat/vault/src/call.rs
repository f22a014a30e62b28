//! One request to the Vault-compatible API, and the tables that route it.

use gateway::Client;

use crate::fields::Fields;

/// What a request does. Vault treats PUT and POST alike.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Method {
    /// GET or HEAD.
    Read,
    /// LIST, or GET with `?list=true`.
    List,
    /// POST or PUT.
    Write,
    /// DELETE.
    Delete,
}

/// A decoded request.
pub(crate) struct Call<'a> {
    /// Calls native operations with the request's token.
    pub(crate) client: &'a mut Client,
    pub(crate) method: Method,
    /// The members of the body, or the query parameters of a read. Those that no handler takes cause a warning.
    pub(crate) fields: Fields,
    /// The DER body or the base64 end of the path, if this may be an OCSP request.
    pub(crate) ocsp_request: Vec<u8>,
    /// Sent with a successful response.
    pub(crate) warnings: Vec<String>,
}

impl Call<'_> {
    /// Adds a warning to the response, unless it already has the same one.
    pub(crate) fn warn(&mut self, text: impl Into<String>) {
        let text = text.into();
        if !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }
}

/// Defines an `async fn` that matches a request's method and path, and lists its patterns in `ROUTES`. A test fails
/// unless it calls every route in that list.
macro_rules! routes {
    (
        $(#[$doc:meta])*
        $visibility:vis fn $name:ident($call:ident, $path:ident $(, $extra:ident: $type:ty)*) {
            $($method:ident $($pattern:tt)|+ $(if $guard:expr)? => $handler:expr,)+
        } else $fallback:block
    ) => {
        pub(crate) const ROUTES: &[(Method, &str)] = &[$($((Method::$method, stringify!($pattern)),)+)+];

        $(#[$doc])*
        $visibility async fn $name($call: &mut Call<'_>, $path: &[&str] $(, $extra: $type)*) -> Result<Reply, Error> {
            match ($call.method, $path) {
                $((Method::$method, $($pattern)|+) $(if $guard)? => $handler,)+
                _ => $fallback,
            }
        }
    };
}
pub(crate) use routes;
