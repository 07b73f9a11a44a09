# shellcheck shell=bash
# The steps of `run BINARY regions`. Two releases have three hosts together, so a quorum ends if both stop one.

EU=godwit-hosts.eu.svc.cluster.local
# shellcheck disable=SC2034 # For g.
hosts=godwit-0.$EU,godwit-1.$EU,godwit-0.us.test

# install_release REGION DOMAIN VALUES
install_release() {
  kubectl create namespace "$1"
  kubectl label namespace "$1" pod-security.kubernetes.io/enforce=restricted
  godwit cert create-host "$1" "*.$2"
  add_secret godwit-host "host.$1" "$1"
  add_volume data-godwit-0 "$1"
  add_volume data-godwit-1 "$1"
  helm -n "$1" install godwit "$TRIAL/../chart" --values "$TRIAL/values.yaml" \
    --set "image.tag=$(godwit --version | cut -d' ' -f2),backup.enabled=false,region=$1" \
    --set "join={godwit-0.$EU:7420,godwit-0.us.test:7420},init.enabled=false,init.hosts=3,$3"
}

install_two_releases() {
  godwit cert create-ca
  godwit cert create-client root
  install_release eu $EU replicas=2
  install_release us us.test replicas=1,advertiseDomain=us.test
  add_secret godwit-root client.root eu
  helm -n eu upgrade godwit "$TRIAL/../chart" --reuse-values --set init.enabled=true --wait --wait-for-jobs --timeout 5m
  within 180 g admin health
  within 180 g admin can-stop
  g admin hosts | grep 'godwit-0.us.test:7420 .* us '
  g kv put trial/0 0
  echo trial/0 >acknowledged
}

# Prints the pods that are not ready or are stopping, whenever there is one.
watch_hosts() {
  until [ -e stop ]; do
    kubectl get pods --all-namespaces --selector app.kubernetes.io/component=host -o json | jq -r '[.items[]
      | select(.metadata.deletionTimestamp or all(.status.conditions[]?; .type != "Ready" or .status != "True"))
      | .metadata | .namespace + "/" + .name] | select(. != []) | join(" ")'
    sleep 1
  done
}

update_both_and_kill_the_updaters() {
  local region
  for region in eu us; do
    helm -n $region upgrade godwit "$TRIAL/../chart" --reuse-values --set 'settings.scrub\.interval_s=86400'
  done
  within 180 test -s down
  kubectl delete pods --all-namespaces --selector app.kubernetes.io/component=updater --now
  for region in eu us; do kubectl -n $region rollout status deployment/godwit-updater --timeout=10m; done
  within 120 g admin health
}

check_that_one_host_was_down_at_a_time() {
  if grep ' ' down >&2; then return 1; fi
  [ "$(sort -u down | wc -l)" = 3 ]
  g kv scan --limit 0 --prefix '' | grep -o '^[a-z]*/[0-9a-z]*' | sort >stored
  if grep -vxFf stored acknowledged >&2 || grep godwit/updater stored >&2; then return 1; fi
}

has_a_point() {
  godwit backup list /var/lib/volumes/us-backups/points --json | jq -e '.points[0]'
}

follow_with_the_role_backup() {
  local address
  g user add backup --no-password --role backup
  godwit cert create-client backup
  add_secret godwit-backup client.backup us
  add_volume backups us
  add_claim backups us
  age-keygen -o identity
  helm -n us upgrade godwit "$TRIAL/../chart" --reuse-values --wait --timeout 5m --set backup.secret=godwit-backup \
    --set "backup.follow.url=/backups/points,backup.follow.claimName=backups" \
    --set "backup.follow.encryptTo={$(age-keygen -y identity)}"
  within 120 has_a_point
  address=$(kubectl -n us get pods --selector app.kubernetes.io/component=backup-follow -o 'jsonpath={..podIP}')
  curl --silent "http://$address:9421/metrics" | grep ^godwit_backup_last_point_age_seconds
}

step install_two_releases
touch failed
write_until_stopped >writer.log 2>&1 &
writer=$!
watch_hosts >down &
step update_both_and_kill_the_updaters
touch stop
wait $writer $!
step check_that_one_host_was_down_at_a_time
echo "$(wc -l <acknowledged) puts acknowledged, $(wc -l <failed) failed, none lost"
step follow_with_the_role_backup
