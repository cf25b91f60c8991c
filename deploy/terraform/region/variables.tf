terraform {
  required_providers {
    aws = { source = "hashicorp/aws" }
  }
}

variable "name" {
  description = "The region's name in the topology."
  type        = string
}

variable "vpc_cidr" {
  description = "Network of this region, a /16."
  type        = string
  validation {
    condition     = can(cidrnetmask(var.vpc_cidr)) && endswith(var.vpc_cidr, "/16")
    error_message = "An IPv4 network with 16 bits, such as 10.10.0.0/16."
  }
}

variable "nodes" {
  description = "This region's nodes as the topology names them; the first lies in the first subnet, and so on."
  type        = list(object({ name = string, address = string }))
}

variable "common" {
  description = "What is the same in every region; the root's variables explain it."
  type = object({
    vpc_cidrs     = list(string)
    client_cidrs  = list(string)
    cluster_id    = string
    topology      = string
    joins         = bool
    binary_url    = string
    binary_sha256 = string
    instance_type = string
    data_gib      = number
  })
}
