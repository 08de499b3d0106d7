# A kind cluster whose control plane stores its objects in Quorate. In a checkout:
#
#     make image
#     kind create cluster --config deploy/kind.yaml
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
nodes:
  - role: control-plane
    # These mounts load the image before kubeadm runs. Leave them out if it is in a registry.
    extraMounts:
      - {hostPath: target/image/kubeadm.tar, containerPath: /quorate.tar, readOnly: true}
      - {hostPath: deploy/kind-image.conf, containerPath: /etc/systemd/system/containerd.service.d/quorate.conf, readOnly: true}
kubeadmConfigPatches:
  - |
    kind: ClusterConfiguration
    etcd:
      local:
        imageRepository: localhost/quorate
        imageTag: 3.7.3-quorate.0.6.0
