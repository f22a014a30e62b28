# A three-node Chancery cluster. Each node has a stable DNS name and a persistent volume.

apiVersion: v1
kind: Namespace
metadata:
  name: chancery
  labels:
    # The agents need hostPID and hostPath volumes. The servers alone could run under `restricted`.
    pod-security.kubernetes.io/enforce: privileged

---
# Gives each node a DNS name such as chancery-0.chancery.chancery.svc. Names are published for pods that are not ready,
# because a sealed node must be reachable.
apiVersion: v1
kind: Service
metadata: { name: chancery, namespace: chancery }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: chancery }
  ports:
    - { name: api, port: 7443 }
    - { name: peer, port: 7444 }

---
# See deploy/conf/chancery_full.toml for all settings.
apiVersion: v1
kind: ConfigMap
metadata: { name: chancery, namespace: chancery }
data:
  chancery.toml: |
    # Use a subdirectory: Kubernetes makes the volume root group-accessible, and the node rejects a data directory that
    # other users can access.
    data_dir = "/var/lib/chancery/node"

    [health]
    # Kubelet probes come from outside the pod. The NetworkPolicy controls all other access.
    listen = "0.0.0.0:7445"

    [seal]
    type = "passphrase"
    passphrase_file = "/secrets/passphrase"

    [log]
    format = "json"

---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: chancery, namespace: chancery }
spec:
  replicas: 3
  serviceName: chancery
  # Start all pods together, because the first is not ready until there is a quorum.
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: chancery } }
  template:
    metadata: { labels: { app: chancery } }
    spec:
      automountServiceAccountToken: false
      # A node shuts down within 15 seconds of SIGTERM.
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app: chancery } } }
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Change ownership only on a new volume. `Always` would make the files group-accessible on every start, and the
        # node would reject them.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: chancery
          image: chancery
          # Each join token file is named after its pod. It is ignored once the node belongs to a cluster.
          command:
            - /bin/sh
            - -euc
            - |
              if [ -e "/secrets/$POD_NAME" ]; then
                set -- "$@" --join "/secrets/$POD_NAME"
              fi
              exec chancery "$@"
            - chancery
          args:
            - server
            - --config=/etc/chancery/chancery.toml
            - --api-advertise=$(POD_NAME).chancery.chancery.svc:7443
            - --peer-advertise=$(POD_NAME).chancery.chancery.svc:7444
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
          ports:
            - { name: api, containerPort: 7443 }
            - { name: peer, containerPort: 7444 }
            - { name: health, containerPort: 7445 }
          # Ready if the node can serve requests, that is, if it is not sealed, drained or partitioned.
          readinessProbe: { httpGet: { path: /readyz, port: 7445 }, periodSeconds: 5 }
          # Checks only that the process responds. Allows one minute, so that a slow disk does not cause a restart.
          livenessProbe: { httpGet: { path: /healthz, port: 7445 }, timeoutSeconds: 5, periodSeconds: 10, failureThreshold: 6 }
          resources:
            requests: { cpu: 250m, memory: 512Mi }
            # Enough to start with one million keys (docs/BENCHMARKS.md).
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/chancery }
            - { name: config, mountPath: /etc/chancery }
            - { name: secrets, mountPath: /secrets }
            - { name: private, mountPath: /run/chancery }
      volumes:
        - name: config
          configMap: { name: chancery }
        - name: secrets
          projected:
            # Readable by root and `fsGroup`. A node refuses the default mode, 0644.
            defaultMode: 0440
            sources:
              - secret: { name: seal }
              - secret: { name: join, optional: true }
        - name: private
          emptyDir: { medium: Memory, sizeLimit: 16Mi }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        # The audit logs use up to 40% of the volume (docs/operate/audit.md).
        resources: { requests: { storage: 10Gi } }

---
# A quorum needs two of the three nodes.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: chancery, namespace: chancery }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: chancery } }

---
# Allows the API port from anywhere and the peer port only from Chancery nodes. The health and metrics port is reachable
# only by the kubelet, which network policies do not block.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: chancery, namespace: chancery }
spec:
  podSelector: { matchLabels: { app: chancery } }
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 7443 }]
    - from: [{ podSelector: { matchLabels: { app: chancery } } }]
      ports: [{ port: 7444 }]
