apiVersion: v2
name: codis
description: Sharding and high availability for Redis and Valkey
version: 1.1.0
appVersion: "1.1.0"
kubeVersion: ">=1.28.0-0"
