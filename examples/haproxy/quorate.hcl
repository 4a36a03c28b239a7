# Shared by all three agents. The script sets IDs, ports and seed addresses with flags.

log_level = "INFO"

high_availability {
  cluster {
    name = "load-balancer"
    gossip {
      expect  = 3
      profile = "local"
      settle  = "3s"
    }
  }
}

consul {
  service_registration {
    enabled = false
  }
}

# See docs/devices.md#react-quickly.
buffer_period {
  min = "250ms"
  max = "1s"
}

task {
  name           = "load-balancer"
  description    = "HAProxy's servers are the healthy instances of web"
  module         = "./module"
  variable_files = ["haproxy.tfvars"]

  condition "services" {
    names = ["web"]
  }

  # With fewer than two healthy instances, HAProxy keeps its last servers and still gets new ones. It checks the servers
  # itself, so a dead one gets no requests.
  min_instances = 2
  guard_mode    = "keep"
}
