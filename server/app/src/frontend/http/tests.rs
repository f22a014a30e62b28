//! Tests for the translation between HTTP requests and operations.

use std::collections::BTreeSet;

use prost_reflect::DynamicMessage;

use super::*;

/// Translates `METHOD PATH [BODY]`, and returns the operation with its request as JSON, or the error message.
fn translate(request: &str) -> String {
    let routes = routes().expect("valid routes");
    let mut words = request.splitn(3, ' ');
    let method: Method = words.next().expect("a method").parse().expect("a method");
    let uri: http::Uri = words.next().expect("a path").parse().expect("a path");
    let (route, fields) = match find_route(&routes, &method, uri.path()) {
        Ok(found) => found,
        Err(error) => return format!("{error:?}"),
    };
    match json::decode_request(route, &fields, uri.query().unwrap_or(""), words.next().unwrap_or("").as_bytes()) {
        Ok(bytes) => {
            let message = DynamicMessage::decode(route.rpc.input(), bytes.as_slice()).expect("decodes");
            format!("{} {}", route.operation.name, serde_json::to_string(&message).expect("serializes"))
        }
        Err(refusal) => refusal.message,
    }
}

#[test]
fn path_query_and_body_become_one_request() {
    for (request, expected) in [
        (
            r#"POST /v1/namespaces/a/keys/b:encrypt {"plaintext":"aGk="}"#,
            r#"CryptoService.Encrypt {"name":"namespaces/a/keys/b","plaintext":"aGk="}"#,
        ),
        ("POST /v1/namespaces/a/aliases/b:encrypt", r#"CryptoService.Encrypt {"name":"namespaces/a/aliases/b"}"#),
        (
            "GET /v1/namespaces/a/keys?page_size=5&filter=x%3D1",
            r#"KeyService.ListKeys {"parent":"namespaces/a","pageSize":5,"filter":"x=1"}"#,
        ),
        (
            "DELETE /v1/namespaces/a/entries/b?validateOnly=true",
            r#"EntryService.DeleteEntry {"name":"namespaces/a/entries/b","validateOnly":true}"#,
        ),
        (
            r#"PATCH /v1/namespaces/a/entries/b {"etag":"7"}"#,
            r#"EntryService.UpdateEntry {"entry":{"name":"namespaces/a/entries/b","etag":"7"}}"#,
        ),
        ("POST /v1/nodes/3:drain", r#"ClusterService.DrainNode {"node":"3"}"#),
    ] {
        assert_eq!(translate(request), expected);
    }
}

#[test]
fn field_masks_have_two_spellings() {
    for (request, mask) in [
        (r#"PATCH /v1/namespaces/a/keys/b {"updateMask":"MASK"}"#, "rotation_period,usage_limit.uses,minVersion"),
        (r#"PATCH /v1/namespaces/a/keys/b {"update_mask":"MASK"}"#, "rotation_period,usageLimit.uses,min_version"),
        ("PATCH /v1/namespaces/a?updateMask=MASK {}", "rotation_period,usage_limit.uses,min_version"),
    ] {
        let translated = translate(&request.replace("MASK", mask));
        assert!(translated.contains(r#""updateMask":"rotationPeriod,usageLimit.uses,minVersion""#), "{translated}");
    }
}

#[test]
fn base64_may_have_line_breaks() {
    let request =
        r#"POST /v1/namespaces/a/keys/b:batchEncrypt {"items":[{"plaintext":"TEXT","context":{"a_b":"c\nd"}}]}"#;
    let canonical = translate(&request.replace("TEXT", "+/+/aGk="));
    assert!(canonical.contains(r#""plaintext":"+/+/aGk=""#), "{canonical}");
    for text in [r"+/+/aGk=\n", r"+/+/\naGk=\n", r"+/+/\r\naGk=\r\n", "+/+/ aGk=", r"-_-_\naGk"] {
        assert_eq!(translate(&request.replace("TEXT", text)), canonical, "{text}");
    }
}

#[test]
fn every_number_in_openapi_has_a_format_that_holds_it() {
    fn check(value: &serde_json::Value) -> usize {
        match value["type"].as_str() {
            Some("integer") if value["maximum"] == u32::MAX => assert_eq!(value["format"], "int64", "{value}"),
            Some("integer") => assert_eq!(value["format"], "int32", "{value}"),
            Some("number") => assert_eq!(value["format"], "double", "{value}"),
            _ => {
                let fields = value.as_object().into_iter().flat_map(|fields| fields.values());
                return fields.chain(value.as_array().into_iter().flatten()).map(check).sum();
            }
        }
        1
    }
    assert!(check(&openapi::document(&routes().expect("valid routes"))) > 100);
}

#[test]
fn errors_name_the_field_or_the_correct_route() {
    for (request, expected) in [
        (r#"POST /v1/namespaces/a/keys/b:encrypt {"plaintext":"not base64!"}"#, "field `plaintext`"),
        (r#"POST /v1/namespaces/a/keys/b:encrypt {"plaintext":"aG\nk!"}"#, "field `plaintext`"),
        (r#"POST /v1/namespaces/a/keys/b:encrypt {"plaintext":"aGk=\n","plaintxt":""}"#, "plaintxt"),
        ("POST /v1/namespaces/a/keys/b:encrypt {\"plaintext\":\"aG\nk=\"}", "`base64 -w0`"),
        (r#"POST /v1/namespaces/a/keys/b:encrypt {"plaintxt":""}"#, "plaintxt"),
        (r#"POST /v1/namespaces/a/keys/b:encrypt {"plaintext":"aGk=" x"#, "line 1 column"),
        (r#"POST /v1/namespaces/a/keys/b:encrypt {} {}"#, "trailing characters"),
        (r#"POST /v1/namespaces/a/keys/b:encrypt {"name":"namespaces/a/keys/c"}"#, "`name` is given twice"),
        (r#"POST /v1/namespaces/a/keys/b:batchEncrypt {"items":[{},{"plaintext":1}]}"#, "`items[1].plaintext`"),
        ("GET /v1/namespaces/a/keys?pageSize=many", "field `pageSize`"),
        ("GET /v1/namespaces/a/keys?colour=red", "unknown parameter `colour`"),
        ("GET /v1/namespaces/a/keys {}", "has no body"),
        ("POST /v1/seal:unseal?share=secret", "no query parameters"),
        ("PUT /v1/namespaces/a/keys", "supports only"),
        ("GET /v1/namespaces/a%2Fkeys%2Fb", "no such path"),
        ("POST /v1/namespaces/a/keys/b:decrypt", "POST /v1/namespaces/{namespace}:decrypt"),
    ] {
        let message = translate(request);
        assert!(message.contains(expected), "{request}: {message}");
    }
}

#[test]
fn routes_are_unique_and_name_existing_fields() {
    let mut seen = BTreeSet::new();
    for route in routes().expect("valid routes") {
        let (path, _) = route.openapi_path();
        assert!(seen.insert(format!("{} {path}", route.method)), "{path} is bound twice");
        let example = path.split(['{', '}']).enumerate().map(|(i, part)| if i % 2 == 1 { "1" } else { part });
        let fields = route.match_path(split_verb(&example.collect::<String>())).expect("matches its own path");
        let body: &[u8] = if route.has_body() { b"{}" } else { b"" };
        json::decode_request(&route, &fields, "", body).unwrap_or_else(|error| panic!("{path}: {error}"));
        assert!(route.body_field.is_none_or(|name| route.rpc.input().get_field_by_name(name).is_some()), "{path}");
    }
}

#[test]
fn openapi_references_resolve() {
    let document = openapi::document(&routes().expect("valid routes"));
    let text = document.to_string();
    for reference in text.split("\"$ref\":\"#").skip(1).filter_map(|rest| rest.split('"').next()) {
        assert!(document.pointer(reference).is_some_and(serde_json::Value::is_object), "{reference}");
    }
    let encrypt = "/paths/~1v1~1namespaces~1{namespace}~1keys~1{key}:encrypt/post/description";
    assert!(document.pointer(encrypt).is_some_and(|text| text != ""), "comments are included");
    assert!(document.pointer("/security/0/bearer").is_some());
    assert!(document.pointer("/components/securitySchemes/bearer/scheme").is_some_and(|scheme| scheme == "bearer"));
}

#[test]
fn requests_from_web_pages_are_detected() {
    for (name, value, expected) in [
        ("origin", "https://attacker.example", true),
        ("origin", "null", true),
        ("sec-fetch-site", "cross-site", true),
        ("sec-fetch-site", "same-site", true),
        ("sec-fetch-site", "none", false),
        ("user-agent", "curl", false),
    ] {
        let headers =
            http::HeaderMap::from_iter([(http::HeaderName::from_static(name), HeaderValue::from_static(value))]);
        assert_eq!(is_from_web_page(&headers), expected, "{name}: {value}");
    }
}
