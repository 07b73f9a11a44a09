apiVersion: v2
name: godwit
description: A linearizable, sharded key-value store that also serves etcd's API
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.27.0-0"
