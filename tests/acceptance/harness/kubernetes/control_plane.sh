#!/bin/bash
# Runs the control plane and DNS, and starts the nodes on a bridge that has no route to other networks. Creates the file
# `ready` once pods can be scheduled.
source "$(dirname "$0")/common.sh"
cd "$STATE"

create_certificates() {
  local request=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30) name
  "${request[@]}" -subj /CN=kubernetes -keyout ca.key -out ca.crt
  for name in api kubelet-client; do
    "${request[@]}" -CA ca.crt -CAkey ca.key -subj "/O=system:masters/CN=$name" -keyout $name.key -out $name.crt \
      -addext basicConstraints=CA:FALSE \
      -addext "subjectAltName=IP:$CONTROL_PLANE,IP:10.96.0.1,DNS:kubernetes.default.svc"
  done
  openssl genrsa -out service-account.key 2048
}

# create_user NAME USER GROUP: writes the kubeconfig NAME.conf.
create_user() {
  local token
  token=$(openssl rand -hex 16)
  echo "$token,$2,$2,$3" >>tokens.csv
  cat >"$1.conf" <<END
apiVersion: v1
kind: Config
current-context: test
clusters: [{ name: test, cluster: { server: "https://$CONTROL_PLANE:6443", certificate-authority: $STATE/ca.crt } }]
users: [{ name: test, user: { token: "$token" } }]
contexts: [{ name: test, context: { cluster: test, user: test } }]
END
  chmod 600 "$1.conf"
}

start_control_plane() {
  start etcd etcd --data-dir /run/etcd
  start apiserver kube-apiserver --etcd-servers=http://127.0.0.1:2379 --service-cluster-ip-range=10.96.0.0/16 \
    --advertise-address=$CONTROL_PLANE --bind-address=$CONTROL_PLANE --allow-privileged \
    --tls-cert-file=api.crt --tls-private-key-file=api.key --client-ca-file=ca.crt --token-auth-file=tokens.csv \
    --authorization-mode=Node,RBAC --enable-admission-plugins=NodeRestriction \
    --service-account-issuer=https://kubernetes.default.svc.cluster.local \
    --service-account-key-file=service-account.key --service-account-signing-key-file=service-account.key \
    --kubelet-client-certificate=kubelet-client.crt --kubelet-client-key=kubelet-client.key \
    --kubelet-preferred-address-types=InternalIP
  await kubectl get --raw /readyz
  start controllers kube-controller-manager --kubeconfig=admin.conf --leader-elect=false --secure-port=0 \
    --root-ca-file=ca.crt --service-account-private-key-file=service-account.key --flex-volume-plugin-dir=/run/flex \
    --cluster-signing-cert-file=ca.crt --cluster-signing-key-file=ca.key
  start scheduler kube-scheduler --kubeconfig=admin.conf --leader-elect=false --secure-port=0
  # kubeadm caches for 30 seconds too. A shorter time would hide a dependence on the addresses of pods.
  cat >Corefile <<END
.:53 {
  bind $CONTROL_PLANE
  errors
  kubernetes cluster.local {
    kubeconfig $KUBECONFIG test
    ttl 30
  }
  cache 30
}
END
  start dns coredns -conf Corefile
}

# start_node N
start_node() {
  start "n$1" "$SCRIPTS/machine.sh" "n$1" "$SCRIPTS/node.sh" "$1"
  await test -d "n$1/log"
  ip link add "veth$1" type veth peer name eth0 netns "$(init_of "n$1")"
  ip link set "veth$1" master br0 up
  ip route add "10.244.$1.0/24" via "10.99.0.1$1"
}

kubelets_have_requested_certificates() {
  [ "$(kubectl get csr -o name | wc -l)" -ge "$NODES" ]
}

ip link add br0 address 02:00:00:00:00:01 type bridge
ip address add $CONTROL_PLANE/24 dev br0
ip link set dev br0 up
create_certificates 2>log/openssl.log
create_user admin admin system:masters
for number in $(seq "$NODES"); do create_user "n$number" "system:node:n$number" system:nodes; done
start_control_plane
for number in $(seq "$NODES"); do start_node "$number"; done
# The tests reach Services through the first node.
ip route add 10.96.0.0/16 via 10.99.0.11
await kubelets_have_requested_certificates
kubectl get csr -o name | xargs kubectl certificate approve
kubectl wait --for=condition=Ready node --all --timeout=300s
await kubectl get serviceaccount default
touch ready
exec sleep infinity
