# Three agents on three machines of a Nomad cluster, using the packaged binaries and the files of `quorate config init`.
# Give that command the addresses that Nomad uses for the machines. Copy its files as it says, but do not enable the
# systemd unit. Add client.hcl to the Nomad configuration on these machines, and set the values in `locals`.
#
#   nomad job plan deploy/nomad/quorate.nomad.hcl
#   nomad job run  deploy/nomad/quorate.nomad.hcl

locals {
  datacenters = ["dc1"]
  # The machines that run agents. `constraint` uses them too, because a data directory stays on its machine.
  machines = ["edge-1", "edge-2", "edge-3"]
  # In MB, for the agent and all its runs together. Terraform and each provider need 100 MB or more, for each of
  # up to 10 modules. Above this limit the kernel kills one of them.
  memory = 2048
}

job "quorate" {
  datacenters = local.datacenters
  type        = "service"

  # Updates one agent at a time, and waits until it is ready.
  update {
    max_parallel     = 1
    health_check     = "checks"
    min_healthy_time = "15s"
    healthy_deadline = "5m"
  }

  group "agent" {
    count = length(local.machines)

    constraint {
      operator = "distinct_hosts"
      value    = "true"
    }
    constraint {
      attribute = "${node.unique.name}"
      operator  = "set_contains_any"
      value     = join(",", local.machines)
    }
    # A client silently caps `kill_timeout` at `max_kill_timeout`, which would kill runs during their grace period.
    constraint {
      attribute = "${meta.max_kill_timeout_seconds}"
      operator  = ">="
      value     = "120"
    }

    # The data directory is local to the machine, so an agent is never rescheduled elsewhere.
    reschedule {
      attempts  = 0
      unlimited = false
    }
    restart {
      attempts = 10
      interval = "5m"
      delay    = "5s"
      mode     = "delay"
    }

    network {
      mode = "host"
      port "http" { static = 8558 }
      port "gossip" { static = 8559 }
    }

    service {
      name     = "quorate"
      port     = "http"
      provider = "nomad"
      # This path needs no token. Nomad does not know the cluster's CA, and the check sends nothing secret.
      check {
        name            = "ready"
        type            = "http"
        protocol        = "https"
        tls_skip_verify = true
        path            = "/readyz"
        interval        = "5s"
        timeout         = "2s"
      }
    }

    task "agent" {
      driver       = "raw_exec"
      user         = "quorate"
      kill_signal  = "SIGTERM"
      kill_timeout = "120s"

      config {
        command = "/usr/bin/quorate"
        args    = ["start", "-config-dir", "/etc/quorate"]
      }

      resources {
        cpu    = 200
        memory = local.memory
      }
    }
  }
}
