{{- if and .Values.agents.enabled .Values.agents.csiDriver -}}
# The CSI driver, which mounts the agent's socket into pods that may not use hostPath. It has its own pods, so that
# workloads can start and stop while the agent is down.
{{- $labels := include "chancery.labels" (list . "csi-driver") }}
{{- $kubelet := .Values.agents.kubeletDir }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: { name: csi.chancery.internal, labels: {{ $labels }} }
spec:
  attachRequired: false
  podInfoOnMount: true
  fsGroupPolicy: None
  volumeLifecycleModes: [Ephemeral]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: {{ .Release.Name }}-csi-driver, namespace: {{ .Release.Namespace }}, labels: {{ $labels }} }
spec:
  selector: { matchLabels: {{ $labels }} }
  template:
    metadata: { labels: {{ $labels }} }
    spec:
      {{- include "chancery.pod" (list . .Values.agents) | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: csi-driver
          {{- include "chancery.image" . | nindent 10 }}
          args:
            - kubernetes
            - csi-driver
            - --node-name=$(NODE_NAME)
            - --kubelet-dir={{ $kubelet }}
            - --health-listen=0.0.0.0:7445
          env:
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
          ports: [{ name: health, containerPort: 7445 }]
          readinessProbe: { httpGet: { path: /readyz, port: health }, timeoutSeconds: 5 }
          livenessProbe: { httpGet: { path: /healthz, port: health }, timeoutSeconds: 5, failureThreshold: 6 }
          resources: {{ toJson .Values.agents.csiDriverResources }}
          # Kubernetes allows bidirectional mount propagation only in privileged containers.
          securityContext: { privileged: true, runAsUser: 0, runAsGroup: 0, readOnlyRootFilesystem: true }
          volumeMounts:
            # Read-only, so that the mounts that the driver makes from it are too.
            - { name: socket, mountPath: /run/chancery, readOnly: true }
            - { name: pods, mountPath: {{ $kubelet }}/pods, mountPropagation: Bidirectional }
            - { name: registry, mountPath: {{ $kubelet }}/plugins_registry }
      volumes:
        - { name: socket, hostPath: { path: /run/chancery, type: DirectoryOrCreate } }
        - { name: pods, hostPath: { path: {{ $kubelet }}/pods, type: Directory } }
        - { name: registry, hostPath: { path: {{ $kubelet }}/plugins_registry, type: Directory } }
{{- end }}
