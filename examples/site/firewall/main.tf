# Allows traffic only to the instances. nftables replaces the sets in one transaction.

variable "services" {
  type = map(object({ id = string, address = string, port = number }))
}

locals {
  # The firewall skips an instance without an IP address and a port. nft would reject the whole change.
  servers = [
    for server in var.services :
    { ip = try(cidrhost("${server.address}/128", 0), cidrhost("${server.address}/32", 0)), port = server.port }
    if can(cidrhost("${server.address}/32", 0)) && server.port >= 1 && server.port <= 65535
  ]
  commands = concat(["flush set inet site servers", "flush set inet site servers6"], [
    for server in local.servers :
    "add element inet site ${can(regex(":", server.ip)) ? "servers6" : "servers"} { ${server.ip} . ${server.port} }"
  ])
}

resource "terraform_data" "servers" {
  triggers_replace = local.commands

  # The sleep simulates an appliance commit, which takes much longer than a load balancer update.
  provisioner "local-exec" {
    command     = "sleep 1 && echo \"$COMMANDS\" | nft -f -"
    environment = { COMMANDS = join("\n", local.commands) }
  }
}
