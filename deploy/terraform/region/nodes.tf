data "aws_ec2_instance_type" "this" {
  instance_type = var.common.instance_type
}

# Amazon Linux, since its image brings the agent of Session Manager.
data "aws_ssm_parameter" "image" {
  name = "/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-${one(data.aws_ec2_instance_type.this.supported_architectures)}"
}

# People come in through Session Manager: no SSH, no key, no open port.
resource "aws_iam_role" "node" {
  name_prefix = "hansa-${var.name}-"
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "ec2.amazonaws.com" } }]
  })
}

resource "aws_iam_role_policy_attachment" "session_manager" {
  role       = aws_iam_role.node.name
  policy_arn = "arn:aws:iam::aws:policy/AmazonSSMManagedInstanceCore"
}

locals {
  # Where Parameter Store keeps a node's certificate, by its name.
  certificates = "/hansa/${var.common.cluster_id}"
}

# Session Manager's policy lets every instance of the account get every parameter. What is encrypted with this key only this
# region's nodes can read. It costs one US dollar a month.
resource "aws_kms_key" "certificates" {
  description         = "Certificates of Hansa's nodes in ${var.name}"
  enable_key_rotation = true
}

resource "aws_iam_role_policy" "certificates" {
  name_prefix = "certificates-"
  role        = aws_iam_role.node.name
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "kms:Decrypt", Resource = aws_kms_key.certificates.arn }]
  })
}

resource "aws_iam_instance_profile" "node" {
  name_prefix = "hansa-${var.name}-"
  role        = aws_iam_role.node.name
}

# Outlives its instance. Make no snapshots to go back to: a node must not forget its votes. Take `hansa backup create`.
resource "aws_ebs_volume" "data" {
  count             = length(var.nodes)
  availability_zone = aws_subnet.nodes[count.index].availability_zone
  size              = var.common.data_gib
  type              = "gp3"
  encrypted         = true
  tags              = { Name = "hansa-${var.nodes[count.index].name}" }
  lifecycle {
    # Also stops `terraform destroy`. To give up the data, take this line out first.
    prevent_destroy = true
  }
}

resource "aws_instance" "node" {
  count                       = length(var.nodes)
  ami                         = data.aws_ssm_parameter.image.insecure_value
  instance_type               = var.common.instance_type
  subnet_id                   = aws_subnet.nodes[count.index].id
  private_ip                  = var.nodes[count.index].address
  associate_public_ip_address = false
  vpc_security_group_ids      = [aws_security_group.node.id]
  iam_instance_profile        = aws_iam_instance_profile.node.name
  tags                        = { Name = "hansa-${var.nodes[count.index].name}" }

  # cloud-init runs this once, at the first start of each instance.
  user_data = join("\n", ["#cloud-config", yamlencode({
    write_files = [
      { path = "/etc/hansa/topology.toml", content = var.common.topology },
      { path = "/etc/hansa/node.toml", content = templatefile("${path.module}/node.toml.tftpl", { name = var.nodes[count.index].name }) },
      { path = "/etc/systemd/system/hansa.service", content = file("${path.module}/../../systemd/hansa.service") },
      { path = "/etc/systemd/system/hansa.service.d/volume.conf", content = file("${path.module}/volume.conf") },
      { path = "/etc/systemd/system/hansa.service.d/join.conf", content = "[Service]\nEnvironment=HANSA_JOIN=${var.common.joins}\n" },
      { path = "/usr/local/sbin/hansa-install", content = file("${path.module}/install.sh"), permissions = "0755" },
    ]
    runcmd = [[
      "/usr/local/sbin/hansa-install", aws_ebs_volume.data[count.index].id, var.common.binary_url, var.common.binary_sha256,
      data.aws_region.this.region, "${local.certificates}/${var.nodes[count.index].name}",
    ]]
  })])

  metadata_options {
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  root_block_device {
    volume_type = "gp3"
    encrypted   = true
  }

  lifecycle {
    # A new binary, topology, image or type would stop all regions in one apply, and the cluster with them. So it
    # waits until an instance is replaced by name, one after the other: see deploy/README.md.
    ignore_changes = [ami, instance_type, user_data]
    precondition {
      condition     = data.aws_ec2_instance_type.this.hypervisor == "nitro"
      error_message = "install.sh finds the volume by its id, which only instance types of the Nitro system show."
    }
  }

  # The first start needs the way out.
  depends_on = [aws_route.nodes_to_nat, aws_route_table_association.nodes, aws_vpc_security_group_egress_rule.https, aws_iam_role_policy_attachment.session_manager]
}

resource "aws_volume_attachment" "data" {
  count       = length(var.nodes)
  device_name = "/dev/sdf"
  volume_id   = aws_ebs_volume.data[count.index].id
  instance_id = aws_instance.node[count.index].id
  # The node ends and unmounts before its disk goes.
  stop_instance_before_detaching = true
}
