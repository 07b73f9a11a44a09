image:
  # Where you pushed the result of `make image`.
  repository: localhost/godwit
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Before lowering it, decommission the hosts of the last pods.
replicas: 3
clusterDomain: cluster.local

# For releases that form one Godwit cluster: the address of one host of each, this one too. The same list in all of them.
join: []
# The hosts' region, which `join` needs. Empty: that of the pod's label.
region: ""
# Each host advertises POD.DOMAIN, which must resolve in all releases. Empty: RELEASE-hosts.NAMESPACE.svc.CLUSTER_DOMAIN.
advertiseDomain: ""

# Name both Secrets, or set `insecure`. Each has ca.crt, tls.crt and tls.key.
tls:
  # One host certificate for all pods.
  hostSecret: ""
  # The certificate of the user root, for the jobs.
  rootSecret: ""
# Without TLS, every pod that reaches the cluster can read, write and administer it.
insecure: false

init:
  # With `join`, leave it on in one release only.
  enabled: true
  # The number of hosts in all releases, which `join` needs. 0: replicas.
  hosts: 0
  # Further arguments of `godwit init`, such as [--survive, zone].
  args: []

# Serves etcd's API on port 2379.
etcd: false
# Settings of `godwit serve`, such as {scrub.interval_s: 43200}.
settings: {}

storage:
  size: 20Gi
  # Empty: the default class.
  className: ""

# Caches and memory guards are sized from the memory limit.
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}

# Switch it off only for tests: a node's failure could then end a quorum.
onePodPerNode: true
# DoNotSchedule enforces an even spread over zones, and needs a zone label on the nodes.
zoneSpread: ScheduleAnyway
nodeSelector: {}
tolerations: []
podAnnotations: {}

# How long a terminating pod waits until every shard can spare it. Then it stops regardless.
stopTimeoutSeconds: 600

# Replaces outdated pods, each once the cluster can spare it.
updater:
  # Without it, a change reaches a pod only when you delete that pod.
  enabled: true
  # Its tag in image.repository, of release 0.4 or later. Empty: that of the hosts.
  tag: ""

backup:
  # A job that writes full backups to a volume.
  enabled: false
  schedule: "0 3 * * *"
  # An existing PersistentVolumeClaim.
  claimName: ""
  # How many of this cluster's backups stay once a new one is verified. Null: the number that the volume records, which
  # is 7 for a new one.
  keep: null
  # Confirms a `keep` that is lower than the volume's number, by repeating it.
  shortenTo: null
  # The certificate of a user with the role backup, also for `follow`. Empty: tls.rootSecret.
  secret: ""
  # A Deployment that runs `godwit backup follow`, with or without the job.
  follow:
    # s3://BUCKET/PATH, or a directory below /backups. Empty: no Deployment.
    url: ""
    every: 1m
    # Empty: the destination's own, which is 30d for a new one. A shorter one needs [--shorten-to, SAME] in `args`.
    keep: ""
    # age recipients. Without any, backups are not encrypted.
    encryptTo: []
    # Further arguments, such as [--full-every, 7d].
    args: []
    # A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION.
    envSecret: ""
    # An existing PersistentVolumeClaim, which is mounted at /backups.
    claimName: ""
    # The volume in which a backup is staged. It needs room for two full ones and 1 GiB. Empty: an emptyDir.
    scratchVolume: {}
    resources: {}
    podAnnotations: {}
