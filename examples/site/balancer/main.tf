# Configures the instances as HAProxy backend servers, with quorate-haproxy on the PATH.
# $SITE is the directory that has HAProxy's files.

variable "services" {
  type = map(object({ id = string, address = string, port = number }))
}

resource "terraform_data" "servers" {
  triggers_replace = var.services

  provisioner "local-exec" {
    command     = "printenv INPUTS | quorate-haproxy --directory \"$SITE/backends\" --socket \"$SITE/haproxy.sock\" web"
    environment = { INPUTS = jsonencode({ services = var.services }) }
  }
}

output "address" {
  description = "Where clients reach the balancer."
  value       = "127.0.0.80"
}
