# The task of scripts/demo: writes a server line for each instance to a file. A real module would use a device's provider.

variable "services" { type = any }
variable "file" { type = string }

resource "terraform_data" "pool" {
  triggers_replace = join("", [for instance in var.services : "server ${instance.address}:${instance.port}\n"])

  provisioner "local-exec" {
    command     = "printf %s \"$POOL\" > \"$FILE.new\" && mv \"$FILE.new\" \"$FILE\""
    environment = { POOL = self.triggers_replace, FILE = var.file }
  }
}
