# shellcheck shell=sh
# Rolling update of the hosts' StatefulSet. Each round reads the pods anew, and replaces at most one.
#
# A ready pod goes only if all pods are ready and every Raft group can spare it. It is evicted, so that the disruption
# budget decides a race with a node drain. Pods that have been down for a minute go first, since the update may be
# what mends them. An updated pod that does not start halts the update.
# Only the updater with the StatefulSet's checksum acts, so an image that cannot run replaces no pod.
#
# `can-stop` reserves nothing, so the releases of one cluster share a lock: the key $LOCK, whose value is the holder's
# $DOMAIN. A release takes it before it stops a host that answers, and keeps it until it is up to date. The lock has no
# lease, unlike that of `godwit lock`. A lease would end with its updater, while the evicted pod still counts as a voter.

CAN_STOP_SECONDS=10

api() {
  path=$1
  shift
  echo "Authorization: Bearer $(cat "$ACCOUNT/token")" |
    curl --silent --show-error --fail --globoff --max-time 20 --noproxy '*' --cacert "$ACCOUNT/ca.crt" \
      --header @- --header 'Content-Type: application/json' "$@" "https://$server:$KUBERNETES_SERVICE_PORT/$path"
}

# Prints "evict POD UID", "delete POD UID", or why there is nothing to do.
next_step() {
  selector=app.kubernetes.io/name=godwit,app.kubernetes.io/instance=$RELEASE,app.kubernetes.io/component=host
  api "apis/apps/v1/namespaces/$NAMESPACE/statefulsets/$RELEASE" >set.json &&
    api "$pods?labelSelector=$selector" >pods.json &&
    jq --raw-output --slurp '
      def readiness: .status.conditions[]? | select(.type == "Ready");
      def waiting_for(test): map(select(test).name) | select(. != []) | "waiting for " + join(", ");
      def replace($verb; test): map(select(.outdated and test)) | last | values | "\($verb) \(.name) \(.uid)";
      .[0] as $set | .[1].items | map({
        name: .metadata.name,
        uid: .metadata.uid,
        stopping: (.metadata.deletionTimestamp != null),
        outdated: (.metadata.labels["controller-revision-hash"] != $set.status.updateRevision),
        started: any(.status.containerStatuses[]?; .name == "godwit" and .started),
        ready: any(readiness; .status == "True"),
        down: all(readiness; .status != "True" and (.lastTransitionTime | . == null or now - fromdate > 60))
      })
      | if $set.metadata.annotations["godwit/checksum"] != env.CHECKSUM or $set.spec.updateStrategy.type != "OnDelete"
          or $set.status.observedGeneration != $set.metadata.generation or length != $set.spec.replicas
        then "waiting for the StatefulSet"
        else waiting_for(.stopping)
          // waiting_for(.outdated or .started | not)
          // replace("delete"; .down and (.started | not))
          // replace("delete"; .down)
          // waiting_for(.ready | not)
          // replace("evict"; true)
          // "up to date"
        end' set.json pods.json
}

# Prints "spare" or "needed", or nothing if the pod's host cannot tell. A host without its certificate yet is asked in plaintext.
ask() {
  for command in "$COMMAND" godwit; do
    # No wait helps a group that is meant to have fewer than three voters.
    case $($command --connect "$1.$DOMAIN:7420" admin can-stop --json --timeout $CAN_STOP_SECONDS | jq .waiting_helps) in
      false) echo spare ;;
      true) echo needed ;;
      *) continue ;;
    esac
    return
  done
}

# transact DOCUMENT: prints the outcome of a transaction as JSON. Fails if no host answers.
transact() {
  for command in "$COMMAND" godwit; do
    echo "$1" | $command kv txn --json - | grep . && return
  done
  return 1
}

read_lock() {
  transact '{"then": [{"get": "'"$LOCK"'"}]}' >lock.json || { echo "waiting for the shard of $LOCK" && return 1; }
  holder=$(jq --raw-output '.results[0].pair.value // ""' lock.json)
  revision=$(jq '.results[0].pair.mod_revision // 0' lock.json)
}

# change_lock ACTION: fails if the lock has changed since it was read.
change_lock() {
  transact '{"if": [{"key": "'"$LOCK"'", "mod_revision": '"$revision"'}], "then": ['"$1"']}' |
    grep -q '"succeeded":true' || { echo "waiting to change $LOCK" && return 1; }
}

# The holder writes the key again, which fails an unlock by an earlier updater of this release.
lock() {
  read_lock || return
  [ "${holder:-$DOMAIN}" = "$DOMAIN" ] || { echo "waiting for the update of $holder" && return 1; }
  change_lock '{"put": "'"$LOCK"'", "value": "'"$DOMAIN"'"}'
}

# The pods are read after the lock, since an update may have begun in between.
unlock() {
  read_lock || return
  [ "$holder" = "$DOMAIN" ] || return 0
  [ "$(next_step)" = "up to date" ] || { echo "waiting for the pods to settle" && return 1; }
  change_lock '{"delete": "'"$LOCK"'"}'
}

# replace VERB POD UID: prints what happened.
replace() {
  answer=$(ask "$2")
  # A host that does not answer needs no lock, so that an update can mend a cluster without a quorum.
  if [ -n "$LOCK" ] && [ "$answer" = spare ]; then
    lock || return
    # Only an answer under the lock counts.
    [ "$(ask "$2")" = spare ] || answer=needed
  fi
  case $1:$answer in
    *:needed | evict:) echo "waiting until every shard can spare $2" && return ;;
  esac
  # The question took time.
  [ "$(next_step)" = "$*" ] || { echo "waiting for the pods to settle" && return; }
  options='{"preconditions": {"uid": "'$3'"}}'
  eviction='{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'$2'"}, "deleteOptions": '$options'}'
  case $1 in
    evict) api "$pods/$2/eviction" --data "$eviction" ;;
    delete) api "$pods/$2" --request DELETE --data "$options" ;;
  esac >/dev/null && echo "replacing $2" || echo "waiting for permission to $1 $2"
}

if ! { command -v curl && command -v jq; } >/dev/null; then
  echo "this image lacks curl or jq; set updater.tag to an image of release 0.4 or later" >&2
  exit 1
fi
server=$KUBERNETES_SERVICE_HOST pods=api/v1/namespaces/$NAMESPACE/pods logged=
case $server in *:*) server=[$server] ;; esac
while :; do
  state=$(next_step) || state="waiting for the API server"
  # shellcheck disable=SC2086 # The step's words are the arguments.
  case $state in
    evict* | delete*) state=$(replace $state) ;;
    "up to date") [ -z "$LOCK" ] || state=$(unlock && echo "up to date") ;;
  esac
  [ "$state" = "$logged" ] || { echo "$state" && echo "$state" >state; }
  logged=$state
  if [ "$state" = "up to date" ]; then sleep 10; else sleep 2; fi
done
