# Written by `python -m deploy.generate` from deploy/node/apparmor.
objects:
- apiVersion: apps/v1
  kind: DaemonSet
  metadata:
    name: tinymlaas-apparmor
    annotations:
      checkov.io/skip8: CKV_K8S_8=It only sleeps once the profile is there.
      checkov.io/skip9: CKV_K8S_9=It is ready when its init container has succeeded.
      checkov.io/skip16: CKV_K8S_16=Loading a profile into the node's kernel takes privilege. Only the init container has it.
      checkov.io/skip20: CKV_K8S_20=Follows from CKV_K8S_16.
      checkov.io/skip28: CKV_K8S_28=Follows from CKV_K8S_16.
      checkov.io/skip37: CKV_K8S_37=Follows from CKV_K8S_16.
  spec:
    selector:
      matchLabels:
        app.kubernetes.io/name: tinymlaas-apparmor
    template:
      metadata:
        labels:
          app.kubernetes.io/name: tinymlaas-apparmor
      spec:
        automountServiceAccountToken: false
        enableServiceLinks: false
        nodeSelector:
          kubernetes.io/os: linux
          kubernetes.io/arch: amd64
        tolerations:
        - operator: Exists
        priorityClassName: system-node-critical
        terminationGracePeriodSeconds: 1
        securityContext:
          runAsUser: 10001
          seccompProfile:
            type: RuntimeDefault
        initContainers:
        - name: install
          image: tinymlaas/scheduler
          command:
          - sh
          - /profile/install.sh
          - /node
          resources:
            requests:
              cpu: 1m
              memory: 8Mi
            limits:
              cpu: 500m
              memory: 128Mi
          securityContext:
            runAsUser: 0
            readOnlyRootFilesystem: true
            privileged: true
          volumeMounts:
          - name: profile
            mountPath: /profile
            readOnly: true
          - name: node
            mountPath: /node
        containers:
        - name: wait
          image: tinymlaas/scheduler
          command:
          - sleep
          - infinity
          resources:
            requests:
              cpu: 1m
              memory: 8Mi
            limits:
              cpu: 500m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
              - ALL
        volumes:
        - name: profile
          configMap:
            name: tinymlaas-apparmor
        - name: node
          hostPath:
            path: /
            type: Directory
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: tinymlaas-apparmor
  spec:
    podSelector:
      matchLabels:
        app.kubernetes.io/name: tinymlaas-apparmor
    policyTypes:
    - Ingress
    - Egress
- apiVersion: v1
  kind: ConfigMap
  metadata:
    name: tinymlaas-apparmor
  data:
    install.sh: |
      #!/bin/sh
      # install.sh ROOT [OPTION...]: loads the profile with the node's own parser, which fits its kernel.
      set -eu
      root=$1
      shift
      if ! grep -qs Y "$root/sys/module/apparmor/parameters/enabled"; then
        echo "this node has no AppArmor"
        exit 0
      fi
      # Parsers before 4.0 know neither line, and their nodes need neither.
      edit='/^abi /d; /^ *userns,/d'
      [ ! -e "$root/etc/apparmor.d/abi/4.0" ] || edit=''
      profile=$(sed "$edit" "$(dirname "$0")/tinymlaas-worker")
      printf '%s\n' "$profile" | chroot "$root" apparmor_parser --replace --skip-cache "$@"
    tinymlaas-worker: |
      # AppArmor profile of worker containers, for nodes that have AppArmor (Ubuntu, Debian, SUSE).
      #
      # containerd's default profile forbids mount(2), which the sandbox needs; Ubuntu 24.04 besides lets
      # nobody make a user namespace whose profile does not say `userns`. What follows is no wall of its
      # own: those are the seccomp profile, a pod without capabilities, and the sandbox. It keeps what the
      # default profile keeps from containers, and allows what a user namespace allows in any case.
      #
      # Load it with: apparmor_parser --replace tinymlaas-worker
      # With AppArmor older than 4.0 (Debian 12, Ubuntu 22.04) leave out the lines `abi` and `userns`.

      abi <abi/4.0>,
      include <tunables/global>

      profile tinymlaas-worker flags=(attach_disconnected,mediate_deleted) {
        include <abstractions/base>

        network,
        file,
        signal (send, receive) peer=tinymlaas-worker,
        # From the runtime, whose name depends on it: SIGTERM at the end of a pod.
        signal (receive) peer=unconfined,
        signal (receive) peer={crun,runc,cri-containerd.apparmor.d},
        unix,

        # ADDED to what containerd's default allows: the sandbox builds the file system of each job.
        # Capabilities are those within its user namespaces; the pod itself has none.
        userns,
        capability,
        mount,
        remount,
        umount,
        pivot_root,

        # The rest is as in the default: nothing of the kernel's, nor of the machine's.
        ptrace (read, readby) peer=tinymlaas-worker,
        deny /proc/sys/** wl,
        deny /proc/sysrq-trigger rwklx,
        deny /proc/kcore rwklx,
        deny /proc/mem rwklx,
        deny /proc/kmem rwklx,
        deny /sys/firmware/** rwklx,
        deny /sys/kernel/security/** rwklx,
        deny /sys/fs/** wklx,
        deny /dev/mem rwklx,
        deny /dev/kmem rwklx,
        deny /boot/** rwklx,
        deny /lib/modules/** wklx,
      }
patches: []
