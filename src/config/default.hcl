# Common agent settings with their defaults. docs/configuration.md lists every key.
#
# Lines that start with "#:" show defaults whose presence has an effect. Remove the "#:" to enable them.
# Run `quorate config check -config-file FILE` to see the effective settings. Files are HCL 1 or JSON. Durations are
# strings such as "300ms", "5s" or "1h2m".

# ---- Agent

# The agent ID: 1 to 63 characters from A-Z a-z 0-9 . _ - and unique in the cluster. The live agent with the lowest ID
# (in byte order) becomes the leader. Defaults to "cts-" followed by the host name on first startup, and to the ID
# stored in the data directory after that.
# id = "cts-01"

# Either "agent" or "witness". A witness votes and replicates data, but never becomes the leader and runs no tasks. Two
# agents plus a witness on a small third machine tolerate the failure of any one of the three. All three can share a
# file if you start the witness with -id and -role.
role = "agent"

# The address that the API listens on. Loopback is enough to manage the whole cluster, because followers forward
# requests to the leader. Other addresses require `tls` with client certificates, `access`, or `insecure`. A Unix socket
# such as "unix:///run/quorate/api.sock" is accessible only to the agent's user.
http_addr = "127.0.0.1:8558"

# Lets any client that can reach an API without `access` run and change everything as the agent's user, including other
# local users. On a non-loopback address, the log and `quorate status` show a warning.
insecure = false

# Sets only the API port, as in CTS. Not needed with http_addr.
port = 8558

# The directory for the agent's votes and its replica of the cluster data. It must be on durable storage that survives
# restarts. An agent that loses it is a new agent with an old ID. Relative to the directory where the agent is started.
data_dir = "quorate-data"

# The directory that contains the task directories. The agent recreates it if it is lost.
working_dir = "sync-tasks"

# A strict maximum of concurrent runs. Without it, each device may have 8 runs and all of them 16, so that a hung device
# delays no other. With delegated runs (see `executors`), it is the default for `capacity`.
#: max_parallel = 8

# For delegated runs: the maximum number of concurrent runs on this agent (1 to 64), and the labels that tasks can
# select with `run_on`. Defaults to max_parallel or 8, and no labels. Use `quorate drain` to temporarily stop assigning runs
# to an agent.
# capacity = 8
# labels   = { site = "fra" rack = "7" }

# The log level: TRACE, DEBUG, INFO, WARN or ERR. At INFO, a failover logs about ten lines.
log_level = "INFO"

# The log format: "text" or "json".
log_format = "text"

# Also sends the log to the local syslog. Setting any key enables it. `path` is the socket, /dev/log by default.
# syslog { facility = "LOCAL0" name = "consul-terraform-sync" }

# Serves the API over TLS. With verify_incoming, clients must present a certificate signed by a CA in ca_cert or
# ca_path.
# tls {
#   cert            = "/etc/quorate/api.pem"
#   key             = "/etc/quorate/api.key"
#   verify_incoming = true
#   ca_cert         = "/etc/quorate/ca.pem"
# }

# The maximum number of API connections, in total and per client (an IPv4 address, an IPv6 /64, or a user on a Unix
# socket). At the limit, a new connection evicts an idle one, starting with the client that has the most, so one client
# cannot lock out the others.
limits {
  http_max_conns            = 768
  http_max_conns_per_client = 200
}

# Writes an audit trail with one JSON line for each request that makes a change or is denied. The destination is a file
# readable only by the agent's user, the local syslog, or both. The file is rotated before it exceeds rotate_bytes, and
# rotate_max_files old files are retained. Set rotate_bytes to 0 if another program rotates the file and sends SIGHUP.
# If `required` is true, a change that cannot be logged is rejected with 503. Otherwise, dropped lines are counted and
# logged.
# audit {
#   file             = "/var/log/quorate/audit.log"
#   rotate_bytes     = 104857600
#   rotate_max_files = 10
#   syslog           = false
#   required         = false
# }

# Enables API access control. Without this block, root and the agent's user have full access, and other local users may
# only read. Must be the same on every agent. Create the first token with `quorate token bootstrap` on an
# agent's host, and further tokens with `quorate token create`.
# access {
#   enabled = true
#
#   # The permissions of callers without a token or certificate: "deny" (none), "read" (the read role), or "write"
#   # (everything except token management). Use "write" while you distribute tokens to your clients.
#   default = "deny"
#
#   # Paths that require no role. You can also add /metrics and /openapi.json.
#   open = ["/livez", "/readyz", "/leader", "/v1/health"]
#
#   # Assigns a role to client certificates with a matching common name or alternative name. Requires `tls` with
#   # verify_incoming. `*` matches any string, and `?` one character. The optional `tasks` restricts the role to
#   # matching tasks and excludes cluster-wide changes (drain, step-down, tokens). The read role can view the cluster
#   # and its tasks; operate can also run, enable and cancel tasks; admin can do everything.
#   by_certificate "*.ops.example.com" { role = "admin" }
#   by_certificate "ci-*"              { role = "operate" tasks = ["web-*"] }
# }

# Run log retention. A majority of the agents stores the latest `keep` logs per task (at most 10,000 in total) for
# max_age. If a compressed log exceeds max_size, only its beginning and end are retained. Known secrets are redacted
# first. View logs with `quorate task logs`. If `keep` is 0, a log is discarded when its run finishes.
runs {
  keep     = 100
  max_size = "1MiB"
  max_age  = "720h"
}

# Sends notifications to a webhook, or to a command as JSON on standard input. Webhook requests are signed with
# `secret`. Set `format` to "slack" for Slack and compatible services. The notification types are failure, recovery,
# approval, drift, hold, behind, in-sync, leader and member. Can be repeated.
# notify "ops" {
#   on      = ["failure", "recovery", "approval", "drift", "hold", "behind", "in-sync"]
#   webhook = "https://hooks.example.com/quorate"
#   secret  = "a shared secret"
# }

# Exports run traces over OTLP/HTTP, for example to the OpenTelemetry Collector, Jaeger or Tempo. Without this block,
# OTEL_EXPORTER_OTLP_ENDPOINT and the related environment variables enable tracing.
# telemetry {
#   otlp {
#     endpoint = "http://localhost:4318"
#     headers  = { x-api-key = "a secret" }
#   }
# }

# ---- Triggers

# Defines an inventory for condition "services" { inventory = "site" }. The command prints instances as JSON, and the
# leader polls it at the `every` interval. Like a task, it accepts run_env, run_as, no_new_privs and limits. Can be
# repeated.
# inventory "site" {
#   command = ["/usr/local/bin/list-services"]
#   every   = "30s"
#   timeout = "30s"
# }

# Built-in inventories need no command. Nomad and Kubernetes are also watched for changes, and default to their standard
# environment variables and files.
# inventory "jobs" {
#   nomad { namespace = "default" }
# }
# inventory "pods" {
#   kubernetes {
#     namespace      = "shop"
#     label_selector = "expose=edge"   # selects services by label. Default: all services
#   }
# }
# inventory "hosts" {
#   http_sd {
#     url  = "https://cmdb.example.com/targets"
#     name = "web"   # the service name for all targets. Default: each target's `job` label
#   }
# }

# Batches several triggers into one run. A task runs once there has been no trigger for `min`, or at most `max` after
# the first trigger. Shorter values react faster, and longer values cause fewer runs. Does not apply to schedules.
# Without this block, tasks use these values, but a quick task applies an instance change after 250 ms.
#: buffer_period {
#:   enabled = true
#:   min     = "5s"
#:   max     = "20s"
#: }

# The time zone for schedules that do not specify one. Defaults to the leader's local time zone.
# timezone = "Europe/Berlin"

# Sends a notification when a task has been out of sync for this long. A task can override it.
# warn_behind = "10m"

# ---- Terraform

driver "terraform" {
  # The `terraform` or `tofu` binary, or its directory. Defaults to the first one in PATH, then to the directory where
  # the agent is started.
  # path = "/usr/local/bin"

  # The exact version to expect, as x.y.z. A mismatch causes a warning.
  # version = "1.9.8"

  # Copies Terraform's output to the agent's log.
  log = false

  # Writes Terraform's trace log to terraform.log in the task directory. It is slow and large, so use it only to debug.
  persist_log = false
  # In a cluster, prefetches each task's module and providers before this agent has to run the task.
  prepare_ahead = true

  # The Terraform state backend: azurerm, consul, cos, gcs, http, kubernetes, local, manta, pg or s3. By default, a
  # cluster stores the state itself. A single agent stores it in Consul if it uses Consul, and in local files otherwise.
  # backend "s3" { bucket = "state" key = "quorate" region = "eu-west-1" }

  # Provider sources and versions. Each task gets only the providers that it uses.
  # required_providers { fw = { source = "acme/fw" version = "1.0.0" } }
}

# Configures a provider. Tasks reference it in `providers` as "fw" or "fw.east". Values can contain {{ env "NAME" }}.
# terraform_provider "fw" {
#   alias    = "east"
#   host     = "10.0.0.9"
#   task_env { "FW_TOKEN" = "{{ env \"FW_TOKEN\" }}" }
# }

# ---- Run environment and secrets

# To keep secrets out of the configuration, file("/run/secrets/x") reads a file without its trailing newline,
# env("NAME") reads an environment variable, and "{{ with secret \"kv/db\" }}{{ .Data.password }}{{ end }}" reads from
# Vault. You can use them in `consul.token`, `consul.auth`, `vault.token` and `encrypt`. In terraform_provider, a
# backend, a task's `variables` and `run_env.set`, they are read again for every run.

# Controls which environment variables runs inherit from the agent. "all" (the default for modules) passes everything
# except the agent's own secrets, as in CTS. "listed" (the default for commands) passes basics such as PATH, HOME and
# the locale, plus those in `names`. Patterns never match the agent's own secrets or QUORATE_TOKEN; list those by exact
# name. A task's own block is merged with this one, and its `inherit` takes precedence. If neither sets `inherit`, a
# module with `run_as` inherits a variable such as VAULT_TOKEN or DB_PASSWORD only if `names` matches it.
# run_env {
#   inherit = "listed"
#   names   = ["AWS_*", "VAULT_ADDR"]
#   set { DB_PASSWORD = file("/run/secrets/db") }
# }

# ---- High availability

#: high_availability {
#:   # How a follower handles a request that only the leader can serve. "forward" proxies it to the leader. "redirect"
#:   # responds with 400 and the leader's address, as CTS Enterprise does.
#:   follower_requests = "forward"
#:
#:   cluster {
#:     # The cluster name. Agents with different cluster names never join each other.
#:     name = "quorate"
#:
#:     # Caps the cluster version, so that you can downgrade to an older release. By default, the version increases once
#:     # all agents are upgraded. It never decreases.
#:     # version = 11
#:
#:     # Which agents execute runs: "leader", as in CTS, or "members". With "members", the leader delegates each run,
#:     # preferring the member that has the task directory; this requires quorum leadership. Must be the same on every
#:     # agent.
#:     executors = "leader"
#:
#:     # Encrypts tasks, events and Terraform state at rest. By default, they are stored in plain text. The key file
#:     # must be the same on every agent and has one key from `quorate keygen` per line: the first encrypts, and all
#:     # decrypt. Defaults to the gossip encryption keys. Set `enabled` to false to decrypt the stored data and write it
#:     # as plain text.
#:     # at_rest { key_file = "/etc/quorate/at-rest.keys" }
#:
#:     # Uses a Consul key as the tiebreaker for two agents, so that either can continue without the other. Must be the
#:     # same on both agents. Requires expect = 2 and leadership = "quorum".
#:     # witness "consul" { path = "quorate/edge/witness" }
#:
#:     gossip {
#:       # The address for gossip (UDP) and control connections (TCP). Without an encryption key, only loopback is
#:       # allowed. With a key (or encrypt = "none"), it defaults to "0.0.0.0:8559".
#:       bind = "127.0.0.1:8559"
#:
#:       # The address advertised to other agents. Required behind NAT. Defaults to `bind` or, if that is 0.0.0.0, to
#:       # the local address that routes to the seeds.
#:       # advertise = "10.0.0.1:8559"
#:
#:       # The seed addresses to contact at startup. List all bootstrapping agents, including this one, and use the same
#:       # list on each. Host names are allowed. The agent retries until the seeds respond.
#:       join = []
#:
#:       # Additional members that an agent added later can join through, in case the seeds are gone. An agent with
#:       # contacts never bootstraps a cluster, except with -paused for a restore.
#:       contacts = []
#:
#:       # The number of agents that bootstrap the cluster. Must be the same on each. Three tolerate one failure, and
#:       # five tolerate two. Required, because an agent that sees no others cannot tell whether it is alone or
#:       # partitioned.
#:       expect = 1
#:
#:       # How the leader is elected. "quorum" requires a majority of the voters, so there are never two leaders, and no
#:       # tasks run without a quorum. "alive" picks the lowest ID that each agent sees alive: one agent is enough, but
#:       # there can be two leaders during a network partition.
#:       leadership = "quorum"
#:
#:       # The timing profile. Failover after the leader's machine fails takes about 0.7 s with "local" (one machine or
#:       # rack), 0.85 s with "lan", 1.8 s with "calm" (overcommitted virtual machines) and 10 s with "wan" (between
#:       # sites). Faster profiles are less tolerant of stalls: a healthy leader can stall for up to 0.4 s, 0.5 s, 1.2 s
#:       # and 7 s respectively without losing leadership.
#:       profile = "lan"
#:
#:       # How long a returning member with a lower ID must be alive before it becomes the leader. A higher value
#:       # reduces leadership changes when an agent keeps failing.
#:       settle = "10s"
#:
#:       # The gossip encryption key, which encrypts all traffic between agents: 32 bytes in base64, the same on all
#:       # agents. Generate one with `quorate keygen`. Prefer encrypt_file, with a file that only the agent can read.
#:       # "none" disables encryption; use it only if you trust every machine on the network.
#:       # encrypt      = ".."
#:       # A file with one or more keys, one per line: the first encrypts, and all decrypt. Use `quorate keyring` to
#:       # rotate keys while the agents are running.
#:       # encrypt_file = "/etc/quorate/key"
#:
#:       # Overrides individual timers if no profile fits. They are validated together. By default, `grant` and `renew`
#:       # are derived from probe_period and suspect_to_down.
#:       timing {
#:         probe_period    = "250ms"    # P: one member is probed in each period
#:         probe_rtt       = "80ms"     # timeout before an indirect probe: the 99th percentile round-trip time
#:         suspect_to_down = "800ms"    # S: how long a suspected member has to refute
#:         transmissions   = 20         # how many times an update is sent; increase it on lossy networks
#:         gossip_period   = "100ms"    # how often pending updates are sent
#:         buddy_period    = "100ms"    # how often a suspected member is notified
#:         reseed_period   = "3s"       # how often the agent looks for missing members
#:         grant           = "840ms"    # D: lease duration, at most P + S
#:         renew           = "210ms"    # lease renewal interval, at most D / 4
#:         retry           = "60ms"     # retransmission timeout: about twice the round-trip time
#:         start_margin    = "100ms"    # minimum remaining lease time to start a run, at most D / 3
#:       }
#:     }
#:   }
#:
#:   # The host name that this agent advertises for its API. Unset by default.
#:   # instance { address = "cts-01.example.com" }
#: }

# ---- Tasks (none by default)

# A device that tasks list in `targets`. Limits their concurrent runs and sets the minimum interval between starts.
# target "fw-1" {
#   max_parallel = 1
#   min_interval = "0s"
#   check        = "10.0.0.5:443"   # retries its tasks when the device returns, on an agent that connects. Default: none
# }

# A recurring time window that tasks list in `only_in` or `never_in`.
# window "night" {
#   cron     = "0 22 * * MON-THU"
#   duration = "4h"
#   timezone = "Europe/Berlin"
# }

# task {
#   name        = "render-haproxy"   # letters, digits, _ and -; also the name of its directory and workspace
#   description = ""
#   enabled     = true
#
#   # Set `module`, or else `command`, `template` or both. A command runs without a shell, and receives its input as
#   # JSON on standard input and in the file at QUORATE_INPUT. Module paths that start with ./ or ../ are relative to the
#   # directory where the agent is started.
#   command = ["./render", "--out", "/etc/haproxy/backends.cfg"]
#   # module         = "./modules/edge"
#   # version        = ""
#   # providers      = ["fw.east"]
#   # variable_files = ["edge.tfvars"]
#   # variables      = { zone = "dmz" }
#
#   # A file to render from the task's inputs, from a `source` or from `contents`. Repeatable. A task has one command:
#   # in this block, it runs only when a file changed. If the run fails, the old files are put back.
#   # template {
#   #   source      = "/etc/quorate/services.ctmpl"
#   #   destination = "/var/lib/quorate/nginx/services.conf"
#   #   perms       = "0644"
#   #   command     = ["sudo", "-n", "nginx", "-s", "reload"]
#   # }
#
#   # Variables to redact from the API, events, logs and Terraform output. Values from file(..), env(..) and Vault are
#   # always redacted.
#   # sensitive_variables = ["password"]
#
#   # Which plans require `quorate task approve`: "always" for any plan with changes, or "destroy" for plans that
#   # destroy resources. The `policy` command receives each plan as JSON on standard input and can reject it.
#   # approval = "destroy"
#   # policy { command = ["conftest", "test", "-"] }
#
#   # How often to check the resources for drift from the module, and whether to "report" or "correct" it.
#   # A command can only "correct": it runs again whenever it has been idle for this long.
#   # drift { every = "1h" action = "report" }
#
#   # The user to run as ("user" or "user:group"). The agent must be root. With no_new_privs, sudo has no effect. The
#   # limits apply to all of a run's processes combined. If a limit cannot be set, the run fails.
#   # run_as       = "deploy"
#   # no_new_privs = true
#   # limits { memory = "512MiB" cpu = "50%" pids = 100 }
#
#   # Restricts delegated runs to members that have all of these labels and one of these IDs. With `spread`, each run
#   # goes to the member with the fewest runs. Use that for tasks that do not reuse their task directory.
#   # run_on { labels = { site = "fra" } ids = ["cts-01", "cts-02"] spread = false }
#
#   # When the task runs: on cluster membership changes, or on a cron schedule (5 fields; 6 with the year; 7 with
#   # seconds first). Without a condition, the task runs each time an agent becomes the leader.
#   condition "members" { use_as_module_input = true }
#   # condition "schedule" { cron = "*/5 * * * *" timezone = "UTC" }
#
#   # Passes the member list to a scheduled task as input.
#   # module_input "members" {}
#
#   # Overrides the top-level buffer_period. `max` defaults to four times `min`.
#   # buffer_period { min = "5s" max = "20s" }
#
#   # The task directory. Defaults to the task name under the agent's working_dir.
#   # working_dir = "sync-tasks/render-haproxy"
#
#   # How long an interrupted run has to exit before it is killed. Defaults to 10s for a command and 30s for Terraform.
#   # If the previous run may still be in progress, a new leader waits this long before it runs the task.
#   # grace = "10s"
#
#   # The maximum duration of a run, including all its steps. Defaults to 10m for a command, and to 1h for Terraform
#   # because providers can take tens of minutes. "0s" disables it. A run that exceeds it is terminated like a canceled
#   # one (SIGINT, grace period, SIGKILL), reported as timed out, and not retried.
#   # timeout = "10m"
# }
