# shellcheck shell=bash
# A real Kubernetes on this machine, for tests/suites/rigs/kubernetes. All of it lives in the namespaces and cgroups of one
# process, so the end of that process takes every other process, mount, address and rule with it.
#   10.77.0.1     the control plane, the name server, kube-proxy, and the test itself
#   10.77.0.1N    machine N, with its pods in 10.78.N.0/24
#   10.96.0.0/16  services

: "${work:?the temporary folder}"
conda_packages=(kubernetes-{server,node,client}'=1.34.3' cni-plugins=1.3.0 coredns=1.8.4 etcd=3.4.16)
controllers='cpu|cpuacct|cpuset|memory|devices|freezer|blkio|pids'

fail() {
  echo "tests/suites/rigs/kubernetes: $*" >&2
  exit 1
}

# Usage: eventually SECONDS WHAT COMMAND...
eventually() {
  local end=$((SECONDS + $1)) what=$2
  shift 2
  until "$@" >"$work/attempt.$BASHPID" 2>&1; do
    ((SECONDS < end)) || fail "waited in vain for $what: $(cat "$work/attempt.$BASHPID")"
    sleep 1
  done
}

# Prints the folder with the programs of Kubernetes. Debian's packages are only unpacked: installing them would
# restart the containerd of this machine.
install_tools() (
  local cache=${XDG_CACHE_HOME:-$HOME/.cache}/dsync-servers prefix package
  prefix=$cache/kubernetes-$(cksum <<<"${conda_packages[*]}" | cut -d' ' -f1)
  mkdir -p "$cache"
  exec 9>"$prefix.lock"
  flock 9
  if [[ ! -e $prefix/complete ]]; then
    command -v micromamba >/dev/null || fail "Kubernetes comes from conda-forge: install micromamba, then run this again"
    echo "installing Kubernetes into $prefix" >&2
    rm -rf "$prefix"
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "${conda_packages[@]}" </dev/null >&2
    cd "$work" || exit
    apt-get -qq download containerd runc 2>/dev/null || { apt-get -qq update && apt-get -qq download containerd runc; } >&2
    for package in ./*.deb; do dpkg-deb --extract "$package" "$prefix/debian"; done
    touch "$prefix/complete"
  fi
  echo "$prefix"
)

# Prints the controllers and the path of each cgroup of this process that a kubelet needs.
own_cgroups() {
  sed -En "s/^[0-9]+:(($controllers)(,[a-z]+)?):/\1 /p" /proc/self/cgroup
}

# Moves this shell into new cgroups below its own. Usage: enter_cgroups NAME CPU_SHARES
enter_cgroups() {
  local kind path folder
  while read -r kind path; do
    folder=/sys/fs/cgroup/$kind$path/$1
    mkdir "$folder"
    case ,$kind, in
      *,cpuset,*) for path in cpuset.cpus cpuset.mems; do cat "$folder/../$path" >"$folder/$path"; done ;;
      *,cpu,*) echo "$2" >"$folder/cpu.shares" ;;
    esac
    echo "$BASHPID" >"$folder/cgroup.procs"
  done <<<"$(own_cgroups)"
}

# Fails while a process is left in them.
remove_cgroups() {
  local kind path
  while read -r kind path; do
    [[ ! -d /sys/fs/cgroup/$kind$path/$1 ]] || find "/sys/fs/cgroup/$kind$path/$1" -depth -type d -delete || return 1
  done <<<"$(own_cgroups)"
}

# No registry is needed for an image that is like the last stage of docker/Dockerfile.node, with a few of Debian's programs.
# Usage: make_image FILE PROGRAMS TAG...
make_image() {
  local file=$1 programs=$2 image=$work/image tree=$work/image/tree program
  shift 2
  mkdir -p "$tree"/{usr/local/bin,usr/bin,var/lib/dsync,etc/dsync} "$work/images"
  mkdir -m 1777 "$tree/tmp"
  chown 10001:10001 "$tree"/{var/lib,etc}/dsync
  install "$programs"/{dsd,dsctl} "$tree/usr/local/bin"
  for program in sh sleep tar rm; do install "/bin/$program" "$tree/usr/bin"; done
  ldd "$tree"/usr/{,local/}bin/* | grep -o '/[^ ]* (0x' | cut -d' ' -f1 | sort -u | xargs cp --parents -t "$tree"
  tar -C "$tree" -cf "$image/layer.tar" .
  jq -n --arg layer "sha256:$(sha256sum <"$image/layer.tar" | cut -d' ' -f1)" --arg machine "$(dpkg --print-architecture)" '{
    architecture: $machine, os: "linux", rootfs: {type: "layers", diff_ids: [$layer]},
    config: {
      Env: ["PATH=/usr/local/bin:/usr/bin", "DATA_DIR=/var/lib/dsync", "NODE_HOST=0.0.0.0"],
      User: "10001:10001", WorkingDir: "/var/lib/dsync", StopSignal: "SIGTERM", Cmd: ["/usr/local/bin/dsd"]
    }}' >"$image/config.json"
  pack_image "$file" "$@"
  if [[ ! -e $work/images/pause.tar ]]; then
    sed -i 's|"/usr/local/bin/dsd"|"sleep", "infinity"|' "$image/config.json"
    pack_image pause pause:1
  fi
  rm -r "$image"
}

pack_image() {
  jq -n '[{Config: "config.json", Layers: ["layer.tar"], RepoTags: $ARGS.positional}]' --args "${@:2}" >"$work/image/manifest.json"
  tar -C "$work/image" -cf "$work/images/$1.tar" manifest.json config.json layer.tar
}

# A kubelet and kube-proxy would change settings of the kernel, which no namespace keeps apart.
protect_the_kernel() {
  local folder setting
  for folder in /proc/sys/{vm,kernel,fs} /sys/module; do mount --bind -o ro "$folder" "$folder"; done
  # A kubelet does not start without these values, so it sees files that have them.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    echo "${setting#*=}" >"/run/${setting##*/}"
    mount --bind "/run/${setting##*/}" "/proc/sys/${setting%=*}"
  done
}

start_network() {
  ip link set lo up
  ip link add machines type bridge
  ip address add 10.77.0.1/24 dev machines
  ip link set machines up
  ip route add 10.96.0.0/16 dev machines
  printf 'nameserver 10.77.0.1\nsearch cluster.local\noptions ndots:5\n' >/run/resolv.conf
  mount --bind /run/resolv.conf /etc/resolv.conf
}

# Usage: serve PROGRAM ARGUMENT...
serve() {
  "$@" </dev/null >"$work/logs/$1${machine:+-$machine}.log" 2>&1 &
}

start_control_plane() {
  local token
  mkdir "$work/logs"
  mount -t tmpfs run /run
  protect_the_kernel
  start_network
  token=$(openssl rand -hex 16)
  echo "$token,admin,admin,system:masters" >/run/tokens.csv
  openssl ecparam -name prime256v1 -genkey -noout -out /run/accounts.key
  cat >"$KUBECONFIG" <<END
{apiVersion: v1, kind: Config, current-context: rig,
 clusters: [{name: rig, cluster: {server: "https://10.77.0.1:6443", insecure-skip-tls-verify: true}}],
 users: [{name: rig, user: {token: "$token"}}],
 contexts: [{name: rig, context: {cluster: rig, user: rig}}]}
END
  serve etcd --data-dir /run/etcd
  # Its estimates of sizes ask for what this etcd cannot tell, again and again.
  serve kube-apiserver --feature-gates SizeBasedListCostEstimate=false \
    --etcd-servers http://127.0.0.1:2379 --cert-dir /run/certificates --advertise-address 10.77.0.1 \
    --service-cluster-ip-range 10.96.0.0/16 --token-auth-file /run/tokens.csv --kubelet-preferred-address-types InternalIP \
    --service-account-{,signing-}key-file=/run/accounts.key --service-account-issuer https://rig
  eventually 180 "the API server" kubectl get --raw /readyz
  # A busy processor must not make machines count as lost.
  serve kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 --node-monitor-grace-period 5m \
    --flex-volume-plugin-dir /run/volume-plugins
  serve kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
  # As kubeadm sets it up: the old address of a pod, or that it has none, is told for up to 30 s.
  cat >/run/Corefile <<END
cluster.local {
  kubernetes {
    kubeconfig $KUBECONFIG
    ttl 30
  }
  cache 30
}
. {
  template ANY ANY {
    rcode NXDOMAIN
  }
}
END
  serve coredns -conf /run/Corefile
  kubectl create -f - >/dev/null <<END
{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer,
 metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}
END
}

# Only the test calls services, so only its network needs a proxy.
start_proxy() {
  serve kube-proxy --kubeconfig "$KUBECONFIG" --hostname-override machine-1 --conntrack-max-per-core 0 --oom-score-adj 0 \
    --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
}

# Empty folders that belong to root, as a provisioner makes them.
volumes_of() {
  local name
  for name in "machine-$1-"{1..8}; do
    mkdir -p "$work/volumes/$name"
    cat <<END
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: $name},
 spec: {capacity: {storage: 10Gi}, accessModes: [ReadWriteOnce], storageClassName: local, local: {path: "$work/volumes/$name"},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [machine-$1]}]}]}}}}
END
  done
}

# Usage: start_machines NUMBER...
start_machines() {
  local n
  for n in "$@"; do
    ip netns add "machine-$n"
    ip link add "machine-$n" type veth peer name eth0 netns "machine-$n"
    ip link set "machine-$n" master machines up
    ip route add "10.78.$n.0/24" via "10.77.0.1$n"
    (
      enter_cgroups "machine-$n" 4096
      exec nsenter "--net=/run/netns/machine-$n" unshare --mount --uts --cgroup \
        bash -euo pipefail -c "source '${BASH_SOURCE[0]}'; be_machine $n"
    ) >"$work/logs/machine-$n.log" 2>&1 &
    volumes_of "$n" | kubectl create -f - >/dev/null
  done
  for n in "$@"; do eventually 180 "machine $n" kubectl wait --for condition=Ready "node/machine-$n" --timeout 30s; done
}

# The body of a machine, in its namespaces.
be_machine() {
  local machine=$1 home=$work/machine-$1 kind n image
  hostname "machine-$machine"
  ip link set lo up
  ip address add "10.77.0.1$machine/24" dev eth0
  ip link set eth0 up
  for n in {1..5}; do ((n == machine)) || ip route add "10.78.$n.0/24" via "10.77.0.1$n"; done
  mkdir -p "$home"/{lib,log,cni}
  mount --bind "$home/lib" /var/lib
  mount --bind "$home/log" /var/log
  mount -t tmpfs run /run
  # Mounted again in a cgroup namespace, these show only the machine's own part.
  umount --recursive /sys/fs/cgroup
  mount -t tmpfs cgroups /sys/fs/cgroup
  while read -r kind _; do
    mkdir "/sys/fs/cgroup/$kind"
    mount -t cgroup -o "$kind" cgroup "/sys/fs/cgroup/$kind"
  done <<<"$(own_cgroups)"
  mount --make-rshared /
  configure_machine
  export GOMAXPROCS=1
  serve containerd --config "$home/containerd.toml"
  eventually 60 containerd ctr version
  for image in "$work"/images/*.tar; do ctr --namespace k8s.io images import "$image"; done
  serve kubelet --config "$home/kubelet.yaml" --kubeconfig "$KUBECONFIG" --node-ip "10.77.0.1$machine" --housekeeping-interval 60s
  wait
}

configure_machine() {
  cat >"$home/cni/pods.conflist" <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "isGateway": true,
 "ipam": {"type": "host-local", "subnet": "10.78.$machine.0/24", "routes": [{"dst": "10.0.0.0/8"}]}}]}
END
  cat >"$home/containerd.toml" <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
disable_hugetlb_controller = true
cni = {bin_dir = "${tools:?}/lib/cni", conf_dir = "$home/cni"}
END
  cat >"$home/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
clusterDNS: [10.77.0.1]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: /run/volume-plugins
protectKernelDefaults: true
oomScoreAdj: 0
failSwapOn: false
makeIPTablesUtilChains: false
cgroupsPerQOS: false
enforceNodeAllocatable: []
# How full this machine's disk is must not end the test.
imageGCHighThresholdPercent: 100
evictionHard: {}
localStorageCapacityIsolation: false
END
}
