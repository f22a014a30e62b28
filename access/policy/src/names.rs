//! The elements of `context.settings.names`: host names, IP addresses, wildcards and the templates of entries.

use std::net::IpAddr;

use types::host_name;

/// Returns the only spelling in which a request can have this name, or `None` if no request can have it.
pub(crate) fn canonical(text: &str) -> Option<String> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Some(address.to_canonical().to_string());
    }
    let name = host_name::normalize(text);
    // Every second part is the name of a variable.
    let parts = name.strip_prefix("*.").unwrap_or(&name).split(['{', '}']).enumerate();
    let sample: String = parts.map(|(index, part)| if index % 2 == 0 { part } else { "a" }).collect();
    (host_name::is_canonical(&sample) && name.matches('{').count() == name.matches('}').count()).then_some(name)
}

/// A name that stands for several hosts.
pub(crate) enum Pattern<'a> {
    /// A wildcard, without `*.`.
    Wildcard(&'a str),
    /// The text before a template's first variable, and after its last. The value of a variable may have dots.
    Template(&'a str, &'a str),
}

impl<'a> Pattern<'a> {
    /// Returns `None` for a host name or an IP address.
    pub(crate) fn parse(name: &'a str) -> Option<Self> {
        match name.strip_prefix("*.") {
            Some(base) => Some(Self::Wildcard(base)),
            None => Some(Self::Template(name.split_once('{')?.0, name.rsplit_once('}')?.1)),
        }
    }

    /// Returns whether the wildcard is valid for `host`, or the template may produce it.
    pub(crate) fn covers(&self, host: &str) -> bool {
        match *self {
            Self::Wildcard(base) => host.split_once('.').is_some_and(|(_, parent)| parent == base),
            Self::Template(head, tail) => {
                host.strip_prefix(head).and_then(|rest| rest.strip_suffix(tail)).is_some_and(|value| !value.is_empty())
            }
        }
    }
}
