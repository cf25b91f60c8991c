# Three regions in one Kubernetes cluster whose machines stand in several of them:
#
#   hansa certs create --topology deploy/kubernetes/topology.toml deploy/kubernetes/certs
#   hansa certs user deploy/kubernetes/certs topology
#   kubectl apply --kustomize deploy/kubernetes          (Kubernetes 1.30 or newer)
#
# Before that: name your image below, and your regions in topology.toml and the folders beside it. Machines carry the
# label topology.kubernetes.io/region by themselves with most providers.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: hansa
resources:
  - namespace.yaml
  - together.yaml
  - topology.yaml
  - us-east
  - eu-central
  - ap-northeast
images:
  - name: hansa
    newName: hansa
    newTag: local
configMapGenerator:
  - name: topology
    files: [topology.toml]
# What `hansa certs create` made for the nodes of each region. The names stay, so that nodes take new files without a restart.
secretGenerator:
  - name: us-east-certs
    options: {disableNameSuffixHash: true}
    files: [certs/ca.crt, certs/us-east-hansa-0.crt, certs/us-east-hansa-0.key]
  - name: eu-central-certs
    options: {disableNameSuffixHash: true}
    files: [certs/ca.crt, certs/eu-central-hansa-0.crt, certs/eu-central-hansa-0.key]
  - name: ap-northeast-certs
    options: {disableNameSuffixHash: true}
    files: [certs/ca.crt, certs/ap-northeast-hansa-0.crt, certs/ap-northeast-hansa-0.key]
  # For topology.yaml.
  - name: topology-certs
    options: {disableNameSuffixHash: true}
    files: [certs/ca.crt, certs/topology.crt, certs/topology.key]
