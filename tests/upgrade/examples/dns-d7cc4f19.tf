# Publishes the instances as the SRV record _web._tcp, with an A record for each host. It works with any DNS server that
# accepts dynamic updates (RFC 2136), such as BIND. docs/write-a-task.md has its task and provider configuration.
# The provider updates an SRV record set one record at a time, so the set is briefly incomplete during a change.
# A new TTL replaces every record. Do not add `create_before_destroy`: Terraform would write each record, and then
# delete it under the same name.

terraform {
  required_providers {
    dns = { source = "hashicorp/dns" }
  }
}

variable "services" { type = map(object({ address = string, port = number })) }
variable "zone" { type = string }

locals {
  addresses = toset([for instance in var.services : instance.address])
}

resource "dns_a_record_set" "host" {
  for_each  = local.addresses
  zone      = var.zone
  name      = "ip-${replace(each.key, ".", "-")}"
  addresses = [each.key]
  ttl       = 30
}

resource "dns_srv_record_set" "web" {
  count = length(var.services) > 0 ? 1 : 0 # A record set cannot be empty.
  zone  = var.zone
  name  = "_web._tcp"
  ttl   = 30
  dynamic "srv" {
    for_each = var.services
    content {
      target   = "${dns_a_record_set.host[srv.value.address].name}.${var.zone}"
      port     = srv.value.port
      priority = 0
      weight   = 1
    }
  }
}
