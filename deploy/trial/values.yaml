image: {pullPolicy: Never}
tls: {hostSecret: godwit-host, rootSecret: godwit-root}
init: {args: [--shards, 3]}
etcd: true
settings: {limits.memory_bytes_max: 2147483648}
resources: {requests: {cpu: 100m}}
onePodPerNode: false
backup: {enabled: true, claimName: backups, keep: 1}
