# Number of agents. 3 survive the loss of one, 5 of two.
replicas: 3
# Number of agents that found the cluster, once. Do not change it when you change replicas later.
founders: 3

image:
  # The image of scripts/package, plus the programs that your tasks need.
  repository: quorate
  # Default: the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent

cluster:
  name: quorate
  # local, lan, calm or wan (docs/cluster.md). calm is for overcommitted nodes, which are common.
  profile: calm

gossip:
  # An existing secret with the key of the traffic in `key`:
  #   kubectl create secret generic quorate-gossip --from-literal=key="$(quorate keygen)"
  keySecret: quorate-gossip

access:
  # The rights of callers without a token: deny, read or write.
  default: deny
  # Lets Prometheus read /metrics without a token.
  openMetrics: true

# Tasks and all other settings, as HCL. src/config/default.hcl explains them.
config: |
  task {
    name    = "hello"
    command = ["/usr/bin/quorate", "version"]
  }

# Secrets to mount at /etc/quorate/secrets/NAME, for file("..") in the configuration.
secrets: []

# Added to the environment of the agents.
env: []

storage:
  size: 1Gi
  # Default: the default class of the cluster.
  className: ""

resources:
  requests: {cpu: 50m, memory: 64Mi}
  limits: {memory: 512Mi}

# Must be longer than the longest grace of a task and the hand-over together.
terminationGracePeriodSeconds: 120

podAnnotations: {}
nodeSelector: {}
tolerations: []
