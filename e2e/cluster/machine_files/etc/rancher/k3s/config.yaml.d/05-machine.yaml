# The machine has no images and cannot load kernel modules, so it runs no pods and no pod network.
container-runtime-endpoint: unix:///run/containerd/containerd.sock
disable: [coredns, local-storage, metrics-server]
disable-cloud-controller: true
disable-kube-proxy: true
disable-network-policy: true
flannel-backend: none
node-taint: ["pbx.io/no-images:NoSchedule"]
kubelet-arg:
  - cgroups-per-qos=false
  - enforce-node-allocatable=
  - fail-cgroupv1=false
  - image-gc-high-threshold=100
  - make-iptables-util-chains=false
  - oom-score-adj=0
