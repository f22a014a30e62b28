//! Envoy's `Authorization` gRPC service, for its HTTP and network `ext_authz` filters.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::envoy_auth as wire;
use proto::envoy_auth::authorization_server::Authorization;
use tonic::codegen::http::StatusCode;
use tonic::{Code, Request, Response, Status};

use super::decision::{Check, HttpCheck};
use super::{Answer, BEARER_CHALLENGE, DESTINATION_KEY, Enforcer, FORWARDED_CERTIFICATES, join_values};
use crate::endpoints::proxy::ProxyAttestation;
use crate::endpoints::socket::call_tracking::request_peer;

/// Envoy's `HeaderAppendAction` that replaces the values that the client sent.
const OVERWRITE_IF_EXISTS_OR_ADD: i32 = 2;

/// The `Authorization` service, shared by all connections.
pub(crate) struct AuthorizationService(pub(crate) Arc<Enforcer>);

impl Authorization for AuthorizationService {
    async fn check(&self, request: Request<wire::CheckRequest>) -> Result<Response<wire::CheckResponse>, Status> {
        let process = request_peer(&request)?;
        let attestation = request.extensions().get::<Arc<ProxyAttestation>>().map(Arc::clone).unwrap_or_default();
        let attributes = request.into_inner().attributes.unwrap_or_default();
        let client = attributes.source.unwrap_or_default();
        let listener = attributes.destination.unwrap_or_default();
        let http = attributes.request.and_then(|request| request.http);
        let [authorization, forwarded_certificates] = ["authorization", FORWARDED_CERTIFICATES]
            .map(|name| http.as_ref().map(|http| header(http, name)).unwrap_or_default());
        let destination = attributes.context_extensions.get(DESTINATION_KEY).unwrap_or(&listener.principal);
        let check = Check {
            destination: Some(destination.as_str()).filter(|id| !id.is_empty()),
            certificate: &client.certificate,
            address: socket_address(&client).and_then(|socket| socket.address.parse().ok()),
            port: socket_address(&listener).and_then(|socket| u16::try_from(socket.port_value).ok()),
            http: http.as_ref().map(|http| HttpCheck {
                method: &http.method,
                target: &http.path,
                authorization: &authorization,
                forwarded_certificates: &forwarded_certificates,
            }),
        };
        let answer = self.0.check(&process, &attestation, &check).await?;
        Ok(Response::new(check_response(answer, http.as_ref())))
    }
}

fn socket_address(peer: &wire::Peer) -> Option<&wire::SocketAddress> {
    peer.address.as_ref()?.socket_address.as_ref()
}

fn header(http: &wire::HttpRequest, name: &str) -> String {
    let raw = http.header_map.iter().flat_map(|map| &map.headers).filter(|header| header.key == name);
    let joined = http.headers.get(name).map(String::as_bytes);
    join_values(raw.map(|header| header.raw_value.as_slice()).chain(joined))
}

/// Builds the response. The network filter reads only its status.
fn check_response(answer: Answer, request: Option<&wire::HttpRequest>) -> wire::CheckResponse {
    let status = |code: Code| Some(wire::Status { code: code as i32 });
    match answer {
        Answer::Allow(headers) => {
            let mut changes = wire::OkHttpResponse::default();
            for (name, value) in headers {
                changes.headers_to_remove.extend(request.into_iter().flat_map(|http| other_spellings(name, http)));
                match value {
                    Some(value) => changes.headers.push(set_header(name, value)),
                    None => changes.headers_to_remove.push(name.to_owned()),
                }
            }
            wire::CheckResponse { status: status(Code::Ok), denied_response: None, ok_response: Some(changes) }
        }
        Answer::Deny(denial) => {
            let (code, body) = denial.response();
            let challenge =
                (code == StatusCode::UNAUTHORIZED).then(|| set_header("www-authenticate", BEARER_CHALLENGE.to_owned()));
            let denied = wire::DeniedHttpResponse {
                status: Some(wire::HttpStatus { code: code.as_u16().into() }),
                headers: challenge.into_iter().collect(),
                body: body.to_owned(),
            };
            wire::CheckResponse {
                status: status(Code::PermissionDenied),
                denied_response: Some(denied),
                ok_response: None,
            }
        }
    }
}

/// Returns the other names that an application may read as the header `name`. CGI replaces `-` with `_`, PHP does the
/// same with `.`, and some servers with every character that is not a letter or digit.
///
/// The spellings with `_` and `.` are always returned, because Envoy may be set to hide headers from the agent.
fn other_spellings(name: &str, request: &wire::HttpRequest) -> BTreeSet<String> {
    let mut words = name.split('-');
    let mut spellings = BTreeSet::from([words.next().unwrap_or_default().to_owned()]);
    for word in words {
        let longer = spellings.iter().flat_map(|start| ['-', '_', '.'].map(|mark| format!("{start}{mark}{word}")));
        spellings = longer.collect();
    }
    let fold = |byte: u8| if byte.is_ascii_alphanumeric() { byte.to_ascii_lowercase() } else { b'-' };
    let raw = request.header_map.iter().flat_map(|map| &map.headers).map(|header| &header.key);
    spellings.extend(request.headers.keys().chain(raw).filter(|key| key.bytes().map(fold).eq(name.bytes())).cloned());
    spellings.remove(name);
    spellings
}

fn set_header(name: &str, value: String) -> wire::HeaderValueOption {
    let header = wire::HeaderValue { key: name.to_owned(), value, raw_value: Vec::new() };
    wire::HeaderValueOption { header: Some(header), append_action: OVERWRITE_IF_EXISTS_OR_ADD }
}
