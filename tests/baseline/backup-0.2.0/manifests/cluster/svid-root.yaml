# yaml-language-server: $schema=../chancery.schema.json
kind: SvidRoot
issuer: certificateIssuers/lasting
