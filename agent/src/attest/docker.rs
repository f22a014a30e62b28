//! Derives `docker` selectors (labels, environment and image) from the Docker Engine API.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use ca::Selector;
use hyper::{Request, StatusCode};
use serde::Deserialize;
use tokio::net::UnixStream;

use crate::common::local_http;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Container {
    id: String,
    config: Config,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    image: Option<String>,
    env: Option<Vec<String>>,
    labels: Option<BTreeMap<String, String>>,
}

/// Asks the Docker daemon at `socket` for the selectors of a container, given its full ID. An unknown container has none.
///
/// # Errors
/// Returns the reason if the daemon cannot be queried.
pub(super) async fn container_selectors(socket: &Path, id: &str) -> Result<BTreeSet<Selector>, String> {
    let request = Request::get(format!("/containers/{id}/json")).header("host", "docker");
    match local_http::send(UnixStream::connect(socket), request).await? {
        (StatusCode::OK, body) => parse_container(&body, id).ok_or_else(|| "the response is malformed".to_owned()),
        (StatusCode::NOT_FOUND, _) => Ok(BTreeSet::new()),
        (status, _) => Err(format!("HTTP status {status}")),
    }
}

/// Parses the response of `ContainerInspect` for the container `id`. Values that are not valid in a selector are
/// omitted.
#[must_use]
pub fn parse_container(json: &[u8], id: &str) -> Option<BTreeSet<Selector>> {
    let Container { id: found, config } = serde_json::from_slice(json).ok()?;
    // The daemon also finds a container by its name.
    if found != id {
        return Some(BTreeSet::new());
    }
    // A key with a colon would read as a second value of a shorter key.
    let labels = config.labels.into_iter().flatten().filter(|(key, _)| !key.contains(':'));
    let labels = labels.map(|(key, value)| format!("docker:label:{key}:{value}"));
    let variables = config.env.into_iter().flatten().map(|variable| format!("docker:env:{variable}"));
    let image = config.image.map(|image| format!("docker:image_id:{image}"));
    Some(labels.chain(variables).chain(image).filter_map(|text| Selector::parse(&text).ok()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::answer_http;

    const CONTAINER: &str = r#"{"Id":"0f","Config":{"Image":"api:1","Env":["MODE=a:b","TEMPLATE={x}"],
        "Labels":{"com.example.app":"api","empty":"","com.example.app:x":"y"}}}"#;

    #[tokio::test]
    async fn selectors_come_only_from_the_container_with_that_id() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let socket = dir.path().join("docker.sock");
        let listener = tokio::net::UnixListener::bind(&socket).expect("binds");
        let all = "docker:env:MODE=a:b docker:image_id:api:1 docker:label:com.example.app:api docker:label:empty:";
        for (id, response, expected) in [
            ("0f", (200, CONTAINER), Some(all)),
            ("0f", (200, r#"{"Id":"0f","Config":{"Env":null,"Labels":null}}"#), Some("")),
            // A container can be named like the ID of another.
            ("1e", (200, CONTAINER), Some("")),
            ("0f", (404, "{}"), Some("")),
            ("0f", (200, "{}"), None),
            ("0f", (500, CONTAINER), None),
        ] {
            let respond = |request: &str| {
                assert!(request.starts_with(&format!("GET /containers/{id}/json ")), "{request}");
                response
            };
            let daemon = async { answer_http(listener.accept().await.expect("accepts").0, respond).await };
            let (selectors, ()) = tokio::join!(container_selectors(&socket, id), daemon);
            let texts = selectors.map(|all| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "));
            assert_eq!(texts.as_deref().ok(), expected, "{response:?}");
        }
    }
}
