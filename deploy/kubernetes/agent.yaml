# Runs an agent on every Kubernetes node. The agent attests with its service account token. Its pod waits for the
# ConfigMap `cluster`, which identifies the Chancery cluster.

apiVersion: v1
kind: ServiceAccount
metadata: { name: agent, namespace: chancery }

---
# Lets the agent list pods through the local kubelet. On Kubernetes 1.33 or later, change the resource to `nodes/pods`,
# which is sufficient and grants far less access.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: chancery-agent }
rules:
  - { apiGroups: [""], resources: [nodes/proxy], verbs: [get] }

---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: chancery-agent }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: chancery-agent }
subjects:
  - { kind: ServiceAccount, name: agent, namespace: chancery }

---
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: agent, namespace: chancery }
spec:
  selector: { matchLabels: { app: agent } }
  template:
    metadata: { labels: { app: agent } }
    spec:
      serviceAccountName: agent
      # Required for the kernel to report the PIDs of calling processes.
      hostPID: true
      securityContext:
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: agent
          image: chancery
          args:
            - agent
            - run
            # Use a subdirectory: Kubernetes makes the hostPath world-readable, and the agent rejects a data directory
            # that other users can access.
            - --data-dir=/var/lib/chancery-agent/data
            - --addr=chancery-0.chancery.chancery.svc:7443,chancery-1.chancery.chancery.svc:7443,chancery-2.chancery.chancery.svc:7443
            - --attestor=k8s
            - --cluster=$(CLUSTER)
            - --cluster-key=$(CLUSTER_KEY)
            - --evidence-token=/var/run/secrets/tokens/chancery
            - --kubelet=https://$(HOST_IP):10250
            - --kubelet-ca=/var/run/secrets/kubernetes.io/serviceaccount/ca.crt
          env:
            - { name: CLUSTER, valueFrom: { configMapKeyRef: { name: cluster, key: id } } }
            - { name: CLUSTER_KEY, valueFrom: { configMapKeyRef: { name: cluster, key: key } } }
            - { name: HOST_IP, valueFrom: { fieldRef: { fieldPath: status.hostIP } } }
          # Ready while the agent serves workloads and renews their certificates on time (docs/operate/agent.md).
          readinessProbe:
            exec: { command: [chancery, agent, health] }
            timeoutSeconds: 5
            periodSeconds: 30
          resources:
            requests: { cpu: 50m, memory: 64Mi }
            # Enough for 10,000 workloads on one node (docs/BENCHMARKS.md).
            limits: { memory: 256Mi }
          securityContext:
            # The hostPath directories are owned by root.
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              # Required to inspect the executables of other users' processes.
              add: [SYS_PTRACE]
          volumeMounts:
            - { name: socket, mountPath: /run/chancery }
            - { name: data, mountPath: /var/lib/chancery-agent }
            - { name: token, mountPath: /var/run/secrets/tokens }
            # The agent reports the host's operating system instead of the image's (docs/operate/posture.md).
            - { name: os-release, mountPath: /usr/lib/os-release, readOnly: true }
      volumes:
        - name: socket
          hostPath: { path: /run/chancery, type: DirectoryOrCreate }
        - name: data
          hostPath: { path: /var/lib/chancery-agent, type: DirectoryOrCreate }
        - name: os-release
          hostPath: { path: /etc/os-release, type: File }
        - name: token
          projected:
            sources:
              - serviceAccountToken: { path: chancery, audience: chancery }
