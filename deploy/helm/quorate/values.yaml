# Number of agents. 3 agents tolerate one failure, and 5 tolerate two.
replicas: 3
# Number of agents that bootstrap the cluster. Do not change it when you change replicas later.
founders: 3

image:
  # The image built by scripts/package, plus the programs that your tasks need.
  repository: quorate
  # Default: the chart version.
  tag: ""
  pullPolicy: IfNotPresent

cluster:
  name: quorate
  # local, lan, calm or wan (docs/cluster.md). calm is for overcommitted nodes, which are common.
  profile: calm

gossip:
  # An existing secret with the gossip encryption key in `key`:
  #   kubectl create secret generic quorate-gossip --from-literal=key="$(quorate keygen)"
  keySecret: quorate-gossip

access:
  # Permissions for callers without a token: deny, read or write.
  default: deny
  # Lets Prometheus read /metrics without a token.
  openMetrics: true

# Listens on IPv6 and IPv4. Needed where the first address of a pod is an IPv6 address.
ipv6: false

# OnDelete: the `rollout` script replaces the pods. RollingUpdate: `helm upgrade` does, including when `config` changes.
# Kubernetes may then delete a pod while another one is not ready, which can cause a temporary loss of quorum.
updateStrategy: OnDelete

# Settings other than tasks, as HCL: consul, vault, driver. After a change, run `rollout` to replace the pods.
settings: ""

# The tasks, as HCL. The agents reload them when Kubernetes has updated their files, usually within two minutes.
config: |
  task {
    name    = "hello"
    command = ["/usr/bin/quorate", "version"]
  }

# For an inventory with a `kubernetes` block (docs/inventories.md).
rbac:
  # Creates a service account that may read endpoints and services, and mounts its token. Runs can read that token too.
  create: false
  # The namespaces of the services. Default: the release namespace.
  namespaces: []
  # Also allows what `node_port = true` needs: watching the services, and the nodes of the whole cluster.
  nodePorts: false

# Secrets to mount at /etc/quorate/secrets/NAME, for file("..") in the configuration.
secrets: []

# Additional environment variables for the agents.
env: []

storage:
  # After a change, `rollout` expands the volumes, if their storage class allows it.
  size: 1Gi
  # The release's original `size`. Only needed to change `size` when Helm cannot query the cluster (helm template, Argo CD).
  installedSize: ""
  # Default: the cluster's default storage class. Cannot be changed later.
  className: ""

# Shared by the agent and its runs: Terraform and each provider need 100 MiB or more, for each of up to 10 modules.
resources:
  requests: {cpu: 50m, memory: 256Mi}
  limits: {memory: 2Gi}

# Must exceed the longest task `grace` plus the time for a leadership transfer.
terminationGracePeriodSeconds: 120

podAnnotations: {}
nodeSelector: {}
tolerations: []
