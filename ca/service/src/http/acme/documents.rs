//! The JSON documents of ACME resources and problems, with their headers (RFC 8555 §6.7, §7.1).

use axum::response::{IntoResponse as _, Response};
use ca::acme::{ALGORITHMS, AcmePath, ChallengeKind, Problem, ProblemType, Resource};
use http::StatusCode;
use http::header::{CONTENT_TYPE, LINK, LOCATION, RETRY_AFTER};
use kernel::http::JSON;
use prost_types::Timestamp;
use proto::ca::v1::{AcmeAccount, AcmeAuthorization, AcmeChallenge, AcmeOrder, AcmeProblem, AcmeResponse};
use serde_json::{Value, json};
use types::{AcmeAccountId, AcmeOrderId};

use super::append_header;

/// Seconds between a client's polls for the result of a validation. certbot polls at most 30 times.
const POLL_INTERVAL: &str = "3";

/// The URL of a request, from which the URLs of the other resources are built.
#[derive(Debug)]
pub(super) struct Urls {
    /// The host and optional port that the client used.
    pub(super) host: String,
    pub(super) path: AcmePath,
}

impl Urls {
    /// Returns the URL of a resource in the request's directory.
    pub(super) fn of(&self, resource: Resource) -> String {
        format!("https://{}{}", self.host, self.path.with(resource))
    }

    /// Returns the value of a `Link` header.
    pub(super) fn link(&self, resource: Resource, relation: &str) -> String {
        format!("<{}>;rel=\"{relation}\"", self.of(resource))
    }
}

/// Responds with the directory.
pub(super) fn directory(urls: &Urls) -> Response {
    let document = json!({
        "newNonce": urls.of(Resource::NewNonce),
        "newAccount": urls.of(Resource::NewAccount),
        "newOrder": urls.of(Resource::NewOrder),
        "revokeCert": urls.of(Resource::RevokeCertificate),
        "keyChange": urls.of(Resource::KeyChange),
        "meta": { "externalAccountRequired": true },
    });
    respond(JSON, document)
}

/// Responds with the result of a signed request.
pub(super) fn resource(urls: &Urls, result: AcmeResponse) -> Response {
    let status = if result.created { StatusCode::CREATED } else { StatusCode::OK };
    let response = match (urls.path.resource, result) {
        (Resource::RevokeCertificate, _) => Some(status.into_response()),
        (Resource::Certificate(_), AcmeResponse { certificate_chain, .. }) => {
            Some(([(CONTENT_TYPE, "application/pem-certificate-chain")], certificate_chain).into_response())
        }
        (Resource::Orders(_), AcmeResponse { order_ids, .. }) => {
            let ids = order_ids.iter().filter_map(|id| AcmeOrderId::from_hex(id));
            let orders: Vec<String> = ids.map(|id| urls.of(Resource::Order(id))).collect();
            Some(respond(JSON, json!({ "orders": orders })))
        }
        (Resource::Authorization(order, index), AcmeResponse { authorization: Some(found), .. }) => {
            Some(authorization(urls, order, index, &found))
        }
        (Resource::Challenge(order, index, _), AcmeResponse { challenge: Some(found), .. }) => {
            let mut response = respond(JSON, challenge(urls, order, index, &found));
            append_header(&mut response, LINK, &urls.link(Resource::Authorization(order, index), "up"));
            Some(with_poll_interval(response, std::slice::from_ref(&found)))
        }
        (_, AcmeResponse { order: Some(found), .. }) => order(urls, &found),
        (_, AcmeResponse { account: Some(found), .. }) => account(urls, &found),
        _ => None,
    };
    let unexpected = || Problem::from_refusal(&ProblemType::ServerInternal.refusal("the result has the wrong type"));
    response.map_or_else(|| problem(None, &unexpected()), |response| (status, response).into_response())
}

/// Responds with a problem document (RFC 7807).
pub(super) fn problem(urls: Option<&Urls>, problem: &Problem) -> Response {
    let document = json!({
        "type": format!("{}{}", ProblemType::URN_PREFIX, problem.kind.as_str()),
        "detail": problem.detail,
        "status": problem.status,
        "algorithms": (problem.kind == ProblemType::BadSignatureAlgorithm).then_some(ALGORITHMS.as_slice()),
    });
    let mut response = respond("application/problem+json", document);
    *response.status_mut() = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    if let (Some(urls), Some(account)) = (urls, problem.conflicting_account) {
        append_header(&mut response, LOCATION, &urls.of(Resource::Account(account)));
    }
    response
}

fn account(urls: &Urls, account: &AcmeAccount) -> Option<Response> {
    let id = AcmeAccountId::from_hex(&account.id)?;
    let orders = urls.of(Resource::Orders(id));
    let mut response =
        respond(JSON, json!({ "status": account.status, "contact": account.contacts, "orders": orders }));
    append_header(&mut response, LOCATION, &urls.of(Resource::Account(id)));
    Some(response)
}

fn order(urls: &Urls, order: &AcmeOrder) -> Option<Response> {
    let id = AcmeOrderId::from_hex(&order.id)?;
    let identifiers: Vec<Value> = order.identifiers.iter().map(|name| identifier(name)).collect();
    let authorizations = (0..identifiers.len()).map(|index| urls.of(Resource::Authorization(id, index)));
    let authorizations: Vec<String> = authorizations.collect();
    let serial = ca::Serial::from_hex(&order.certificate_serial);
    let certificate = serial.map(|serial| urls.of(Resource::Certificate(serial)));
    let document = json!({
        "status": order.status,
        "expires": rfc3339(order.expire_time.as_ref()),
        "identifiers": identifiers,
        "authorizations": authorizations,
        "finalize": urls.of(Resource::Finalize(id)),
        "certificate": certificate,
        "error": order.error.as_ref().map(error),
    });
    let mut response = respond(JSON, document);
    append_header(&mut response, LOCATION, &urls.of(Resource::Order(id)));
    Some(response)
}

fn authorization(urls: &Urls, order: AcmeOrderId, index: usize, found: &AcmeAuthorization) -> Response {
    let challenges: Vec<Value> = found.challenges.iter().map(|each| challenge(urls, order, index, each)).collect();
    let document = json!({
        "identifier": identifier(&found.identifier),
        "status": found.status,
        "expires": rfc3339(found.expire_time.as_ref()),
        "challenges": challenges,
        "wildcard": found.wildcard.then_some(true),
    });
    with_poll_interval(respond(JSON, document), &found.challenges)
}

fn challenge(urls: &Urls, order: AcmeOrderId, index: usize, challenge: &AcmeChallenge) -> Value {
    let kind = ChallengeKind::parse(&challenge.kind);
    without_nulls(json!({
        "type": challenge.kind,
        "url": kind.map(|kind| urls.of(Resource::Challenge(order, index, kind))),
        "status": challenge.status,
        "token": challenge.token,
        "validated": rfc3339(challenge.validate_time.as_ref()),
        "error": challenge.error.as_ref().map(error),
    }))
}

fn identifier(name: &str) -> Value {
    let kind = if name.parse::<std::net::IpAddr>().is_ok() { "ip" } else { "dns" };
    json!({ "type": kind, "value": name })
}

fn error(problem: &AcmeProblem) -> Value {
    json!({ "type": format!("{}{}", ProblemType::URN_PREFIX, problem.kind), "detail": problem.detail })
}

fn rfc3339(time: Option<&Timestamp>) -> Option<String> {
    time.map(|time| Timestamp { seconds: time.seconds, nanos: 0 }.to_string())
}

fn with_poll_interval(mut response: Response, challenges: &[AcmeChallenge]) -> Response {
    if challenges.iter().any(|challenge| challenge.status == "processing") {
        append_header(&mut response, RETRY_AFTER, POLL_INTERVAL);
    }
    response
}

fn respond(content_type: &'static str, document: Value) -> Response {
    ([(CONTENT_TYPE, content_type)], format!("{}\n", without_nulls(document))).into_response()
}

/// ACME omits optional fields instead of setting them to null.
fn without_nulls(mut document: Value) -> Value {
    if let Some(fields) = document.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    document
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use http_body_util::BodyExt as _;

    use super::*;

    const ID: &str = "abababababababababababababababab";

    async fn render(path: &str, result: AcmeResponse) -> String {
        let path = AcmePath::parse(&format!("/acme/shop/web/{}", path.replace("ID", ID))).expect("valid path");
        let (head, body) = resource(&Urls { host: "ca".to_owned(), path }, result).into_parts();
        let headers = [LOCATION, LINK, RETRY_AFTER].map(|name| {
            let value = head.headers.get(&name).map(|value| value.to_str().expect("ASCII"));
            value.map(|value| format!("{name}: {value}\n")).unwrap_or_default()
        });
        let body = body.collect().await.expect("complete").to_bytes();
        let text = format!("{}\n{}{}", head.status, headers.concat(), String::from_utf8_lossy(&body));
        text.replace(ID, "ID").replace("https://ca/acme/shop/web", "")
    }

    #[tokio::test]
    async fn new_order_has_its_location_and_no_null_fields() {
        let order = AcmeOrder {
            id: ID.to_owned(),
            status: "pending".to_owned(),
            expire_time: Some(Timestamp { seconds: 86_400, nanos: 5 }),
            identifiers: vec!["*.a.org".to_owned()],
            ..AcmeOrder::default()
        };
        let result = AcmeResponse { created: true, order: Some(order), ..AcmeResponse::default() };
        let expected = concat!(
            "201 Created\nlocation: /order/ID\n",
            r#"{"status":"pending","expires":"1970-01-02T00:00:00Z","identifiers":[{"type":"dns","value":"*.a.org"}],"#,
            r#""authorizations":["/authz/ID/0"],"finalize":"/order/ID/finalize"}"#,
        );
        assert_eq!(render("new-order", result).await.trim_end(), expected);
    }

    #[tokio::test]
    async fn processing_challenge_links_to_its_authorization() {
        let kind = "dns-01".to_owned();
        let status = "processing".to_owned();
        let token = "t".to_owned();
        let challenge = Some(AcmeChallenge { kind, status, token, ..AcmeChallenge::default() });
        expect![[r#"
            200 OK
            link: </authz/ID/1>;rel="up"
            retry-after: 3
            {"type":"dns-01","url":"/challenge/ID/1/dns-01","status":"processing","token":"t"}
        "#]]
        .assert_eq(&render("challenge/ID/1/dns-01", AcmeResponse { challenge, ..AcmeResponse::default() }).await);
    }
}
