# Has a running cluster go by a topology whenever that changes, and waits until its data has moved. It runs `hansa` on the machine that
# runs Terraform, which has to reach the client ports of all nodes.

variable "topology" {
  description = "The text of the topology file."
  type        = string
}

variable "certs" {
  description = "The folder that `hansa certs create` made, with root's key in it and the authority's beside it."
  type        = string
}

variable "endpoints" {
  description = "HANSA_ENDPOINTS: some nodes that stay."
  type        = string
}

variable "hand_over" {
  description = "Commands that bring nodes their certificates. They run in the folder that holds `certs`."
  type        = string
}

resource "terraform_data" "applied" {
  triggers_replace = sha256(var.topology)

  # A failure leaves the resource tainted, so the next `terraform apply` goes on waiting.
  provisioner "local-exec" {
    interpreter = ["bash", "-euo", "pipefail", "-c"]
    environment = {
      TOPOLOGY        = var.topology
      HANSA_CERTS     = abspath(var.certs)
      HANSA_ENDPOINTS = var.endpoints
    }
    command = <<-SH
      file=$(mktemp)
      trap 'rm -f "$file"' EXIT
      printf '%s' "$TOPOLOGY" >"$file"
      hansa certs create --topology "$file" "$HANSA_CERTS"
      cd "$HANSA_CERTS/.."
      ${var.hand_over}
      hansa topology apply "$file" --wait 1h
    SH
  }
}
