# The machine cannot pull images or load kernel modules, so it has no pod network, and runs only the pods of a test.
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
