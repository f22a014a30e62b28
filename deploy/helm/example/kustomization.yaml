# The example of docs/operate/kubernetes.md: mutual TLS and a policy between pods.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: example
resources: [services.yaml]
configMapGenerator:
  - { name: envoy, files: [client.envoy.yaml, server.envoy.yaml] }
