# A kind cluster whose control plane stores its objects in Quorate. docs/kubeadm.md has the commands.
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
nodes:
  - role: control-plane
    # Change this to the node image that has Quorate's image in it, or leave it out and name a registry below.
    image: kindest/node:quorate
kubeadmConfigPatches:
  - |
    kind: ClusterConfiguration
    etcd:
      local:
        imageRepository: localhost/quorate
        imageTag: 3.7.3-quorate.0.3.0
