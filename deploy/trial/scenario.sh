# shellcheck shell=bash
# The steps of the trial. `run` starts this as the first process of its namespaces.
set -euo pipefail
[ $$ = 1 ] || { echo "use deploy/trial/run" >&2 && exit 1; }
# shellcheck source=deploy/trial/node.sh
. "$TRIAL/node.sh"

DOMAIN=godwit-hosts.default.svc.cluster.local
hosts=godwit-0.$DOMAIN,godwit-1.$DOMAIN,godwit-2.$DOMAIN

g() {
  godwit --certs-dir certs --connect "$hosts" "$@"
}

save_logs() {
  cp -r /var/log/pods . && kubectl --request-timeout=10s describe pods --all-namespaces >pods.log
}

build_image() {
  "$TRIAL/../image" bin/godwit image.tar
}

# add_secret NAME CERTIFICATE [NAMESPACE]
add_secret() {
  kubectl -n "${3:-default}" create secret generic "$1" --from-file=certs/ca.crt \
    --from-file={tls.crt="certs/$2.crt",tls.key="certs/$2.key"}
}

install_chart() {
  local claim
  godwit cert create-ca
  godwit cert create-host godwit "*.$DOMAIN" godwit.default.svc localhost 127.0.0.1
  godwit cert create-client root
  add_secret godwit-host host.godwit
  add_secret godwit-root client.root
  for claim in data-godwit-{0,1,2} backups; do add_volume "$claim"; done
  kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
  helm install godwit "$TRIAL/../../server/tests/compat/0.6.0/chart.tgz" --values "$TRIAL/values.yaml" \
    --set "image.tag=$(godwit --version | cut -d' ' -f2)" --wait --wait-for-jobs --timeout 2m
  within 120 g admin health
  [ "$(g admin hosts | grep -c trial-a)" = 3 ]
  g kv put trial/0 0
  echo trial/0 >acknowledged
}

write_until_stopped() {
  local number
  for ((number = 1; ; number++)); do
    [ ! -e stop ] || return 0
    if g kv put trial/$number $number; then echo trial/$number >>acknowledged; else echo trial/$number >>failed; fi
    sleep 0.2
  done
}

delete_a_pod() {
  kubectl delete pod godwit-1 --timeout=2m
  within 120 g admin health
}

# The cordon keeps the first pod from coming back.
hold_a_second_pod_until_the_first_is_back() {
  kubectl cordon trial
  kubectl delete pod godwit-2 --timeout=2m
  kubectl delete pod godwit-0 --wait=false
  sleep 15
  g kv put held yes
  kubectl uncordon trial
  within 120 replaced godwit-0
  within 120 g admin health
}

replaced() {
  [ "$(kubectl get pod "$1" -o 'jsonpath={.metadata.deletionTimestamp}{.status.phase}')" = Running ]
}

roll_all_pods() {
  helm upgrade godwit "$TRIAL/../chart" --reuse-values --set 'settings.scrub\.interval_s=86400' --wait --timeout 5m
  [ "$(kubectl get statefulset godwit -o 'jsonpath={.status.updatedReplicas}')" = 3 ]
  kubectl wait --for=condition=Complete jobs --all --timeout=1m
  within 120 g admin health
  [ -z "$(kubectl get events --field-selector reason=FailedPreStopHook -o name)" ]
}

# The setting keeps a host from starting.
halt_a_bad_update_and_roll_it_back() {
  helm upgrade godwit "$TRIAL/../chart" --reuse-values --set settings.unknown=1
  within 120 kubectl wait pod/godwit-2 --timeout=0 '--for=jsonpath={.status.containerStatuses[0].restartCount}=2'
  g kv put halted yes
  helm rollback godwit --wait --timeout 5m
  within 120 g admin health
}

start_from_all_pods_down() {
  kubectl delete pod godwit-{0,1,2} --now
  within 180 kubectl wait --for=condition=Ready pod/godwit-{0,1,2}
  within 120 g admin health
}

# add_claim NAME [NAMESPACE]
add_claim() {
  kubectl -n "${2:-default}" create -f - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
EOF
}

back_up() {
  local volume=/var/lib/volumes/backups job
  local unknown=$volume/godwit.20000101T000000Z
  mkdir $unknown
  add_claim backups
  for job in first second; do
    kubectl create job "$job" --from=cronjob/godwit-backup
    kubectl wait --for=condition=Complete "job/$job" --timeout=2m
  done
  # What is no backup of this cluster stays. Two that are left would be no chain, and fail.
  rmdir $unknown
  godwit backup verify "$volume"/*
}

read_everything_through_a_port_forward() {
  # kubectl ends when one forwarded connection is reset.
  while :; do kubectl port-forward service/godwit 7420 || sleep 1; done >forward.log 2>&1 &
  # Like a machine outside the cluster, this one no longer resolves the pods' names.
  echo "nameserver 10.203.0.1" >resolv.conf
  within 60 godwit --certs-dir certs admin scrub
  within 60 godwit --certs-dir certs kv scan --limit 0 --prefix trial/
  grep -o 'trial/[0-9]*' attempt.log >stored
  if grep -vxFf stored acknowledged >&2; then
    echo "these acknowledged keys are lost" >&2
    return 1
  fi
}

step build_image
step isolate
trap 'save_logs || true' EXIT
trap 'exit 1' INT TERM
step start_control_plane
step start_node
if [ "$SCENARIO" = regions ]; then
  # shellcheck source=deploy/trial/regions.sh
  . "$TRIAL/regions.sh"
  exit
fi
step install_chart
touch failed
write_until_stopped >writer.log 2>&1 &
writer=$!
step delete_a_pod
step hold_a_second_pod_until_the_first_is_back
step roll_all_pods
step halt_a_bad_update_and_roll_it_back
touch stop
wait $writer
step start_from_all_pods_down
step back_up
step read_everything_through_a_port_forward
echo "$(wc -l <acknowledged) puts acknowledged, $(wc -l <failed) failed, none lost"
