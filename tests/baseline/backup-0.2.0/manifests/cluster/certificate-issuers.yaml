# yaml-language-server: $schema=../chancery.schema.json
kind: CertificateIssuer
name: corp
subject: CN=Corp,O=Example
key_type: rsa-2048
crl_lifetime: 3d
---
kind: CertificateIssuer
name: lab
subject: CN=Lab
key_type: ecdsa-p384
url: http://pki.example.org
crl_lifetime: 7d
path_length: 1
---
kind: CertificateIssuer
name: lasting
subject: CN=Lasting
key_type: ecdsa-p256
crl_lifetime: 3d
path_length: 1
---
kind: CertificateIssuer
name: old
subject: 'CN=Old CA,O=Example'
key_type: ecdsa-p256
crl_lifetime: 3d
---
kind: CertificateIssuer
name: pending
subject: CN=Pending
key_type: ml-dsa-44
crl_lifetime: 3d
