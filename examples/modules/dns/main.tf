# Publishes the instances as the SRV record _SERVICE._tcp, with an A or AAAA record for each IP address. A host name
# becomes the SRV target itself, and any other address is skipped. It works with any DNS server that accepts dynamic
# updates (RFC 2136), such as BIND. docs/write-a-task.md has its task, its provider configuration and its limits.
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
variable "service" {
  type    = string
  default = "web"
  validation {
    condition     = can(regex("^[a-z0-9]([a-z0-9-]{0,60}[a-z0-9])?$", var.service))
    error_message = "The service must be a DNS label of at most 62 lowercase letters, digits and hyphens."
  }
}

locals {
  addresses = toset([for instance in var.services : instance.address])

  # cidrhost accepts only IP addresses. It normalizes IPv6, and turns ::ffff:10.0.0.1 into 10.0.0.1.
  ips = {
    for address in local.addresses : address => try(cidrhost("${address}/128", 0), address)
    if can(cidrhost("${address}/32", 0)) && length(address) <= 45
  }
  # Each service has its own address records, or one task would delete those of a host that another still uses.
  prefix = var.service == "web" ? "ip" : "${var.service}.ip"
  # A label cannot end with a hyphen.
  labels = {
    for ip in toset(values(local.ips)) : ip => "${local.prefix}-${replace(replace(ip, "/::$/", "::0"), "/[.:]/", "-")}"
  }

  # A host name has valid labels, and the last one is not a number.
  fqdns = { for address in local.addresses : address => "${lower(trimsuffix(address, "."))}." }
  host_names = {
    for address, fqdn in local.fqdns : address => fqdn
    if can(regex("^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\\.)+$", fqdn))
    && !can(regex("\\.[0-9]+\\.$", ".${fqdn}")) && length(fqdn) <= 254
  }

  targets = merge(local.host_names, { for address, ip in local.ips : address => "${local.labels[ip]}.${var.zone}" })
  endpoints = toset([
    for instance in var.services : { target = local.targets[instance.address], port = instance.port }
    if can(local.targets[instance.address]) && instance.port >= 0 && instance.port <= 65535
  ])
}

resource "dns_a_record_set" "host" {
  for_each  = { for ip, label in local.labels : ip => label if !can(regex(":", ip)) }
  zone      = var.zone
  name      = each.value
  addresses = [each.key]
  ttl       = 30
}

resource "dns_aaaa_record_set" "host" {
  for_each  = { for ip, label in local.labels : ip => label if can(regex(":", ip)) }
  zone      = var.zone
  name      = each.value
  addresses = [each.key]
  ttl       = 30
}

resource "dns_srv_record_set" "web" {
  count      = length(var.services) > 0 ? 1 : 0 # A record set cannot be empty.
  depends_on = [dns_a_record_set.host, dns_aaaa_record_set.host]
  zone       = var.zone
  name       = "_${var.service}._tcp"
  ttl        = 30
  dynamic "srv" {
    for_each = local.endpoints
    content {
      target   = srv.value.target
      port     = srv.value.port
      priority = 0
      weight   = 1
    }
  }
  lifecycle {
    precondition {
      condition     = length(local.endpoints) > 0
      error_message = "No instance has an IP address or a host name, and a valid port."
    }
  }
}
