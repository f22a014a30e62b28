# Two example services: `caller` sends a request to `peer` every few seconds. Envoy sidecars handle the certificates,
# configured by deploy/envoy/envoy.yaml in the ConfigMap `envoy`. Each service's identity comes from its service
# account.

apiVersion: v1
kind: ServiceAccount
metadata: { name: caller, namespace: default }

---
apiVersion: v1
kind: ServiceAccount
metadata: { name: peer, namespace: default }

---
apiVersion: v1
kind: Service
metadata: { name: peer, namespace: default }
spec:
  selector: { app: peer }
  ports: [{ port: 8443 }]

---
apiVersion: apps/v1
kind: Deployment
metadata: { name: peer, namespace: default }
spec:
  selector: { matchLabels: { app: peer } }
  template:
    metadata: { labels: { app: peer } }
    spec:
      serviceAccountName: peer
      securityContext: { runAsNonRoot: true, runAsUser: 65534 }
      containers:
        - name: application
          image: busybox:1.37
          command: [sh, -c, "echo hello > /tmp/index.html; exec httpd -f -p 127.0.0.1:8080 -h /tmp"]
        - name: envoy
          image: envoyproxy/envoy:v1.40.0
          command: [envoy, -c, /etc/envoy/envoy.yaml]
          readinessProbe: { tcpSocket: { port: 8443 } }
          volumeMounts:
            - { name: envoy, mountPath: /etc/envoy }
            - { name: agent, mountPath: /run/chancery, readOnly: true }
      volumes:
        - name: envoy
          configMap: { name: envoy }
        - name: agent
          hostPath: { path: /run/chancery, type: Directory }

---
apiVersion: apps/v1
kind: Deployment
metadata: { name: caller, namespace: default }
spec:
  selector: { matchLabels: { app: caller } }
  template:
    metadata: { labels: { app: caller } }
    spec:
      serviceAccountName: caller
      securityContext: { runAsNonRoot: true, runAsUser: 65534 }
      containers:
        - name: application
          image: busybox:1.37
          command: [sh, -c, "while sleep 5; do wget -qO- http://127.0.0.1:9000/; done"]
        - name: envoy
          image: envoyproxy/envoy:v1.40.0
          command: [envoy, -c, /etc/envoy/envoy.yaml]
          volumeMounts:
            - { name: envoy, mountPath: /etc/envoy }
            - { name: agent, mountPath: /run/chancery, readOnly: true }
      volumes:
        - name: envoy
          configMap: { name: envoy }
        - name: agent
          hostPath: { path: /run/chancery, type: Directory }
