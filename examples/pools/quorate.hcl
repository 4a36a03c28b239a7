# One HAProxy pool with the "web" instances of two Consul datacenters and a Nomad cluster.
# All three agents use this file. The script sets their IDs and addresses with flags.

high_availability {
  cluster {
    name = "pools"
    gossip {
      expect = 3
    }
  }
}

# The local Consul agent is in "fra", and forwards the queries for "ams".
consul {}

inventory "jobs" {
  nomad {}
}

# See docs/devices.md#react-quickly.
buffer_period {
  min = "250ms"
  max = "1s"
}

# An agent that cannot connect to HAProxy leaves the task to one that can.
target "haproxy" {
  check        = "127.0.0.80:80"
  min_interval = "1s"
}

task {
  name = "balancer"

  # Here HAProxy is on the agents' machine, with quorate-haproxy on the PATH. For another machine, replace
  # the second line with the `ssh` command of docs/haproxy.md.
  command = [
    "./filter-by-tag", "web/active-color",
    "quorate-haproxy", "--directory=backends", "--socket=haproxy.sock", "web",
  ]
  targets = ["haproxy"]
  timeout = "1m"

  # With fewer than two instances, HAProxy keeps its last servers and still gets new ones.
  min_instances = 2
  guard_mode    = "keep"

  # Deletes the removed servers whose connections have closed, and reverts manual changes.
  drift {
    every  = "1m"
    action = "correct"
  }

  condition "services" {
    names      = ["web"]
    datacenter = "fra"
  }

  condition "services" {
    names      = ["web"]
    datacenter = "ams"
  }

  condition "services" {
    names     = ["web"]
    inventory = "jobs"
    filter    = "\"canary\" not in Service.Tags"
  }

  condition "consul-kv" {
    path = "web/active-color"
  }
}
