# vipd as a static pod: /etc/kubernetes/manifests/vipd.yaml on every control-plane node. See containers.md.
apiVersion: v1
kind: Pod
metadata:
  name: vipd
  namespace: kube-system
spec:
  hostNetwork: true
  priorityClassName: system-node-critical
  terminationGracePeriodSeconds: 45
  containers:
    - name: vipd
      image: localhost/vipd:0.9.0
      imagePullPolicy: IfNotPresent
      # No limit of processor time: a throttled holder loses its lease.
      resources:
        requests: {cpu: 100m, memory: 64Mi}
      # No liveness probe: the container ends by itself if vipd hangs.
      readinessProbe:
        exec: {command: [/usr/lib/vipd/health]}
        timeoutSeconds: 10
      securityContext:
        # SELinux does not let a confined container use BPF.
        seLinuxOptions: {type: spc_t}
        readOnlyRootFilesystem: true
        allowPrivilegeEscalation: false
        capabilities:
          drop: [ALL]
          # SETUID and SETGID are given up at the start. SYS_NICE and IPC_LOCK keep renewals on time under load.
          add: [NET_ADMIN, NET_RAW, BPF, SETUID, SETGID, SYS_NICE, IPC_LOCK]
      volumeMounts:
        - {name: config, mountPath: /etc/vipd}
        - {name: state, mountPath: /var/lib/vipd}
        - {name: votes, mountPath: /run/vipd}
        - {name: gate, mountPath: /run/vipd-bpf}
        - {name: tmp, mountPath: /tmp}
  volumes:
    - {name: tmp, emptyDir: {medium: Memory}}
    - {name: config, hostPath: {path: /etc/vipd, type: DirectoryOrCreate}}
    - {name: state, hostPath: {path: /var/lib/vipd, type: DirectoryOrCreate}}
    # The votes and the gate must outlast the pod, but not a boot.
    - {name: votes, hostPath: {path: /run/vipd, type: DirectoryOrCreate}}
    - {name: gate, hostPath: {path: /sys/fs/bpf/vipd, type: DirectoryOrCreate}}
