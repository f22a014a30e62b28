{{- /* A ServiceMonitor of the Prometheus Operator for each component, and the Service that it selects. */}}
{{- if .Values.serviceMonitor.enabled }}
{{- $health := (include "chancery.listeners" . | fromJson).health.port }}
{{- range $component, $port := set (include "chancery.agentPorts" . | fromJson) "node" $health }}
{{- $name := printf "%s-%s" $.Release.Name $component }}
{{- $podLabels := include "chancery.labels" (list $ $component) }}
{{- $labels := include "chancery.labels" (list $ (printf "%s-metrics" $component)) }}
---
# Metrics need no authentication, so they are not part of the main Service, which may be a load balancer.
apiVersion: v1
kind: Service
metadata: { name: {{ $name }}-metrics, namespace: {{ $.Release.Namespace }}, labels: {{ $labels }} }
spec:
  clusterIP: None
  # The alerts need the metrics of pods that are not ready, such as a sealed node.
  publishNotReadyAddresses: true
  selector: {{ $podLabels }}
  ports: [{ name: metrics, port: {{ $port }} }]
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{ merge (dict) $.Values.serviceMonitor.labels (fromJson $labels) | toJson }}
spec:
  selector: { matchLabels: {{ $labels }} }
  endpoints:
    - port: metrics
      {{- with $.Values.serviceMonitor.interval }}
      interval: {{ quote . }}
      {{- end }}
      relabelings:
        # The alerts expect each cluster's nodes to have a job of their own, whose name contains "chancery".
        - action: replace
          targetLabel: job
          replacement: {{ $.Release.Namespace }}/{{ if not (contains "chancery" $name) }}chancery-{{ end }}{{ $name }}
        # Alerts then name the pod instead of its address.
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
{{- end }}
