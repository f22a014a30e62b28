# yaml-language-server: $schema=../chancery.schema.json
kind: Federation
name: partner.example
endpoint_profile: https-spiffe
endpoint_url: https://127.0.0.1:28546
endpoint_spiffe_id: spiffe://partner.example/server
bundle: '{"keys": [{"use": "x509-svid", "kty": "EC", "crv": "P-256", "x5c": ["MIIBbTCCARKgAwIBAgIUDtbhcPA3uxo8O0p7WFqAHAoG0FMwCgYIKoZIzj0EAwIwEjEQMA4GA1UEAwwHUGFydG5lcjAiGA8yMDc5MTIwMjAwMDEwNloYDzIwODkxMjI5MDAwMTA2WjASMRAwDgYDVQQDDAdQYXJ0bmVyMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEcttev0poV/hA1gfJ4g+haLS9P0BbCu796LpjXIv65OOWaVry5ryUAZnvcY+togm/HFmosiscm/0K6tAadEZDbaNCMEAwHQYDVR0OBBYEFPJ5tbhTbj+FZOt/qjc5KU5ULAQVMA8GA1UdEwEB/wQFMAMBAf8wDgYDVR0PAQH/BAQDAgGGMAoGCCqGSM49BAMCA0kAMEYCIQCyYpzhK1vT9TO84Fz7u3Y7moRkV6bfB/cTFfFIdBpZ/AIhAIxSgCY6ji/R2wUCVUs8nmdqNHtQ/tIt3FtKgFx1nKeY"], "x": "cttev0poV_hA1gfJ4g-haLS9P0BbCu796LpjXIv65OM", "y": "lmla8ua8lAGZ73GPraIJvxxZqLIrHJv9CurQGnRGQ20"}], "spiffe_sequence": 1}'
---
kind: Federation
name: web.example
endpoint_profile: https-web
endpoint_url: https://127.0.0.1:28545/bundle
