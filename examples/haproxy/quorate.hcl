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

buffer_period {
  enabled = false
}

task {
  name           = "load-balancer"
  description    = "HAProxy's servers are the healthy instances of web"
  module         = "./module"
  variable_files = ["haproxy.tfvars"]

  condition "services" {
    names = ["web"]
  }

  # If more than 60 % of the instances disappear at once, the task waits until an operator runs it manually.
  max_change_percent = 60
}
