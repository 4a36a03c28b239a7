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

task {
  name   = "balancer"
  module = "./balancer"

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
