# A server and two clients in a `restricted` namespace. Each gets the identity of its service account.
apiVersion: v1
kind: Namespace
metadata:
  name: example
  labels: { pod-security.kubernetes.io/enforce: restricted }
---
apiVersion: v1
kind: Service
metadata: { name: server }
spec:
  selector: { app: server }
  ports: [{ port: 8443 }]
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: server }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: server }
spec:
  selector: { matchLabels: { app: server } }
  template:
    metadata: { labels: { app: server } }
    spec:
      serviceAccountName: server
      terminationGracePeriodSeconds: 2
      securityContext: { runAsNonRoot: true, runAsUser: 65534, seccompProfile: { type: RuntimeDefault } }
      containers:
        - name: application
          image: busybox:1.37
          command: [sh, -c, "echo hello > /tmp/index.html; exec httpd -f -p 127.0.0.1:8080 -h /tmp"]
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
        - name: envoy
          image: envoyproxy/envoy:v1.40.0
          command: [envoy, --concurrency, "1", -c, /etc/envoy/server.envoy.yaml]
          readinessProbe: { tcpSocket: { port: 8443 }, periodSeconds: 2 }
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: envoy, mountPath: /etc/envoy }
            - { name: chancery, mountPath: /run/chancery, readOnly: true }
      volumes:
        - { name: envoy, configMap: { name: envoy } }
        - { name: chancery, csi: { driver: csi.chancery.internal, readOnly: true } }
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: caller }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: caller }
spec:
  selector: { matchLabels: { app: caller } }
  template:
    metadata: { labels: { app: caller } }
    spec:
      serviceAccountName: caller
      terminationGracePeriodSeconds: 2
      securityContext: { runAsNonRoot: true, runAsUser: 65534, seccompProfile: { type: RuntimeDefault } }
      containers:
        - name: application
          image: busybox:1.37
          command: [sh, -c, "while sleep 5; do wget -qO- http://127.0.0.1:9000/; done"]
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
        - name: envoy
          image: envoyproxy/envoy:v1.40.0
          command: [envoy, --concurrency, "1", -c, /etc/envoy/client.envoy.yaml]
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: envoy, mountPath: /etc/envoy }
            - { name: chancery, mountPath: /run/chancery, readOnly: true }
      volumes:
        - { name: envoy, configMap: { name: envoy } }
        - { name: chancery, csi: { driver: csi.chancery.internal, readOnly: true } }
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: other }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: other }
spec:
  selector: { matchLabels: { app: other } }
  template:
    metadata: { labels: { app: other } }
    spec:
      serviceAccountName: other
      terminationGracePeriodSeconds: 2
      securityContext: { runAsNonRoot: true, runAsUser: 65534, seccompProfile: { type: RuntimeDefault } }
      containers:
        - name: application
          image: busybox:1.37
          command: [sh, -c, "while sleep 5; do wget -qO- http://127.0.0.1:9000/; done"]
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
        - name: envoy
          image: envoyproxy/envoy:v1.40.0
          command: [envoy, --concurrency, "1", -c, /etc/envoy/client.envoy.yaml]
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: envoy, mountPath: /etc/envoy }
            - { name: chancery, mountPath: /run/chancery, readOnly: true }
      volumes:
        - { name: envoy, configMap: { name: envoy } }
        - { name: chancery, csi: { driver: csi.chancery.internal, readOnly: true } }
