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
{{- if .Values.backup.keep }}{{ fail "replace backup.keep with backup.retention, which is an age such as 7d" }}{{ end }}
{{- if eq (empty .Values.backup.url) (empty .Values.backup.existingClaim) }}
{{- fail "set exactly one of backup.url and backup.existingClaim" }}
{{- end }}
{{- if and (hasPrefix "az://" .Values.backup.url) (not .Values.azure.account) }}
{{- fail "set azure.account to the storage account of backup.url" }}
{{- end }}
{{- with .Values.backup.existingClaim }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace . }}
{{- if and $claim (not (has "ReadWriteMany" $claim.spec.accessModes)) }}
{{- fail "backup.existingClaim must be ReadWriteMany, because all nodes share one destination" }}
{{- end }}
{{- end }}
{{- if and .Values.serviceMonitor.enabled .Values.networkPolicy.enabled (not .Values.networkPolicy.metricsFrom) }}
{{- fail "the NetworkPolicy would block the ServiceMonitor: set networkPolicy.metricsFrom to select Prometheus" }}
{{- end }}
{{- with (include "chancery.nodeConfig" . | fromToml).Error }}
{{- fail (printf "nodes.config must be valid TOML, and must not repeat [seal], [backup], [console] or [log]: %s" .) }}
{{- end }}
{{- end }}

{{/*
The entries of listeners.yaml that are turned on, as JSON. An address in nodes.config or nodes.env also turns a listener
on. Otherwise the entry gets a `variable`, in which the chart passes the address.
*/}}
{{- define "chancery.listeners" -}}
{{- $enabled := dict }}
{{- range $name, $listener := .Files.Get "listeners.yaml" | fromYaml }}
  {{- if eq $listener.from "loopback" }}{{ continue }}{{ end }}
  {{- $variable := printf "CHANCERY_%s_LISTEN" (upper $name) }}
  {{- $address := dig $name "listen" "" (fromToml $.Values.nodes.config) }}
  {{- range $.Values.nodes.env }}
    {{- if eq .name $variable }}{{ $address = .value | default "an unknown address" }}{{ end }}
  {{- end }}
  {{- $expected := printf "0.0.0.0:%v" $listener.port }}
  {{- if has $address (list $expected (printf "[::]:%v" $listener.port)) }}
    {{- $_ := set $enabled $name $listener }}
  {{- else if $address }}
    {{- fail (printf "cannot expose %s.listen at %v: use %s in nodes.config or nodes.env" $name $address $expected) }}
  {{- else if or (not $listener.optional) (get $.Values $name).enabled }}
    {{- $_ := set $enabled $name (set $listener "variable" $variable) }}
  {{- end }}
{{- end }}
{{- toJson $enabled }}
{{- end }}

{{/* The ports of a Service, as JSON. Takes a list of the root context and the values of `from` to include. */}}
{{- define "chancery.servicePorts" -}}
{{- $ports := list }}
{{- range $name, $listener := include "chancery.listeners" (first .) | fromJson }}
  {{- if has $listener.from (rest $) }}{{ $ports = append $ports (dict "name" $name "port" $listener.port) }}{{ end }}
{{- end }}
{{- toJson $ports }}
{{- end }}

{{/* The metrics ports of the agent and the CSI driver, as JSON. A component that is not installed has no entry. */}}
{{- define "chancery.agentPorts" -}}
{{- $ports := dict }}
{{- if .Values.agents.enabled }}
  {{- $_ := set $ports "agent" 7450 }}
  {{- if .Values.agents.csiDriver }}{{ $_ := set $ports "csi-driver" 7445 }}{{ end }}
{{- end }}
{{- toJson $ports }}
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
{{- include "chancery.settings" (pick .Values.backup "recipients" "url" "site" "every" "retention") }}
{{- include "chancery.settings" (ternary (dict "dir" "/backups") dict (empty .Values.backup.url)) }}
{{- if hasPrefix "s3://" .Values.backup.url }}{{ include "chancery.settings" $s3 }}{{ end }}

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
  "{{ $.Release.Name }}-{{ . }}.{{ $.Release.Namespace }}.svc:{{ (include "chancery.listeners" $ | fromJson).api.port }}",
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
