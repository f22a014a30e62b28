# Three members, each with a name and a volume that stay when its pod goes.

apiVersion: v1
kind: Namespace
metadata:
  name: chancery
  labels:
    # For the agents, which need the host's processes and folders; the members would do with `restricted`.
    pod-security.kubernetes.io/enforce: privileged

---
# Gives each member its name: chancery-0.chancery.chancery.svc, also while it is sealed, for somebody has to reach it then.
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
# deploy/conf/chancery_full.toml has every setting.
apiVersion: v1
kind: ConfigMap
metadata: { name: chancery, namespace: chancery }
data:
  chancery.toml: |
    # Below the volume's own folder, which Kubernetes opens to a group: a node takes none that others may enter.
    data_dir = "/var/lib/chancery/node"

    [health]
    # The kubelet asks from outside of the pod. Who else may is for the NetworkPolicy to say.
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
  # All at once: the first is not ready before a majority is there.
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: chancery } }
  template:
    metadata: { labels: { app: chancery } }
    spec:
      automountServiceAccountToken: false
      # It is told by SIGTERM, and ends within 15 s at the most.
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
        # Once, for the new volume. `Always` would open the node's files to the group at every start, and it refuses them then.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: chancery
          image: chancery
          # A join token is named after its pod, and is ignored once the node belongs to a cluster.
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
          # Whether it would serve a request now: not while it is sealed, drained or cut off.
          readinessProbe: { httpGet: { path: /readyz, port: 7445 }, periodSeconds: 5 }
          # Whether the process answers at all. A slow disk is no reason to lose a member, so it has a minute.
          livenessProbe: { httpGet: { path: /healthz, port: 7445 }, timeoutSeconds: 5, periodSeconds: 10, failureThreshold: 6 }
          resources:
            requests: { cpu: 250m, memory: 512Mi }
            # A start with a million keys stays below it (docs/BENCHMARKS.md).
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
        resources: { requests: { storage: 10Gi } }

---
# Two of three are a majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: chancery, namespace: chancery }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: chancery } }

---
# The API is for everybody, the peer port for members, health and metrics for nobody but the kubelet, which no policy keeps out.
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
