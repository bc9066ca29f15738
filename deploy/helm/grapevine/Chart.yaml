apiVersion: v2
name: grapevine
description: Distributed message queue, compatible with NSQ
type: application
version: 0.7.0
appVersion: 0.7.0
# The hook before a stop is a `sleep` of Kubernetes, because the image has no shell.
kubeVersion: ">=1.30.0-0"
keywords: [nsq, queue, messaging]
