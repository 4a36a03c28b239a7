# One inventory for each program in this directory, as a starting point for your own. The agent has these three
# built in, as `nomad`, `kubernetes` and `http_sd` (docs/inventories.md). Keep the one that you need, and try it:
#   quorate config check -config-file quorate.hcl -poll-inventories

inventory "nomad" {
  command = ["./nomad", "default", "--cache", "nomad-health.json"]
  every   = "10s"
  run_env { names = ["NOMAD_*"] }
}

inventory "kubernetes" {
  command = ["./kubernetes", "default"]
  every   = "10s"
  run_env { names = ["KUBECONFIG", "KUBERNETES_*"] }
}

inventory "netbox" {
  command = [
    "./http-sd", "https://netbox.example.com/api/plugins/prometheus-sd/virtual-machines/?status=active",
    "--name-label", "__meta_netbox_role_slug",
    "--address-label", "__meta_netbox_primary_ip",
  ]
  every = "5m"
  run_env { names = ["HTTP_SD_AUTHORIZATION"] }
}

task {
  name          = "web"
  command       = ["cat"]
  min_instances = 1

  condition "services" {
    inventory = "nomad"
    names     = ["web"]
  }
}
