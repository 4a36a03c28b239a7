# Options that came with the second release. The hashes of these tasks are in releases.rs: change nothing here.
task {
  name                = "reviewed"
  module              = "acme/edge/fw"
  variables           = { password = "\"hidden\"" }
  sensitive_variables = ["password"]
  approval            = "destroy"
  drift { every = "1h" action = "report" }
  condition "consul-kv" { path = "edge/on" use_as_module_input = false }
}
task {
  name         = "confined"
  command      = ["render"]
  no_new_privs = true
  run_env { inherit = "listed" names = ["AWS_*"] set { ZONE = "dmz" } }
  limits { memory = "512MiB" pids = 100 }
}
