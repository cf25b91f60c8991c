output "endpoints" {
  description = "HANSA_ENDPOINTS for clients inside the networks. Regions other than their own answer them only if client_cidrs says so."
  value       = join(",", flatten([for region in local.regions : [for node in local.nodes[region] : "${region}=https://${node.address}:7101"]]))
}

output "topology" {
  description = "The nodes' topology.toml, for `hansa certs create`."
  value       = local.topology
}

output "certificates" {
  description = "Commands that hand each node its certificate, where `hansa certs create` made the folder certs."
  value       = local.certificates
}

output "tunnels" {
  description = "For each node a command that brings its client port to 127.0.0.1:7101, without any open port. 9464 instead of 7101 brings the console."
  value       = merge(module.us_east.tunnels, module.eu_central.tunnels, module.ap_northeast.tunnels)
}
