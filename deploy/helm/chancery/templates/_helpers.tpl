{{/*
Shared parts of the templates. `chancery kubernetes init` relies on the names of the StatefulSet, its container, the
nodes' Services, the agents' service account and the ConfigMap that it creates for the agents.
*/}}

{{- define "chancery.validate" -}}
{{- if not .Values.image.repository }}{{ fail "set image.repository to where you pushed the image" }}{{ end }}
{{- if eq (empty .Values.seal.existingSecret) (empty .Values.seal.awskms.keyId) }}
{{- fail "set exactly one of seal.existingSecret and seal.awskms.keyId" }}
{{- end }}
{{- if not .Values.backup.recipients }}{{ fail "set backup.recipients to a key from `backup keygen`" }}{{ end }}
{{- if eq (empty .Values.backup.url) (empty .Values.backup.existingClaim) }}
{{- fail "set exactly one of backup.url and backup.existingClaim" }}
{{- end }}
{{- with .Values.backup.existingClaim }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace . }}
{{- if and $claim (not (has "ReadWriteMany" $claim.spec.accessModes)) }}
{{- fail "backup.existingClaim must be ReadWriteMany, because all nodes share one destination" }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes a list of the root context and a component. */}}
{{- define "chancery.labels" -}}
{{- dict "app.kubernetes.io/name" "chancery" "app.kubernetes.io/instance" (first .).Release.Name
  "app.kubernetes.io/component" (last .) | toJson }}
{{- end }}

{{- define "chancery.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* The settings that all pods have. Takes a list of the root context and `nodes` or `agents` of the values. */}}
{{- define "chancery.pod" -}}
# The variables for a Service named `chancery` would look like settings.
enableServiceLinks: false
nodeSelector: {{ toJson (last .).nodeSelector }}
tolerations: {{ toJson (last .).tolerations }}
{{- with (last .).priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with (first .).Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
The init container that copies a configuration file from the volume `settings` to `config`, and adds the site. Takes a
list of the root context, the file's name and the container's resources.
*/}}
{{- define "chancery.setSite" -}}
- name: set-site
  {{- include "chancery.image" (first .) | nindent 2 }}
  args:
    - kubernetes
    - set-site
    - --node-name=$(NODE_NAME)
    - --label={{ (first .).Values.siteLabel }}
    - --config=/settings/{{ index . 1 }}
    - --out=/etc/chancery/{{ index . 1 }}
  env: [{ name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }]
  resources: {{ toJson (last .) }}
  securityContext:
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities: { drop: [ALL] }
  volumeMounts:
    - { name: settings, mountPath: /settings, readOnly: true }
    - { name: config, mountPath: /etc/chancery }
{{- end }}

{{/* The volumes of a pod's configuration. Takes a list of the root context and the ConfigMap's name. */}}
{{- define "chancery.configVolumes" -}}
{{- if (first .).Values.siteLabel -}}
- { name: settings, configMap: { name: {{ last . }} } }
- { name: config, emptyDir: {} }
{{- else -}}
- { name: config, configMap: { name: {{ last . }} } }
{{- end }}
{{- end }}

{{/* Writes the settings of a dictionary that are not empty as TOML. */}}
{{- define "chancery.settings" -}}
{{- range $name, $value := . }}
{{- if $value }}
{{ $name }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "chancery.nodeConfig" -}}
{{- $s3 := dict "endpoint" .Values.s3.endpoint "region" .Values.s3.region "ca_file" .Values.s3.caFile -}}
[health]
# The kubelet's probes come from outside the pod. The NetworkPolicy controls all other access.
listen = "0.0.0.0:7445"

[seal]
{{- if .Values.seal.existingSecret }}
type = "passphrase"
passphrase_file = "/secrets/passphrase"
{{- else }}
type = "awskms"

[seal.awskms]
{{- with .Values.seal.awskms }}
{{- include "chancery.settings" (dict "key_id" .keyId "region" .region "endpoint" .endpoint) }}
{{- end }}
{{- end }}

[backup]
{{- include "chancery.settings" (pick .Values.backup "recipients" "url" "site" "every" "keep") }}
{{- include "chancery.settings" (ternary (dict "dir" "/backups") $s3 (empty .Values.backup.url)) }}

[console]
enabled = {{ .Values.console.enabled }}
{{- if .Values.console.enabled }}{{ include "chancery.settings" (pick .Values.console "url") }}{{ end }}

[log]
format = "json"

{{ .Values.nodes.config }}
{{- end }}

{{- define "chancery.agentConfig" -}}
# Each agent picks one of these at random. It uses any other nodes only while none of these responds.
addr = [
{{- range until 3 }}
  "{{ $.Release.Name }}-{{ . }}.{{ $.Release.Namespace }}.svc:7443",
{{- end }}
]
attestor = "k8s"
metrics_listen = "0.0.0.0:7450"
evidence_token = "/var/run/secrets/chancery/token"
kubelet_ca = "/var/run/secrets/chancery/kubelet-ca.crt"

[log]
format = "json"

[mesh]
enabled = {{ .Values.agents.mesh }}

{{ .Values.agents.config }}
{{- end }}
