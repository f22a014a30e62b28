# yaml-language-server: $schema=../../chancery.schema.json
kind: Alias
name: current-a
namespace: default
key: namespaces/default/keys/aes-256-gcm
