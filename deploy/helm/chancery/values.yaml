# The chart's settings. See docs/operate/kubernetes.md.

image:
  # Required: where you pushed the image.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Required: set `existingSecret` or `awskms.keyId`.
seal:
  # A Secret whose key `passphrase` unseals the nodes.
  existingSecret: ""
  awskms:
    keyId: ""
    # Defaults to the region in the key's ARN, or AWS_REGION.
    region: ""
    endpoint: ""

# A label of the Kubernetes nodes, such as topology.kubernetes.io/zone. If it is set, its value is the site of each node
# and agent, and the nodes must spread over at least three sites (docs/operate/sites.md).
siteLabel: ""

# Required: `recipients`, and `url` or `existingClaim`. All nodes share that one destination.
backup:
  # Public keys from `chancery backup keygen`.
  recipients: []
  # s3://bucket/prefix, gs://bucket/prefix or az://container/prefix (docs/operate/object-storage.md)
  url: ""
  # A ReadWriteMany claim that user 10001 can write, on a file system with hard links. It is mounted at /backups.
  existingClaim: ""
  # The site that holds the destination. By default, a cloud's own service is in none, and any other destination is in
  # each node's.
  site: ""
  every: 6h
  # How far back a restore can go.
  retention: 7d

# For backups in S3. Credentials come from the service account, `nodes.env` or `nodes.envFrom`.
s3:
  # An S3-compatible service. Defaults to AWS.
  endpoint: ""
  region: ""
  # The CAs that verify the endpoint, in a volume from `nodes.volumes`.
  caFile: ""
  # If the bucket's policy requires it, the encryption that each upload asks for: AES256, aws:kms or aws:kms:dsse.
  encryption: ""
  kmsKeyId: ""
  # Puts the bucket's name in the host name instead of the path.
  virtualHosted: false

# For backups in Azure Blob Storage. Credentials come from a workload identity, `nodes.env` or `nodes.envFrom`.
azure:
  # The storage account.
  account: ""

console:
  enabled: true
  # The URL at which browsers reach the API port, if that is through a load balancer.
  url: ""

web:
  # Serves the SPIFFE federation bundle and OpenID Connect discovery on port 7446 of the Service
  # (docs/operate/identities.md). Put `issuer` and the other settings of [web] in `nodes.config`.
  enabled: false

pki:
  # Serves CRLs, OCSP and CA certificates over plain HTTP on port 8080 of the Service (docs/operate/pki.md).
  enabled: false

vault:
  # Serves the Vault-compatible API on port 8200 of the Service (docs/operate/vault-migration.md).
  enabled: false

aws:
  # Serves the AWS KMS and STS APIs on port 7449 of the Service (docs/operate/aws-api.md).
  enabled: false

kmip:
  # Serves KMIP on port 5696 of the Service (docs/operate/kmip.md).
  enabled: false

# The Service for the API, the console and the ports above. It leads to the nodes that are ready.
service:
  type: ClusterIP
  annotations: {}

networkPolicy:
  enabled: true
  # Peers that may read /metrics, such as [{ namespaceSelector: { matchLabels: { name: monitoring } } }].
  metricsFrom: []

# Lets the Prometheus Operator find the nodes, agents and CSI drivers. Also set `networkPolicy.metricsFrom`.
serviceMonitor:
  enabled: false
  # The labels that the `serviceMonitorSelector` of your Prometheus requires.
  labels: {}
  # Defaults to the scrape interval of your Prometheus.
  interval: ""

nodes:
  # 3, 5 or 7. Each needs its own Kubernetes node.
  replicas: 3
  storage:
    # The audit logs use up to 40% of the volume (docs/operate/audit.md).
    size: 10Gi
    # Defaults to the cluster's default class.
    className: ""
  resources:
    requests: { cpu: 250m, memory: 512Mi }
    # Enough to start with one million keys (docs/BENCHMARKS.md).
    limits: { memory: 2Gi }
  # More tables for chancery.toml, such as [audit.archive]. See deploy/conf/chancery_full.toml.
  config: ""
  # For example eks.amazonaws.com/role-arn, iam.gke.io/gcp-service-account or azure.workload.identity/client-id.
  serviceAccountAnnotations: {}
  # For example azure.workload.identity/use.
  podLabels: {}
  podAnnotations: {}
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# The agent and the CSI driver, which run on every Linux node.
agents:
  # If false, neither is installed. No pod then runs as root or mounts a host's directory, and pods get no SVIDs.
  enabled: true
  # If false, the privileged CSI driver is not installed, and pods must mount /run/chancery as a hostPath volume.
  csiDriver: true
  kubeletDir: /var/lib/kubelet
  # A ConfigMap whose key `ca.crt` verifies the kubelets' serving certificates.
  kubeletCaConfigMap: kube-root-ca.crt
  # Whether the agents authorize traffic between services (docs/operate/mesh.md).
  mesh: true
  # More tables for agent.toml, such as [limits]. See deploy/conf/agent.toml.
  config: ""
  resources:
    requests: { cpu: 200m, memory: 64Mi }
    # Enough for 10,000 workloads on one node (docs/BENCHMARKS.md).
    limits: { memory: 256Mi }
  csiDriverResources:
    requests: { cpu: 10m, memory: 32Mi }
    limits: { memory: 128Mi }
  podAnnotations: {}
  nodeSelector: { kubernetes.io/os: linux }
  tolerations: [{ operator: Exists }]
  priorityClassName: ""
