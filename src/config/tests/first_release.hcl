# Tasks of every kind that the first release knows. Their hashes are in releases.rs: change nothing here.
driver "terraform" {
  backend "s3" { bucket = "state" key = "edge" }
  required_providers { fw = { source = "acme/fw" version = "1.0.0" } }
}
terraform_provider "fw" {
  host = "10.0.0.9"
  tls { ca = "pem" }
  task_env { FW_KEY = "hidden" }
}
task {
  name        = "services"
  description = "with a provider"
  module      = "acme/edge/fw"
  version     = "1.2.0"
  providers   = ["fw"]
  variables   = { zone = "\"dmz\"" ports = "[80, 443]" limits = "{ cpu = 1.5, hard = true }" }
  condition "services" { names = ["web"] cts_user_defined_meta { team = "a" } }
  module_input "consul-kv" { path = "edge/" recurse = true }
}
task {
  name   = "catalog"
  module = "acme/edge/fw"
  condition "catalog-services" { regexp = "^web" }
  module_input "services" { regexp = "^web" }
  buffer_period { min = "1s" max = "2s" }
}
task {
  name    = "members"
  module  = "acme/edge/fw"
  timeout = "5m"
  condition "members" { use_as_module_input = true }
}
task {
  name    = "scheduled"
  command = ["render", "--all"]
  enabled = false
  condition "schedule" { cron = "*/5 * * * *" }
}
