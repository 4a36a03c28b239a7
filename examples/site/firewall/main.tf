# Lets traffic pass to the instances, and to no other server. nftables replaces the set in one transaction.

variable "services" {
  type = map(object({ id = string, address = string, port = number }))
}

locals {
  commands = concat(
    ["flush set inet site servers"],
    [for server in var.services : "add element inet site servers { ${cidrhost("${server.address}/32", 0)} . ${server.port} }"],
  )
}

resource "terraform_data" "servers" {
  triggers_replace = local.commands

  # The pause stands for the commit of an appliance, which takes much longer than a change of the balancer.
  provisioner "local-exec" {
    command     = "sleep 1 && echo \"$COMMANDS\" | nft -f -"
    environment = { COMMANDS = join("\n", local.commands) }
  }
}
