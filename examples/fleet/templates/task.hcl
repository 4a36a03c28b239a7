task {
  name = "{{balancer}}-{{service}}"
  command = [
    "ssh", "-i", "/etc/quorate/haproxy.key", "-o", "UserKnownHostsFile=/etc/quorate/haproxy.hosts",
    "-o", "BatchMode=yes", "-o", "ConnectTimeout=5", "-o", "ServerAliveInterval=5",
    "quorate@{{address}}", "{{service}}",
  ]
  targets = ["{{balancer}}"]
  timeout = "1m"
  condition "services" {
    names  = ["{{service}}"]
    filter = "Service.Port != 0 and Service.Address not matches `[^0-9a-fA-F.:]`"
  }
  buffer_period { min = "250ms" }

  min_instances = {{min_instances}}
  guard_mode    = "keep"
  drift { every = "5m"  action = "correct" }
}
