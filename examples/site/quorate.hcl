# A firewall, a load balancer and a name server follow the service "web".
# Instances are added to the devices in this order, and removed in reverse order.
# This file is for all three agents. The script sets their IDs and addresses with flags.

high_availability {
  cluster {
    name = "site"
    gossip {
      expect = 3
    }
  }
}

consul {}

# The targets limit the runs, so the buffer period can be short. See docs/devices.md#react-quickly.
buffer_period {
  min = "250ms"
  max = "1s"
}

target "nftables" {
  min_interval = "2s"
}

target "haproxy" {
  min_interval = "1s"
}

target "dnsmasq" {}

task {
  name        = "firewall"
  module      = "./firewall"
  targets     = ["nftables"]
  parallelism = 1

  condition "services" {
    names  = ["web"]
    filter = "Service.Port != 0 and Service.Address not matches `[^0-9a-fA-F.:]`"
  }
}

task {
  name    = "balancer"
  module  = "./balancer"
  targets = ["haproxy"]
  after   = ["firewall"]

  # Keep the pool even if all instances are deregistered.
  min_instances = 1

  # The load balancer carries the traffic, so a DNS failure must not delay the removal of a dead instance.
  remove_within = "5s"

  condition "services" {
    names  = ["web"]
    filter = "Service.Port != 0 and Service.Address not matches `[^0-9a-fA-F.:]`"
  }
}

task {
  name    = "dns"
  module  = "./dns"
  targets = ["dnsmasq"]
  after   = ["balancer"]

  condition "services" {
    names  = ["web"]
    filter = "Service.Port != 0 and Service.Address not matches `[^0-9a-fA-F.:]`"
  }

  module_input "outputs" {
    tasks = ["balancer"]
  }
}
