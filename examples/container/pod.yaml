# One node: the addresses are the machine's. Each node has a ConfigMap of its own, or one file with @ID lines.
apiVersion: v1
kind: Pod
metadata:
  name: relevo
spec:
  hostNetwork: true
  terminationGracePeriodSeconds: 30 # scripts have eight seconds, and the successor takes the addresses meanwhile
  containers:
    - name: relevo
      image: relevo
      securityContext:
        capabilities:
          drop: [ALL]
          # NET_ADMIN and NET_RAW for VRRP, NET_BIND_SERVICE for the proxy's ports, BPF and PERFMON for the ebpf plane.
          # With the other six each process has a user of its own; without them all are root, and as weak.
          add: [NET_ADMIN, NET_RAW, NET_BIND_SERVICE, BPF, PERFMON, CHOWN, DAC_OVERRIDE, KILL, SETGID, SETUID, SETPCAP]
      startupProbe:
        exec: { command: [relevo, status, --json] }
      livenessProbe:
        exec: { command: [relevo, status, --json] }
        periodSeconds: 10
        timeoutSeconds: 6
      volumeMounts:
        - { name: configuration, mountPath: /etc/keepalived }
        - { name: state, mountPath: /var/lib/relevo }
        # The ebpf plane keeps its connections here while the container restarts. Without it the plane is proxy.
        - { name: bpf, mountPath: /sys/fs/bpf }
  volumes:
    - name: configuration
      configMap: { name: relevo }
    - name: state
      hostPath: { path: /var/lib/relevo, type: DirectoryOrCreate }
    - name: bpf
      # A folder of the node's BPF file system: the maps of other programs stay out of reach.
      hostPath: { path: /sys/fs/bpf/relevo-pod, type: DirectoryOrCreate }
