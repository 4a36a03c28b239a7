target "{{balancer}}" {
  check        = "{{ssh_endpoint}}"
  max_parallel = 4
}
