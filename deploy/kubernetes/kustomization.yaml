# Deploys the cluster and its agents. See docs/operate/kubernetes.md for the remaining steps.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [cluster.yaml, agent.yaml]
images:
  # Set this to the image that you built from deploy/Dockerfile and pushed.
  - name: chancery
    newName: registry.example.org/chancery
    newTag: 0.1.0
