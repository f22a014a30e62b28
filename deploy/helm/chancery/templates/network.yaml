# The Services and the network policies.
{{- $name := .Release.Name }}
{{- $labels := include "chancery.labels" (list . "node") }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{ $labels }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{ $labels }}
  ports:
    - { name: api, port: 7443 }
    {{- if .Values.vault.enabled }}
    - { name: vault, port: 8200 }
    {{- end }}
    {{- if .Values.aws.enabled }}
    - { name: aws, port: 7449 }
    {{- end }}
    {{- if .Values.kmip.enabled }}
    - { name: kmip, port: 5696 }
    {{- end }}
{{- range until (int .Values.nodes.replicas) }}
---
# Each node has its own Service, whose address outlives the pod. The name from a headless Service would lead to the old
# pod's address for as long as DNS caches it.
apiVersion: v1
kind: Service
metadata: { name: {{ $name }}-{{ . }}, namespace: {{ $.Release.Namespace }}, labels: {{ $labels }} }
spec:
  # A node becomes ready only after its peers have reached it.
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: {{ $name }}-{{ . }} }
  ports: [{ name: api, port: 7443 }, { name: peer, port: 7444 }]
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
# Allows the API ports from anywhere and the peer port from the nodes. Network policies do not block the kubelet.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: {{ $name }}, namespace: {{ .Release.Namespace }}, labels: {{ $labels }} }
spec:
  podSelector: { matchLabels: {{ $labels }} }
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 7443 }]
    {{- if .Values.vault.enabled }}
    - ports: [{ port: 8200 }]
    {{- end }}
    {{- if .Values.aws.enabled }}
    - ports: [{ port: 7449 }]
    {{- end }}
    {{- if .Values.kmip.enabled }}
    - ports: [{ port: 5696 }]
    {{- end }}
    - from: [{ podSelector: { matchLabels: {{ $labels }} } }]
      ports: [{ port: 7444 }]
    {{- with .Values.networkPolicy.metricsFrom }}
    - from: {{ toJson . }}
      ports: [{ port: 7445 }]
    {{- end }}
---
# The agent and the CSI driver serve only metrics and probes on the network.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: {{ $name }}-agent, namespace: {{ .Release.Namespace }}, labels: {{ $labels }} }
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/instance: {{ $name }} }
    matchExpressions: [{ key: app.kubernetes.io/component, operator: In, values: [agent, csi-driver] }]
  policyTypes: [Ingress]
  {{- with .Values.networkPolicy.metricsFrom }}
  ingress: [{ from: {{ toJson . }} }]
  {{- end }}
{{- end }}
