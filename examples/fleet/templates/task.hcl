task {
  name = "{{balancer}}-{{service}}"
  command = [
    "ssh", "-i", "/etc/quorate/haproxy.key", "-o", "UserKnownHostsFile=/etc/quorate/haproxy.hosts",
    "-o", "BatchMode=yes", "-o", "ConnectTimeout=5", "-o", "ServerAliveInterval=5",
    "quorate@{{address}}", "{{service}}", "--service", "{{service}}",
  ]
  targets = ["{{balancer}}"]
  timeout = "1m"
  condition "services" { names = ["{{service}}"] }
  buffer_period { min = "250ms" }

  min_instances = {{min_instances}}
  guard_mode    = "keep"
  drift { every = "5m"  action = "correct" }
}
