# One node, on the host network. Give each node its own ConfigMap, or share one file with conditional @ID lines.
apiVersion: v1
kind: Pod
metadata:
  name: relevo
spec:
  hostNetwork: true
  terminationGracePeriodSeconds: 30  # scripts get 8 s to finish while the peer takes over the VIPs
  containers:
    - name: relevo
      image: relevo
      securityContext:
        capabilities:
          drop: [ALL]
          # NET_ADMIN and NET_RAW for VRRP, NET_BIND_SERVICE for the proxy's ports, BPF and PERFMON for the ebpf plane.
          # The other six let each process run as its own user. Without them, all run as root with reduced capabilities.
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
        # The ebpf data plane keeps its connections here across container restarts. Without it, Relevo uses ipvs or proxy.
        - { name: bpf, mountPath: /sys/fs/bpf }
  volumes:
    - name: configuration
      configMap: { name: relevo }
    - name: state
      hostPath: { path: /var/lib/relevo, type: DirectoryOrCreate }
    - name: bpf
      # A subdirectory of the host's BPF file system, so that the pod cannot access the maps of other programs.
      hostPath: { path: /sys/fs/bpf/relevo-pod, type: DirectoryOrCreate }
