# yaml-language-server: $schema=../../chancery.schema.json
kind: Key
name: held
namespace: quarantined
algorithm: aes-256-gcm
waiting_period: 30d
