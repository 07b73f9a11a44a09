# shellcheck shell=bash
# A one-node Kubernetes with a pod network, DNS and local volumes. It has no route to the outside.

NODE_IP=10.200.0.1

# within SECONDS COMMAND...: retries until it succeeds.
within() {
  local deadline=$((SECONDS + $1))
  until "${@:2}" >attempt.log 2>&1; do
    ((SECONDS < deadline)) || { echo "timed out: ${*:2}" | cat - attempt.log >&2 && return 1; }
    sleep 1
  done
}

step() {
  echo "[$SECONDS s] ${1//_/ }"
  "$1" >>"$HOME/steps.log"
}

daemon() {
  "$@" >"$1.log" 2>&1 &
}

# Covers whatever the daemons write, so that nothing changes on the machine.
isolate() {
  local path setting
  for path in /run /var/lib /var/log; do mount -t tmpfs -o mode=755 tmpfs $path; done
  findmnt -Rnlo TARGET /sys/fs/cgroup | xargs -n1 mount -o remount,bind,ro
  # The settings under net belong to the network namespace, and stay writable.
  mount --bind /proc/sys/net /proc/sys/net
  mount --rbind /proc/sys /proc/sys
  mount -o remount,bind,ro /proc/sys
  # The kubelet sets these unless they have its values already.
  for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
    path=$(mktemp -p /run)
    echo "${setting#*=}" >"$path"
    mount --bind "$path" "/proc/sys/${setting%=*}"
  done
  echo "nameserver $NODE_IP" >resolv.conf
  mount --bind resolv.conf /etc/resolv.conf
  hostname trial
  ip link set lo up
  ip address add $NODE_IP/32 dev lo
  # Without kube-proxy, the API server itself listens at its Service's address.
  ip address add 10.202.0.1/32 dev lo
}

# The API server keeps its own state in a Godwit host.
start_control_plane() {
  local token
  token=$(openssl rand -hex 16)
  echo "$token,admin,1,system:masters" >tokens.csv
  openssl genrsa -out accounts.key 2048
  daemon godwit serve --data-dir /var/lib/store --listen 127.0.0.1:7400 --listen-etcd 127.0.0.1:2379
  within 60 godwit init --connect 127.0.0.1:7400 --replication-factor 1
  daemon kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=$NODE_IP --cert-dir=api --secure-port=443 \
    --token-auth-file=tokens.csv --authorization-mode=RBAC --service-cluster-ip-range=10.202.0.0/24 \
    --service-account-issuer=https://$NODE_IP --service-account-{,signing-}key-file=accounts.key \
    --kubelet-preferred-address-types=InternalIP --feature-gates=PodTopologyLabelsAdmission=true
  kubectl config set-cluster trial --server=https://$NODE_IP --certificate-authority=api/apiserver.crt
  kubectl config set-credentials admin --token="$token"
  kubectl config set-context trial --cluster=trial --user=admin
  kubectl config use-context trial
  within 180 kubectl get --raw /readyz
  daemon kube-controller-manager --kubeconfig=.kube/config --leader-elect=false --secure-port=0 \
    --root-ca-file=api/apiserver.crt --flex-volume-plugin-dir=/var/lib/flex
  daemon kube-scheduler --kubeconfig=.kube/config --leader-elect=false --secure-port=0
  daemon coredns -conf "$TRIAL/Corefile"
}

# The sandbox image is Godwit's with another command, so nothing is pulled.
import_images() {
  mkdir /run/pause
  tar -xf image.tar -C /run/pause
  sed -i 's/\["godwit"\]/["sleep", "86400"]/; s|localhost/godwit:[^"]*|localhost/pause:1|' /run/pause/*.json
  ctr -n k8s.io image import image.tar
  tar -c -C /run/pause manifest.json config.json layer.tar | ctr -n k8s.io image import -
}

start_node() {
  # In this mode runc does without cgroups if they are read-only.
  printf '#!/bin/sh\nexec %q --rootless=true "$@"\n' "$(command -v runc)" >/run/runtime
  chmod +x /run/runtime
  install -D "$TRIAL/pods.conflist" /run/cni/pods.conflist
  daemon containerd --config "$TRIAL/containerd.toml"
  within 60 ctr version
  import_images
  daemon kubelet --config="$TRIAL/kubelet.yaml" --kubeconfig="$HOME/.kube/config" --node-ip=$NODE_IP \
    --node-labels=topology.kubernetes.io/zone=trial-a,topology.kubernetes.io/region=trial
  within 120 kubectl wait --for=condition=Ready node/trial
}

# add_volume CLAIM [NAMESPACE]: a volume in /var/lib/volumes/[NAMESPACE-]CLAIM, reserved for that claim.
add_volume() {
  local name=${2:+$2-}$1
  mkdir -p "/var/lib/volumes/$name"
  kubectl create -f - <<EOF
apiVersion: v1
kind: PersistentVolume
metadata: {name: $name}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 20Gi}
  claimRef: {namespace: ${2:-default}, name: $1}
  local: {path: /var/lib/volumes/$name}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [trial]}]
EOF
}
