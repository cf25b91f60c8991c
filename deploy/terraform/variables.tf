variable "cluster_id" {
  description = "A name that no other Hansa cluster has. Never change it: data is stored under it."
  type        = string
  validation {
    condition     = can(regex("^[a-z0-9][a-z0-9-]{0,62}$", var.cluster_id))
    error_message = "Lower case letters, digits and hyphens, 63 at most."
  }
}

variable "binary_url" {
  description = "Where each instance fetches the binary `hansa` itself, no archive: HTTPS on port 443. Built for the processor of instance_type and for glibc 2.34 or older."
  type        = string
  validation {
    condition     = can(regex("^https://[^:/ ]+/[^ ]+$", var.binary_url))
    error_message = "An https:// address without a port: instances reach nothing else outside."
  }
}

variable "binary_sha256" {
  description = "SHA-256 of that binary in hex, as sha256sum prints it. An instance installs nothing else."
  type        = string
  validation {
    condition     = can(regex("^[0-9a-f]{64}$", var.binary_sha256))
    error_message = "64 hex digits in lower case."
  }
}

variable "instance_type" {
  description = "Type of all instances. The image follows its processor: m7g.medium is arm64, m7i.large is x86-64."
  type        = string
  default     = "m7g.medium"
}

variable "nodes_per_region" {
  description = "Nodes in each region, each in a zone of its own and with a copy of everything. Once there is data, change it only with `certs` set, and lower it with `leaving_per_region`."
  type        = number
  default     = 1
  validation {
    condition     = contains([1, 2, 3], var.nodes_per_region)
    error_message = "1, 2 or 3."
  }
}

variable "leaving_per_region" {
  description = "Instances in each region beyond those of the topology. When nodes_per_region is lowered they have to stay until their data has moved: raise this by as much for that apply."
  type        = number
  default     = 0
  validation {
    condition     = contains([0, 1, 2], var.leaving_per_region)
    error_message = "0, 1 or 2."
  }
}

variable "certs" {
  description = "Once the cluster runs: the path of its folder `certs`. Then each change of the topology is applied to it, from this machine, and new instances join it."
  type        = string
  default     = null
  validation {
    condition     = var.certs == null || can(regex("(^|/)certs$", var.certs))
    error_message = "A folder named certs."
  }
}

variable "data_gib" {
  description = "Size of each node's data volume in GiB. May grow, never shrink; a node takes up the new size when its instance starts again."
  type        = number
  default     = 20
  validation {
    condition     = var.data_gib >= 1 && var.data_gib <= 16384 && floor(var.data_gib) == var.data_gib
    error_message = "A whole number from 1 to 16384."
  }
}

variable "client_cidrs" {
  description = "Who may connect to port 7101, in every region. Empty: each region's own VPC. Clients that are to fall back to other regions need theirs here."
  type        = list(string)
  default     = []
  validation {
    # Certificates are one wall, the network is another.
    condition = alltrue([for it in var.client_cidrs : can(cidrnetmask(it)) && can(regex(join("|", [
      "^10\\..*/([89]|[12][0-9]|3[0-2])$",
      "^172\\.(1[6-9]|2[0-9]|3[01])\\..*/(1[2-9]|2[0-9]|3[0-2])$",
      "^192\\.168\\..*/(1[6-9]|2[0-9]|3[0-2])$",
    ]), it))])
    error_message = "Private IPv4 networks only, such as 10.10.0.0/16."
  }
}
