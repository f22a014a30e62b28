{{- if .Values.agents.enabled -}}
# The agent on every Kubernetes node. Its pods wait for the ConfigMap that `chancery kubernetes init` creates.
{{- $name := printf "%s-agent" .Release.Name }}
{{- $labels := include "chancery.labels" (list . "agent") }}
{{- $config := include "chancery.agentConfig" . }}
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: {{ $name }}, namespace: {{ .Release.Namespace }}, labels: {{ $labels }} }
spec:
  selector: { matchLabels: {{ $labels }} }
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {{ merge (dict "checksum/config" (sha256sum $config)) .Values.agents.podAnnotations | toJson }}
    spec:
      {{- include "chancery.pod" (list . .Values.agents) | nindent 6 }}
      serviceAccountName: {{ $name }}
      # The kernel reports a caller's PID only within the agent's PID namespace.
      hostPID: true
      securityContext:
        seccompProfile: { type: RuntimeDefault }
      {{- if .Values.siteLabel }}
      initContainers:
        {{- include "chancery.setSite" (list . "agent.toml" .Values.agents.resources) | nindent 8 }}
      {{- end }}
      containers:
        - name: agent
          {{- include "chancery.image" . | nindent 10 }}
          args:
            - agent
            - run
            - --config=/etc/chancery/agent.toml
            # A subdirectory, because all users can read the hostPath, and an earlier cluster may have used it.
            - --data-dir=/var/lib/chancery-agent/$(CLUSTER)
            - --cluster=$(CLUSTER)
            - --cluster-key=$(CLUSTER_KEY)
            - --kubelet=https://$(HOST_IP):10250
          env:
            - { name: CLUSTER, valueFrom: { configMapKeyRef: { name: {{ .Release.Name }}-cluster, key: id } } }
            - { name: CLUSTER_KEY, valueFrom: { configMapKeyRef: { name: {{ .Release.Name }}-cluster, key: key } } }
            - { name: HOST_IP, valueFrom: { fieldRef: { fieldPath: status.hostIP } } }
          ports: [{ name: metrics, containerPort: 7450 }]
          # Ready while the agent can identify pods and renews their certificates on time (docs/operate/agent.md).
          readinessProbe: { exec: { command: [chancery, agent, health] }, timeoutSeconds: 15, periodSeconds: 20 }
          resources: {{ toJson .Values.agents.resources }}
          securityContext:
            # Root owns the hostPath directories.
            runAsUser: 0
            runAsGroup: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            # SYS_PTRACE lets the agent inspect the executables of other users' processes.
            capabilities: { drop: [ALL], add: [SYS_PTRACE] }
          volumeMounts:
            - { name: socket, mountPath: /run/chancery }
            - { name: data, mountPath: /var/lib/chancery-agent }
            - { name: config, mountPath: /etc/chancery, readOnly: true }
            - { name: credentials, mountPath: /var/run/secrets/chancery, readOnly: true }
            # The agent reports the host's operating system instead of the image's (docs/operate/mesh.md).
            - { name: os-release, mountPath: /etc/os-release, readOnly: true }
      volumes:
        - { name: socket, hostPath: { path: /run/chancery, type: DirectoryOrCreate } }
        - { name: data, hostPath: { path: /var/lib/chancery-agent, type: DirectoryOrCreate } }
        - { name: os-release, hostPath: { path: /etc/os-release, type: File } }
        {{- include "chancery.configVolumes" (list . $name) | nindent 8 }}
        - name: credentials
          projected:
            defaultMode: 0400
            sources:
              # The shortest lifetime that Kubernetes allows.
              - serviceAccountToken: { path: token, audience: chancery, expirationSeconds: 600 }
              - configMap:
                  name: {{ quote .Values.agents.kubeletCaConfigMap }}
                  items: [{ key: ca.crt, path: kubelet-ca.crt }]
---
apiVersion: v1
kind: ConfigMap
metadata: { name: {{ $name }}, namespace: {{ .Release.Namespace }}, labels: {{ $labels }} }
data:
  agent.toml: |
    {{- $config | nindent 4 }}
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: {{ $name }}, namespace: {{ .Release.Namespace }}, labels: {{ $labels }} }
---
# Lets the agent list pods through the kubelet, and read its site.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: {{ $name }}, labels: {{ $labels }} }
rules:
  - { apiGroups: [""], resources: [nodes/pods], verbs: [get] }
  {{- if .Values.siteLabel }}
  - { apiGroups: [""], resources: [nodes], verbs: [get] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: {{ $name }}, labels: {{ $labels }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace }} }
{{- end }}
