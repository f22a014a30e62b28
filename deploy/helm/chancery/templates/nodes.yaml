# The nodes, their configuration and their permissions. These pods satisfy the `restricted` Pod Security Standard.
{{- include "chancery.validate" . }}
{{- $name := .Release.Name }}
{{- $labels := include "chancery.labels" (list . "node") }}
{{- $config := include "chancery.nodeConfig" . }}
{{- $listeners := include "chancery.listeners" . | fromJson }}
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: {{ $name }}, namespace: {{ .Release.Namespace }}, labels: {{ $labels }} }
spec:
  replicas: {{ .Values.nodes.replicas }}
  serviceName: {{ $name }}
  # Start all pods together, because none is ready without a quorum.
  podManagementPolicy: Parallel
  # Lets clients reconnect to an updated node before the next one stops.
  minReadySeconds: 5
  selector: { matchLabels: {{ $labels }} }
  template:
    metadata:
      labels: {{ merge (fromJson $labels) .Values.nodes.podLabels | toJson }}
      annotations: {{ merge (dict "checksum/config" (sha256sum $config)) .Values.nodes.podAnnotations | toJson }}
    spec:
      {{- include "chancery.pod" (list . .Values.nodes) | nindent 6 }}
      serviceAccountName: {{ $name }}
      # A stop takes up to about 100 s with the longest `drain_period` and `raft.election_timeout`.
      terminationGracePeriodSeconds: 120
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: {{ $labels }} } }
      topologySpreadConstraints:
        - topologyKey: {{ .Values.siteLabel | default "topology.kubernetes.io/zone" | quote }}
          maxSkew: 1
          labelSelector: { matchLabels: {{ $labels }} }
          {{- if .Values.siteLabel }}
          # With fewer than three sites, one of them would hold a majority.
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # `Always` would make the files accessible to the group on every start, and the node would reject them.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- if .Values.siteLabel }}
      initContainers:
        {{- include "chancery.setSite" (list . "chancery.toml" .Values.nodes.resources) | nindent 8 }}
      {{- end }}
      containers:
        - name: chancery
          {{- include "chancery.image" . | nindent 10 }}
          args:
            - server
            - --config=/etc/chancery/chancery.toml
            - --wait-for-token
            - --restored-dir=/var/lib/chancery/restored
          # These are variables so that they also apply to the commands of `kubectl exec`.
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            # A subdirectory, because the group can access the volume's root, which a node rejects.
            - { name: CHANCERY_DATA_DIR, value: /var/lib/chancery/node }
            {{- range $name, $listener := pick $listeners "api" "peer" }}
            - name: CHANCERY_{{ upper $name }}_ADVERTISE
              value: "$(POD_NAME).{{ $.Release.Namespace }}.svc:{{ $listener.port }}"
            {{- end }}
            {{- range $listeners }}
            {{- if .variable }}
            - { name: {{ .variable }}, value: "0.0.0.0:{{ .port }}" }
            {{- end }}
            {{- end }}
            {{- range $variable, $value := dict "AWS_ENDPOINT_URL" .Values.s3.endpoint "AWS_REGION" .Values.s3.region
              "AWS_CA_BUNDLE" .Values.s3.caFile "AWS_SERVER_SIDE_ENCRYPTION" .Values.s3.encryption
              "AWS_SSE_KMS_KEY_ID" .Values.s3.kmsKeyId "AWS_VIRTUAL_HOSTED_STYLE_REQUEST" .Values.s3.virtualHosted
              "AZURE_STORAGE_ACCOUNT" .Values.azure.account }}
            {{- if $value }}
            - { name: {{ $variable }}, value: {{ quote $value }} }
            {{- end }}
            {{- end }}
            {{- range .Values.nodes.env }}
            - {{ toJson . }}
            {{- end }}
          envFrom: {{ toJson .Values.nodes.envFrom }}
          ports:
            {{- range $name, $listener := $listeners }}
            - { name: {{ $name }}, containerPort: {{ $listener.port }} }
            {{- end }}
          # Ready if the node can serve requests: it has joined, and is not sealed, drained or partitioned.
          readinessProbe: { httpGet: { path: /readyz, port: health }, periodSeconds: 3, timeoutSeconds: 3 }
          # Allows one minute, so that a slow disk does not cause a restart.
          livenessProbe: { httpGet: { path: /healthz, port: health }, timeoutSeconds: 5, failureThreshold: 6 }
          resources: {{ toJson .Values.nodes.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/chancery }
            - { name: config, mountPath: /etc/chancery, readOnly: true }
            # A restore downloads the encrypted backup here.
            - { name: tmp, mountPath: /tmp }
            {{- if .Values.seal.existingSecret }}
            - { name: seal, mountPath: /secrets, readOnly: true }
            {{- end }}
            {{- if .Values.backup.existingClaim }}
            - { name: backups, mountPath: /backups }
            {{- end }}
            {{- range .Values.nodes.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- include "chancery.configVolumes" (list . $name) | nindent 8 }}
        - { name: tmp, emptyDir: {} }
        {{- with .Values.seal.existingSecret }}
        - name: seal
          # A node rejects the default mode, 0644.
          secret: { secretName: {{ quote . }}, defaultMode: 0440, items: [{ key: passphrase, path: passphrase }] }
        {{- end }}
        {{- with .Values.backup.existingClaim }}
        - { name: backups, persistentVolumeClaim: { claimName: {{ quote . }} } }
        {{- end }}
        {{- range .Values.nodes.volumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ .Values.nodes.storage.size }} } }
        {{- with .Values.nodes.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata: { name: {{ $name }}, namespace: {{ .Release.Namespace }}, labels: {{ $labels }} }
data:
  chancery.toml: |
    {{- $config | nindent 4 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: {{ $name }}, namespace: {{ .Release.Namespace }}, labels: {{ $labels }} }
spec:
  maxUnavailable: 1
  selector: { matchLabels: {{ $labels }} }
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{ $labels }}
  annotations: {{ toJson .Values.nodes.serviceAccountAnnotations }}
{{- if or .Values.agents.enabled .Values.siteLabel }}
---
# Lets the nodes ask whether an agent's token is still valid, and read their site.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: {{ $name }}, labels: {{ $labels }} }
rules:
  {{- if .Values.agents.enabled }}
  - { apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create] }
  {{- end }}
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
