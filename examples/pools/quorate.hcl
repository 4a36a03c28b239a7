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

buffer_period {
  enabled = false
}

# An agent that cannot connect to HAProxy leaves the task to one that can.
target "haproxy" {
  check = "127.0.0.80:9999"
}

task {
  name    = "balancer"
  command = ["./set_servers.py", "127.0.0.80:9999", "web", "--tag-key=web/active-color"]
  targets = ["haproxy"]
  timeout = "1m"

  # With fewer than two instances, HAProxy keeps its last servers and still gets new ones.
  min_instances = 2
  guard_mode    = "keep"

  # HAProxy forgets these servers when it restarts or reloads.
  drift {
    every  = "10s"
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
