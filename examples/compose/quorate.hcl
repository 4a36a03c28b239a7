# Shared by all three containers. The -id flag sets each agent's ID.

# The host can reach the API of a container only if it listens beyond the loopback.
http_addr = "0.0.0.0:8558"
data_dir  = "/quorate/data"

# Anyone who reaches the API may read the status. Changes and run logs need a token, which this command prints once:
#   docker compose exec a2 quorate token bootstrap -data-dir /quorate/data
access { default = "read" }

high_availability {
  cluster {
    name = "compose"
    gossip {
      bind   = "0.0.0.0:8559"
      join   = ["a1:8559", "a2:8559", "a3:8559"]
      expect = 3

      # The service `keygen` writes this key into a volume.
      encrypt_file = "/key/gossip.key"
    }
  }
}

# The containers of the service `web`.
inventory "docker" {
  command = ["/etc/quorate/list-web"]
  every   = "1s"
}

# Updates HAProxy each time they change.
task {
  name    = "balancer"
  command = ["/etc/quorate/set-pool"]
  condition "services" {
    inventory = "docker"
    names     = ["web"]
  }
  buffer_period { min = "1s" }
}

# Writes the members to a file each time they change.
task {
  name    = "members"
  command = ["sh", "-c", "cat > /quorate/members.json"]
  condition "members" {}
}

# Every ten seconds.
task {
  name    = "tick"
  command = ["sh", "-c", "echo \"epoch $QUORATE_EPOCH\" >> /quorate/ticks.log"]
  condition "schedule" { cron = "*/10 * * * * * *" }
}
