//! Refuses a value that no event has, such as a misspelled operation. Such a rule would silently miss its attack.

use std::net::IpAddr;

use rsigma_eval::EventValue;
use types::{Action, Principal, Reason, Time};

use super::expression::Matcher;
use super::fields::Fields;
use crate::rules::subject::SHARED_PRINCIPALS;
use crate::{Event, EventKind, Outcome};

/// Checks the matcher of one value. The values of details and the names of resources are not known.
///
/// # Errors
/// Returns advice if it is certain that it accepts the field in no event.
pub(super) fn check(field: &str, matcher: &Matcher) -> Result<(), &'static str> {
    let event = Event::call(Time::EPOCH, "", "", "");
    let accepts = |text: &str| matcher.accepts(Some(&EventValue::Str(text.into())), &Fields { event: &event });
    let is_address =
        |text: &str| text.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().to_string() == text);
    let mut operations = Action::ALL.iter().map(|action| action.as_str());
    let (can_match, advice) = match (field, matcher) {
        (_, Matcher::Exists | Matcher::Null | Matcher::Field(_)) => return Ok(()),
        ("api.operation", _) => (operations.any(accepts), "use a name such as `KeyService.ExportKeyVersion`"),
        ("api.service.name", _) => (
            operations.filter_map(|name| Some(name.split_once('.')?.0)).any(accepts),
            "use a name such as `KeyService`",
        ),
        ("method", _) => (
            operations.filter_map(|name| Some(name.split_once('.')?.1)).any(accepts),
            "use a name such as `ExportKeyVersion`",
        ),
        ("status_code", _) => (
            Reason::ALL.iter().any(|reason| accepts(reason.as_str())),
            "use an error reason such as `PERMISSION_DENIED`",
        ),
        ("outcome" | "unmapped.outcome", _) => {
            (Outcome::ALL.map(Outcome::as_str).into_iter().any(accepts), "use allow, deny or fail")
        }
        ("kind", _) => (EventKind::ALL.map(EventKind::as_str).into_iter().any(accepts), "use api or traffic"),
        ("address" | "src_endpoint.ip", Matcher::Equals(text)) => {
            (is_address(text), "use one address in its shortest form, or `|cidr` with a network")
        }
        ("subject", Matcher::Equals(text)) if SHARED_PRINCIPALS.contains(&text.as_str()) => {
            (false, "such a caller is in `actor.user.uid`")
        }
        ("subject" | "actor.user.uid" | "actor.user.name", Matcher::Equals(text)) => (
            text.contains('/') || text == "unknown" || is_address(text) || Principal::parse(text).is_some(),
            "use a full name such as `operators/alice`",
        ),
        _ => return Ok(()),
    };
    if can_match { Ok(()) } else { Err(advice) }
}
