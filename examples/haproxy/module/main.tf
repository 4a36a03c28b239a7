# Renders HAProxy's configuration from the instances of a service and reloads HAProxy when it has changed.

variable "services" {
  description = "The instances, as Consul-Terraform-Sync and Quorate pass them."
  type = map(object({
    id      = string
    name    = string
    address = string
    port    = number
    node    = string
  }))
}

variable "directory" {
  description = "The directory of haproxy.cfg and of the master socket haproxy.sock (haproxy -W -S)."
  type        = string
}

variable "port" {
  description = "The port that HAProxy listens on."
  type        = number
}

locals {
  # cidrhost accepts only IP addresses, and normalizes them.
  ips = {
    for key, instance in var.services : key =>
    try(cidrhost("${instance.address}/128", 0), cidrhost("${instance.address}/32", 0), null)
  }
  # With extra leading zeros, an address is ambiguous: 010.0.0.1 could be decimal or octal.
  leading_zeros = "(^|:)0[0-9]+\\.|\\.0[0-9]|0[[:xdigit:]]{4}"
  # For an unspecified address, HAProxy would connect to itself.
  unspecified_or_multicast = "^(0\\.0\\.0\\.0$|::$|2(2[4-9]|3[0-9])\\.|ff[0-9a-f]{2}:)"

  # Servers are named ADDRESS:PORT, because IDs can repeat and can have characters that HAProxy rejects.
  servers = {
    for key, instance in var.services : key => "${local.ips[key]}:${instance.port}"
    if local.ips[key] != null && instance.port >= 1 && instance.port <= 65535
    && !can(regex(local.leading_zeros, instance.address)) && !can(regex(local.unspecified_or_multicast, local.ips[key]))
  }
  warnings = [
    for key, instance in var.services :
    format("warning: skipped instance %q: it needs an IP address and a port, but has %q and %v", key, instance.address, instance.port)
    if !can(local.servers[key])
  ]
  config = templatefile("${path.module}/haproxy.cfg.tftpl", { port = var.port, servers = toset(values(local.servers)) })
}

# A failure would block the changes of all other instances.
resource "terraform_data" "skipped" {
  count            = length(local.warnings) > 0 ? 1 : 0
  triggers_replace = local.warnings

  provisioner "local-exec" {
    command     = "printenv WARNINGS"
    environment = { WARNINGS = join("\n", local.warnings) }
  }
}

resource "terraform_data" "haproxy" {
  triggers_replace = local.config

  # The run must not finish before HAProxy has switched, because a rollout stops the old servers right afterward.
  provisioner "local-exec" {
    interpreter = ["python3", "${path.module}/reload.py"]
    command     = var.directory
    environment = { CONFIG = local.config }
  }

  lifecycle {
    precondition {
      condition     = length(local.servers) > 0 || length(var.services) == 0
      error_message = "No instance has an IP address and a port, so HAProxy keeps its servers."
    }
  }
}
