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
  ports: {{ include "chancery.servicePorts" (list . "clients") }}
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
  ports: {{ include "chancery.servicePorts" (list $ "clients" "nodes") }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
# Allows the connections that listeners.yaml describes. Network policies do not block the kubelet's probes.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: {{ $name }}, namespace: {{ .Release.Namespace }}, labels: {{ $labels }} }
spec:
  podSelector: { matchLabels: {{ $labels }} }
  policyTypes: [Ingress]
  ingress:
    {{- range include "chancery.listeners" . | fromJson }}
    {{- if eq .from "clients" }}
    - ports: [{ port: {{ .port }} }]
    {{- else if eq .from "nodes" }}
    - ports: [{ port: {{ .port }} }]
      from: [{ podSelector: { matchLabels: {{ $labels }} } }]
    {{- else if $.Values.networkPolicy.metricsFrom }}
    - ports: [{ port: {{ .port }} }]
      from: {{ toJson $.Values.networkPolicy.metricsFrom }}
    {{- end }}
    {{- end }}
{{- if .Values.agents.enabled }}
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
{{- end }}
