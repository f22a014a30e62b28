# The Helm chart for Chancery. See docs/operate/kubernetes.md.
apiVersion: v2
name: chancery
description: Key management and SPIFFE certificate authority with a verifiable audit log
type: application
version: 0.1.0
appVersion: 0.1.0
# Earlier versions do not name the node in service account tokens.
kubeVersion: ">=1.30.0-0"
