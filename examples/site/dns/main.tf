# Publishes the balancer as www.site.test, and each instance under its ID. It skips an instance that has no IP address,
# or whose ID is not a DNS label.

variable "services" {
  type = map(object({ id = string, address = string, port = number }))
}

variable "outputs" {
  type = object({ balancer = object({ address = string }) })
}

locals {
  hosts = concat(
    ["${var.outputs.balancer.address} www.site.test"],
    [
      for server in var.services : "${server.address} ${server.id}.site.test"
      if can(cidrhost("${server.address}/32", 0)) && can(regex("^[0-9A-Za-z-]+$", server.id))
    ],
  )
}

resource "terraform_data" "hosts" {
  triggers_replace = local.hosts

  provisioner "local-exec" {
    interpreter = ["python3", "${path.module}/set_hosts.py"]
    command     = join("\n", local.hosts)
  }
}
