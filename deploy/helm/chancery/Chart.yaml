# The Helm chart for Chancery. See docs/operate/kubernetes.md.
apiVersion: v2
name: chancery
description: Key management and SPIFFE certificate authority with a verifiable audit log
type: application
version: 0.2.0
appVersion: 0.2.0
# With earlier versions, an agent would need `nodes/proxy` to list pods, which also lets it exec into the nodes' pods.
kubeVersion: ">=1.33.0-0"
